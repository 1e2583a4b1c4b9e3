"""Distributed supervisor, as Horde.DynamicSupervisor: a worker runs once in the cluster, and survives its node.

python examples/from_elixir/14_distributed_supervisor.py

``ensure`` is ``start_child`` that may be repeated: it finds the worker if it runs.
"""

from decimal import Decimal

import zmqcluster as zc
from zmqcluster.testing import Simulation

DONATIONS = zc.ClusterRegistry("donations")
WORKERS = zc.ClusterSupervisor("workers")


class DonationWorker(zc.GenServer):
    def init(self, donation_id: str) -> None:
        self.donation_id = donation_id
        self.processed = 0

    @zc.call
    def process(self, amount: Decimal) -> str:
        self.processed += 1
        return f"zakat {amount * Decimal('0.025')}, from {zc.node().name.partition('@')[0]}, number {self.processed}"


class Finance(zc.Supervisor):
    children = [DONATIONS, WORKERS]


async def start_worker(donation_id: str) -> None:
    await WORKERS.ensure(donation_id, DonationWorker, donation_id, name=DONATIONS.via(donation_id), restart="transient")


async def process_donation(donation_id: str, amount: int) -> None:
    print(await DonationWorker.at(DONATIONS.via(donation_id)).process(Decimal(amount)))


with Simulation(nodes=["node1", "node2", "node3"]) as cluster:
    for name in cluster.names:
        cluster.start(name, Finance)
    cluster.run_ms(1_000)
    cluster.run_on("node1", lambda: start_worker("DON-001"))
    cluster.run_ms(100)
    cluster.run_on("node2", lambda: process_donation("DON-001", 1000))
    cluster.run_on("node3", lambda: process_donation("DON-001", 500))

    place = cluster.at("node1", lambda: WORKERS.where("DON-001"))
    assert place is not None
    cluster.crash(place.node)
    cluster.run_ms(1_000)
    print("its node has crashed")
    cluster.run_on(cluster.running[0], lambda: process_donation("DON-001", 1000))

# Output:
# zakat 25.000, from node3, number 1
# zakat 12.500, from node3, number 2
# its node has crashed
# zakat 25.000, from node2, number 1
