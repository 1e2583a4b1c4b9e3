"""A program of the progress campaign of stored queues. It is a script of its own, so that the last release can run it.

    busy_queue_program.py NAME JOURNAL [QUEUE async|threads|failing]

With a queue, it consumes the topic of that name. In any case it obeys the lines of its input:

    enqueue QUEUE COUNT    the first message of every hundred is large
    declare QUEUE          create a queue
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import random
import sys
import time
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

    async def run(self, queue: str = "", style: str = "") -> None:
        async with zc.AsyncBus("campaign") as bus:
            if queue:
                handler = {"async": self._work_async, "threads": self._work, "failing": self._fail}[style]
                await bus.consume(queue, handler, queue=queue, concurrency=CONCURRENCY)
            print("done", flush=True)
            while line := await asyncio.to_thread(sys.stdin.readline):
                match line.split():
                    case ["enqueue", topic, total]:
                        sizes = [200 if number % 100 else LARGE_BYTES for number in range(int(total))]
                        await asyncio.gather(*[self._enqueue(bus, topic, size) for size in sizes])
                    case ["declare", name]:
                        await (await bus.consume(name, self._work_async, queue=name)).stop()
                print("done", flush=True)

    async def _enqueue(self, bus: zc.AsyncBus, topic: str, size_bytes: int) -> None:
        message_id = f"{self._name}-{next(self._numbers)}"
        await bus.enqueue(topic, bytes(size_bytes), id=message_id, timeout_s=None)
        self._note("confirmed", message_id, topic)

    async def _work_async(self, message: zc.Message[bytes]) -> None:
        await asyncio.sleep(random.uniform(*WORK_S))
        self._note("returned", message.id, message.topic, message.tries)

    def _work(self, message: zc.Message[bytes]) -> None:
        time.sleep(random.uniform(*WORK_S))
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
