"""The handlers of a Bus whose instructions are counted, on one node in virtual time: see ``counted_rows.py``."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import zmqcluster as zc
from benchmarks.core.marks import mark
from zmqcluster.testing import SimulatedStore, VirtualLoop

__all__ = ["PATHS", "run_handlers"]

PUBLICATIONS_COUNT = 2_000
CALLERS_COUNT = 50
REQUESTS_COUNT = 10  # of each caller
STORED_COUNT = 100

bus = zc.AsyncBus("handlers")
pubsub = zc.PubSub("handlers")
handled: asyncio.Queue[None] = asyncio.Queue()  # gets an item for the last message of a row, whose value is 0


async def take(message: zc.Message[int]) -> None:
    if message.value == 0:
        handled.put_nowait(None)


class Till(zc.GenServer):
    async def init(self) -> None:
        await bus.on("function", take)
        await bus.on("method", self.take)
        await bus.serve("answer", self.answer)
        await bus.consume("stored", self.take, queue="tills")

    @zc.call
    def take(self, message: zc.Message[int]) -> None:
        if message.value == 0:
            handled.put_nowait(None)

    @zc.call
    def answer(self, number: int) -> int:
        return number


async def publish(topic: str) -> None:
    """In virtual time, ``bus.publish`` takes a slow path that would cost far more than the handler."""
    for number in reversed(range(PUBLICATIONS_COUNT)):
        pubsub.broadcast(topic, number)
    await handled.get()


async def request() -> None:
    async def caller() -> None:
        for number in range(REQUESTS_COUNT):
            await bus.request("answer", number)

    await asyncio.gather(*(caller() for _ in range(CALLERS_COUNT)))


async def enqueue() -> None:
    await bus.enqueue_many("stored", list(reversed(range(STORED_COUNT))))
    await handled.get()


PATHS: dict[str, Callable[[], Awaitable[None]]] = {
    "handlers.on_async": partial(publish, "function"),
    "handlers.on_method": partial(publish, "method"),
    "handlers.serve": request,
    "handlers.consume": enqueue,
}


async def main() -> None:
    await zc.Supervisor.start_link([bus, pubsub, Till])
    for measure in PATHS.values():
        await measure()
        mark()
        await measure()
        mark()


def run_handlers() -> None:
    zc.run(main, loop_factory=VirtualLoop, store=SimulatedStore())
