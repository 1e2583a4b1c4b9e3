"""Node with durable workers, in an OS process of its own.

    python -m tests.support.durable.donor_node NAME STORE PEER...
"""

from __future__ import annotations

import asyncio
import logging
import sys

import zmqcluster as zc
from tests.support.cookie import COOKIE


class Donor(zc.GenServer, durable="test process donors"):
    total: int = 0

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.call
    def where(self) -> str:
        return str(zc.node().name)


DONORS = zc.Workers(Donor)


async def give(key: str, told: dict[str, int]) -> None:
    """Give 1; count it if that was acknowledged. A call whose outcome is unknown is not repeated."""
    try:
        total = await DONORS[key].give(1)
    except zc.ClusterError:
        await asyncio.sleep(0.01)
        return
    told[key] += 1
    assert total >= told[key]


async def node() -> None:
    await zc.Supervisor.start_link([DONORS])
    await zc.forever()


if __name__ == "__main__":
    logging.disable()
    name, store, *peers = sys.argv[1:]
    zc.run(node, name=name, cookie=COOKIE, store=store, timing=zc.Timing.local(), topologies=[zc.Static(peers)])
