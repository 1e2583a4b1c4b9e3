"""Many real nodes on this host: ``python -m benchmarks.scale.many_nodes [NODES] [AT_ONCE]``; by default 64 and 4.

Each node is an OS process with ``Local`` and one class of ``Workers`` in a common SQLite file. Prints how long the
cluster takes to form, the CPU time of each node while it is idle, and the outcome of a rolling restart of all nodes,
AT_ONCE at a time, during which a client calls the workers. Exits with status 1 if a call failed or a count is wrong.

Each line ends with the load of the host. If the nodes need all of its cores, they wait for them, and calls time out.
"""

from __future__ import annotations

import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import zmqcluster as zc
from benchmarks.harness.fleet import COOKIE, cpu_s

NODES_COUNT, AT_ONCE = 64, 4
KEYS = [f"key-{number}" for number in range(128)]
CALLERS_COUNT, CALL_PAUSE_S = 4, 0.05
SETTLE_S, IDLE_S = 15.0, 20.0  # digests become rare within the first
WITHIN_S = 300.0  # for the formation, and for each step of the restart
SERVE = "from benchmarks.scale.many_nodes import serve; serve()"


class Tally(zc.GenServer, durable="benchmark tallies"):
    count: int = 0

    @zc.call
    def add(self) -> int:
        self.count += 1
        return self.count


tallies = zc.Workers(Tally)


@zc.remote
def members_count() -> int:
    return len(tallies.supervisor.members())


def serve() -> None:
    async def main() -> None:
        await zc.Supervisor.start_link([tallies])
        await zc.forever()

    zc.run(main, name=sys.argv[1], cookie=COOKIE, topologies=[zc.Local()], store=sys.argv[2])


class HostLoad:
    """How busy the cores of this host have been since the object was created."""

    def __init__(self) -> None:
        self._began = self._ticks()

    @staticmethod
    def _ticks() -> list[int]:
        return [int(each) for each in Path("/proc/stat").read_text().split()[1:9]]

    def __str__(self) -> str:
        ticks = [now - began for began, now in zip(self._began, self._ticks(), strict=True)]
        idle, stolen = ticks[3] / sum(ticks), ticks[7] / sum(ticks)
        return f"{os.cpu_count()} cores {1 - idle:.0%} busy, {stolen:.0%} taken by the hypervisor"


class Cluster:
    """The processes of the nodes, and the calls of a client to their workers."""

    def __init__(self, nodes_count: int, store: Path) -> None:
        self.names = [f"n{number}@127.0.0.1" for number in range(nodes_count)]
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.client = zc.Workers(Tally, supervisor=zc.ClusterSupervisor(tallies.supervisor.scope, hosts=False))
        self.answered: Counter[str] = Counter()
        self.problems: list[str] = []
        self.longest_s = 0.0
        self.is_calling = True
        self._store = store

    def start(self, name: str) -> None:
        command = [sys.executable, "-c", SERVE, name, str(self._store)]
        self.processes[name] = subprocess.Popen(command, start_new_session=True)  # as a process manager starts it

    def cpu_s(self) -> list[float]:
        return [cpu_s(process.pid) for process in self.processes.values()]

    async def joined(self, names: list[str]) -> None:
        """Return when the supervisor on each of these nodes has all others as members, and this client."""
        async with asyncio.timeout(WITHIN_S):
            for name in names:
                while name not in self.client.supervisor.members() or await self._members(name) <= len(self.names):
                    assert self.processes[name].poll() is None, f"{name} has ended"
                    await asyncio.sleep(0.1)

    async def _members(self, name: str) -> int:
        count: int = await zc.erpc.call(name, members_count, timeout_s=WITHIN_S)
        return count

    async def call(self, keys: list[str]) -> None:
        """Call each of ``keys`` in turn; its count must be the number of its answers."""
        while self.is_calling:
            for key in keys:
                began_s = time.monotonic()
                try:
                    count = await self.client[key].add()
                except zc.ClusterError as error:
                    self.problems.append(f"{key}: {error!r}")
                    continue
                self.longest_s = max(self.longest_s, time.monotonic() - began_s)
                if count != self.answered[key] + 1:
                    self.problems.append(f"{key}: count {count} after {self.answered[key]}")
                self.answered[key] = count
                await asyncio.sleep(CALL_PAUSE_S)

    async def form(self) -> None:
        began_s, load = time.monotonic(), HostLoad()
        for name in self.names:
            self.start(name)
        await self.joined(self.names)
        took_s, each_s = time.monotonic() - began_s, statistics.mean(self.cpu_s())
        print(f"{len(self.names)} nodes formed a cluster in {took_s:.1f} s, with {each_s:.2f} s of CPU each; {load}")

    async def idle(self) -> None:
        await asyncio.sleep(SETTLE_S)
        before_s, load = self.cpu_s(), HostLoad()
        await asyncio.sleep(IDLE_S)
        shares = [(after - before) / IDLE_S for before, after in zip(before_s, self.cpu_s(), strict=True)]
        descriptors = len(os.listdir(f"/proc/{self.processes[self.names[0]].pid}/fd"))
        mean, most = statistics.mean(shares), max(shares)
        print(f"idle: {mean:.2%} of a core each, at most {most:.2%}; {descriptors} file descriptors each; {load}")

    async def restart(self, at_once: int) -> None:
        began_s, load = time.monotonic(), HostLoad()
        calls = asyncio.gather(*(self.call(KEYS[number::CALLERS_COUNT]) for number in range(CALLERS_COUNT)))
        for first in range(0, len(self.names), at_once):
            names = self.names[first : first + at_once]
            for name in names:
                self.processes[name].terminate()
            for name in names:
                await asyncio.to_thread(self.processes[name].wait, WITHIN_S)
                self.start(name)
            await self.joined(names)
        self.is_calling = False
        await calls
        print(
            f"rolling restart, {at_once} at a time, in {time.monotonic() - began_s:.1f} s: {self.answered.total()} "
            f"calls, the slowest {self.longest_s:.2f} s, {len(self.problems)} failed or wrong; {load}"
        )


def measure(nodes_count: int, at_once: int, directory: Path) -> list[str]:
    """Print the figures; return the calls that failed."""
    os.environ["ZMQCLUSTER_RUN_DIR"] = str(directory / "run")
    store = directory / "state.db"
    cluster = Cluster(nodes_count, store)

    async def main() -> None:
        await zc.Supervisor.start_link([cluster.client])
        await cluster.form()
        for key in KEYS:
            cluster.answered[key] = await cluster.client[key].add()
        await cluster.idle()
        await cluster.restart(at_once)

    try:
        zc.run(main, name="client@127.0.0.1", cookie=COOKIE, topologies=[zc.Local()], store=store)
    finally:
        for process in cluster.processes.values():
            process.kill()
        for process in cluster.processes.values():
            process.wait()
    return cluster.problems


def command(nodes_count: int = NODES_COUNT, at_once: int = AT_ONCE) -> None:
    with tempfile.TemporaryDirectory() as directory:
        problems = measure(nodes_count, at_once, Path(directory))
    sys.exit("\n".join(problems[:20]) or None)


if __name__ == "__main__":
    from benchmarks.scale import many_nodes  # under the name by which the nodes know its classes

    many_nodes.command(*map(int, sys.argv[1:]))
