"""A tool that watches a program does not change what the program does."""

import zmqcluster as zc
from zmqcluster.network.node_identity import capabilities_of
from zmqcluster.runtime import node as node_module
from zmqcluster.testing import Simulation

groups = zc.Groups("watched")


def test_a_blocked_tool_does_not_delay_the_stop_of_a_queue_group(monkeypatch):
    stopped = []

    class Packer(zc.GenServer):
        def init(self):
            zc.trap_exits(True)
            groups.join("packers")

        def terminate(self, reason):
            stopped.append(reason)

    class Shop(zc.Supervisor):
        children = [groups, Packer]

    with Simulation(nodes=2) as cluster:
        cluster.start("a", Shop)
        monkeypatch.setattr(node_module, "capabilities_of", lambda **_: capabilities_of(hidden=True, connect_all=False))
        cluster.start("b")
        cluster.eventually(lambda: cluster.node("a").nodes("hidden"), 2_000)
        cluster.run_on("a", lambda: groups.pick("packers"))
        cluster.block("b")
        cluster.stop("a", wait=False)
        cluster.run_ms(500)
        assert stopped
