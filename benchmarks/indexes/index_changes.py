"""The CPU time of the changes of 1,000 workers, in all threads of the node, over that of a baseline. They take turns.

unmoved    a change of an attribute outside the index, over the same change in a class without an index
moved      a change that moves an entry, over one that deletes a row of a Table and writes another
"""

from __future__ import annotations

import itertools
import statistics
import time
from collections.abc import Awaitable, Callable
from typing import Any

import zmqcluster as zc
from benchmarks.commits.commit_ours import CALLERS_COUNT, KEYS, WAIT_S, call_from_all
from benchmarks.harness.contender import scaled
from benchmarks.indexes.index_orders import FIRST, UnindexedOrder, orders, until_complete

Call = Callable[[int], Awaitable[object]]

TURNS_COUNT = scaled(7_000) // 1_000 or 1


class OrderWithTable(UnindexedOrder, durable="benchmark orders with tables"):
    customers: zc.Table[str, bool]

    @zc.call
    def move(self, customer: str) -> None:
        del self.customers[self.customer]
        self.customers[customer] = True
        self.customer = customer


unindexed, with_tables = zc.Workers(UnindexedOrder), zc.Workers(OrderWithTable)


def adding(workers: zc.Workers[Any]) -> Call:
    return lambda number: workers[KEYS[number]].add.within(WAIT_S)(1)


def moving(workers: zc.Workers[Any]) -> Call:
    customers = map(str, itertools.count(FIRST))
    return lambda number: workers[KEYS[number]].move.within(WAIT_S)(next(customers))


async def cpu_s(call: Call) -> float:
    began_s = time.process_time()
    await call_from_all(call, scaled(3_000) // CALLERS_COUNT or 1)
    return time.process_time() - began_s


async def cpu_ratio(load: Callable[[zc.Workers[Any]], Call], others: zc.Workers[Any]) -> float:
    """The first turn starts the workers, and does not count."""
    await zc.Supervisor.start_link([orders, others])
    await until_complete()
    call, baseline = load(orders), load(others)
    return statistics.median([await cpu_s(call) / await cpu_s(baseline) for _ in range(1 + TURNS_COUNT)][1:])


def unmoved(address: str) -> float:
    return zc.run(cpu_ratio, adding, unindexed, store=address)


def moved(address: str) -> float:
    return zc.run(cpu_ratio, moving, with_tables, store=address)
