"""Accounts that use all that a store holds: a Log, a Table, replies of ``once``, and letters in each status.

The frozen stores in tests/conformance/saved_formats hold these accounts: only add to them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, ClassVar

import zmqcluster as zc
from tests.support.running import run
from zmqcluster.durable.mail.letter import post
from zmqcluster.durable.state.saved_state import own_state
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key

KIND = "stored.accounts"
LATER_S = 200.0


@zc.message(tag="stored.entry")
@dataclass(frozen=True)
class Entry:
    amount: Decimal
    memo: str = ""


class Account(zc.GenServer, durable=KIND):
    balance: int = 0
    is_frozen: bool = False
    audit: zc.Log[Entry]
    limits: zc.Table[tuple[str, int], int]
    max_delivery_attempts: ClassVar[int] = 2

    @zc.call(raises=PermissionError)
    def credit(self, amount: int, memo: str = "") -> int:
        if self.is_frozen:
            raise PermissionError(f"frozen: {memo}")
        self.balance += amount
        self.audit.append(Entry(Decimal(amount), memo))
        return self.balance

    @zc.call
    def send(self, to: str, amount: int, method: str = "credit", delay_s: float = 0.0) -> None:
        self.balance -= amount
        post(own_state("send"), Key(KIND, to), method, (amount,), {}, delay_s=delay_s)

    @zc.call
    def fill(self, count: int, keep: int) -> None:
        self.audit.extend(Entry(Decimal(number)) for number in range(count))
        self.audit.trim(keep=keep)
        self.limits.clear()
        self.limits.update({("day", number): 10 * number for number in range(5)})

    @zc.call
    def crash(self, amount: int) -> None:
        raise RuntimeError(f"no ledger for {amount}")

    @zc.call
    def freeze(self, is_frozen: bool) -> None:
        self.is_frozen = is_frozen

    @zc.call
    async def read(self) -> tuple[int, list[Entry], list[tuple[tuple[str, int], int]]]:
        return self.balance, await self.audit.slice(), [entry async for entry in self.limits.items()]

    def handle_undelivered(self, undelivered: zc.Undelivered) -> None:
        self.balance += undelivered.arguments[0]


accounts = zc.Workers(Account)


def run_accounts(store: MemoryStore, work: Callable[[], Coroutine[Any, Any, object]], wait_s: float = 60.0) -> Any:
    """Run ``work`` in virtual time, ``wait_s`` after the start of a node with the accounts; return its result."""

    async def main() -> object:
        await zc.Supervisor.start([accounts])
        await asyncio.sleep(wait_s)
        result = await work()
        await asyncio.sleep(1)
        return result

    return run(main, store=store)


async def balances() -> dict[str, int]:
    return {name: state["balance"] async for name, state in zc.states(KIND)}


async def do_business(delay_s: float = LATER_S) -> None:
    """Leave 100 in the store: 85 of ada, 1 waiting for bob, 4 for bob and 10 for cy later; and 7 parked."""
    await accounts["ada"].fill(12, keep=9)
    await accounts["ada"].credit.once("card 1")(100, "salary")
    await accounts["ada"].send("bob", 1, "gone")
    await accounts["ada"].send("bob", 4, delay_s=delay_s)
    await accounts["ada"].send("cy", 10, delay_s=delay_s)
    await accounts["ice"].freeze(True)
    await accounts["ice"].credit.enqueue(7, memo="\x1b[2J\x9b\nnew")
