"""The hot paths whose instructions are counted: each runs once to fill the caches, then between two marks.

``instructions.py`` runs this program under valgrind.
Everything runs in virtual time, where turns of the event loop are counted and not timed, so that two runs do the same.
"""

from __future__ import annotations

import asyncio
import gc

import zmqcluster as zc
from benchmarks.core import durable_rows, handler_rows
from benchmarks.core.marks import counting, mark
from benchmarks.node import local_ours
from zmqcluster.runtime.lifecycle.collector import YOUNG_OBJECTS_MAX
from zmqcluster.testing import Simulation, VirtualLoop

__all__ = ["ROWS"]

LOCAL = ("local.burst", "local.ping_pong", "local.call", "local.cast", "local.spawn")
ROWS = (*LOCAL, "link.call", "link.cast", *durable_rows.PATHS, *handler_rows.PATHS)
CALLS_COUNT, CALLERS_COUNT, CASTS_COUNT = 40, 50, 5_000
WARM_UP_COUNT = 15


class Echo(zc.GenServer):
    @zc.call
    def say(self, number: int, note: dict[str, object]) -> dict[str, object]:
        return note

    @zc.cast
    def count(self, number: int, note: dict[str, object]) -> None:
        pass


async def run_local() -> None:
    for name in LOCAL:
        await local_ours.MEASURES[name]()
        mark()
        await local_ours.MEASURES[name]()
        mark()


async def serve() -> None:
    await Echo.start(name="echo")
    await zc.forever()


def run_links() -> None:
    """Calls and casts to another node, over a network in memory: all of a link but its sockets."""
    with Simulation(seed=1, nodes=2, copy_messages=False) as simulation:
        for name in simulation.names:
            simulation.start(name, serve)
        simulation.run_ms(1_000)
        echo, note = Echo.at(("echo", simulation.full_name("b"))), {"op": "credit", "amount": 12.5, "currency": "USD"}

        async def call() -> None:
            async def caller() -> None:
                for number in range(CALLS_COUNT):
                    await echo.say(number, note)

            await asyncio.gather(*(caller() for _ in range(CALLERS_COUNT)))

        async def cast() -> None:
            for number in range(CASTS_COUNT):
                echo.count(number, note)
            await echo.say(0, note)

        for measure in (call, cast):
            simulation.run_on("a", measure)
            mark()
            simulation.run_on("a", measure)
            mark()


def run_durable() -> None:
    with durable_rows.running_cluster() as repeat:
        for name, operation in durable_rows.PATHS.items():
            repeat(operation, WARM_UP_COUNT)
            mark()
            repeat(operation, durable_rows.COUNTS[name])
            mark()


if __name__ == "__main__":
    thresholds = gc.get_threshold()
    gc.set_threshold(YOUNG_OBJECTS_MAX)  # as with pace_collector, without the thread whose work depends on time
    with counting():
        zc.run(run_local, loop_factory=VirtualLoop)
        gc.set_threshold(*thresholds)
        run_links()
        gc.disable()  # a full collection would fall into one row or another
        run_durable()
        handler_rows.run_handlers()
