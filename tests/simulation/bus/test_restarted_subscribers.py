"""A server that subscribes to a PubSub gets ``Lagged`` for what it has missed during a restart."""

import asyncio
from collections import defaultdict

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

seen = defaultdict(list)


class Cache(zc.GenServer):
    events = zc.PubSub("events")

    def init(self, label):
        self.label = label
        self.events.subscribe("t")

    def handle_info(self, message):
        seen[self.label].append(message)
        assert message != f"crash {self.label}"


class SlowCache(Cache):
    async def init(self, label):
        await asyncio.sleep(1)
        super().init(label)


class PatternCache(Cache):
    def init(self, label):
        self.label = label
        self.events.subscribe(pattern="*")

    def handle_info(self, message):
        seen[self.label].append(message)
        assert message[1] != f"crash {self.label}"


GAP = zc.Lagged("pubsub", "events", "t", 0)


@pytest.fixture
def cluster():
    seen.clear()
    with Simulation(1, ["a", "p"], timing=zc.Timing.lan()) as cluster:
        yield cluster


def start(cluster, server, supervisor="static", **options):
    """Start the servers x and y on the node a."""

    async def main(specs):
        hosts = zc.ClusterSupervisor("hosts")
        singletons = [zc.Singleton(hosts, spec.id, server, spec.id) for spec in specs]
        children = {"static": specs, "dynamic": [], "cluster": [hosts, *singletons] if specs else []}[supervisor]
        await zc.Supervisor.start_link([Cache.events, *children], **options)
        if supervisor == "dynamic":
            parent = await zc.DynamicSupervisor.start_link()
            for spec in specs:
                await parent.start_child(spec)
        await zc.forever()

    cluster.start("p", lambda: main([]))
    cluster.start("a", lambda: main([zc.ChildSpec(label, server, (label,)) for label in "xy"]))
    cluster.run_ms(15_000)


def broadcast(cluster, *messages, then_ms=3_000, node="p"):
    async def send():
        for message in messages:
            Cache.events.broadcast("t", message)

    cluster.run_on(node, send)
    cluster.run_ms(then_ms)


@pytest.mark.parametrize("supervisor", ["static", "dynamic", "cluster"])
@pytest.mark.parametrize("server", [Cache, SlowCache])
def test_broadcasts_in_the_lost_mailbox_are_a_gap(cluster, server, supervisor):
    start(cluster, server, supervisor)
    broadcast(cluster, "crash x", "crash y", 1)
    broadcast(cluster, "crash y", 2)
    broadcast(cluster, 3)
    assert seen["x"] == ["crash x", GAP, "crash y", 2, 3]
    assert seen["y"] == ["crash x", "crash y", GAP, "crash y", GAP, 3]


@pytest.mark.parametrize("is_routed", [False, True])
def test_broadcasts_during_the_restart_are_a_gap(cluster, monkeypatch, is_routed):
    monkeypatch.setattr(Cache, "events", zc.PubSub("events", routed=is_routed))
    start(cluster, SlowCache)
    seen.clear()
    broadcast(cluster, "crash x", then_ms=500)
    broadcast(cluster, 1)
    broadcast(cluster, 2)
    assert seen["x"] == ["crash x", GAP, 2]


def test_restart_that_misses_nothing_is_no_gap(cluster):
    start(cluster, SlowCache)
    broadcast(cluster, "crash x")
    broadcast(cluster, 1)
    assert seen["x"] == ["crash x", 1]


@pytest.mark.parametrize("node", ["a", "p"])
def test_restart_with_a_sibling_is_a_gap(cluster, node):
    start(cluster, SlowCache, strategy="rest_for_one")
    broadcast(cluster, "crash x", then_ms=500)
    broadcast(cluster, 1, node=node)
    assert seen["y"] == ["crash x", GAP]


def test_gap_of_a_pattern_is_a_pair(cluster):
    start(cluster, PatternCache)
    broadcast(cluster, "crash x", 1)
    assert seen["x"] == [("t", "crash x"), ("*", zc.Lagged("pubsub", "events", "*", 0))]
