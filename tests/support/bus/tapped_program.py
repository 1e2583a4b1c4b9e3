"""A node or client with the PubSub "market", which broadcasts what the lines of its input say: ``NAME|client``."""

import asyncio
import sys
from dataclasses import dataclass
from decimal import Decimal

import zmqcluster as zc

market = zc.PubSub("market")


@zc.message
@dataclass(frozen=True)
class Order:
    price: Decimal
    note: str
    api_key: str


def publish(topic: str, what: str) -> None:
    if what == "order":
        market.broadcast(topic, Order(Decimal("1.10"), "\x1b[2J\nredis://app:hunter2@db", "hunter2"))
    else:
        market.broadcast(topic, float(what))


async def obey() -> None:
    print("ready", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        topic, what, count = line.split()
        for _ in range(int(count)):
            publish(topic, what)
        print("done", flush=True)


async def node() -> None:
    await market.start_link()
    await obey()


async def client() -> None:
    async with zc.client(market):
        await obey()


if __name__ == "__main__":
    if sys.argv[1] == "client":
        asyncio.run(client())
    else:
        zc.run(node, name=f"{sys.argv[1]}@127.0.0.1", topologies=[zc.Local()])
