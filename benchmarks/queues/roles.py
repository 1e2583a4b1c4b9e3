"""What the programs of each contender share. ``python -m MODULE JOB ADDRESS QUEUE`` runs one of these jobs:

declare       creates the queue, whose topic has the same name
enqueue       stores a backlog, one message at a time, and prints the rate
enqueue_100   likewise, from 100 tasks that each wait for their message
trickle       stores 50 messages a second
consume       takes one message at a time, and writes a RECORD of it to its output
"""

from __future__ import annotations

import os
import struct
import sys
import time
from collections.abc import Awaitable, Callable, Iterator

from benchmarks.harness.contender import call_together, scaled

BACKLOG_COUNT = scaled(6_000)
TOGETHER_COUNT = scaled(10_000)
TRICKLE_COUNT = BACKLOG_COUNT // 40
TRICKLE_PAUSE_S = 0.02
PAYLOAD = struct.Struct("d192x")  # when it was sent
RECORD = struct.Struct("dd")  # when a message was handled, and when it was sent


def new_payload() -> bytes:
    return PAYLOAD.pack(time.monotonic())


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


async def enqueue_together(enqueue: Callable[[bytes], Awaitable[object]]) -> None:
    await enqueue(new_payload())
    figures = await call_together("rate", lambda: enqueue(new_payload()), TOGETHER_COUNT)
    print(figures["rate"])


def wait_for_the_start() -> None:
    """A member's first record says that it is ready. All begin together, when their input ends."""
    handle(new_payload())
    sys.stdin.read()


def handle(payload: bytes) -> None:
    os.write(1, RECORD.pack(time.monotonic(), *PAYLOAD.unpack(payload)))
