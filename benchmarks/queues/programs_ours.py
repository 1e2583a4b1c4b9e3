"""The jobs of roles.py with a Bus, and two more:

wait          a Bus that consumes nothing
many_memory   prints the memory that ``enqueue_many`` takes for a million values, over that of the ids it returns
"""

from __future__ import annotations

import math
import resource
import sys
import time
from functools import partial

import zmqcluster as zc
from benchmarks.harness.contender import resident_bytes, scaled
from benchmarks.messages.loads import run_on_best_loop
from benchmarks.queues import roles

SCOPE = "work"
BLOCK_BYTES = 16  # Python's allocator rounds each object up to this


async def enqueue_together(store: str, queue: str) -> None:
    async with zc.AsyncBus(SCOPE, store=store) as bus:
        await roles.enqueue_together(partial(bus.enqueue, queue))


async def consume_concurrently(store: str, queue: str) -> None:
    async def handle(message: zc.Message[bytes]) -> None:
        roles.handle(message.value)

    roles.wait_for_the_start()
    async with zc.AsyncBus(SCOPE, store=store) as bus:
        await bus.consume(queue, handle, queue=queue, concurrency=roles.CONCURRENCY)
        await bus.wait()


def enqueue_many(bus: zc.Bus, queue: str) -> None:
    bus.enqueue(queue, roles.new_payload())
    began_s = time.monotonic()
    bus.enqueue_many(queue, roles.new_payloads(roles.BULK_COUNT))
    print(roles.BULK_COUNT / (time.monotonic() - began_s))


def measure_memory(bus: zc.Bus, queue: str) -> None:
    bus.enqueue_many(queue, roles.new_payloads(roles.TOGETHER_COUNT))  # which fills the caches
    before_bytes = resident_bytes()
    ids = bus.enqueue_many(queue, roles.new_payloads(scaled(1_000_000)))
    peak_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
    ids_bytes = sys.getsizeof(ids) + sum(math.ceil(sys.getsizeof(each) / BLOCK_BYTES) * BLOCK_BYTES for each in ids)
    print((peak_bytes - before_bytes) / ids_bytes)


def run(job: str, store: str, queue: str) -> None:
    if job == "enqueue_100":
        run_on_best_loop(enqueue_together(store, queue))
        return
    if job == "consume_10":
        run_on_best_loop(consume_concurrently(store, queue))
        return
    with zc.Bus(SCOPE, store=None if job == "wait" else store) as bus:
        if job == "declare":
            bus.consume(queue, print, queue=queue).stop()
        elif job == "wait":
            roles.wait_for_the_start()
            bus.wait()
        elif job == "consume":
            roles.wait_for_the_start()
            bus.consume(queue, lambda message: roles.handle(message.value), queue=queue)
            bus.wait()
        elif job == "enqueue_many":
            enqueue_many(bus, queue)
        elif job == "many_memory":
            measure_memory(bus, queue)
        else:
            for payload in roles.payloads(job):
                bus.enqueue(queue, payload)


if __name__ == "__main__":
    run(*sys.argv[1:])
