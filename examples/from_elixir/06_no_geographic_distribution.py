"""Limitation of a single node, problem 4: no geographic distribution. Distant users wait for the network.

python examples/from_elixir/06_no_geographic_distribution.py

With labels, the worker of each donor runs in the region of the donor. The simulated network between the regions takes
90 ms each way.
"""

import asyncio

import zmqcluster as zc
from zmqcluster.testing import Conditions, Simulation

DONATIONS = zc.ClusterRegistry("donations")
WORKERS = zc.ClusterSupervisor("workers")


class DonationWorker(zc.GenServer):
    @zc.call
    def process(self, amount: int) -> float:
        return amount / 40


def region_of(donor: str) -> list[str]:
    return [donor.partition(":")[0]]


async def node() -> None:
    labels = [zc.node().name.partition("@")[0]]  # each node is named after its region here
    workers = zc.ClusterSupervisor("workers", distribution=zc.OnLabels(region_of), labels=labels)
    await zc.Supervisor.start_link([DONATIONS, workers])
    await zc.forever()


async def donate(donor: str) -> None:
    worker = await WORKERS.ensure(donor, DonationWorker, name=DONATIONS.via(donor))
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    await worker.process(1000)
    print(f"{donor} gives in {zc.node().name.partition('@')[0]}: {(loop.time() - began_s) * 1000:.0f} ms")


with Simulation(nodes=["america", "asia"], conditions=Conditions(latency_ms=(90, 90))) as cluster:
    for name in cluster.names:
        cluster.start(name, node)
    cluster.run_ms(5_000)
    cluster.run_on("america", lambda: donate("america:aisha"))
    cluster.run_on("asia", lambda: donate("america:aisha"))  # on a journey
    cluster.run_on("asia", lambda: donate("asia:bilal"))

# Output:
# america:aisha gives in america: 0 ms
# america:aisha gives in asia: 180 ms
# asia:bilal gives in asia: 0 ms
