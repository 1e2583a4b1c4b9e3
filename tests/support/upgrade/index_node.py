"""A node with an index. It answers each line of JSON: [function, argument, ...]."""

import asyncio
import json
import sys

import zmqcluster as zc
from tests.support.durable.durable_constants import IS_EARLIER_RELEASE, changed_constants

QUICK = {
    "cleanup.sweeper.CHECK_S": 0.1,
    "indexes.backfill.LEASE_S": 0.2,
    "indexes.backfill.MARGIN_S": 0.1,
    "indexes.index.GRACE_S": 0,
}
if IS_EARLIER_RELEASE:
    QUICK["indexes.node_indexes.LEASE_S"] = 0.2


class Order(zc.GenServer, durable="test upgraded orders"):
    status: str = "open"
    by_status = zc.Index("status")

    @zc.call
    def mark(self, status: str) -> zc.Stop:
        self.status = status
        return zc.Stop(reply=None)


async def mark(key: str, status: str) -> None:
    await (await Order.start(name=key)).mark(status)


async def find(status: str) -> list[str]:
    return [key async for key, _ in Order.by_status.find(status)]


async def catalog() -> str:
    return "".join((await zc.node().store.catalogs()).values())


async def peers() -> int:
    return len(zc.node().nodes())


async def serve() -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        function, *arguments = json.loads(line)
        try:
            answer = await globals()[function](*arguments)
        except zc.ClusterError as error:
            answer = str(error)
        print(json.dumps(answer), flush=True)


def main() -> None:
    store, name, *others = sys.argv[1:]
    with changed_constants(QUICK):
        zc.run(serve, store=store, name=name, topologies=[zc.Static(others)] if others else [])
