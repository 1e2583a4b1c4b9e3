"""The node that receives what ``ours`` and ``references`` send. Its arguments are a role and the publisher's name."""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
from typing import Any

import zmqcluster as zc
from benchmarks.harness.peer import free_ports
from benchmarks.messages.loads import LAST_ID, TOPIC, Tick, confirm, confirm_batch

COOKIE = "of the benchmark alone"
PAYLOAD_BYTES = 4_000_000
OTHER_PATTERNS_COUNT = 10_000
MEMBERS_COUNT = 4
GROUP = "sinks"

events = zc.PubSub("events")
groups = zc.Groups("groups")


class Sink(zc.GenServer):
    """Counts casts and answers calls."""

    def init(self) -> None:
        self.count = 0

    @zc.cast
    def take(self, tick: Tick) -> None:
        self.count += 1
        if tick.id == LAST_ID:
            confirm_batch(self.count)
            self.count = 0

    @zc.cast
    def take_payload(self, payload: Any) -> None:
        assert memoryview(payload).nbytes == PAYLOAD_BYTES
        confirm()

    @zc.call
    def same(self, tick: Tick) -> Tick:
        return tick

    @zc.call
    def join(self) -> None:
        groups.join(GROUP)


async def listen_to_topic() -> None:
    count = 0
    async with events.listen(TOPIC) as ticks:
        confirm()
        async for tick in ticks:
            count += 1
            if tick.id == LAST_ID:  # a Lagged has no id, and so ends the process
                confirm_batch(count)
                count = 0


async def listen_to_pattern() -> None:
    count = 0
    async with events.listen(pattern="ticks.*.eur") as ticks:
        confirm()
        async for _topic, tick in ticks:
            count += 1
            if tick.id == LAST_ID:
                confirm_batch(count)
                count = 0


async def topic() -> None:
    await zc.Supervisor.start_link([events])
    await asyncio.create_task(listen_to_topic())


async def pattern() -> None:
    """Listen beside patterns that differ from the topics only in their last token."""
    await zc.Supervisor.start_link([events])
    for number in range(OTHER_PATTERNS_COUNT // 2):
        events.subscribe(pattern=f"ticks.*.currency{number}")
        events.subscribe(pattern=f"ticks.symbol{number}.usd")
    await asyncio.create_task(listen_to_pattern())


async def servers() -> None:
    await zc.Supervisor.start_link([groups])
    for _ in range(MEMBERS_COUNT):
        sink = await Sink.start_link()
        await sink.join()
    confirm()
    await asyncio.Event().wait()


def own_host(name: str) -> str:
    """Return a name for this node, and give it a run directory of its own: others then reach it by encrypted TCP."""
    os.environ["ZMQCLUSTER_RUN_DIR"] = tempfile.mkdtemp(prefix="zc-")  # the reaper removes it
    return f"{name}@127.0.0.1:{free_ports(1)[0]}"


if __name__ == "__main__":
    role, publisher = sys.argv[1:]
    main = {"topic": topic, "pattern": pattern, "servers": servers}[role]
    zc.run(main, name=own_host("subscriber"), cookie=COOKIE, topologies=[zc.Static([publisher])])
