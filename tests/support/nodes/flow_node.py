"""Programs that fill connections, for the tests of flow control. Each prints a report as one line of JSON.

serve NAME                  runs a server until its input ends
bulk NAME PEER BYTES        sends one long message; another process counts the calls that overtake it
flood NAME PEER OTHER FILE  sends to PEER, whose loop is blocked until FILE exists; creates that after calls to OTHER
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from itertools import pairwise
from pathlib import Path
from typing import Any

import zmqcluster as zc

COOKIE = "of the tests of flow"
PAUSE_S = 0.02
SENDERS_COUNT = 4
CALLS_COUNT = 50
GROWN_BYTES_MAX = 64 << 20


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * 4096


class Sink(zc.GenServer):
    """Counts its casts."""

    def init(self) -> None:
        self.count = 0
        self.peak_bytes = 0

    def handle_cast(self, message: Any) -> None:
        self.count += 1

    @zc.cast
    def block(self, file: str) -> None:
        """Block the event loop of this node until the file exists."""
        while not Path(file).exists():
            time.sleep(PAUSE_S)
        self.peak_bytes = resident_bytes()

    @zc.call
    def received(self) -> int:
        return self.count

    @zc.call
    def peak(self) -> int:
        return self.peak_bytes

    @zc.call
    def resident(self) -> int:
        return resident_bytes()


async def serve() -> None:
    await Sink.start(name="sink")
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)


async def connect(*peers: str) -> list[str]:
    """Wait for the sinks of ``peers``; return a list that gets the names of all nodes that go down."""
    downs: list[str] = []
    for peer in peers:
        assert await zc.connect(peer)
        await Sink.at(("sink", peer)).received()
    zc.node().watch(lambda event: downs.append(event.node) if isinstance(event, zc.NodeDown) else None)
    return downs


async def bulk(peer: str, size_bytes: str) -> None:
    downs = await connect(peer)
    sink = Sink.at(("sink", peer))

    async def send_long() -> None:
        zc.cast(sink.dest, bytes(int(size_bytes)))

    times_s = [time.perf_counter()]
    zc.spawn(send_long)
    while not await sink.received.within(None)():
        times_s.append(time.perf_counter())
    overtaking_count = len(times_s) - 1
    times_s.append(time.perf_counter())
    slowest_s = max(after - before for before, after in pairwise(times_s))
    report(overtaking_count=overtaking_count, took_s=times_s[-1] - times_s[0], slowest_s=slowest_s, downs=downs)


async def flood(peer: str, other: str, file: str) -> None:
    downs = await connect(peer, other)
    sink, before_bytes = Sink.at(("sink", peer)), resident_bytes()
    sink_before_bytes = await sink.resident()
    over = asyncio.Event()
    sent: list[int] = []

    async def fill() -> None:
        count = 0
        while not over.is_set():
            for _ in range(50):
                zc.cast(sink.dest, {"number": count, "text": "of some length, as messages are"})
                count += 1
            await asyncio.sleep(0)
        sent.append(count)

    sink.block(file)
    for _ in range(SENDERS_COUNT):
        zc.spawn(fill)
    connection = zc.node().scheduler.connection_to(peer)
    while connection.paused_count < SENDERS_COUNT and resident_bytes() - before_bytes < GROWN_BYTES_MAX:
        await asyncio.sleep(PAUSE_S)
    for _ in range(CALLS_COUNT):
        await Sink.at(("sink", other)).received.within(None)()
        await asyncio.sleep(PAUSE_S)
    paused_count, grown_bytes = connection.paused_count, resident_bytes() - before_bytes
    over.set()
    Path(file).touch()
    while len(sent) < SENDERS_COUNT:
        await asyncio.sleep(PAUSE_S)
    report(
        sent=sum(sent),
        received=await sink.received.within(None)(),
        grown_bytes=grown_bytes,
        sink_grown_bytes=await sink.peak() - sink_before_bytes,
        paused_count=paused_count,
        downs=downs,
    )


def report(**fields: Any) -> None:
    print(json.dumps(fields), flush=True)


if __name__ == "__main__":
    zc.run({"serve": serve, "bulk": bulk, "flood": flood}[sys.argv[1]], *sys.argv[3:], name=sys.argv[2], cookie=COOKIE)
