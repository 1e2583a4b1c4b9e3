"""The paths of a Bus whose instructions are counted: two real programs on one host, with their threads and libzmq.

    sender ── a burst of dataclasses, or the requests of 100 callers ──> receiver
           <── one byte on a pipe, when the receiver has taken a whole burst ──

``instructions.py`` runs both under valgrind. A row sends one burst to fill the caches, and the others between marks.
Meanwhile the clock is slow, or else the load of the host would decide how many timers fire and where a batch ends.
The nodes do not busy poll, because the instructions of a poll only measure how long it waits.
Real threads still divide the work a little differently in each run, so each row has a tolerance of its own.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from dataclasses import dataclass, field, replace
from typing import Any

import zmqcluster as zc
from benchmarks.core.marks import counting, mark, slow_clock
from benchmarks.messages.loads import BATCH, Tick, run_on_best_loop

__all__ = ["ROWS"]

SERVICE = "echo"
BURST = BATCH[:500]
LAST_ID = BURST[-1].id
# While a Bus starts and ends, the clock is not slow. No delay there may count as a stall or a failure.
HOUR_MS = 3_600_000
TIMING = replace(
    zc.Timing.of(5_000, beats_lost=5, delay_ms=10_000),
    setup_ms=10_000,
    stalled_ms=HOUR_MS,
    suspect_ms=HOUR_MS,
    silence_ms=2 * HOUR_MS,
    unreachable_ms=2 * HOUR_MS,
    unacked_ms=2 * HOUR_MS,
    hung_ms=3 * HOUR_MS,
)
TIMEOUT_S = 600.0
POLL_S = 0.1


@dataclass(frozen=True)
class Row:
    is_blocking: bool = False
    topic: str = "feed"  # each kind of subscription has its own, because a node's interest in a topic lingers
    options: dict[str, Any] = field(default_factory=dict)  # of the subscription
    waits: bool = False  # the sender passes wait=True
    callers_count: int = 0  # without callers, the sender publishes
    bursts_count: int = 10
    tolerance: float = 0.25  # with queue=, latest=True or requests, the order of threads changes the size of a batch

    @property
    def messages_count(self) -> int:
        return self.bursts_count * len(BURST)


ROWS = {  # the async rows come first
    "bus.async": Row(tolerance=0.1),
    "bus.async_queue": Row(topic="work", options={"queue": "workers"}),
    "bus.async_latest": Row(topic="last", options={"latest": True}),
    "bus.async_request": Row(callers_count=100, bursts_count=4),
    "bus.blocking": Row(is_blocking=True, tolerance=0.1),
    "bus.blocking_queue": Row(is_blocking=True, topic="work", options={"queue": "workers"}),
    "bus.blocking_latest": Row(is_blocking=True, topic="last", options={"latest": True}),
    "bus.blocking_wait": Row(is_blocking=True, topic="stage", waits=True),
    "bus.blocking_wait_queue": Row(is_blocking=True, topic="tasks", options={"queue": "workers"}, waits=True),
    "bus.blocking_request": Row(is_blocking=True, callers_count=1, bursts_count=1),
}


def tell_other() -> None:
    os.write(sys.stdout.fileno(), b".")


def wait_for_other() -> None:
    if not os.read(sys.stdin.fileno(), 1):
        raise SystemExit("the other program has ended")


async def async_wait_for_other() -> None:
    loop = asyncio.get_running_loop()
    is_readable = asyncio.Event()
    loop.add_reader(sys.stdin, is_readable.set)
    await is_readable.wait()
    loop.remove_reader(sys.stdin)
    os.set_blocking(sys.stdin.fileno(), True)  # uvloop has changed that
    wait_for_other()


def wait_for_end_of_start(bus: zc.Bus | zc.AsyncBus) -> None:
    """A starting node keeps all its broadcasts, for peers that it has yet to meet. A busy host prolongs that."""
    attachment = bus._lifetime.current
    assert attachment is not None
    while attachment.endpoint.topics.driver.publishing.histories.is_starting:
        time.sleep(POLL_S)


def refuse_gap(lagged: zc.Lagged) -> None:
    raise SystemExit(f"messages were lost: {lagged}")


def echo(value: Tick) -> Tick:
    return value


async def async_echo(value: Tick) -> Tick:
    return value


async def async_send(bus: zc.AsyncBus, row: Row) -> None:
    async def call() -> None:
        for tick in BURST[: len(BURST) // row.callers_count]:
            await bus.request(SERVICE, tick, timeout_s=TIMEOUT_S)

    for bursts_count in (1, row.bursts_count):
        await async_wait_for_other()
        for _ in range(bursts_count):
            if row.callers_count:
                await asyncio.gather(*(call() for _ in range(row.callers_count)))
            else:
                for tick in BURST:
                    await bus.publish(row.topic, tick)
                await async_wait_for_other()
        mark()
        tell_other()


async def async_receive(bus: zc.AsyncBus, row: Row) -> None:
    async with bus.subscribe(row.topic, Tick, on_lagged=refuse_gap, **row.options) as messages:
        for bursts_count in (1, row.bursts_count):
            tell_other()
            for _ in range(0 if row.callers_count else bursts_count):
                async for message in messages:
                    if message.value.id == LAST_ID:
                        break
                tell_other()
            await async_wait_for_other()
            mark()


def send(bus: zc.Bus, row: Row) -> None:
    for bursts_count in (1, row.bursts_count):
        wait_for_other()
        for _ in range(bursts_count):
            if row.callers_count:
                for tick in BURST:
                    bus.request(SERVICE, tick, timeout_s=TIMEOUT_S)
            elif row.waits:
                for tick in BURST:
                    bus.publish(row.topic, tick, wait=True)
                wait_for_other()
            else:
                for tick in BURST:
                    bus.publish(row.topic, tick)
                wait_for_other()
        mark()
        tell_other()


def receive(bus: zc.Bus, row: Row) -> None:
    with bus.subscribe(row.topic, Tick, on_lagged=refuse_gap, **row.options) as messages:
        for bursts_count in (1, row.bursts_count):
            tell_other()
            for _ in range(0 if row.callers_count else bursts_count):
                for message in messages:
                    if message.value.id == LAST_ID:
                        break
                tell_other()
            wait_for_other()
            mark()


async def run_async(side: str, rows: list[Row]) -> None:
    """A first request shows that the programs have met."""
    async with zc.AsyncBus("async", shutdown_s=TIMEOUT_S, timing=TIMING, busy_poll=False) as bus:
        if side == "sender":
            assert await bus.request(SERVICE, BURST[0], timeout_s=TIMEOUT_S) == BURST[0]
            await asyncio.to_thread(wait_for_end_of_start, bus)
            tell_other()
            with slow_clock(), counting():
                for row in rows:
                    await async_send(bus, row)
            await async_wait_for_other()
        else:
            service = await bus.serve(SERVICE, async_echo)
            await asyncio.to_thread(wait_for_end_of_start, bus)
            await async_wait_for_other()
            with slow_clock(), counting():
                for row in rows:
                    await async_receive(bus, row)
            await service.stop()
            tell_other()


def run_blocking(side: str, rows: list[Row]) -> None:
    """As ``run_async``."""
    with zc.Bus("blocking", shutdown_s=TIMEOUT_S, timing=TIMING, busy_poll=False) as bus:
        if side == "sender":
            assert bus.request(SERVICE, BURST[0], timeout_s=TIMEOUT_S) == BURST[0]
            wait_for_end_of_start(bus)
            tell_other()
            with slow_clock(), counting():
                for row in rows:
                    send(bus, row)
            wait_for_other()
        else:
            service = bus.serve(SERVICE, echo)
            wait_for_end_of_start(bus)
            wait_for_other()
            with slow_clock(), counting():
                for row in rows:
                    receive(bus, row)
            service.stop()
            tell_other()


def main(side: str, *names: str) -> None:
    rows = [ROWS[name] for name in names]
    if async_rows := [row for row in rows if not row.is_blocking]:
        run_on_best_loop(run_async(side, async_rows))
    if blocking_rows := [row for row in rows if row.is_blocking]:
        run_blocking(side, blocking_rows)


if __name__ == "__main__":
    main(*sys.argv[1:])
