"""A node of a ``Fleet`` that runs devices, and takes orders: one line of JSON in, one line out.

    -> ["change", 0, 50000, 8]
    <- null

A call that fails ends the node, and with it the benchmark. At the end of its input the node shuts down gracefully.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import random
import signal
import sys
import time
from collections.abc import Iterable, Iterator

import zmqcluster as zc
from benchmarks.harness.contender import resident_bytes
from benchmarks.harness.fleet import COOKIE
from benchmarks.harness.turn_meter import TurnMeter
from zmqcluster.durable.workers.directory import directory_of

KIND = "benchmark devices"
KEY = "device-%09d"  # also a format of SQLite; the keys have the order of their numbers
CALLERS_COUNT = 200
WAIT_S = 120.0


class Device(zc.GenServer, durable=KIND):
    seen: int = 0

    @zc.call
    def report(self) -> int:
        self.seen += 1
        return self.seen

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.seen


class Orders:
    """Each public method is an order."""

    def __init__(self, devices: zc.Workers[Device]) -> None:
        self._devices = devices
        self._turns: TurnMeter | None = None

    async def usage(self) -> tuple[float, int]:
        return time.process_time(), resident_bytes()

    async def awake_count(self) -> int:
        return directory_of(KIND).workers_count

    async def change(self, first: int, end: int, step: int) -> None:
        await self._change(KEY % number for number in range(first, end, step))

    async def change_some(self, count: int, end: int, step: int) -> None:
        numbers = range(0, end, step)
        await self._change(KEY % random.choice(numbers) for _ in range(count))

    async def change_own(self, count: int, first: int) -> None:
        """Change devices whose shards are on this node."""
        keys = (KEY % number for number in itertools.count(first))
        await self._change(itertools.islice(self._keys_on(zc.node().name, keys), count))

    async def watch_turns(self) -> None:
        self._turns = TurnMeter()

    async def longest_turns_s(self) -> tuple[float, float]:
        """Stop watching. Return the longest turn without the garbage collector, and the longest run of that."""
        assert self._turns is not None
        self._turns.close()
        return self._turns.longest_own_s, self._turns.longest_gc_s

    async def kill(self, name: str, process_id: int, end: int, step: int) -> tuple[float, float]:
        """Kill a node. Return the time of that, and when a key of each of its shards had answered with its state."""
        layout = directory_of(KIND).sharded(self._devices.shards)
        some = (KEY % number for number in range(0, end, step)[: 10 * layout.shards])
        keys = {layout.shard_of(key): key for key in self._keys_on(name, some)}.values()

        async def read_all() -> list[int]:
            return await asyncio.gather(*(self._devices[key].read.within(WAIT_S)() for key in keys))

        before = await read_all()
        await asyncio.sleep(1.0)
        killed_s = time.monotonic()
        os.kill(process_id, signal.SIGKILL)
        assert await read_all() == before
        return killed_s, time.monotonic()

    def _keys_on(self, name: str, keys: Iterable[str]) -> Iterator[str]:
        layout = directory_of(KIND).layout
        return (key for key in keys if layout.node_of(key) == name)

    async def _change(self, keys: Iterator[str]) -> None:
        async def caller() -> None:
            for key in keys:
                await self._devices[key].report.within(WAIT_S)()

        await asyncio.gather(*(caller() for _ in range(CALLERS_COUNT)))


async def serve(shards: int) -> None:
    devices = zc.Workers(Device, shards=shards or None)
    await zc.Supervisor.start_link([devices])
    print("started", flush=True)
    names = (await asyncio.to_thread(sys.stdin.readline)).split()
    await asyncio.gather(*(zc.connect(name) for name in names if name != zc.node().name))
    async with asyncio.timeout(WAIT_S):
        while len(devices.supervisor.members()) < len(names):
            await asyncio.sleep(0.01)
    print("mesh", flush=True)
    orders = Orders(devices)
    while line := await asyncio.to_thread(sys.stdin.readline):
        order, *arguments = json.loads(line)
        print(json.dumps(await getattr(orders, order)(*arguments)), flush=True)


def main() -> None:
    name, store, shards = sys.argv[1:]
    zc.run(serve, int(shards), name=name, cookie=COOKIE, store=store)
