"""A durable worker per donor on three nodes. One node is killed, and no total is lost.

python examples/03_workers.py         runs the nodes in a simulation; docs/workers/tutorial.md uses real ones
"""

import zmqcluster as zc
from zmqcluster.testing import Simulation


class Donor(zc.GenServer, durable="donors"):
    total: int = 0  # saved before each reply

    @zc.call
    def give(self, amount: int) -> str:
        self.total += amount
        return f"{zc.own_key()} has given {self.total}, on node {zc.node().name.partition('@')[0]}"


donors = zc.Workers(Donor)


class Finance(zc.Supervisor):
    """What each node runs."""

    children = (donors,)


async def donate(payment_id: str) -> None:
    for name in ("aisha", "bilal", "citra"):
        print(await donors[name].give.once(payment_id)(10))  # the first call starts the worker


if __name__ == "__main__":
    with Simulation(seed=1, nodes=3) as cluster:
        for node in cluster.names:
            cluster.start(node, Finance)
        cluster.run_ms(1_000)
        cluster.run_on("a", lambda: donate("january"))
        print("kill -9 of node b")
        cluster.crash("b")
        cluster.run_on("a", lambda: donate("february"))
        print("the same payments again, which changes nothing")
        cluster.run_on("c", lambda: donate("february"))

# Output:
# aisha has given 10, on node a
# bilal has given 10, on node b
# citra has given 10, on node a
# kill -9 of node b
# aisha has given 20, on node a
# bilal has given 20, on node c
# citra has given 20, on node a
# the same payments again, which changes nothing
# aisha has given 20, on node a
# bilal has given 20, on node c
# citra has given 20, on node a
