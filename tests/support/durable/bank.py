"""A bank of durable workers, and the audit of its books. The simulator and real nodes run the same accounts.

    order ──call or enqueue──> payer ──on_commit(cheque)──> payee
                                 ^────────Undelivered─────────┘   if the payee refuses it, or always raises

Every account opens with the same balance, and an order carries no money. So the balances and the cheques in the mail
always add up to the same sum. The audit finds a cheque by its text, and so does not depend on the format of a letter.
"""

from __future__ import annotations

import asyncio
import random
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, NamedTuple

import zmqcluster as zc

KIND, BOX_KIND = "test bank", "test bank boxes"
OPENING_BALANCE = 1_000_000
CHEQUE = re.compile(rb"cheque (\d+) over (\d+);")
CLOCK_ERROR_S = 0.002  # due times are whole milliseconds


class Refused(Exception):
    """The payee does not accept the cheque."""


class Declined(Exception):
    """The payer refuses the order, after it has booked the order and sent the cheque."""


@dataclass(frozen=True)
class Order:
    """``fate`` is "accepted", "refused", "declined", "poison": the payee always raises, or "void": the payer raises."""

    number: int
    payee: str
    amount: int
    fate: str = "accepted"
    delay_s: float = 0.0
    failing_s: float = 0.0  # how long after it is due the payee raises
    is_cast: bool = False


@dataclass(frozen=True)
class Entry:
    """A line of an audit log. ``what`` is "paid", "received" or "refunded"; ``change`` is that of the balance."""

    what: str
    number: int
    change: int
    at_s: float


class Account(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 1.0
    max_delivery_attempts: ClassVar = 6
    balance: int = OPENING_BALANCE
    visits_count: int = 0
    audit: zc.Log[Entry]

    @zc.call(raises=Declined)
    def pay(self, order: Order) -> None:
        self._book("paid", order.number, -order.amount)
        payee = ACCOUNTS[order.payee]
        send = (payee.receive_cast if order.is_cast else payee.receive).on_commit
        cheque = f"cheque {order.number} over {order.amount};"
        works_at_s = now_s() + order.delay_s + order.failing_s if order.failing_s else 0.0
        (send.after(order.delay_s) if order.delay_s else send)(cheque, order.fate, works_at_s)
        if order.fate == "void":
            raise RuntimeError("the payer fails after it has sent the cheque")
        if order.fate == "declined":
            raise Declined

    @zc.call(raises=Refused)
    async def receive(self, cheque: str, fate: str, works_at_s: float) -> None:
        number, amount = parse(cheque.encode())
        if fate == "refused" and number % 2:
            raise Refused
        self._book("received", number, amount)
        await asyncio.sleep(0.001)  # a commit must not take the half of a change
        if fate == "refused":
            raise Refused
        fail_if_due(fate, works_at_s)

    @zc.cast
    def receive_cast(self, cheque: str, fate: str, works_at_s: float) -> None:
        self._book("received", *parse(cheque.encode()))
        fail_if_due(fate, works_at_s)

    def handle_undelivered(self, undelivered: zc.Undelivered) -> None:
        self._book("refunded", *parse(undelivered.arguments[0].encode()))

    @zc.call
    def visit(self) -> None:
        """Make a change without rows."""
        self.visits_count += 1

    @zc.call(read_only=True)
    async def statement(self) -> tuple[int, list[Entry]]:
        return self.balance, [entry async for entry in self.audit]

    def _book(self, what: str, number: int, change: int) -> None:
        self.balance += change
        self.audit.append(Entry(what, number, change, now_s()))


class Box(zc.GenServer, durable=BOX_KIND):
    """A deposit box, which forgets itself if it is empty."""

    sleep_after_s: ClassVar = 10.0
    is_open: bool = False
    deposits: list[int] = []

    @zc.call
    def open(self) -> None:
        self.is_open = True

    @zc.call
    def deposit(self, number: int) -> None:
        self.deposits.append(number)

    @zc.call
    async def close_if_empty(self) -> bool:
        return not self.deposits and await zc.forget(BOX_KIND, zc.own_key())


ACCOUNTS = zc.Workers(Account, supervisor=zc.ClusterSupervisor(KIND, redistribute=True))
BOXES = zc.Workers(Box)


async def main() -> None:
    """Run the accounts; the main function of a node."""
    await zc.Supervisor.start_link([ACCOUNTS, BOXES])
    await zc.forever()


def now_s() -> float:
    return zc.now().timestamp()


def fail_if_due(fate: str, works_at_s: float) -> None:
    if fate == "poison" or now_s() < works_at_s:
        raise RuntimeError("the payee fails after it has booked the cheque")


def parse(text: bytes) -> tuple[int, int]:
    """Return the number and the amount of the cheque in ``text``; zeros if there is none."""
    found = CHEQUE.search(text)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def random_order(chance: random.Random, number: int, keys: Sequence[str], fates: Mapping[str, float]) -> Order:
    """Return an order to one of ``keys``. ``fates`` has the weight of each fate."""
    (fate,) = chance.choices(list(fates), list(fates.values()))
    return Order(
        number,
        chance.choice(keys),
        chance.randint(1, 99),
        fate,
        delay_s=chance.uniform(0.01, 3.0) if chance.random() < 0.2 else 0.0,
        failing_s=chance.uniform(0.05, 1.0) if chance.random() < 0.1 else 0.0,
        is_cast=fate != "refused" and chance.random() < 0.3,
    )


# --- the audit


class Book(NamedTuple):
    """What is committed of one account."""

    balance: int = OPENING_BALANCE
    entries: Sequence[Entry] = ()


def unbalanced(books: Mapping[str, Book], mail: Iterable[bytes]) -> Iterator[str]:
    """Yield the sums that are wrong. ``mail`` has the bodies of all letters, of the same moment as ``books``."""
    under_way = sorted(parse(body) for body in mail)
    surplus = sum(book.balance - OPENING_BALANCE for book in books.values()) + sum(amount for _, amount in under_way)
    if surplus:
        yield f"money {'is made' if surplus > 0 else 'has vanished'}: {surplus:+}; under way: {under_way}"
    for key, book in books.items():
        if (audited := OPENING_BALANCE + sum(entry.change for entry in book.entries)) != book.balance:
            yield f"{key}: the balance is {book.balance}, and the audit log says {audited}"


def wrong(books: Mapping[str, Book], orders: Mapping[int, Order], skew_s: float = 0.0) -> Iterator[str]:
    """Yield the entries that are repeated, early, out of order, or against the fate of their order.

    A cheque is due by its payee's clock. That of a refund is the payer's, which may differ by ``skew_s``.
    """
    counts = Counter((entry.number, entry.what == "paid") for book in books.values() for entry in book.entries)
    for (number, is_paid), count in counts.items():
        if count > 1:
            yield f"order {number} is {'paid' if is_paid else 'settled'} {count} times"
    paid = {
        entry.number: (key, position, entry.at_s)
        for key, book in books.items()
        for position, entry in enumerate(book.entries)
        if entry.what == "paid"
    }
    for key, book in books.items():
        last: dict[str, int] = {}  # by payer: the position in its log of the last cheque without a delay
        for entry in book.entries:
            order = orders[entry.number]
            if entry.number not in paid or order.fate == "void":
                yield f"{key}: {entry} is of a change that was never committed"
                continue
            payer, position, paid_s = paid[entry.number]
            outcome = ("received", order.payee) if order.fate == "accepted" else ("refunded", payer)
            if entry.what != "paid" and (entry.what, key) != outcome:
                yield f"{key}: {entry} is not the outcome of {order}"
            error_s = CLOCK_ERROR_S + (0.0 if entry.what == "received" and order.delay_s else skew_s)
            if entry.what != "paid" and entry.at_s < paid_s + order.delay_s - error_s:
                yield f"{key}: {entry} is early for {order}, which was paid at {paid_s}"
            if entry.what == "received" and not order.delay_s:
                if position < last.get(payer, 0):
                    yield f"{key}: cheque {entry.number} of {payer} was overtaken"
                last[payer] = position


def unfinished(books: Mapping[str, Book], acknowledged: Iterable[int]) -> Iterator[str]:
    """Yield the orders that were acknowledged or paid, and have not ended."""
    entries = [entry for book in books.values() for entry in book.entries]
    paid = {entry.number for entry in entries if entry.what == "paid"}
    settled = {entry.number for entry in entries if entry.what != "paid"}
    yield from (f"order {number} was acknowledged, and is not paid" for number in sorted({*acknowledged} - paid))
    yield from (f"cheque {number} is still under way" for number in sorted(paid - settled))
