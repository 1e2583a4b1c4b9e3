"""The rows ``handlers.*``: a receiver's CPU time for a message, relative to that of a simpler way to receive it.

This process is the receiver. Its peer sends a load when asked for one. benchmarks/README.md describes the rows.
In the rows of ``proxy``, this process calls a service of its peer, and the CPU time is that of both.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import zmqcluster as zc
from benchmarks.harness.contender import CALLERS_COUNT, Figures, scaled, serve_async
from benchmarks.harness.peer import running_peer
from benchmarks.messages.loads import BATCH, Tick

SCOPE = "handlers"
TICK = BATCH[0]
MESSAGES_COUNT = scaled(50_000)
BURST_SIZE = 500
PAUSE_S = 0.01
LOAD_S_MAX = 50.0
NUMBERS = itertools.count()


class Meter:
    """Takes this program's CPU time from the first message of a load to the last."""

    def __init__(self) -> None:
        self.times_s: list[float] = []
        self._count = 0

    def note(self, _: object) -> None:
        self._count += 1
        if self._count in (1, MESSAGES_COUNT):
            self.times_s.append(time.process_time())

    async def note_async(self, _: object) -> None:
        self._count += 1
        if self._count in (1, MESSAGES_COUNT):
            self.times_s.append(time.process_time())


class MeterServer(zc.GenServer):
    def init(self, meter: Meter) -> None:
        self.note = meter.note

    @zc.call
    def take(self, message: Any) -> None:
        self.note(message)


async def read(bus: zc.AsyncBus, topic: str, meter: Meter) -> None:
    note = meter.note
    async with bus.subscribe(topic) as messages:
        async for message in messages:
            note(message)


async def cpu_s(bus: zc.AsyncBus, way: str) -> float:
    """Return the CPU time for one load. ``way`` is "loop", or a method of the Bus and the kind of its handler."""
    verb, _, kind = way.partition("_")
    meter, topic = Meter(), f"work{next(NUMBERS)}"
    server = await MeterServer.start(meter)
    handlers: dict[str, Callable[..., object]] = {"": meter.note, "async": meter.note_async, "method": server.take}
    reading = asyncio.create_task(read(bus, topic, meter)) if verb == "loop" else None
    registration = None if reading else await getattr(bus, verb)(topic, handlers[kind])
    async with asyncio.timeout(LOAD_S_MAX):  # a lost message fails the row
        await bus.request("ask" if verb == "serve" else "publish", topic, timeout_s=None)
        while len(meter.times_s) < 2:
            await asyncio.sleep(PAUSE_S)
    if reading is not None:
        reading.cancel()
    if registration is not None:
        await registration.stop()
    await zc.stop(server)
    return meter.times_s[1] - meter.times_s[0]


async def ratio(bus: zc.AsyncBus, way: str, baseline: str) -> Figures:
    return {f"handlers.{way}": await cpu_s(bus, way) / await cpu_s(bus, baseline)}


async def echo(value: Tick) -> Tick:
    return value


async def cpu_of_calls_s(bus: zc.AsyncBus, call: Callable[[], Awaitable[Tick]]) -> float:
    async def call_in_turn() -> None:
        for _ in range(MESSAGES_COUNT // CALLERS_COUNT):
            await call()

    assert await call() == TICK
    before_s: float = await bus.request("cpu") + time.process_time()
    await asyncio.gather(*[call_in_turn() for _ in range(CALLERS_COUNT)])
    after_s: float = await bus.request("cpu") + time.process_time()
    return after_s - before_s


async def proxy_ratio(bus: zc.AsyncBus, row: str) -> Figures:
    proxy = bus.proxy("echo", echo, timeout_s=LOAD_S_MAX)
    calls = {"handlers.proxy": lambda: proxy(TICK), "handlers.proxy_keyword": lambda: proxy(value=TICK)}
    plain_s = await cpu_of_calls_s(bus, lambda: bus.request("echo", TICK, timeout_s=LOAD_S_MAX))
    return {row: await cpu_of_calls_s(bus, calls[row]) / plain_s}


async def receive() -> None:
    baselines = {"on": "loop", "on_async": "loop", "on_method": "loop", "serve_method": "serve_async"}
    async with zc.AsyncBus(SCOPE) as bus:
        rows = {f"handlers.{way}": partial(ratio, bus, way, baseline) for way, baseline in baselines.items()}
        rows |= {row: partial(proxy_ratio, bus, row) for row in ("handlers.proxy", "handlers.proxy_keyword")}
        await asyncio.ensure_future(serve_async(rows))  # in a plain task, as the code of most programs is


async def send() -> None:
    async def publish(topic: str) -> None:
        await bus.subscribers(topic, min_count=1)
        for number in range(MESSAGES_COUNT):
            await bus.publish(topic, {"number": number})
            if number % BURST_SIZE == BURST_SIZE - 1:
                await asyncio.sleep(PAUSE_S)

    async def ask_in_turn(name: str) -> None:
        for number in range(MESSAGES_COUNT // CALLERS_COUNT):
            await bus.request(name, {"number": number}, timeout_s=LOAD_S_MAX)

    async def ask(name: str) -> None:
        await asyncio.gather(*[ask_in_turn(name) for _ in range(CALLERS_COUNT)])

    async with zc.AsyncBus(SCOPE) as bus:
        await bus.serve("publish", publish)
        await bus.serve("ask", ask)
        await bus.serve("echo", echo)
        await bus.serve("cpu", time.process_time)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    if sys.argv[1:] == ["--send"]:
        asyncio.run(send())
    else:
        os.environ["ZMQCLUSTER_RUN_DIR"] = tempfile.mkdtemp(prefix="zc-")  # the reaper removes it
        with running_peer("benchmarks.bus.handlers_ours", "--send"):
            zc.run(receive, name="receiver@127.0.0.1", topologies=[zc.Local()])
