"""Simulated nodes with an AsyncBus each, which a test uses through its public methods."""

from contextlib import suppress

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

SCOPE = "plant"


class BusWorld:
    def __init__(self, cluster):
        self.cluster = cluster
        self.buses = {}

    def start(self, name, **options):
        self.cluster.start(name)
        return self.open(name, **options)

    def open(self, name, **options):
        self.buses[name] = self.run(name, zc.AsyncBus(SCOPE, **options).__aenter__)
        return self.buses[name]

    def meet(self, seconds=15):
        """By default, the starts are over afterwards."""
        self.cluster.run_ms(seconds * 1000)

    def run(self, name, function, *arguments, **options):
        async def call():
            return await function(*arguments, **options)

        return self.cluster.run_on(name, call)

    def publish(self, *values, name="a", topic="t", every_ms=0, **options):
        async def publish_all(values):
            for value in values:
                await self.buses[name].publish(topic, value, **options)

        for batch in [[each] for each in values] if every_ms else [values]:
            self.run(name, publish_all, batch)
            self.cluster.run_ms(every_ms)

    def subscribe(self, topic="t", *kind, name="b", **options):
        return Reader(self, name, topic, *kind, **options)

    def cut(self, name="b"):
        self.cluster.cut([name], [each for each in self.cluster.names if each != name])

    def heal(self):
        self.cluster.heal()
        self.cluster.run_ms(4_000)

    def name_of(self, name):
        return self.cluster.full_name(name)


class Reader:
    def __init__(self, world, name, topic, *kind, **options):
        self.world = world
        self.name = name
        self.gaps = []
        self.messages = []
        self._seen = []
        subscription = world.buses[name].subscribe(topic, *kind, on_lagged=self._on_lagged, **options)
        self.subscription = world.run(name, subscription.__aenter__)

    def _on_lagged(self, gap):
        self.gaps.append(gap)
        self._seen.append(gap.cause)

    def read(self, quiet_s=0.5):
        """Return the new values, a retained one in a list, and the cause of each gap."""

        async def read_all():
            with suppress(TimeoutError):
                while True:
                    message = await self.subscription.get(quiet_s)
                    self.messages.append(message)
                    self._seen.append([message.value] if message.retained else message.value)

        self._seen = []
        self.world.run(self.name, read_all)
        return self._seen


@pytest.fixture
def world():
    """Nodes a, b and c, which have not started."""
    with Simulation(1, ["a", "b", "c"], timing=zc.Timing.lan()) as cluster:
        yield BusWorld(cluster)


@pytest.fixture
def pair(world):
    """The publisher a and the subscriber b, after their starts."""
    world.start("a")
    world.start("b")
    world.meet()
    return world
