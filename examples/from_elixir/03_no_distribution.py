"""Limitation of a single node, problem 1: no distribution. A local name is invisible to other nodes.

python examples/from_elixir/03_no_distribution.py

The nodes run in a simulation, which needs no second terminal. On real nodes the same code runs in ``zc.run``.
"""

import zmqcluster as zc
from zmqcluster.testing import Simulation


class DonationProcessor(zc.GenServer):
    @zc.call
    def process(self, amount: int) -> str:
        return f"zakat ${amount / 40}"


async def node1() -> None:
    await DonationProcessor.start_link(name="donation_processor")
    print("node1:", await DonationProcessor.at("donation_processor").process(1000))


async def node2() -> None:
    try:
        print(await DonationProcessor.at("donation_processor").process(1000))
    except zc.NoProcessError as error:
        print("node2:", error)

    far = DonationProcessor.at(("donation_processor", zc.nodes()[0]))  # the caller must know the node
    print("node2, with the name of the node:", await far.process(1000))


with Simulation(nodes=["node1", "node2"]) as cluster:
    cluster.start("node1", node1)
    cluster.start("node2")
    cluster.run_ms(1_000)
    cluster.run_on("node2", node2)

# Output:
# node1: zakat $25.0
# node2: No process at 'donation_processor'.
# node2, with the name of the node: zakat $25.0
