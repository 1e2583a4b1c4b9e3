"""The load of all contenders of ``pubsub.*``: a publisher sends batches, and its subscriber processes count them.

    publisher ── a batch of messages, by the contender's own means ──> each subscriber
              <── one byte on a pipe, when a subscriber has counted a whole batch ──

The publisher is at most a window of batches ahead of the slowest subscriber, so no contender has a reason to drop a
message. A subscriber that misses one fails, or never confirms its batch; either way the row has no figure.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import os
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from benchmarks.harness.contender import STREAM, answer, scaled


@dataclass
class Tick:
    op: str
    id: int
    amount: float
    currency: str


BATCH = [Tick(**fields) for fields in STREAM]
LAST_ID = BATCH[-1].id
TOPIC = "ticks.gold.eur"
WINDOW_BATCHES = 8
ROUND_S = scaled(10_000) / 20_000  # half a second, and 10 ms with BENCH_QUICK=1
START_S_MAX = 30.0
CONFIRMATION = b"."
Requests = Iterator[str]  # those of one row, one for each round
Measuring = Callable[[], Awaitable[float]]


def serve_rows(rows: Mapping[str, Callable[[Requests], object]]) -> None:
    """Answer requests until the input ends. A row keeps its processes for all of its rounds, and no longer."""
    for name, requests in groupby(map(str.strip, sys.stdin)):
        rows[name](requests)


async def answer_rounds(requests: Requests, measure: Measuring) -> None:
    while name := await asyncio.to_thread(next, requests, None):
        answer({name: await asyncio.ensure_future(measure())})  # in a plain task, also where the caller is a process


def run_on_best_loop(main: Coroutine[Any, Any, None]) -> None:
    """Run ``main`` on the loop that ``zc.run`` would choose: uvloop where it is installed."""
    try:
        factory = importlib.import_module("uvloop").new_event_loop
    except ImportError:
        factory = None
    with asyncio.Runner(loop_factory=factory) as runner:
        runner.run(main)


@contextlib.contextmanager
def running_broker(command: list[str], port: int) -> Iterator[subprocess.Popen[bytes]]:
    """Run a server for the time of the block, which begins when it listens on ``port``."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=sys.stderr) as broker:
        try:
            deadline_s = time.monotonic() + START_S_MAX
            while not is_listening(port):
                if broker.poll() is not None or time.monotonic() > deadline_s:
                    raise RuntimeError(f"{command[0]} does not start")
                time.sleep(0.01)
            yield broker
        finally:
            broker.kill()


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


# --- the publisher's end


class Subscribers:
    """The subscriber processes of a row."""

    def __init__(self) -> None:
        self.processes: list[asyncio.subprocess.Process] = []

    async def confirmed(self) -> None:
        """Wait for the next confirmation of each subscriber. Raises RuntimeError if one has failed."""
        for process in self.processes:
            assert process.stdout is not None
            if await process.stdout.read(1) != CONFIRMATION:
                raise RuntimeError("a subscriber has failed")

    async def batches_per_s(self, send: Callable[[], Awaitable[object]], window_batches: int) -> float:
        """Call ``send`` for a round; return its rate up to the moment when each subscriber has counted all."""
        sent_count = 0
        start_s = time.perf_counter()
        while time.perf_counter() - start_s < ROUND_S:
            await send()
            sent_count += 1
            await asyncio.sleep(0)
            if sent_count >= window_batches:
                await self.confirmed()
        for _ in range(min(sent_count, window_batches - 1)):
            await self.confirmed()
        return sent_count / (time.perf_counter() - start_s)

    async def deliveries_per_s(self, send_batch: Callable[[], Awaitable[object]]) -> float:
        """Return how many ticks a second all subscribers get together; ``send_batch`` sends those of ``BATCH``."""
        return await self.batches_per_s(send_batch, WINDOW_BATCHES) * len(BATCH) * len(self.processes)


@contextlib.asynccontextmanager
async def running_subscribers(count: int, module: str, *arguments: str) -> AsyncIterator[Subscribers]:
    """Run ``python -m module arguments`` ``count`` times for the block, which begins when all have subscribed."""
    subscribers = Subscribers()
    command = [sys.executable, "-m", module, *arguments]
    try:
        for _ in range(count):
            process = await asyncio.create_subprocess_exec(*command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
            subscribers.processes.append(process)
        await subscribers.confirmed()
        yield subscribers
    finally:
        for process in subscribers.processes:
            with contextlib.suppress(ProcessLookupError):  # it has failed
                process.kill()
            await process.wait()


# --- the subscriber's end


def confirm() -> None:
    """Tell the publisher that this process has subscribed, and from then on that it has got a batch."""
    os.write(sys.stdout.fileno(), CONFIRMATION)


def confirm_batch(count: int) -> None:
    """Confirm a batch at its last tick, or exit if not all came. An exception would only be logged in a callback."""
    if count != len(BATCH):
        print(f"a batch has {len(BATCH)} messages, but {count} came", file=sys.stderr, flush=True)
        os._exit(1)
    confirm()
