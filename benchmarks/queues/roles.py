"""What the programs of each contender share. ``python -m MODULE JOB ADDRESS QUEUE`` runs one of these jobs:

declare       creates the queue, whose topic has the same name
enqueue       stores a backlog, one message at a time, and prints the rate
enqueue_100   likewise, from 100 tasks that each wait for their message
enqueue_many  stores a large backlog in bulk, and prints the rate
trickle       stores 50 messages a second
consume       takes one message at a time, and writes a RECORD of it to its output
consume_10    likewise, with an async handler and up to ten messages at a time
"""

from __future__ import annotations

import asyncio
import os
import struct
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

from benchmarks.harness.contender import CALLERS_COUNT, call_together, scaled

BACKLOG_COUNT = scaled(6_000)
TOGETHER_COUNT = scaled(10_000)
BULK_COUNT = scaled(100_000)
BATCH_COUNT = 1_000  # of a peer's bulk request
CONCURRENCY = 10
TRICKLE_COUNT = BACKLOG_COUNT // 40
TRICKLE_PAUSE_S = 0.02
PAYLOAD = struct.Struct("d192x")  # when it was sent
RECORD = struct.Struct("dd")  # when a message was handled, and when it was sent


def new_payload() -> bytes:
    return PAYLOAD.pack(time.monotonic())


def new_payloads(count: int) -> Iterator[bytes]:
    return (new_payload() for _ in range(count))


def payloads(job: str) -> Iterator[bytes]:
    """Yield the messages of ``enqueue`` or ``trickle``, and print their rate. An additional first one connects."""
    count = TRICKLE_COUNT if job == "trickle" else BACKLOG_COUNT
    yield new_payload()
    began_s = time.monotonic()
    for _ in range(count):
        if job == "trickle":
            time.sleep(TRICKLE_PAUSE_S)
        yield new_payload()
    print(count / (time.monotonic() - began_s))


def batches() -> Iterator[list[bytes]]:
    """Yield the messages of ``enqueue_many`` for a peer, and print their rate. An additional first batch connects."""
    yield [new_payload()]
    began_s = time.monotonic()
    remaining = new_payloads(BULK_COUNT)
    while batch := list(islice(remaining, BATCH_COUNT)):
        yield batch
    print(BULK_COUNT / (time.monotonic() - began_s))


async def enqueue_together(enqueue: Callable[[bytes], Awaitable[object]]) -> None:
    await enqueue(new_payload())
    figures = await call_together("rate", lambda: enqueue(new_payload()), TOGETHER_COUNT)
    print(figures["rate"])


async def enqueue_in_shared_batches(enqueue_batch: Callable[[list[bytes]], Awaitable[None]]) -> None:
    """Run ``enqueue_100`` for a peer that has no group commit: the tasks that wait share one request."""
    loop = asyncio.get_running_loop()
    waiting: asyncio.Queue[tuple[bytes, asyncio.Future[None]]] = asyncio.Queue()

    def enqueue(payload: bytes) -> asyncio.Future[None]:
        answer = loop.create_future()
        waiting.put_nowait((payload, answer))
        return answer

    async def send_batches() -> None:
        while True:
            batch = [await waiting.get()]
            batch += [waiting.get_nowait() for _ in range(waiting.qsize())]
            await enqueue_batch([payload for payload, _ in batch])
            for _, answer in batch:
                answer.set_result(None)

    async with asyncio.TaskGroup() as tasks:
        sending = tasks.create_task(send_batches())
        await enqueue_together(enqueue)
        sending.cancel()


def enqueue_blocking(job: str, enqueue: Callable[[bytes], object]) -> None:
    """Run ``enqueue``, ``trickle`` or ``enqueue_100`` for a peer whose client blocks."""
    if job == "enqueue_100":
        _enqueue_from_threads(enqueue)
    else:
        for payload in payloads(job):
            enqueue(payload)


def _enqueue_from_threads(enqueue: Callable[[bytes], object]) -> None:
    def produce(count: int) -> None:
        for payload in new_payloads(count):
            enqueue(payload)

    produce(1)
    began_s = time.monotonic()
    with ThreadPoolExecutor(CALLERS_COUNT) as threads:
        list(threads.map(produce, [TOGETHER_COUNT // CALLERS_COUNT] * CALLERS_COUNT))
    print(TOGETHER_COUNT / (time.monotonic() - began_s))


def wait_for_the_start() -> None:
    """A consumer's first record says that it is ready. All begin together, when their input ends."""
    handle(new_payload())
    sys.stdin.read()


def handle(payload: bytes) -> None:
    os.write(1, RECORD.pack(time.monotonic(), *PAYLOAD.unpack(payload)))
