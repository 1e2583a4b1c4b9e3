"""What type checkers know of a server's method as a handler of a Bus. A line with ``# E: text`` is an error there.

Not run: ``test_typing.py`` gives it to mypy --strict and to pyright.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass

import zmqcluster as zc

bus = zc.AsyncBus("bank")


@dataclass
class Payment:
    cents: int


class Ledger(zc.GenServer, durable="typed_handlers.ledgers"):
    total: int = 0

    async def init(self) -> None:
        await bus.on("payments", self.note, Payment, on_lagged=self.on_gap)
        await bus.consume("payments", self.book, Payment, queue="ledger")
        await bus.serve("total", self.read)
        await bus.serve("entries", self.entries)
        await bus.watch_programs(self.on_program)
        await bus.on("payments", self.on_program, Payment)  # E: Argument 2 to "on"
        await bus.on("payments", self.add)  # E: Argument 2 to "on"
        await bus.consume("payments", self.add, Payment, queue="ledger")  # E: Argument 2 to "consume"
        await bus.watch_programs(self.note)  # E: Argument 1 to "watch_programs"

    @zc.cast
    def note(self, payment: zc.Message[Payment]) -> None: ...

    @zc.call(raises=KeyError)
    async def book(self, payment: zc.Message[Payment]) -> None: ...

    @zc.call
    def add(self, cents: int) -> None: ...

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.total

    @zc.stream
    async def entries(self) -> AsyncIterator[int]:
        yield self.total

    @zc.cast
    def on_program(self, name: str, is_running: bool) -> None: ...

    @zc.cast
    def on_gap(self, gap: zc.Lagged) -> None: ...


ledgers = zc.Workers(Ledger)


async def of_a_pid_and_a_name() -> None:
    started, named = await Ledger.start(), Ledger.at("ledger")
    await (await bus.on("payments", started.note, Payment)).stop()
    await bus.consume("payments", named.book.within(30), Payment, queue="ledger")
    await bus.serve("total", named.read)
    await bus.watch_programs(started.on_program)
    await bus.on("payments", named.add, int)  # E: Argument 2 to "on"
    await bus.consume("payments", started.add, queue="ledger")  # E: Argument 2 to "consume"
    await bus.serve("total", named.totals)  # E: "Ledger" has no attribute "totals"
    await bus.serve("total", named.total)  # E: Argument 2 to "serve"


def of_a_worker(blocking: zc.Bus) -> None:
    blocking.on("payments", ledgers["main"].note, Payment, queue="ledger")
    blocking.consume("payments", ledgers["main"].book, Payment, queue="ledger")
    blocking.serve("entries", ledgers["main"].entries)
    blocking.watch_programs(ledgers["main"].on_program)
    blocking.on("payments", ledgers["main"].on_gap, Payment)  # E: Argument 2 to "on"
    blocking.consume("payments", ledgers["main"].read, Payment, queue="ledger")  # E: Argument 2 to "consume"
    blocking.watch_programs(ledgers["main"].add)  # E: Argument 1 to "watch_programs"
