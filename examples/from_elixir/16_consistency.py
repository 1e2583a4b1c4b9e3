"""Choosing a consistency strategy: in a partition a service can stay available, or stay consistent, but not both.

python examples/from_elixir/16_consistency.py

With ``Uniform``, as with Horde's default, each side runs the worker. With ``UniformQuorum`` only the majority does, and
the other side refuses at once. Both may run it until the cut is noticed; with a name of a ``StrongRegistry`` it never
runs twice, see docs/servers/cluster-registry.md.
"""

from functools import partial

import zmqcluster as zc
from zmqcluster.testing import Simulation

DONATIONS = zc.ClusterRegistry("donations")
AVAILABLE = zc.ClusterSupervisor("available", distribution=zc.Uniform())
CONSISTENT = zc.ClusterSupervisor("consistent", distribution=zc.UniformQuorum(3))


class DonationWorker(zc.GenServer):
    @zc.call
    def place(self) -> str:
        return zc.node().name.partition("@")[0]


class Finance(zc.Supervisor):
    children = [DONATIONS, AVAILABLE, CONSISTENT]


async def ask(workers: zc.ClusterSupervisor) -> str:
    try:
        worker = await workers.ensure("DON-001", DonationWorker, name=DONATIONS.via(workers.scope))
        return f"served by {await worker.place()}"
    except zc.NoQuorum:
        return "refused"


with Simulation(nodes=["node1", "node2", "node3"]) as cluster:
    for name in cluster.names:
        cluster.start(name, Finance)
    cluster.run_ms(1_000)
    cluster.cut({"node1"}, {"node2", "node3"})
    cluster.run_ms(5_000)
    for workers in (AVAILABLE, CONSISTENT):
        for name in cluster.names:
            print(f"{workers.scope} on {name}:", cluster.run_on(name, partial(ask, workers)))

# Output:
# available on node1: served by node1
# available on node2: served by node3
# available on node3: served by node3
# consistent on node1: refused
# consistent on node2: served by node3
# consistent on node3: served by node3
