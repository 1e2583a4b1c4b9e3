"""The program of the manifests: a durable worker for each donor, and on each node a server that reaches them."""

import zmqcluster as zc


class Donor(zc.GenServer, durable="donors"):
    total: int = 0

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return self.total


donors = zc.Workers(Donor)


class Desk(zc.GenServer):
    """Stands in for your web server: ``zmqcluster call shop/desk give aisha 10``."""

    @zc.call
    async def give(self, donor: str, amount: int) -> int:
        return await donors[donor].give(amount)


class Finance(zc.Supervisor):
    children = [donors, zc.ChildSpec("desk", Desk, name="desk")]
