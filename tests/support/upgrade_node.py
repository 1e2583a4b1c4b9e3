"""A node with accounts, for release 0.1.0 and for this one. Only this one also writes rows and mail."""

from __future__ import annotations

import asyncio
import os
import sys

import zmqcluster as zc

HAS_MAIL = hasattr(zc, "Undelivered")


class Account(zc.GenServer, durable="test upgrade accounts"):
    total: int = 0
    sent: int = 0
    received: int = 0
    counted: int = 0  # -1 after a cast that was lost, repeated or overtaken
    if HAS_MAIL:
        history: zc.Log[int]

    @zc.call
    def add(self) -> int:
        self.total += 1
        if HAS_MAIL:
            self.sent += 1
            self.history.append(self.sent)
            accounts["fund"].receive.on_commit.after(0.3)()
        return self.total

    @zc.call
    def receive(self) -> None:
        self.received += 1

    @zc.cast
    def count(self, number: int) -> None:
        self.counted = number if number == self.counted + 1 else -1

    @zc.call
    def read_counted(self) -> int:
        return self.counted

    @zc.call
    def read(self) -> tuple[int, int, int]:
        return self.total, self.sent, self.received

    @zc.call
    async def read_history(self) -> list[int]:
        return [each async for each in self.history]

    @zc.call
    def read_stage(self) -> str:
        from zmqcluster.otp.durable.state_writer import current_writer  # 0.1.0 has no such module

        return current_writer().stage.name

    @zc.call
    async def forget_other(self, key: str) -> bool:
        return await zc.forget("test upgrade accounts", key)


SHARDS = int(os.environ.get("ACCOUNT_SHARDS", "0"))
accounts = zc.Workers(Account, shards=SHARDS) if SHARDS else zc.Workers(Account)


async def serve() -> None:
    await zc.Supervisor.start_link([accounts])
    await asyncio.Event().wait()


def main() -> None:
    store, cookie, name, *peers = sys.argv[1:]
    zc.run(serve, name=name, cookie=cookie, topologies=[zc.Static(peers)], store=store)
