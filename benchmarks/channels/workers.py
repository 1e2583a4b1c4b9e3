"""Four workers with a channel layer. Each reads the name of a load, runs it, and prints its number of operations."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pkgutil import resolve_name
from typing import Any

from benchmarks.harness.contender import Figures, scaled, serve
from benchmarks.harness.fleet import cpu_s
from benchmarks.messages.loads import run_on_best_loop
from benchmarks.plan import LAYER_GOALS

WORKERS_COUNT = 4
USERS_COUNT = 100  # of each worker. A user is in a group of its own, and in one of four rooms
PAUSE_S = 0.01
PACED_COUNT = 100
MESSAGE = {"type": "chat.message", "message": "x" * 100}


class Worker:
    def __init__(self, layer: Any, number: int) -> None:
        self._layer = layer
        self._number = number
        self._due_count = 0
        self._has_all = asyncio.Event()
        self._consumers: list[asyncio.Task[None]] = []

    async def run(self) -> None:
        while load := await asyncio.to_thread(sys.stdin.readline):
            print(await getattr(self, load.strip())(), flush=True)

    async def connect(self) -> int:
        for user in range(USERS_COUNT):
            channel = await self._layer.new_channel()
            await self._layer.group_add(f"user.{self._number}.{user}", channel)
            await self._layer.group_add(f"room.{user % WORKERS_COUNT}", channel)
            self._consumers.append(asyncio.create_task(self._consume(channel)))
        return USERS_COUNT

    async def group_100(self) -> int:
        for _ in range(PACED_COUNT):
            await self._layer.group_send(f"room.{self._number}", MESSAGE)
            await asyncio.sleep(PAUSE_S)
        return await self._received(PACED_COUNT * USERS_COUNT)

    async def burst(self) -> int:
        count = scaled(2000)
        for index in range(count):
            await self._layer.group_send(self._neighbour(index), MESSAGE)
        return await self._received(count)

    async def steady(self) -> int:
        for index in range(PACED_COUNT):
            await self._layer.group_send(self._neighbour(index), MESSAGE)
            await asyncio.sleep(PAUSE_S)
        return await self._received(PACED_COUNT)

    async def join(self) -> int:
        channel = await self._layer.new_channel()
        count = scaled(1000)
        for index in range(count):
            await self._layer.group_add(f"visit.{self._number}.{index}", channel)
            await self._layer.group_discard(f"visit.{self._number}.{index}", channel)
        return count

    def _neighbour(self, index: int) -> str:
        return f"user.{(self._number + 1) % WORKERS_COUNT}.{index % USERS_COUNT}"

    async def _consume(self, channel: str) -> None:
        while True:
            await self._layer.receive(channel)
            self._due_count -= 1
            if self._due_count == 0:
                self._has_all.set()

    async def _received(self, count: int) -> int:
        """If a message is lost, this never returns, and the row fails."""
        self._due_count += count
        if self._due_count:
            self._has_all.clear()
            await self._has_all.wait()
        return count


def serve_loads(backend: str, config: dict[str, Any], server_pids: list[int]) -> None:
    """Be a contender."""
    workers: list[Any] = []

    def run(load: str) -> int:
        for worker in workers:
            print(load, file=worker.stdin, flush=True)
        return sum(int(worker.stdout.readline()) for worker in workers)

    def measure(load: str) -> Figures:
        pids = server_pids + [worker.pid for worker in workers]
        before_s = sum(map(cpu_s, pids))
        count = run(load)
        return {f"channels.{load}_cpu_us": (sum(map(cpu_s, pids)) - before_s) / count * 1e6}

    with ExitStack() as stack:
        for number in range(WORKERS_COUNT):
            command = [sys.executable, "-m", __name__, backend, json.dumps(config), str(number)]
            worker = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            workers.append(stack.enter_context(worker))
            stack.callback(worker.kill)
        run("connect")
        serve({f"channels.{load}_cpu_us": partial(measure, load) for load in LAYER_GOALS})


if __name__ == "__main__":
    layer = resolve_name(sys.argv[1])(**json.loads(sys.argv[2]))
    run_on_best_loop(Worker(layer, int(sys.argv[3])).run())
