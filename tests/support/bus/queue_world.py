"""Simulated nodes with stored queues: records each try of their members, and each request to their store."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from math import inf

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import SCOPE, BusWorld
from zmqcluster.stores.queues.records import queue_id
from zmqcluster.testing import SimulatedStore, Simulation
from zmqcluster.testing.simulated_network import short_name
from zmqcluster.testing.virtual_loop import CELL

TASKS = "zmqcluster_tasks JOIN zmqcluster_messages USING (number)"


class ObservedStore(SimulatedStore):
    """``lost_answers`` has, for each node, how many of its next commits that change something lose their answer."""

    def __init__(self, seed=0, latency_s=0.002):
        super().__init__(seed, latency_s=latency_s)
        self.requests = Counter()  # by node
        self.lost_answers = Counter()
        self.on_change = lambda node: None

    async def run_on_queues(self, transact):
        node = short_name(CELL.get())
        self.requests[node] += 1

        def observe(connection):
            changes_count = connection.total_changes
            result = transact(connection)
            if connection.total_changes > changes_count:
                self.on_change(node)
                if self.lost_answers[node]:
                    self.lost_answers[node] -= 1
                    raise ConnectionError("the answer was lost")
            return result

        return await super().run_on_queues(observe)

    def select(self, query, *values):
        return [] if self._queues is None else self._queues.execute(query, values).fetchall()

    def ids(self):
        return [each for (each,) in self.select("SELECT id FROM zmqcluster_messages ORDER BY number")]

    def tasks(self, column="state", queue="q"):
        """Return a column by the id of the message."""
        return dict(self.select(f"SELECT id, {column} FROM {TASKS} WHERE queue = ?", queue_id(SCOPE, queue)))


@dataclass
class Try:
    node: str
    queue: str
    message: zc.Message
    began_s: float
    ended_s: float = inf
    has_returned: bool = False


class QueueWorld(BusWorld):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.store = cluster.store
        self.now_s = cluster.loop.time
        self.tries = []

    def run(self, name, function, *arguments, **options):
        async def call():
            return await function(*arguments, **options)

        return self.cluster.run_on(name, call, within_ms=60_000)

    def pass_s(self, seconds):
        self.cluster.run_ms(seconds * 1000)

    def enqueue(self, *ids, name="a", topic="t", **options):
        """Each id is also the value."""
        for each in ids:
            assert self.run(name, self.buses[name].enqueue, topic, each, id=each, **options) == each

    def consume(self, name, work=None, *, topic="t", queue="q", **options):
        function = self.recorded(name, queue, work or takes(0))
        return self.run(name, self.buses[name].consume, topic, function, queue=queue, **options)

    def recorded(self, name, queue, work):
        async def function(message):
            attempt = Try(name, queue, message, self.now_s())
            self.tries.append(attempt)
            try:
                await work(message)
                attempt.has_returned = True
            finally:
                attempt.ended_s = min(attempt.ended_s, self.now_s())

        return function

    def begun(self):
        """Return the node, the id and the number of each try."""
        return [(each.node, each.message.id, each.message.tries) for each in self.tries]

    def handled(self, queue="q"):
        return [each.message.id for each in self.tries if each.has_returned and each.queue == queue]


def takes(seconds):
    return lambda _: asyncio.sleep(seconds)


def fails(count=inf, *, after_s=0):
    """Return work that fails the first tries of the message "bad"."""

    async def work(message):
        await asyncio.sleep(after_s)
        if message.id == "bad" and message.tries <= count:
            raise ValueError(f"no luck in try {message.tries}")

    return work


@pytest.fixture
def world():
    """The nodes a, b and c, which are connected."""
    with Simulation(1, ["a", "b", "c"], timing=zc.Timing.lan(), store=ObservedStore()) as cluster:
        world = QueueWorld(cluster)
        for name in cluster.names:
            world.start(name)
        world.meet(2)
        yield world
