"""The bank of tests/support/durable/bank.py under the faults of ``check_faults``.

At every commit: the balances and the cheques under way add up to what the bank began with, and each audit log agrees
with its balance. Between the calls: no order is paid or settled twice, early, or out of order for its pair.
Some orders are refused after their change, and some keys are used for two orders at once. No refused order is paid. An
equal retry, however it is written, gets KeyReused only if the other order with its key is paid.
Beside the accounts, deposit boxes forget themselves if they are empty: no deposit is ever deleted, or there twice.
After the last heal: every acknowledged order is paid, every cheque has arrived or was refunded, and no letter is left.

``python -m tests.simulation.durable.rows.bank_faults 17`` runs one seed, and prints its trace.
With ``200 5000`` it runs that range.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import replace
from functools import lru_cache
from itertools import count, pairwise
from typing import Any

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command
from tests.simulation.durable.workload import Workload
from tests.support.durable import bank
from tests.support.durable.bank import ACCOUNTS, BOX_KIND, BOXES, KIND, Book, Declined, Order
from zmqcluster.core import decode
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.state.state_format import decode_state
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import FaultRun, note
from zmqcluster.testing.simulated_store import Commit

KEYS = [f"account {number}" for number in range(4)]
ORDERS_COUNT = (1, 4)  # at a time
STYLES = ("call", "call", "once", "enqueue", "enqueue once", "enqueue later", "visit")
FATES = {"accepted": 0.65, "refused": 0.2, "declined": 0.1, "void": 0.05}
RIVAL_SHARE = 0.3  # of the calls with a key, which another order uses too
POISON_SHARE = 0.1  # of the seeds, because the retries of a poison cheque take long
PATIENT_S = 30.0  # the timeout of a caller that outlasts a stop
SETTLE_S_MAX = 120.0  # a poison cheque holds up its pair for 30 s

_entry = lru_cache(maxsize=1_000)(decode)


class Bank(Workload):
    children = (ACCOUNTS, BOXES)

    def __init__(self, run: FaultRun, stack: ExitStack) -> None:
        super().__init__(run, stack)
        self.books = {key: Book() for key in KEYS}  # as they are committed
        self.deposits: dict[str, list[int]] = {}  # by box, as they are committed
        self.fates = FATES | ({"poison": 0.05} if self.chance.random() < POISON_SHARE else {})
        self.orders: dict[int, Order] = {}
        self.acknowledged: set[int] = set()
        self.refused: set[int] = set()  # the orders whose callers were told so
        self.rivals: dict[int, int] = {}  # of each order, the other one that has its key
        self.repeated: list[tuple[str, str, Order]] = []  # style, payer, order: those with an idempotency key
        self.enqueued: list[tuple[str, int, int]] = []  # payer, and two orders that were enqueued one after the other
        self.boxes: list[str] = []  # each is opened empty, and gets deposits and requests to close while it is new
        self.deposited: dict[int, str] = {}  # the box of each acknowledged deposit
        self._deposits = count(1)

    async def scenario(self) -> None:
        for payer in KEYS:
            zc.spawn(self._order_until_stop, payer)
        await super().scenario()

    async def invariant(self) -> None:
        await self.settle()  # first without calls, which would wake the accounts
        await self._repeat_orders()
        await self.settle()
        await self._compare_statements()
        self.check()

    # --- commits

    def on_commit(self, commit: Commit) -> None:
        """Read the books that the commit may have changed, and check the sums."""
        for change, is_accepted in zip(commit.changes, commit.accepted, strict=True):
            name = change.key.name
            if change.key.kind == BOX_KIND:
                self._on_box(change, is_accepted)
            elif change.key.kind == KIND:
                self.count("accepted" if is_accepted else "refused", f": {name} of {change.writer}")
                before, self.books[name] = self.books[name], self._book(change.key)
                for entry in self.books[name].entries[len(before.entries) :]:
                    self.count(entry.what, f": order {entry.number} at {name}")
        self.problems += bank.unbalanced(self.books, (letter.body for letter in self.store.mail_table.letters()))

    def _on_box(self, change: Change, is_accepted: bool) -> None:
        box = change.key.name
        if change.state is None:
            self.count("box is forgotten" if is_accepted else "deletion is refused", f": {box}")
            if is_accepted and self.deposits.get(box):
                self.problems.append(f"{box} is forgotten with the deposits {self.deposits[box]}")
        self.deposits[box] = self._state(change.key).get("deposits", [])

    def _state(self, key: Key) -> dict[str, Any]:
        saved = self.store.rows[key][1].state if key in self.store.rows else None
        return {} if saved is None else decode_state(saved)

    def _book(self, key: Key) -> Book:
        if not (state := self._state(key)):
            return Book()
        rows = self.store.row_table.rows_of(key, state.get(LIFE, 0))
        return Book(state["balance"], [_entry(row.value) for row in rows if row.collection == "audit"])

    # --- callers

    def call_through_stop(self, node: str) -> None:
        for key in KEYS:
            self.simulation.spawn(node, self.attempt, f"visit {key}", ACCOUNTS[key].visit.within(0.8))

    def call_some(self) -> None:
        if self.awake:
            self._use_boxes()
        for _ in range(self.chance.randint(*ORDERS_COUNT) if self.awake else 0):
            node, payer = self.chance.choice(self.awake), self.chance.choice(KEYS)
            style = self.chance.choice(STYLES)
            if style == "visit":
                self.simulation.spawn(node, self.attempt, f"visit {payer}", ACCOUNTS[payer].visit)
                continue
            orders = [self._new_order(style) for _ in range(self.chance.randint(1, 3))]
            if style == "once" and self.chance.random() < RIVAL_SHARE:
                self._call_with_same_key(payer, orders[0])
            self.repeated += [(style, payer, order) for order in orders if style.endswith("once")]
            if style == "enqueue":
                self.simulation.spawn(node, self._enqueue_in_order, payer, orders)
            else:
                for order in orders:
                    self.simulation.spawn(node, self._order, style, payer, order)

    def _call_with_same_key(self, payer: str, order: Order) -> None:
        """Have any node send another order with the key of ``order``."""
        rival = self._new_order("once")
        self.rivals |= {order.number: rival.number, rival.number: order.number}
        self.repeated.append(("once", payer, rival))
        self.simulation.spawn(self.chance.choice(self.awake), self._order, "once", payer, rival)

    async def _order_until_stop(self, payer: str) -> None:
        """Have an order in the commit whose answer is lost, with a caller that outlasts the stop."""
        stops = {each for each in self.faults.planned if each.kind == "stop_after_lost_answer"}
        while stops and not stops & {fault for fault, _ in self.faults.begun}:
            if not await self._order("patient call", payer, self._new_order("patient call")):
                return

    def _use_boxes(self) -> None:
        """Deposit into the last box, and ask it to close from any node, which may have a stale instance; open one."""
        choice, spawn = self.chance.choice, self.simulation.spawn
        for box in self.boxes[-1:]:
            spawn(choice(self.awake), self._deposit, box, next(self._deposits), self.chance.uniform(0.0, 0.2))
            spawn(choice(self.awake), self._close, box, self.chance.uniform(0.0, 0.2))
        self.boxes.append(f"box {len(self.boxes)}")
        spawn(choice(self.awake), self.attempt, f"open {self.boxes[-1]}", BOXES[self.boxes[-1]].open)

    async def _deposit(self, box: str, number: int, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        if await self.attempt(f"deposit {number} into {box}", BOXES[box].deposit, number):
            self.deposited[number] = box

    async def _close(self, box: str, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        await self.attempt(f"close {box}", BOXES[box].close_if_empty)

    def read_on(self, node: str) -> None:
        self.simulation.spawn(node, self.attempt, "read", self._read, self.chance.choice(KEYS))

    def _new_order(self, style: str) -> Order:
        """A payer that crashes gets only plain calls. One that refuses would park an order that was enqueued."""
        fates = self.fates if style == "call" else self.fates | {"void": 0.0}
        if style.startswith("enqueue"):
            fates = fates | {"declined": 0.0}
        order = self.orders[len(self.orders) + 1] = bank.random_order(self.chance, len(self.orders) + 1, KEYS, fates)
        return order

    async def _order(self, style: str, payer: str, order: Order, is_rewritten: bool = False) -> bool:
        """Return whether the order was acknowledged or refused."""
        method = ACCOUNTS[payer].pay.enqueue if style.startswith("enqueue") else ACCOUNTS[payer].pay
        if style.endswith("once"):
            method = method.once(f"order {min(order.number, self.rivals.get(order.number, order.number))}")
        elif style.endswith("later"):
            method = method.after(0.5)
        elif style.startswith("patient"):
            method = method.within(PATIENT_S)
        return await self.attempt(f"{style} of {payer}, {order}", self._send, method, payer, order, is_rewritten)

    async def _send(self, method: Any, payer: str, order: Order, is_rewritten: bool) -> None:
        equal = replace(order, is_cast=int(order.is_cast))
        try:
            await (method(order=equal) if is_rewritten else method(order))
        except (Declined, zc.KeyReused) as error:
            note(f"order {order.number} is refused: {type(error).__name__}")
            self.counts[type(error).__name__] += 1
            self.refused.add(order.number)
            if isinstance(error, zc.KeyReused) and self.rivals.get(order.number) not in self._paid_by(payer):
                self.problems.append(f"an equal retry of order {order.number} has raised KeyReused")
        else:
            self.acknowledged.add(order.number)

    def _paid_by(self, payer: str) -> list[int]:
        return [entry.number for entry in self.books[payer].entries if entry.what == "paid"]

    async def _enqueue_in_order(self, payer: str, orders: list[Order]) -> None:
        done = [order.number for order in orders if await self._order("enqueue", payer, order)]
        self.enqueued += [(payer, first, second) for first, second in pairwise(done)]

    async def _repeat_orders(self) -> None:
        """Repeat the orders that have an idempotency key, whether they were answered or not, as equal calls."""
        done = await asyncio.gather(*(self._order(*each, is_rewritten=True) for each in self.repeated))
        self.problems += [f"no answer to {each}" for each, ok in zip(self.repeated, done, strict=True) if not ok]

    async def _read(self, key: str) -> Book:
        """A statement never mixes an old balance with newer rows, and shows nothing that is not committed."""
        book = Book(*await ACCOUNTS[key].statement())
        is_committed = list(book.entries) == list(self.books[key].entries[: len(book.entries)])
        if not is_committed or book.balance != bank.OPENING_BALANCE + sum(entry.change for entry in book.entries):
            self.problems.append(f"{key}: the statement is {book}, and the store has {self.books[key]}")
        return book

    async def _compare_statements(self) -> None:
        for key in KEYS:
            committed = len(self.books[key].entries)
            if len((await self._read(key)).entries) < committed:
                self.problems.append(f"{key}: a statement is stale in a healed cluster")

    # --- checks

    def check(self) -> None:
        problems = [*self.problems, *bank.wrong(self.books, self.orders, self.skew_s)]
        problems += self._overtaken()
        paid = {number for payer in KEYS for number in self._paid_by(payer)}
        problems += [f"order {number} was refused, and is paid" for number in sorted(self.refused & paid)]
        for box in self.boxes:
            saved = self.deposits.get(box, [])
            problems += [f"{box} has a deposit twice: {saved}"] * (len(saved) > len(set(saved)))
        lost = [number for number, box in self.deposited.items() if number not in self.deposits.get(box, [])]
        problems += [f"the deposit {number} was acknowledged, and is gone" for number in lost]
        assert not problems, "\n".join(problems)

    def _overtaken(self) -> Iterable[str]:
        for payer, first, second in self.enqueued:
            paid = self._paid_by(payer)
            if second in paid and first not in paid[: paid.index(second)]:
                yield f"{payer}: the enqueued order {first} was overtaken by {second}"

    async def settle(self) -> None:
        await self.wait_for_none(self._under_way, SETTLE_S_MAX)

    def _under_way(self) -> list[str]:
        letters = [f"a letter is left: {letter}" for letter in self.store.mail_table.letters()]
        return [*bank.unfinished(self.books, self.acknowledged), *letters]


if __name__ == "__main__":
    run_command(Bank.run_seed)
