"""What an event costs a program that has many subscriptions, handlers, requests, streams or Buses.

A cost is the number of lines of Python that all simulated nodes run in the packages ``COUNTED``. The compiled core does
not count. To see the costs among 100 and 10,000, with the functions that grow most:

    python -m tests.simulation.bus.bus_costs 100 10000 [KIND ...]
"""

import asyncio
import gc
import logging
import sys
from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch

import zmqcluster as zc
from tests.support.bus.bus_world import SCOPE, BusWorld
from zmqcluster.testing import Simulation

LOG = "records in the log"
LINGER_MS = 4_000  # until the filters of ended subscriptions are withdrawn
PEER_EVENTS = ("a peer passes", "a peer crashes")
COUNTED = tuple(f"zmqcluster.{each}" for each in ("bus", "cluster", "otp", "runtime.broadcasts", "runtime.remote"))


async def forever(*_):
    await asyncio.Event().wait()


async def tokens():
    yield "first"
    await forever()


async def read(block):
    async with block as items:
        async for _ in items:
            pass


async def handle(bus, number):
    async def ignore(message):
        pass

    handler = await bus.on(f"user.{number}", ignore)
    try:
        await forever()
    finally:
        await handler.stop()


async def keep_bus(number):
    async with zc.AsyncBus(SCOPE) as bus:
        await bus.publish(f"state.{number}", number, retain=True)
        await forever()


# Each keeps one thing open until it is cancelled.
KINDS = {
    "subscriptions": lambda bus, number: read(bus.subscribe(f"user.{number}")),
    "room": lambda bus, number: read(bus.subscribe("user.0")),
    "past": lambda bus, number: read(bus.subscribe(f"user.{number}", past_s=60)),
    "members": lambda bus, number: read(bus.subscribe(f"user.{number}", queue=f"queue{number}")),
    "handlers": handle,
    "requests": lambda bus, number: bus.request("forever", timeout_s=None),
    "streams": lambda bus, number: read(bus.stream("tokens", timeout_s=None)),
    "buses": lambda bus, number: keep_bus(number),
}


@contextmanager
def counting_lines(packages):
    """Count the lines that run in these packages, by function."""
    lines = Counter()

    def count_line(frame, _event, _argument):
        lines[frame.f_code.co_qualname] += 1
        return count_line

    def on_call(frame, _event, _argument):
        return count_line if frame.f_globals.get("__name__", "").startswith(packages) else None

    gc.disable()  # or the finalizers of earlier simulations would count
    tracer = sys.gettrace()
    sys.settrace(on_call)
    try:
        # Whether this bounded search runs depends on earlier tests, and it would walk the simulation itself.
        with patch("zmqcluster.runtime.remote.callers.values_within", lambda _: ()):
            yield lines
    finally:
        sys.settrace(tracer)
        gc.enable()


class Crowd:
    """The node b has ``count`` things of a kind. The node a serves and publishes, and c comes and goes."""

    def __init__(self, world, kind, count):
        self.costs = {}  # by event and function
        self._world = world
        self._cluster = world.cluster
        self._keep = KINDS[kind]
        self._is_reader = kind not in ("requests", "streams", "buses")
        self._count = count
        self._tasks = []

    def run(self):
        world, cluster, count = self._world, self._cluster, self._count
        server = world.start("a")
        world.start("b")
        world.run("a", server.serve, "forever", forever, concurrency=count + 1, cancellable=True)
        world.run("a", server.serve, "tokens", tokens, concurrency=count + 1)
        world.publish(0, topic="user.0")
        world.meet()

        with self._counting("open all, each", count):
            self._open(count)
        with self._counting("open one"):
            self._open(1)
        with self._counting("end one"):
            self._end(1)
        cluster.run_ms(LINGER_MS)
        with self._counting("a peer passes"):
            self._start_peer("other")
            cluster.stop("c")
        self._start_peer("other")
        with self._counting("a peer crashes"):
            cluster.crash("c")
        self._start_peer("user.0")
        with self._counting("their publisher crashes, each", count):
            cluster.crash("c")
        if self._is_reader:
            self._reconnect()
        with self._counting("end all, each", count):
            self._end(count)
        cluster.run_ms(LINGER_MS)
        cluster.block("a")
        with self._counting("open all beside a blocked peer, each", count):
            self._open(count)
            cluster.run_ms(1_200)
            cluster.resume("a")
            world.publish(1, topic="user.0")
        with self._counting("close the Bus, each", count):
            world.run("b", world.buses["b"].close)
            self._end(count)

    def _reconnect(self):
        """Each topic has one message to replay."""
        self._world.cut()
        self._cluster.run_ms(5_000)
        for number in range(self._count):
            self._world.publish(0, topic=f"user.{number}")
        with self._counting("reconnect, each", self._count):
            self._world.heal()

    def _start_peer(self, topic):
        self._world.start("c")
        self._world.publish(0, name="c", topic=topic, every_ms=500)

    def _open(self, count):
        async def start_tasks():
            for _ in range(count):
                self._tasks.append(asyncio.ensure_future(self._keep(self._world.buses["b"], len(self._tasks))))

        self._world.run("b", start_tasks)
        self._cluster.run_ms(50)
        assert not [task for task in self._tasks if task.done()]

    def _end(self, count):
        async def cancel_tasks():
            tasks = [self._tasks.pop() for _ in range(count)]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

        self._world.run("b", cancel_tasks)

    @contextmanager
    def _counting(self, event, shared_by=1):
        with counting_lines(COUNTED) as lines:
            yield
            self._cluster.run_ms(100)
        self.costs[event] = Counter({name: count / shared_by for name, count in lines.items()})


def costs_among(kind, count):
    """Return the cost of each event by function, and under ``LOG`` the warnings by their text."""
    records = []
    handler = logging.Handler(logging.WARNING)
    handler.emit = records.append
    logging.getLogger("zmqcluster").addHandler(handler)
    try:
        with Simulation(1, ["a", "b", "c"], timing=zc.Timing.lan()) as cluster:
            crowd = Crowd(BusWorld(cluster), kind, count)
            crowd.run()
    finally:
        logging.getLogger("zmqcluster").removeHandler(handler)
    return {**crowd.costs, LOG: Counter(record.msg for record in records)}


if __name__ == "__main__":
    for kind in sys.argv[3:] or KINDS:
        few, many = (costs_among(kind, int(count)) for count in sys.argv[1:3])
        for event, cost in many.items():
            grown = {name: round(count) for name, count in (cost - few[event]).most_common(6) if count >= 20}
            print(f"{kind}, {event}: {few[event].total():.0f} -> {cost.total():.0f}", grown or "", flush=True)
