"""Node of the bank that gives random orders until its input ends. Call ``serve`` with FIRST_NUMBER NAME STORE PEER...

It prints the number of each order that is acknowledged, and "over" after the last.
"""

from __future__ import annotations

import asyncio
import random
import sys
from collections.abc import Iterator
from dataclasses import replace
from itertools import count

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.durable.bank import ACCOUNTS, Order, random_order

KEYS = [f"account {number}" for number in range(12)]
FATES = {"accepted": 0.8, "refused": 0.2}
CALLERS_COUNT = 4
PAUSE_S = 0.02


def order_of(number: int) -> Order:
    """Return the same order in every process. Few payees raise, because each holds up its pair."""
    order = random_order(random.Random(number), number, KEYS, FATES)
    return replace(order, delay_s=order.delay_s / 3, failing_s=0.0 if number % 5 else order.failing_s / 3)


async def give_orders(numbers: Iterator[int], is_over: asyncio.Event) -> None:
    while not is_over.is_set():
        number = next(numbers)
        pay = ACCOUNTS[KEYS[number % len(KEYS)]].pay
        styles = [pay, pay, pay.once(f"order {number}"), pay.enqueue, pay.enqueue.once(f"order {number}")]
        try:
            await random.choice(styles)(order_of(number))
        except zc.ClusterError as error:  # it may have counted
            print(f"order {number}: {error!r}", file=sys.stderr)
        else:
            print(number, flush=True)
        await asyncio.sleep(PAUSE_S)


async def main(first_number: int) -> None:
    await zc.Supervisor.start_link([ACCOUNTS])
    numbers, is_over = count(first_number), asyncio.Event()
    callers = asyncio.gather(*(give_orders(numbers, is_over) for _ in range(CALLERS_COUNT)))
    await asyncio.to_thread(sys.stdin.read)
    is_over.set()
    await callers
    print("over", flush=True)
    await zc.forever()


def serve() -> None:
    first_number, name, store, *peers = sys.argv[1:]
    zc.run(main, int(first_number), name=name, cookie=COOKIE, store=store, topologies=[zc.Static(peers)])
