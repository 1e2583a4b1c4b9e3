"""A node of the rows ``routing.*``. Its arguments are its name, and the address that it listens on.

Each line of its input is a JSON list: a method of ``Program``, and the arguments. It answers with a line of JSON.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import sys
import time
from contextlib import AsyncExitStack
from typing import Any

import zmqcluster as zc
from benchmarks.messages.loads import BATCH, Tick
from benchmarks.messages.subscriber import COOKIE

VIDEO_FRAME = bytes(640 * 480 * 3)
VIDEO_FRAMES_PER_S = 30
CHANGES_PER_S = 1_000
WAIT_S = 30.0

zc.message(Tick)


class Program:
    bus: zc.PubSub
    messages: Any

    def __init__(self) -> None:
        self.listeners = AsyncExitStack()

    async def connect(self, names: list[str]) -> None:
        await asyncio.gather(*(zc.connect(name) for name in names if name != zc.node().name))
        await zc.joined(len(names) - 1, WAIT_S)

    async def start_scope(self, scope: str) -> None:
        self.bus = zc.PubSub(scope, routed=True)
        await self.bus.start_link()

    # --- as a publisher

    async def publish(self, bursts_count: int, burst_size: int, pause_s: float) -> None:
        for _ in range(bursts_count):
            for _ in range(burst_size):
                self.bus.broadcast("feed", BATCH[0])
            await asyncio.sleep(pause_s)

    async def publish_beside_video(self, count: int) -> None:
        for _ in range(count):
            self.bus.broadcast("video", VIDEO_FRAME)
            self.bus.broadcast("feed", time.monotonic())
            await asyncio.sleep(1 / VIDEO_FRAMES_PER_S)

    # --- as a subscriber

    async def listen(self, topic: str) -> None:
        self.messages = await self.listeners.enter_async_context(self.bus.listen(topic))

    async def read(self, count: int) -> None:
        for _ in range(count):
            message = await anext(self.messages)
            assert type(message) is not zc.Lagged, message

    async def read_ages_s(self, count: int) -> list[float]:
        ages_s = []
        for _ in range(count):
            sent_s = await anext(self.messages)
            ages_s.append(time.monotonic() - sent_s)
        return ages_s

    async def enter_s(self, count: int) -> float:
        began_s = time.monotonic()
        await asyncio.gather(*(self.listen(f"user.{number}") for number in range(count)))
        return time.monotonic() - began_s

    async def subscribe_and_change(self, count: int) -> None:
        has_subscribed = asyncio.Event()
        zc.spawn(self._change, count, has_subscribed)
        await has_subscribed.wait()

    async def _change(self, count: int, has_subscribed: asyncio.Event) -> None:
        """Each change replaces the oldest subscription with one of a new topic."""
        for number in range(count):
            self.bus.subscribe(f"user.{number}")
            if number % 1_000 == 0:
                await asyncio.sleep(0)
        has_subscribed.set()
        began_s = time.monotonic()
        for number in itertools.count():
            if time.monotonic() < began_s + number / CHANGES_PER_S:
                await asyncio.sleep(0.01)
            self.bus.unsubscribe(f"user.{number}")
            self.bus.subscribe(f"user.{count + number}")


async def serve() -> None:
    program = Program()
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    print("started", flush=True)
    async for line in lines:
        method, *arguments = json.loads(line)
        print(json.dumps(await getattr(program, method)(*arguments)), flush=True)


if __name__ == "__main__":
    zc.run(serve, name=sys.argv[1], listen=sys.argv[2], cookie=COOKIE)
