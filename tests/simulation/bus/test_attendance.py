"""``bus.watch_programs`` and ``bus.subscribers`` between simulated nodes."""

import asyncio
from contextlib import contextmanager

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import SCOPE, BusWorld
from tests.support.bus.quiet_simulation import QuietSimulation
from zmqcluster.network.protocol.failure_detector.watch_list import QuietPeers
from zmqcluster.runtime.broadcasts import attendance
from zmqcluster.runtime.broadcasts.addressing import ADDRESSING
from zmqcluster.runtime.broadcasts.protocol.interest import EARLY_FILTERS_MAX
from zmqcluster.runtime.broadcasts.protocol.notices import Inquiry

TIMING = zc.Timing.lan()
SILENCE_MS = TIMING.silence_ms
LAYOUTS = {
    "one_host": {"nodes": "abc", "hosts": [["a", "b", "c"]]},
    "three_hosts": {"nodes": "abc"},
    "relay": {"nodes": "c", "clients": ["a", "b"]},
}

on_one_host = pytest.mark.parametrize("world", ["one_host"], indirect=True)


@contextmanager
def world_of(nodes, **options):
    with QuietSimulation(1, list(nodes), of_buses="abc", timing=TIMING, **options) as cluster:
        world = BusWorld(cluster)
        for name in "cba":
            world.start(name)
        world.meet()
        yield world


@pytest.fixture(params=LAYOUTS)
def world(request):
    with world_of(**LAYOUTS[request.param]) as world:
        yield world


class Watch:
    """``a`` watches. Its function is held while ``is_free`` is clear."""

    def __init__(self, world):
        self.world = world
        self.calls = []
        self.is_free = asyncio.Event()
        self.is_free.set()
        self.handler = world.run("a", world.buses["a"].watch_programs, self._changed)

    async def _changed(self, name, is_running):
        self.calls.append((name, is_running))
        await self.is_free.wait()

    def take(self, after_ms=100):
        self.world.cluster.run_ms(after_ms)
        calls, self.calls = self.calls, []
        return calls


@pytest.fixture
def watch(world):
    watch = Watch(world)
    assert sorted(watch.take()) == [("a", True), ("b", True), ("c", True)]
    return watch


def subscribers(world, topic="t", name="a", **options):
    return world.run(name, world.buses[name].subscribers, topic, **options)


def start_waiting(world, topic="t", **options):
    """Return a list, which gets the result. ``a`` then publishes at once."""
    results = []

    async def wait():
        results.append(await world.buses["a"].subscribers(topic, **options))
        await world.buses["a"].publish(topic, "first")

    world.cluster.spawn("a", wait)
    world.cluster.run_ms(100)
    return results


def leave(world, reader):
    world.run(reader.name, reader.subscription.__aexit__, None, None, None)


def resume_after(world, fault, name, ms):
    fault(name)
    world.cluster.loop.call_later(ms / 1000, world.cluster.resume, name)


def start_pubsub(world, pubsub):
    async def run():
        await pubsub.start_link()
        await zc.forever()

    world.cluster.spawn("b", run)
    world.cluster.run_ms(100)


def addressing(world, name):
    return world.cluster.node(name).scheduler.node_local[ADDRESSING]


def count_calls(monkeypatch, owner, method):
    calls = []
    original = getattr(owner, method)
    monkeypatch.setattr(owner, method, lambda *arguments: (calls.append(arguments), original(*arguments))[1])
    return calls


# --- watch_programs


def test_a_kill_is_told_within_half_a_second_and_then_the_new_start(world, watch):
    world.cluster.crash("b")
    assert watch.take(500) == [("b", False)]
    world.start("b")
    assert watch.take(5_000) == [("b", True)]


def test_a_closed_bus_is_told_although_its_node_runs_on_with_a_pubsub(world, watch):
    start_pubsub(world, zc.PubSub(SCOPE))
    world.run("b", world.buses["b"].close)
    assert watch.take() == [("b", False)]
    world.open("b")
    assert watch.take() == [("b", True)]


@pytest.mark.parametrize("phase_ms", [0, 330, 960])
def test_a_suspended_program_is_told_after_the_silence_timeout_and_so_is_its_return(world, watch, phase_ms):
    assert watch.take(45_000 + phase_ms) == []
    resume_after(world, world.cluster.stall, "b", 8_000)
    assert watch.take(SILENCE_MS - TIMING.beat_ms) == []
    assert watch.take(SILENCE_MS + 2 * TIMING.beat_ms) == [("b", False)]
    assert watch.take(10_000) == [("b", True)]


@pytest.mark.parametrize("world", ["three_hosts", "relay"], indirect=True)
def test_a_program_that_is_cut_off_is_gone_until_the_cut_heals(world, watch):
    world.subscribe()
    world.cut("b")
    assert watch.take(2 * SILENCE_MS) == [("b", False)]
    results = start_waiting(world, min_count=1)
    assert results == []
    world.heal()
    assert (watch.take(), results) == ([("b", True)], [["b"]])


def test_a_watcher_that_was_suspended_ends_with_the_right_picture(world, watch):
    resume_after(world, world.cluster.stall, "a", 30_000)
    world.cluster.crash("b")
    calls = watch.take(45_000)
    assert [is_running for name, is_running in calls if name == "b"] == [False]
    assert [is_running for name, is_running in calls if name != "b"] in ([], [False, True])


@on_one_host
def test_a_restart_during_a_long_call_is_still_told(world, watch):
    watch.is_free.clear()
    world.cluster.crash("c")
    world.cluster.crash("b")
    world.start("b")
    assert watch.take(5_000) == [("c", False)]
    world.cluster.run_on("a", watch.is_free.set)
    assert watch.take() == [("b", False), ("b", True)]


@on_one_host
def test_copies_with_one_name_count_as_one_and_another_scope_not_at_all(world, watch):
    world.run("b", zc.AsyncBus("office", name="clerk").__aenter__)
    copies = {node: world.run(node, zc.AsyncBus(SCOPE, name="packer").__aenter__) for node in "bc"}
    assert watch.take() == [("packer", True)]
    world.run("b", copies["b"].close)
    assert watch.take() == []
    world.run("c", copies["c"].close)
    assert watch.take() == [("packer", False)]


@on_one_host
def test_only_the_watcher_pays_and_only_until_it_stops(world, watch, monkeypatch):
    world.cluster.run_ms(5_000)
    inspections = count_calls(monkeypatch, QuietPeers, "_inspect")
    world.cluster.run_ms(40_000)
    assert all(world.cluster.node(name).scheduler.on_traffic is not None for name in "abc")  # they rest
    usual_count_max = 3 * 2 * 2  # each node inspects its two peers twice
    assert 2 * 40 <= len(inspections) <= usual_count_max + 2 * 40

    world.run("a", watch.handler.stop)
    inspections.clear()
    world.cluster.run_ms(40_000)
    assert len(inspections) <= usual_count_max
    world.cluster.crash("b")
    assert watch.take() == []


@on_one_host
def test_a_node_that_nobody_asks_keeps_nothing(world):
    world.subscribe()
    assert [addressing(world, name).inquiries for name in "abc"] == [None] * 3


# --- subscribers


def test_each_kind_of_subscription_counts_once(world):
    assert subscribers(world, "t.x") == []
    world.subscribe("t.x", name="a")
    world.subscribe("t.x")
    world.subscribe("t.x")
    world.subscribe("t.*", latest=True)
    world.subscribe(["t.x", "t.>"], name="c")
    world.subscribe("t.x", name="c", queue="packers")
    world.subscribe("t.y", name="c")
    assert subscribers(world, "t.x") == ["a", "b", "b", "b", "c", "c"]


@pytest.mark.parametrize("options", [{}, {"queue": "packers"}])
def test_an_ended_subscription_no_longer_counts(world, options):
    reader = world.subscribe(**options)
    assert subscribers(world) == ["b"]
    leave(world, reader)
    assert subscribers(world) == []


@pytest.mark.parametrize("options", [{"replay_s": 0}, {"latest": True, "replay_s": 0}, {"queue": "packers"}])
def test_a_message_after_the_wait_reaches_the_subscribers(world, options):
    first = world.subscribe(name="b", replay_s=0)
    results = start_waiting(world, min_count=2)
    assert results == []
    second = world.subscribe(name="b", **options)
    assert (first.read(), second.read()) == (["first"], ["first"])
    assert results == [["b", "b"]]


@on_one_host
def test_a_subscription_that_still_waits_for_another_publisher_is_not_counted_yet(world):
    results = start_waiting(world, min_count=1)
    resume_after(world, world.cluster.stall, "c", 1_500)
    assert world.subscribe(replay_s=0).read(3) == ["first"]
    assert results == [["b"]]


@on_one_host
def test_a_program_with_many_topics_is_counted_exactly(world):
    for number in range(EARLY_FILTERS_MAX + 1):
        world.subscribe(f"t.{number}")
    assert (subscribers(world, "t.7"), subscribers(world, "u")) == (["b"], [])


@on_one_host
@pytest.mark.parametrize("routed", [False, True])
def test_the_processes_of_a_pubsub_count(world, routed):
    pubsub = zc.PubSub(SCOPE, routed=routed)

    async def listen():
        pubsub.subscribe("t")
        await zc.forever()

    start_pubsub(world, pubsub)
    results = start_waiting(world, min_count=2)
    for _ in range(2):
        world.cluster.spawn("b", listen)
        world.cluster.run_ms(100)
    assert results == [["b", "b"]]


def test_a_program_that_has_just_started_knows_all_subscribers(world):
    world.subscribe(name="b")
    world.subscribe(name="c", queue="packers")
    world.cluster.crash("a")
    world.cluster.run_ms(10_000)
    world.start("a")
    assert subscribers(world) == ["b", "c"]


@on_one_host
def test_the_timeout_says_who_is_there(world):
    world.subscribe()
    world.subscribe()
    world.subscribe(name="c")
    began_ms = world.cluster.loop.now_ms
    with pytest.raises(TimeoutError, match=r"'t' has 3 of 4 subscribers after 5 s: b \(2\), c$"):
        subscribers(world, min_count=4, timeout_s=5)
    assert 5_000 <= world.cluster.loop.now_ms - began_ms < 5_100


@on_one_host
def test_a_long_wait_asks_once_and_leaves_nothing_behind(world, monkeypatch):
    notices = count_calls(monkeypatch, attendance.Inquiries, "on_notice")
    with pytest.raises(TimeoutError, match="0 of 1"):
        subscribers(world, min_count=1, timeout_s=9)
    world.cluster.run_ms(100)
    world.subscribe()
    assert len(notices) == 2 * 3  # with each peer: the inquiry, its answer, and its end


@on_one_host
def test_a_blocked_program_delays_one_call_and_is_estimated(world):
    world.subscribe()
    world.subscribe(queue="packers")
    resume_after(world, world.cluster.block, "b", 10_000)
    for delay_ms in (1_000, 0):
        began_ms = world.cluster.loop.now_ms
        assert subscribers(world) == ["b", "b"]
        assert delay_ms <= world.cluster.loop.now_ms - began_ms < delay_ms + 100


@on_one_host
def test_a_watch_names_a_blocked_program_once(world):
    resume_after(world, world.cluster.block, "b", 10_000)
    assert sorted(Watch(world).take(15_000)) == [("a", True), ("b", True), ("c", True)]


@on_one_host
def test_the_open_inquiries_are_bounded_at_both_ends(world, monkeypatch):
    monkeypatch.setattr(attendance, "INQUIRIES_MAX", 2)
    for topic in "tu":
        start_waiting(world, topic, min_count=1)
    with pytest.raises(zc.UsageError, match="at most 2 topics"):
        subscribers(world, "v")

    answers = count_calls(monkeypatch, attendance.Inquiries, "_answer")
    link = addressing(world, "a").links[world.name_of("b")]
    world.cluster.run_on("a", lambda: link.notify(Inquiry(SCOPE, "v", is_open=True)))
    world.cluster.run_ms(100)
    assert answers == []
