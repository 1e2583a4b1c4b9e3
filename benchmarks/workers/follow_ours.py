"""Readers of a Log, on a client without a store. Its host is another OS process, and each request gets new ones.

follow.latency_calls    from the commit of an item to its reader, over the time of a remote call; medians, on idle nodes
follow.one_log_mb       the peak memory of the larger node, with 10,000 readers of one log that each get 3 items
follow.many_logs_mb     the same with 10,000 logs that have a reader each
"""

from __future__ import annotations

import asyncio
import re
import statistics
import sys
import tempfile
from pathlib import Path

import zmqcluster as zc
from benchmarks.commits.commit_lone_send import COOKIE, WAIT_S, after_pause, clock
from benchmarks.harness.contender import SMALL, Figures, scaled, serve
from benchmarks.harness.peer import free_ports, running_peer
from zmqcluster.durable.state.saved_state import own_state

READERS_COUNT = 10_000
ITEMS_COUNT = 3
TIMED_COUNT = 200
CALLS_AT_ONCE = 500


class Journal(zc.GenServer, durable="benchmark followed journals"):
    entries: zc.Log[dict[str, object]]

    @zc.call
    def append(self) -> None:
        self.entries.append(SMALL)

    @zc.cast
    def append_timed(self) -> None:
        self.entries.append(SMALL)
        own_state("append_timed()").pending_rows().writes().callbacks.append(lambda: commits_s.append(clock()))


class Probe(zc.GenServer):
    @zc.call
    def echo(self) -> None:
        pass

    @zc.call
    def figures(self) -> tuple[list[float], float]:
        return commits_s, peak_mb()


journals = zc.Workers(Journal)
commits_s: list[float] = []  # on the host


def peak_mb() -> float:
    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())
    return int(peak_kib) * 1024 / 1e6


async def host() -> None:
    """The other node, until its input ends."""
    await Probe.start(name="probe")
    await zc.Supervisor.start_link([journals])
    await asyncio.to_thread(sys.stdin.read)


async def latency(probe: Probe) -> float:
    reader, calls_s, arrivals_s = journals["timed"].entries.follow(), [], []
    for _ in range(TIMED_COUNT):
        began_s = await after_pause()
        await probe.echo()
        calls_s.append(clock() - began_s)
        await after_pause()
        journals["timed"].append_timed()
        await anext(reader)
        arrivals_s.append(clock())
    committed_s, _ = await probe.figures()
    delays_s = [arrived_s - commit_s for arrived_s, commit_s in zip(arrivals_s, committed_s, strict=True)]
    return statistics.median(delays_s) / statistics.median(calls_s)


async def memory(probe: Probe, logs_count: int, readers_count: int) -> float:
    keys = [f"journal {number}" for number in range(logs_count)]

    async def read(key: str) -> None:
        async for position, _ in journals[key].entries.follow():
            if position == ITEMS_COUNT - 1:
                return

    readers = [asyncio.create_task(read(keys[number % logs_count])) for number in range(readers_count)]
    for _ in range(ITEMS_COUNT):
        for first in range(0, logs_count, CALLS_AT_ONCE):
            await asyncio.gather(
                *(journals[key].append.within(WAIT_S)() for key in keys[first : first + CALLS_AT_ONCE])
            )
    await asyncio.gather(*readers)
    return max(peak_mb(), (await probe.figures())[1])


async def client(request: str, peer: str) -> float:
    async with zc.client(journals, name="client@127.0.0.1", cookie=COOKIE, topologies=[zc.Static([peer])]):
        await journals["first"].append.within(WAIT_S)()
        probe, count = Probe.at(("probe", peer)), scaled(READERS_COUNT)
        if request == "follow.latency_calls":
            return await latency(probe)
        return await memory(probe, 1 if request == "follow.one_log_mb" else count, count)


def measure(request: str) -> Figures:
    peer = f"host@127.0.0.1:{free_ports(1)[0]}"
    module = "benchmarks.workers.follow_ours"
    with tempfile.TemporaryDirectory() as folder, running_peer(module, peer, f"{folder}/state.db"):
        return {request: asyncio.run(client(request, peer))}


if __name__ == "__main__":
    if len(sys.argv) > 1:
        zc.run(host, name=sys.argv[1], cookie=COOKIE, store=sys.argv[2])
    else:
        requests = ("follow.latency_calls", "follow.one_log_mb", "follow.many_logs_mb")
        serve({request: lambda request=request: measure(request) for request in requests})
