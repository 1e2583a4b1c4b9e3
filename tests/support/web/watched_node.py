"""Node for the tests of the dashboard: python -m tests.support.web.watched_node NAME

Three of them run 30 workers. On ``a`` messages wait for a server whose name is markup.
"""

from __future__ import annotations

import asyncio
import sys

import zmqcluster as zc

donors = zc.ClusterSupervisor("donors")


class Donor(zc.GenServer):
    def init(self) -> None:
        self.total = 0


class Invoices(zc.GenServer):
    @zc.cast
    async def write(self) -> None:
        await asyncio.sleep(3600)


async def main(name: str) -> None:
    await zc.Supervisor.start_link([donors])
    while len(donors.members()) < 3:
        await asyncio.sleep(0.02)
    for number in range(30):
        await donors.ensure(f"DON-{number:02}", Donor)
    if name == "a":
        invoices = await Invoices.start(name="invoices <b>PDF</b>")
        for _ in range(5):
            invoices.write()
    print("ready", flush=True)
    await zc.forever()


if __name__ == "__main__":
    zc.run(main, sys.argv[1], name=f"{sys.argv[1]}@127.0.0.1", topologies=[zc.Local()])
