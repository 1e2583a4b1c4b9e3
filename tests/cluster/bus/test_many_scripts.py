"""The memory of a program levels off while thousands of short scripts talk to it, each under a new name."""

import os
import subprocess
import sys
import time

import pytest

from tests.support.platforms import needs_proc
from tests.support.process_usage import descriptors_count, private_bytes
from zmqcluster.network.transport.addresses import ADDRESSES_MAX
from zmqcluster.runtime.connections.peers import ENDED_MS

pytestmark = [pytest.mark.soak, pytest.mark.cluster, needs_proc, pytest.mark.timeout(3_600)]

FILLING_COUNT = ADDRESSES_MAX + 200  # the largest table about ended programs is then full
FURTHER_COUNT = 2_000

RESIDENT = """
import gc, sys
import zmqcluster as zc

def count_blocks():
    gc.collect()
    return sys.getallocatedblocks()

with zc.Bus("plant") as bus:
    bus.on("ticks", lambda message: None)
    bus.serve("quote", lambda: 1)
    bus.serve("blocks", count_blocks)
    bus.wait()
"""

# A fork is much cheaper than a new interpreter. The parent imports first what its first script has needed.
SCRIPTS = """
import importlib, multiprocessing, sys
import zmqcluster as zc

def script():
    with zc.Bus("plant") as bus:
        bus.publish("ticks", 1)
        assert bus.request("quote", timeout_s=60) == 1
    modules.put([name for name in sys.modules if name.startswith("zmq")])

context = multiprocessing.get_context("fork")
modules = context.SimpleQueue()
for _ in range(int(sys.argv[1])):
    child = context.Process(target=script)
    child.start()
    child.join()
    assert child.exitcode == 0
    for name in modules.get():
        importlib.import_module(name)
"""

BLOCKS = """
import zmqcluster as zc

with zc.Bus("plant") as bus:
    print(bus.request("blocks", timeout_s=60))
"""


def test_memory_and_descriptors_level_off(tmp_path):
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "ZMQCLUSTER_RUN_DIR": str(tmp_path / "run")}

    def usage_after(scripts_count):
        subprocess.run([sys.executable, "-c", SCRIPTS, str(scripts_count)], env=environment, check=True)
        time.sleep(ENDED_MS / 1000 + 5)  # until the records of the last scripts have expired
        descriptors = descriptors_count(resident.pid)
        blocks = int(subprocess.check_output([sys.executable, "-c", BLOCKS], env=environment))
        size_kib = private_bytes(resident.pid) // 1024
        print(f"after {scripts_count:,} more scripts: {blocks:,} blocks, {size_kib:,} KiB, {descriptors} descriptors")
        return blocks, size_kib, descriptors

    with subprocess.Popen([sys.executable, "-c", RESIDENT], env=environment) as resident:
        try:
            before, after = usage_after(FILLING_COUNT), usage_after(FURTHER_COUNT)
        finally:
            resident.kill()
    blocks, size_kib, descriptors = (later - earlier for earlier, later in zip(before, after, strict=True))
    assert blocks < FURTHER_COUNT
    assert size_kib < 1024
    assert descriptors <= 0
