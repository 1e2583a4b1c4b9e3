"""Node with one member of a queue group: ``python -m tests.support.bus.pricer_node NAME OTHER``."""

from __future__ import annotations

import asyncio
import sys

import zmqcluster as zc
from tests.support.cookie import COOKIE

PRICERS = zc.Groups("pricers")


class Pricer(zc.GenServer):
    def init(self) -> None:
        PRICERS.join("all")

    @zc.call
    async def price(self) -> str:
        await asyncio.sleep(0.005)
        return str(zc.node().name)


async def main() -> None:
    await zc.Supervisor.start_link([PRICERS, Pricer])
    await zc.forever()


if __name__ == "__main__":
    zc.run(main, name=sys.argv[1], cookie=COOKIE, topologies=[zc.Static([sys.argv[2]])])
