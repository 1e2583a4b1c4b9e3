"""What a script imports and compiles for one request. That takes most of its CPU time."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile

MODULES_MAX = 465  # of this package, with all features of the Bus
COMPILATIONS_MAX = 41  # of the methods of dataclasses: see zmqcluster/support/frozen.py
UNUSED = (
    "aiohttp",
    "ctypes",
    "numpy",
    "sqlite3",
    "zmqcluster.bus.stored_queues",
    "zmqcluster.cluster.groups.presence",
    "zmqcluster.cluster.registry",
    "zmqcluster.cluster.strong_registry",
    "zmqcluster.cluster.supervisor",
    "zmqcluster.tools.commands",
    "zmqcluster.durable",
    "zmqcluster.tools.monitoring.hidden_node",
    "zmqcluster.otp.registry",
    "zmqcluster.otp.supervisor",
    "zmqcluster.program.client",
    "zmqcluster.stores.queues",
    "zmqcluster.stores.store_address",
    "zmqcluster.testing",
    "zmqcluster.network.transport.direct_ipc",
)
SCRIPT = """
import asyncio, json, sys

compiled = []

def note(event, arguments):
    if event == "compile" and arguments[1] == "<string>" and b"__create_fn__" in arguments[0]:
        if arguments[0].count(b"def ") > 1:  # Python 3.13 also compiles that wrapper for a class without methods
            compiled.append(arguments[0])

sys.addaudithook(note)
import zmqcluster as zc

with zc.Bus("start") as bus:
    bus.serve("double", lambda number: 2 * number)
    assert bus.request("double", 2) == 4
print(json.dumps([list(sys.modules), len(compiled)]))
"""


def test_script_with_one_request_imports_and_compiles_little() -> None:
    with tempfile.TemporaryDirectory() as run_dir:
        environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": run_dir}
        output = subprocess.check_output([sys.executable, "-c", SCRIPT], env=environment, timeout=60)
    modules, compilations = json.loads(output)
    assert set(UNUSED) & set(modules) == set()
    assert len([name for name in modules if name.startswith("zmqcluster.")]) <= MODULES_MAX
    assert 0 < compilations <= COMPILATIONS_MAX
