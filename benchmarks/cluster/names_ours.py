"""Names of a ClusterRegistry on three nodes, each its own OS process on loopback, with a cookie: encrypted links.

names.register          by one process, while the two other nodes copy them
names.visible           from the call of ``register`` until another node finds the name
names.join_100k_ms      from the start of a registry until it has the 100,000 names of another node
names.idle_bytes        see names_idle.py
"""

from __future__ import annotations

import asyncio
import logging
import subprocess
import sys
import time

import zmqcluster as zc
from benchmarks.harness.contender import Figures, percentile, scaled, serve_async
from benchmarks.harness.peer import free_ports, running_peer

COOKIE = "of the benchmark alone"
PAUSE_S = 0.002  # between two names of which the way to another node is measured
clock = time.perf_counter  # the same in all processes of a machine

names, large = zc.ClusterRegistry("benchmark"), zc.ClusterRegistry("large")


class Observer(zc.GenServer):
    """Answers for its node."""

    def init(self) -> None:
        self._seen: list[tuple[int, float]] = []

    @zc.call
    async def expect(self, count: int) -> None:
        """Note when this node finds each of the next names. Returns when all wait: to start so many takes a while."""
        self._seen = []

        async def see(number: int) -> None:
            await names.wait_for(("visible", number), 60.0)
            self._seen.append((number, clock()))

        for number in range(count):
            zc.spawn(see, number)
        await zc.Task.spawn(lambda: None).result()  # processes begin in the order in which they were spawned

    @zc.call
    def seen(self) -> list[tuple[int, float]]:
        return self._seen

    @zc.call
    def count(self) -> int:
        return names.count()

    @zc.call
    def join(self, count: int) -> None:
        """Start the registry ``large``, and measure how long it takes to get ``count`` names."""
        self._joined_s: float | None = None
        zc.spawn(self._join, count)

    async def _join(self, count: int) -> None:
        began_s = clock()
        supervisor = await zc.Supervisor.start([large])
        while large.count() < count:
            await asyncio.sleep(0.001)
        took_s = clock() - began_s
        await zc.stop(supervisor)
        self._joined_s = took_s

    @zc.call
    def joined_s(self) -> float | None:
        return self._joined_s


async def hold(registry: zc.ClusterRegistry, count: int, ready: zc.Pid) -> None:
    for number in range(count):
        await registry.register(f"name {number}")
    zc.send(ready, "registered")
    await zc.receive("end")


class Names:
    """The measures, on the first node."""

    def __init__(self, other: str) -> None:
        self._other = Observer.at(("observer", other))
        self._rounds_count = 0

    async def register(self) -> Figures:
        self._rounds_count += 1
        count, keys = scaled(100_000), self._rounds_count
        process = zc.Task.spawn(self._register_all, keys, count)
        took_s = await process.result(60.0)
        while await self._other.count():  # the process has ended
            await asyncio.sleep(0.01)
        return {"names.register": count / took_s}

    async def _register_all(self, keys: int, count: int) -> float:
        wanted = [f"{keys} name {number}" for number in range(count)]
        began_s = clock()
        for key in wanted:
            await names.register(key)
        return clock() - began_s

    async def visible(self) -> Figures:
        count = scaled(1_000)
        await self._other.expect(count)
        took_s = dict[int, float]()
        for number in range(count):
            took_s[number] = -clock()
            await names.register(("visible", number))
            await asyncio.sleep(PAUSE_S)
        while len(seen := await self._other.seen()) < count:
            await asyncio.sleep(0.01)
        for number, seen_s in seen:
            took_s[number] += seen_s
            await names.unregister(("visible", number))
        while await self._other.count():  # else the next round finds the names of this one
            await asyncio.sleep(0.01)
        return {f"names.visible_p{part}_ms": percentile(took_s.values(), part) * 1000 for part in (50, 99)}

    async def join(self) -> Figures:
        count = scaled(100_000)
        supervisor = await zc.Supervisor.start([large])
        holder = zc.spawn(hold, large, count, zc.self())
        await zc.receive("registered")
        await self._other.join(count)
        while (took_s := await self._other.joined_s()) is None:
            await asyncio.sleep(0.01)
        zc.send(holder, "end")
        await zc.stop(supervisor)
        return {"names.join_100k_ms": took_s * 1000}

    async def idle(self) -> Figures:
        command = [sys.executable, "-m", "benchmarks.cluster.names_idle"]  # a simulation needs a process without a node
        return {"names.idle_bytes": float(await asyncio.to_thread(subprocess.check_output, command))}


async def measure(other: str) -> None:
    await zc.Supervisor.start_link([names])
    await zc.joined(2, 20.0)
    ours = Names(other)
    await serve_async(
        {
            "names.register": ours.register,
            "names.visible": ours.visible,
            "names.join_100k_ms": ours.join,
            "names.idle_bytes": ours.idle,
        }
    )


async def answer() -> None:
    """Another node, until its input ends."""
    await zc.Supervisor.start_link([names])
    await Observer.start(name="observer")
    await asyncio.to_thread(sys.stdin.read)


def main() -> None:
    nodes = [f"node{number}@127.0.0.1:{port}" for number, port in enumerate(free_ports(3))]
    module = "benchmarks.cluster.names_ours"
    with running_peer(module, *nodes[1:]), running_peer(module, nodes[2], nodes[1]):
        zc.run(measure, nodes[1], name=nodes[0], cookie=COOKIE, topologies=[zc.Static(nodes)])


if __name__ == "__main__":
    logging.getLogger("zmqcluster").setLevel(logging.CRITICAL)  # what is measured is not the terminal
    if len(sys.argv) > 1:
        zc.run(answer, name=sys.argv[1], cookie=COOKIE, topologies=[zc.Static(sys.argv[2:])])
    else:
        main()
