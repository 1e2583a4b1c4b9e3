"""A program that always has jobs, letters and permits pending. Files in its folder say when they may end.

It has a limit, an index and a wait for a signal, unless it runs on 0.2.0 or continues the jobs of that release.
"""

from __future__ import annotations

import asyncio
import os
import sys
import uuid
from pathlib import Path

import zmqcluster as zc

KIND = "test upgrade payments"
IS_OF_0_2 = Path("program of 0.2").exists()
bank = None if IS_OF_0_2 else zc.Limit("bank", running=4)


async def charge() -> str:
    await asyncio.sleep(0.2)  # so that a stop finds steps that run
    return uuid.uuid4().hex


async def wait_for_file(name: str) -> None:
    while not Path(name).exists():
        await asyncio.sleep(0.2)


class Payer(zc.GenServer, durable=KIND):
    total: int = 0
    entries: zc.Log[tuple[str, int, str]]
    if not IS_OF_0_2:
        by_total = zc.Index("total")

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
        receipt = await (zc.step("charge", charge) if bank is None else zc.step("charge", charge, limit=bank))
        await zc.step("charged", record, "charged", number, receipt)
        await zc.sleep("pause", 0.2)
        if number == 2 and not IS_OF_0_2:
            await zc.wait("approved")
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
    async def count_permits(self) -> int:
        status = await bank.status()
        return status.holders + status.backlog

    @zc.call
    async def read(self, sort: str) -> list[tuple[int, str]]:
        return [(number, text) async for each, number, text in self.entries if each == sort]


payers = zc.Workers(Payer)
children = [payers] if bank is None else [payers, bank]


def ledger() -> Payer:
    return payers[f"ledger {zc.own_key()}"]


async def serve() -> None:
    await zc.Supervisor.start_link(children)
    await asyncio.Event().wait()


async def add_to_each(keys: str) -> None:
    await zc.Supervisor.start_link(children)
    for key in keys:
        await payers[key].add.within(60).once("first")()
    for key in keys:
        while not await payers[f"ledger {key}"].read.within(60)("charged"):
            await asyncio.sleep(0.05)


def fill() -> None:
    """Start a job for each key, and end in the middle of them."""
    zc.run(add_to_each, sys.argv[2], store=sys.argv[1])


def main() -> None:
    store, os.environ["ZMQCLUSTER_COOKIE"], name, *peers = sys.argv[1:]
    zc.run(serve, store=store, name=name, topologies=[zc.Static(peers)])
