"""Limitation of a single node, problem 2: when the only node crashes, all processing stops until somebody restarts it.

python examples/from_elixir/04_single_point_of_failure.py

14_distributed_supervisor.py has the way out.
"""

import zmqcluster as zc
from zmqcluster.testing import Simulation


class DonationProcessor(zc.GenServer):
    @zc.call
    def process(self, amount: int) -> str:
        return f"zakat ${amount / 40}"


class Donations(zc.Supervisor):
    children = [zc.ChildSpec("processor", DonationProcessor, name="donation_processor")]


async def donate(server: str) -> None:
    try:
        print(await DonationProcessor.at(("donation_processor", server)).process(1000))
    except zc.NoConnectionError:
        print("no answer: nobody processes donations")


with Simulation(nodes=["server", "client"]) as cluster:
    cluster.start("server", Donations)
    cluster.start("client")
    cluster.run_ms(1_000)

    server = cluster.full_name("server")
    cluster.run_on("client", lambda: donate(server))
    cluster.crash("server")
    cluster.run_on("client", lambda: donate(server))
    cluster.restart("server")  # manually
    cluster.run_ms(5_000)
    cluster.run_on("client", lambda: donate(server))

# Output:
# zakat $25.0
# no answer: nobody processes donations
# zakat $25.0
