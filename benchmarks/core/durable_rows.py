"""The durable paths whose instructions are counted: a committed call, a letter, a job, and a job's step with a permit.

They run on three simulated nodes with 16 shards, on workers that are awake. The simulator's own work is counted too.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import zmqcluster as zc
from zmqcluster.testing import SimulatedStore, Simulation

__all__ = ["COUNTS", "PATHS", "running_cluster"]

printers = zc.Limit("counted.printers", running=10)


async def double(number: int) -> int:
    return 2 * number


class Account(zc.GenServer, durable="counted accounts"):
    balance: int = 0

    @zc.call
    def credit(self, amount: int) -> None:
        self.balance += amount

    @zc.call
    def transfer(self, receiver: str, amount: int) -> None:
        self.balance -= amount
        accounts[receiver].credit.on_commit(amount)

    @zc.job
    async def report(account: Account) -> int:
        first = await zc.step("first", double, 1)
        second = await zc.step("second", double, first)
        return await zc.step("third", double, second)

    @zc.job
    async def print_statement(account: Account) -> int:
        return await zc.step("print", double, 1, limit=printers)


accounts = zc.Workers(Account, shards=16)


class Bank(zc.Supervisor):
    children = (printers, accounts)


async def call() -> None:
    await accounts["alice"].credit(1)


async def letter() -> None:
    await accounts["alice"].transfer("bob", 1)


async def job() -> None:
    report = accounts["alice"].report
    await report.result(await report.start())


async def permit() -> None:
    statement = accounts["alice"].print_statement
    await statement.result(await statement.start())


Operation = Callable[[], Awaitable[None]]
PATHS: dict[str, Operation] = {
    "durable.call": call,
    "durable.letter": letter,
    "durable.job": job,
    "durable.permit": permit,
}
# Each row lasts several rounds of gossip, so that one round more or less changes its count by about 1 %.
COUNTS = {"durable.call": 400, "durable.letter": 300, "durable.job": 70, "durable.permit": 40}


@contextmanager
def running_cluster() -> Iterator[Callable[[Operation, int], None]]:
    """Yield a function that repeats an operation, and returns when the letters that it has sent are delivered."""
    with Simulation(seed=1, nodes=3, store=SimulatedStore(), copy_messages=False) as simulation:
        for name in simulation.names:
            simulation.start(name, Bank)
        simulation.run_ms(3_000)

        def repeat(operation: Operation, count: int) -> None:
            async def operations() -> None:
                for _ in range(count):
                    await operation()

            simulation.run_on("a", operations, within_ms=60_000)
            simulation.run_ms(50)

        yield repeat
