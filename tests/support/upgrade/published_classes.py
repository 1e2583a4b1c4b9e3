"""A program that stores classes which only its Bus declares: ``published_classes.py STORE ACTION...``.

Each kind of stored value has a class of its own, so that reading one does not declare another.
"""

import asyncio
import enum
import sys
from collections import defaultdict
from dataclasses import dataclass
from fractions import Fraction
from functools import partial
from typing import Any, NamedTuple

import zmqcluster as zc

WITHIN_S = 60


class Currency(enum.Enum):
    AED = 1


@dataclass
class Paid:
    share: Fraction
    currency: Currency


@dataclass
class Total:
    cents: int = 0


class Item(NamedTuple):
    cents: int


@dataclass
class Reply:
    cents: int


@dataclass
class Mail:
    cents: int


@dataclass
class Order:
    cents: int


@dataclass
class Receipt:
    cents: int


@dataclass
class Signal:
    cents: int


@dataclass
class Published:
    cents: int


@dataclass
class Private:
    cents: int


@zc.message
@dataclass
class Price:
    cents: int

    async def charge(self) -> int:
        return self.cents


PAID = Paid(Fraction(1, 3), Currency.AED)
PUBLISHED = [PAID, Total(), Item(1), Reply(2), Mail(3), Order(4), Receipt(5), Signal(6), Published(7)]
steps_run = []


async def note(value, **_):
    steps_run.append(value)
    return value


class Account(zc.GenServer, durable="accounts"):
    events: list = []
    totals: dict = {}
    mail: Any = None
    items: zc.Log[Any]

    @zc.call
    def pay(self):
        self.events.append(PAID)
        self.totals = defaultdict(Total)
        self.items.append(Item(1))
        return Reply(2)

    @zc.call
    def receive(self, mail):
        self.mail = mail

    @zc.call
    def received(self):
        return self.mail

    @zc.call
    async def read(self):
        return self.events, self.totals.default_factory, await self.items.slice()

    @zc.call
    def book(self, cents: int) -> int:
        return cents

    @zc.job
    async def deliver(account, order):
        receipt = await zc.step("receipt", note, Receipt(5))
        await zc.wait("go")
        return order, receipt, await zc.wait("early")

    @zc.job
    async def compare(account):
        await zc.step("published", partial(note, 1, event=Published(7)))
        await zc.step("one of two", partial(note, 2, event=Published(7), other=Private(8)))
        await zc.step("unpublished", partial(note, 3, other=Private(8)))
        await zc.step("object", Price(9).charge)
        await zc.step("worker", accounts["b"].book, 10)
        await zc.wait("go")


accounts = zc.Workers(Account)


async def until_waiting(job):
    while [each.status for each in await job.list()] != ["suspended"]:
        await asyncio.sleep(0.02)


async def finish(job):
    (running,) = await job.list()
    await job.signal("go")
    result = await job.result(running.id)
    assert not steps_run
    return result


async def publish():
    async with zc.AsyncBus("shop") as bus:
        await bus.publish("events", PUBLISHED)


async def declare():
    zc.message(Published)
    zc.message(Private)


async def write():
    account = accounts["a"]
    await account.pay.once("key")()
    await account.deliver.start(Order(4))
    await account.deliver.signal("early", Signal(6))
    await until_waiting(account.deliver)
    await accounts["d"].receive.enqueue.after(1)(Mail(3))  # this program ends sooner, unless the host is busy


async def read():
    account = accounts["a"]
    assert await account.read() == ([PAID], Total, [Item(1)])
    assert await account.pay.once("key")() == Reply(2)
    assert await finish(account.deliver) == (Order(4), Receipt(5), Signal(6))
    await account.pay()
    assert await account.read() == ([PAID] * 2, Total, [Item(1)] * 2)
    while await accounts["d"].received() != Mail(3):
        await asyncio.sleep(0.02)


async def begin_job():
    await accounts["c"].compare.start()
    await until_waiting(accounts["c"].compare)


async def finish_job():
    await finish(accounts["c"].compare)


async def main():
    await zc.Supervisor.start_link([accounts])
    async with asyncio.timeout(WITHIN_S):
        for action in sys.argv[2:]:
            await globals()[action]()


if __name__ == "__main__":
    zc.run(main, store=sys.argv[1])
