"""A program of the progress campaign of stored queues. It is a script of its own, so that the last release can run it.

    busy_queue_program.py NAME JOURNAL [QUEUE async|threads|failing]

With a queue, it consumes the topic of that name. In any case it obeys the lines of its input:

    enqueue QUEUE COUNT    half of them in bulk, and half with a short delay. The first of every hundred is large
    declare QUEUE          create a queue
    hurry                  from now on, its handler returns at once
    withdraw               enqueue, cancel and purge in the queue "withdrawn"
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import random
import sys
import time
from contextlib import suppress
from itertools import count

import zmqcluster as zc

CONCURRENCY = 100
WORK_S = (1.0, 3.0)  # so the handlers limit the throughput, and the load of the machine hardly does
LARGE_BYTES = 2**20  # more than the buffers of a socket hold


class BusyProgram:
    def __init__(self, name: str, journal: str) -> None:
        self._name = name
        self._journal = os.open(journal, os.O_WRONLY | os.O_APPEND)
        self._numbers = count()
        self._work_s = WORK_S

    async def run(self, queue: str = "", style: str = "") -> None:
        async with zc.AsyncBus("campaign") as bus:
            if queue:
                handler = {"async": self._work_async, "threads": self._work, "failing": self._fail}[style]
                await bus.consume(queue, handler, queue=queue, concurrency=CONCURRENCY)
            print("done", flush=True)
            while line := await asyncio.to_thread(sys.stdin.readline):
                match line.split():
                    case ["enqueue", topic, total]:
                        await self._enqueue(bus, topic, int(total))
                    case ["hurry"]:
                        self._work_s = (0, 0)
                    case ["withdraw"]:
                        await self._withdraw(bus)
                    case ["declare", name]:
                        await (await bus.consume(name, self._work_async, queue=name)).stop()
                print("done", flush=True)

    async def _enqueue(self, bus: zc.AsyncBus, topic: str, total: int) -> None:
        ids = [f"{self._name}-{next(self._numbers)}" for _ in range(total)]
        values = [bytes(200 if number % 100 else LARGE_BYTES) for number in range(total)]
        half = total // 2
        await bus.enqueue_many(topic, values[:half], ids=ids[:half], timeout_s=None)
        singles = zip(ids[half:], values[half:], strict=True)
        await asyncio.gather(*[bus.enqueue(topic, value, id=id, delay_s=0.1, timeout_s=None) for id, value in singles])
        for each in ids:
            self._note("confirmed", each, topic)

    async def _withdraw(self, bus: zc.AsyncBus) -> None:
        queue = bus.stored_queue("withdrawn")
        [first, *_] = await bus.enqueue_many("withdrawn", range(5))
        with suppress(zc.NoConnectionError if self._name.startswith("victim") else ()):
            await queue.cancel(first)
            await queue.purge()

    async def _work_async(self, message: zc.Message[bytes]) -> None:
        await asyncio.sleep(random.uniform(*self._work_s))
        self._note("returned", message.id, message.topic, message.tries)

    def _work(self, message: zc.Message[bytes]) -> None:
        time.sleep(random.uniform(*self._work_s))
        self._note("returned", message.id, message.topic, message.tries)

    async def _fail(self, message: zc.Message[bytes]) -> None:
        self._note("raised", message.id, message.topic, message.tries)
        raise RuntimeError("this consumer is broken")

    def _note(self, *fields: object) -> None:
        """Append a QueueEvent of queue_journal.py."""
        os.write(self._journal, json.dumps([self._name, *fields]).encode() + b"\n")


if __name__ == "__main__":
    logging.basicConfig(format=f"%(asctime)s {sys.argv[1]} %(message)s")
    asyncio.run(BusyProgram(*sys.argv[1:3]).run(*sys.argv[3:]))
