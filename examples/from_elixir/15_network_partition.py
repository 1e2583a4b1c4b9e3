"""Network partition: each side runs its own instance of a worker, and after it heals one remains.

python examples/from_elixir/15_network_partition.py

As with Horde, names are eventually consistent. Here the side with more nodes keeps its worker, not the last writer.
"""

import zmqcluster as zc
from zmqcluster.testing import Simulation

DONATIONS = zc.ClusterRegistry("donations")
WORKERS = zc.ClusterSupervisor("workers")
ONE, OTHER = ("node1", "node2", "node3"), ("node4", "node5")


class DonationWorker(zc.GenServer):
    pass


class Finance(zc.Supervisor):
    children = [DONATIONS, WORKERS]


async def ensure() -> None:
    await WORKERS.ensure("DON-001", DonationWorker, name=DONATIONS.via("DON-001"))


def report(cluster: Simulation, when: str) -> None:
    """Print on which nodes each side finds the worker."""
    places = []
    for side in (ONE, OTHER):
        pids = {cluster.at(name, lambda: DONATIONS.whereis("DON-001")) for name in side}
        places.append(", ".join(pid.node.partition("@")[0] if pid else "nowhere" for pid in pids))
    print(f"{when:12}{places[0]:20}{places[1]}")


with Simulation(nodes=[*ONE, *OTHER]) as cluster:
    for name in cluster.names:
        cluster.start(name, Finance)
    cluster.run_ms(1_000)
    cluster.run_on("node1", ensure)
    cluster.run_ms(100)
    print(f"{'':12}{'nodes 1, 2, 3 use':20}nodes 4, 5 use")
    report(cluster, "together")

    cluster.cut(ONE, OTHER)
    cluster.run_ms(10_000)
    report(cluster, "partition")

    cluster.heal()
    cluster.run_ms(10_000)
    report(cluster, "healed")

# Output:
#             nodes 1, 2, 3 use   nodes 4, 5 use
# together    node4               node4
# partition   node3               node4
# healed      node3               node3
