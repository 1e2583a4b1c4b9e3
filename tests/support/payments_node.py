"""A program of 0.2.0 that always has jobs and letters pending. Files in its folder say when they may end."""

from __future__ import annotations

import asyncio
import os
import sys
import uuid
from pathlib import Path

import zmqcluster as zc

KIND = "test upgrade payments"


async def charge() -> str:
    await asyncio.sleep(0.2)  # so that a stop finds steps that run
    return uuid.uuid4().hex


async def wait_for_file(name: str) -> None:
    while not Path(name).exists():
        await asyncio.sleep(0.2)


class Payer(zc.GenServer, durable=KIND):
    total: int = 0
    entries: zc.Log[tuple[str, int, str]]

    @zc.call
    def add(self) -> int:
        """Start a job that outlasts the next restart. The first job, and a chain of letters, outlast all of them."""
        self.total += 1
        ledger().record.on_commit("sent", self.total)
        ledger().record.on_commit.after(2)("delayed", self.total)
        restarts_count = len(list(Path().glob("restart *")))
        self.pay.start(self.total, "over" if self.total == 1 else f"restart {restarts_count}")
        if self.total == 1:
            ledger().relay.on_commit(1)
        return self.total

    @zc.job
    async def pay(payer: Payer, number: int, file_name: str) -> None:
        record = payers[f"ledger {zc.current_job().key}"].record
        receipt = await zc.step("charge", charge)
        await zc.step("charged", record, "charged", number, receipt)
        await zc.sleep("pause", 0.2)
        await wait_for_file(file_name)
        await zc.step("settled", record, "settled", number, receipt)

    @zc.call
    def relay(self, number: int) -> None:
        is_last = Path("over").exists()
        self.entries.append(("relayed", number, "last" if is_last else ""))
        if not is_last:
            payers[zc.own_key()].relay.on_commit.after(0.2)(number + 1)

    @zc.call
    def record(self, sort: str, number: int, text: str = "") -> None:
        self.entries.append((sort, number, text))

    @zc.call
    async def read(self, sort: str) -> list[tuple[int, str]]:
        return [(number, text) async for each, number, text in self.entries if each == sort]


payers = zc.Workers(Payer)


def ledger() -> Payer:
    return payers[f"ledger {zc.own_key()}"]


async def serve() -> None:
    await zc.Supervisor.start_link([payers])
    await asyncio.Event().wait()


def main() -> None:
    store, os.environ["ZMQCLUSTER_COOKIE"], name, *peers = sys.argv[1:]
    zc.run(serve, store=store, name=name, topologies=[zc.Static(peers)])
