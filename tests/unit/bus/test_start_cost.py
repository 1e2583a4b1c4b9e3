"""What a script imports and compiles for one message or request. That takes most of its CPU time."""

import json
import os
import subprocess
import sys
import tempfile

import pytest

from zmqcluster.support.pytest_run import RUN_VARIABLE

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
    "zmqcluster.tools.monitoring.inspect",
    "zmqcluster.network.transport.direct_ipc",
)
SCRIPT = """
import asyncio, json, sys

compiled = []

def note(event, arguments):
    if event == "compile" and arguments[1] == "<string>" and b"__create_fn__" in arguments[0]:
        if arguments[0].count(b"def ") > 1:  # Python also compiles that wrapper for a class without methods
            compiled.append(arguments[0])

sys.addaudithook(note)
import zmqcluster as zc

with zc.Bus("start") as bus:
    {use}
print(json.dumps([list(sys.modules), len(compiled)]))
"""


@pytest.mark.parametrize(
    ("use", "modules_max", "unused"),
    [
        ("bus.publish('news', 1)", 367, {"zmqcluster.otp.gen_server", "zmqcluster.values"}),
        ("bus.request_all('nobody', min_count=0)", 423, {"zmqcluster.bus.handlers", "zmqcluster.values.converter"}),
        ("bus.serve('one', lambda: 1); bus.request('one')", 460, {"zmqcluster.bus.subscriptions.subscription"}),
    ],
    ids=["publisher", "caller", "server"],
)
def test_script_imports_and_compiles_little(use: str, modules_max: int, unused: set[str]) -> None:
    with tempfile.TemporaryDirectory() as run_dir:
        environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": run_dir}
        environment.pop(RUN_VARIABLE, None)  # the subprocess of a test also imports the check of its store
        output = subprocess.check_output([sys.executable, "-c", SCRIPT.format(use=use)], env=environment, timeout=60)
    modules, compilations = json.loads(output)
    assert {*UNUSED, *unused} & set(modules) == set()
    assert len([name for name in modules if name.startswith("zmqcluster.")]) <= modules_max
    assert 0 < compilations <= COMPILATIONS_MAX
