"""A node with an index. It answers each line of JSON: [function, argument, ...]."""

import asyncio
import json
import sys
from contextlib import ExitStack
from importlib.util import find_spec
from unittest.mock import patch

import zmqcluster as zc

QUICK = {
    "sweeper.CHECK_S": 0.1,
    "indexes.backfill.LEASE_S": 0.2,
    "indexes.backfill.MARGIN_S": 0.1,
}
if find_spec("zmqcluster.otp.durable.expiry"):  # release 0.3
    QUICK |= {"indexes.node_indexes.LEASE_S": 0.2, "indexes.reader.PATIENCE_S": 0}
else:
    QUICK |= {"indexes.index.GRACE_S": 0}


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
    with ExitStack() as patches:
        for constant, value in QUICK.items():
            patches.enter_context(patch(f"zmqcluster.otp.durable.{constant}", value))
        zc.run(serve, store=store, name=name, topologies=[zc.Static(others)] if others else [])
