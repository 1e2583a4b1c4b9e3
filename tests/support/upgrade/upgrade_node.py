"""A node with accounts, for this release and the earlier ones. 0.1.0 has no rows and no mail, and is never called."""

from __future__ import annotations

import asyncio
import os
import sys

import zmqcluster as zc

HAS_MAIL = hasattr(zc, "Undelivered")


class Account(zc.GenServer, durable="test upgrade accounts"):
    total: int = 0
    counted: int = 0  # -1 after a cast that was lost, repeated or overtaken
    if HAS_MAIL:
        history: zc.Log[int]

    @zc.call
    def add(self) -> int:
        self.total += 1
        self.history.append(self.total)
        accounts["fund"].receive.on_commit.after(0.3)()
        return self.total

    @zc.call
    def receive(self) -> None:
        self.total += 1

    @zc.cast
    def count(self, number: int) -> None:
        self.counted = number if number == self.counted + 1 else -1

    @zc.call
    def read_counted(self) -> int:
        return self.counted

    @zc.call
    def read(self) -> int:
        return self.total

    @zc.call
    async def read_history(self) -> list[int]:
        return [each async for each in self.history]


SHARDS = int(os.environ.get("ACCOUNT_SHARDS", "0"))
accounts = zc.Workers(Account, shards=SHARDS) if SHARDS else zc.Workers(Account)


async def serve() -> None:
    await zc.Supervisor.start_link([accounts])
    await asyncio.Event().wait()


async def add_often(count: int) -> None:
    await zc.Supervisor.start_link([accounts])
    for number in range(count):
        await accounts["busy"].add.within(60).once(str(number))()


def fill() -> None:
    zc.run(add_often, int(sys.argv[2]), store=sys.argv[1])


def main() -> None:
    store, cookie, name, *peers = sys.argv[1:]
    network = {"name": name, "topologies": [zc.Static(peers)] if peers else []} if name else {}
    os.environ["ZMQCLUSTER_COOKIE"] = cookie
    zc.run(serve, store=store, **network)
