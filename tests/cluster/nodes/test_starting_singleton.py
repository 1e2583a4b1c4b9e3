"""A real node that starts beside a running Singleton runs no second instance, with each kind of discovery."""

import pytest

from tests.support.bus.queue_scripts import next_line
from tests.support.bus.scripts import scripts
from tests.support.node_process import free_port
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

PROGRAM = """
NAMES = {names!r}
servers = zc.ClusterSupervisor("servers")

class Biller(zc.GenServer):
    def init(self):
        print("started")

class SlowLookup(zc.Discovery):
    async def find(self):
        await asyncio.sleep(0.3)
        return NAMES

async def main():
    await zc.Supervisor.start_link([servers, zc.Singleton(servers, "biller", Biller)])
    while servers.where("biller") is None:
        await asyncio.sleep(0.01)
    print("runs on", servers.where("biller").node)
    await zc.forever()

zc.run(main, name=NAMES[{number}], topologies=[{topology}], cookie="the cookie of this test", timing=zc.Timing.wan())
"""
LOCAL = "zc.Local()"


@pytest.mark.parametrize(
    ("topology", "of_first"),
    [
        pytest.param(LOCAL, NEW, id="local"),
        pytest.param("zc.Static(NAMES)", NEW, id="static"),
        pytest.param("SlowLookup()", NEW, id="slow lookup"),
        pytest.param("zc.Multicast(port={port}, interface='127.0.0.1')", NEW, id="multicast"),
        pytest.param(LOCAL, OLD, id="beside the last release", marks=needs_release),
    ],
)
def test_second_node_finds_the_running_instance(topology, of_first, tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("HOME", str(tmp_path))
    names = [f"{letter}@127.0.0.1:{free_port()}" for letter in "ab"]
    topology = topology.format(port=free_port())
    with scripts(tmp_path) as start:
        first = start(PROGRAM.format(names=names, number=0, topology=topology), python=of_first)
        assert [next_line(first), next_line(first)] == ["started", f"runs on {names[0]}"]
        second = start(PROGRAM.format(names=names, number=1, topology=topology), python=NEW)
        assert next_line(second) == f"runs on {names[0]}"
