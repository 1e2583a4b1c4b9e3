"""How long a node's event loop stands still while many names, members, presences or children come and go.

    python -m benchmarks.cluster.longest_turns [names | groups | presences | children] [COUNT]

Two nodes run the replicas, each in an OS process of its own; a third one gives the orders. For what a turn is, see
turn_meter.py. "gc" is the longest run of the garbage collector.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import zmqcluster as zc
from benchmarks.harness.peer import free_ports
from benchmarks.harness.turn_meter import TurnMeter, clock

PROGRAM = (sys.executable, "-m", "benchmarks.cluster.longest_turns")
COOKIE = "of the benchmark alone"
WAIT_S = 300.0
STARTERS_COUNT = 100
KEYS_PER_PROCESS = 10

names = zc.ClusterRegistry("longest")
groups = zc.Groups("longest")
presences = zc.Presence("longest")
children = zc.ClusterSupervisor("longest")


class Child(zc.GenServer):
    started_count = 0  # on this node

    def init(self) -> None:
        Child.started_count += 1


async def holder(kind: str, first: int, count: int) -> None:
    for number in range(first, first + count):
        if kind == "names":
            await names.register(f"name {number}")
        elif kind == "groups":
            groups.join(f"group {number}")
            await asyncio.sleep(0)
        else:
            presences.track("room", f"person {number}")
            await asyncio.sleep(0)
    await zc.receive("end")


class Meter(zc.GenServer):
    """Measures the turns of its node's loop, and takes orders."""

    def init(self) -> None:
        self._turns = TurnMeter()
        self._began_s = clock()
        self._holders: list[zc.Pid] = []
        self._listed: list[Any] = []  # kept: to free it is a step of the program

    @zc.call
    def reset(self) -> None:
        self._began_s = clock()
        asyncio.get_running_loop().call_soon(self._turns.reset)

    @zc.call
    def read(self) -> tuple[float, float, float]:
        """Return the longest turn, the longest run of the garbage collector, and the CPU time since ``reset``."""
        return self._turns.longest_s, self._turns.longest_gc_s, clock() - self._began_s

    @zc.call
    async def serve(self, kind: str) -> None:
        """Start the replica."""
        replicas = {"names": [names], "groups": [groups], "presences": [presences], "children": [names, children]}
        self._supervisor = await zc.Supervisor.start(replicas[kind])

    @zc.call
    def leave(self) -> None:
        """Stop the replicas as a node that leaves does; return before they have ended."""

        async def stop_replicas() -> None:
            await zc.stop(self._supervisor, timeout_s=WAIT_S)

        zc.spawn(stop_replicas)

    @zc.call
    def fill(self, kind: str, count: int, per_process: int) -> None:
        """Start processes that hold the entries; return before they do."""

        async def start_holders() -> None:
            for first in range(0, count, per_process):
                self._holders.append(zc.spawn(holder, kind, first, per_process))
                await asyncio.sleep(0)

        zc.spawn(start_holders)

    @zc.call
    def end_holders(self) -> None:
        for pid in self._holders:
            zc.send(pid, "end")
        self._holders.clear()

    @zc.call
    def crash(self, kind: str) -> None:
        prefix = {"names": "registry", "groups": "groups", "presences": "presence"}[kind]
        zc.exit(zc.whereis(f"zmqcluster.{prefix}:longest"), zc.Kill())

    @zc.call
    def count(self, kind: str) -> int:
        if kind == "names":
            return names.count()
        if kind == "groups":
            return len(groups._core().view)
        return len(presences._core().view.get("room", ())) if kind == "presences" else children.count()

    @zc.call
    def list_all(self, kind: str) -> None:
        self._listed = names.select() if kind == "names" else children.which_children()

    @zc.call
    def ensure(self, count: int) -> None:
        """Start children; return before they run."""

        async def start_children(first: int) -> None:
            for number in range(first, count, STARTERS_COUNT):
                await children.ensure(f"child {number}", Child, timeout_s=60.0)

        for first in range(STARTERS_COUNT):
            zc.spawn(start_children, first)

    @zc.call
    def running(self) -> int:
        """Return how many children have started here. To list them all would take longer than the turns to measure."""
        return Child.started_count


class Nodes:
    """The two nodes that are measured."""

    def __init__(self, kind: str, found: list[str]) -> None:
        self.kind = kind
        self.names = found
        self.meters = [Meter.at(("meter", name)) for name in found]
        self.processes = [subprocess.Popen([*PROGRAM, "node", name], stdin=subprocess.PIPE) for name in found]

    async def until(self, condition: Callable[[], Awaitable[bool]]) -> None:
        async with asyncio.timeout(WAIT_S):
            while not await condition():
                await asyncio.sleep(0.1)

    async def measured(
        self, phase: str, order: Callable[[], Awaitable[Any]], condition: Callable[[], Awaitable[bool]], *which: int
    ) -> None:
        """Print the longest turns from ``order`` until ``condition`` holds."""
        for index in which:
            await self.meters[index].reset()
        began_s = time.monotonic()
        await order()
        await self.until(condition)
        took_s = time.monotonic() - began_s
        await asyncio.sleep(1.5)  # repairs and digests that follow
        for index in which:
            longest_s, gc_s, cpu_s = await self.meters[index].read()
            print(
                f"{self.kind:10}{phase:28}{'ab'[index]}  {longest_s * 1000:7.1f} ms{gc_s * 1000:8.1f} gc"
                f"{cpu_s:8.2f} s cpu{took_s:7.2f} s",
                flush=True,
            )

    async def has(self, index: int, count: int) -> bool:
        return await self.meters[index].count(self.kind) == count


async def entries(nodes: Nodes, count: int) -> None:
    """Names, members or presences: all held on node a, and copied by node b."""
    kind, (a, b) = nodes.kind, nodes.meters
    await a.serve(kind)
    await nodes.measured("written", lambda: a.fill(kind, count, KEYS_PER_PROCESS), lambda: nodes.has(0, count), 0)
    await nodes.measured("b joins", lambda: b.serve(kind), lambda: nodes.has(1, count), 0, 1)
    if kind == "names":
        await nodes.measured("all are listed", lambda: b.list_all(kind), lambda: nodes.has(1, count), 1)

    async def stop(signal_number: int) -> None:
        os.kill(nodes.processes[0].pid, signal_number)

    await nodes.measured("a lost", lambda: stop(signal.SIGSTOP), lambda: nodes.has(1, 0), 1)
    await b.reset()
    await stop(signal.SIGCONT)
    await zc.connect(nodes.names[0])
    await nodes.measured("a back", lambda: asyncio.sleep(0), lambda: nodes.has(1, count), 0, 1)
    await nodes.measured("replica of a crashes", lambda: a.crash(kind), lambda: nodes.has(1, count), 0, 1)
    await nodes.measured("processes end", lambda: a.end_holders(), lambda: nodes.has(1, 0), 0, 1)
    written_again = partial(a.fill, kind, count, KEYS_PER_PROCESS)
    await nodes.measured("written, b watches", written_again, lambda: nodes.has(1, count), 0, 1)
    await nodes.measured("processes end", lambda: a.end_holders(), lambda: nodes.has(1, 0), 0, 1)
    await nodes.measured("one process has all", lambda: a.fill(kind, count, count), lambda: nodes.has(1, count), 0, 1)
    await nodes.measured("it ends", lambda: a.end_holders(), lambda: nodes.has(1, 0), 0, 1)


async def supervised(nodes: Nodes, count: int) -> None:
    a, b = nodes.meters
    await a.serve("children")
    await nodes.measured("started", lambda: a.ensure(count), lambda: nodes.has(0, count), 0)
    await nodes.measured("b joins", lambda: b.serve("children"), lambda: nodes.has(1, count), 0, 1)
    await nodes.measured("all are listed", lambda: b.list_all("children"), lambda: nodes.has(1, count), 1)

    async def run_on(meter: Meter, count: int) -> bool:
        return await meter.running() == count

    async def kill() -> None:
        nodes.processes[1].kill()

    await nodes.measured("a leaves, b takes over", a.leave, lambda: run_on(b, count), 0, 1)
    await nodes.measured("a is back", lambda: a.serve("children"), lambda: nodes.has(0, count), 0, 1)
    await nodes.measured("b killed, a takes over", kill, lambda: run_on(a, 2 * count), 0)


async def main(kind: str, count: int, found: list[str]) -> None:
    nodes = Nodes(kind, found)
    try:
        async with asyncio.timeout(WAIT_S):
            for name in found:
                while not await zc.connect(name):
                    await asyncio.sleep(0.1)
                while True:
                    try:
                        await Meter.at(("meter", name)).reset()
                        break
                    except zc.NoProcessError:
                        await asyncio.sleep(0.1)
        await (supervised if kind == "children" else entries)(nodes, count)
    finally:
        for process in nodes.processes:
            process.kill()


async def serve() -> None:
    await Meter.start(name="meter")
    await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    logging.getLogger("zmqcluster").setLevel(logging.CRITICAL)
    if sys.argv[1:2] == ["node"]:
        zc.run(serve, name=sys.argv[2], cookie=COOKIE)
    else:
        kind = sys.argv[1]
        found = [f"{letter}@127.0.0.1:{port}" for letter, port in zip("abm", free_ports(3), strict=True)]
        zc.run(main, kind, int(sys.argv[2]), found[:2], name=found[2], cookie=COOKIE)
