"""Distributed registry, as Horde.Registry: a worker on one node, found by its name on another.

python examples/from_elixir/13_distributed_registry.py

The worker registers itself. In the guide its parent does, so the messages would reach the parent.
"""

import zmqcluster as zc
from zmqcluster.testing import Simulation

DONATIONS = zc.ClusterRegistry("donations")


async def worker(donation_id: str) -> None:
    await DONATIONS.register(donation_id)
    while True:
        match await zc.receive():
            case ("process", amount):
                print(f"Worker {donation_id} on {zc.node().name.partition('@')[0]}: processed ${amount}")


def send_to_worker(donation_id: str, amount: int) -> str:
    if DONATIONS.whereis(donation_id) is None:  # reads the memory of this node
        return "not found"
    zc.send(DONATIONS.via(donation_id), ("process", amount))
    return "sent"


class Finance(zc.Supervisor):
    children = [DONATIONS]


with Simulation(nodes=["node1", "node2"]) as cluster:
    for name in cluster.names:
        cluster.start(name, Finance)
    cluster.run_ms(1_000)
    cluster.spawn("node1", worker, "DON-001")
    cluster.run_ms(100)
    print(cluster.at("node2", lambda: send_to_worker("DON-001", 1000)))
    print(cluster.at("node2", lambda: send_to_worker("DON-002", 1000)))
    cluster.run_ms(100)

# Output:
# sent
# not found
# Worker DON-001 on node1: processed $1000
