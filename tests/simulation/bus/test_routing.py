"""Routing by interest: who is sent what, and what a subscription promises."""

import asyncio
import enum
import threading
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.bus.broadcast_world import (
    PADDING,
    Bus,
    as_hidden,
    bus,
    groups,
    list_only_nodes,
    start_with,
)
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol import interest
from zmqcluster.runtime.overload import overload_counts
from zmqcluster.testing import Simulation

routed = zc.PubSub("bus", routed=True)
GAP = zc.Lagged("pubsub", "bus", "t", 0)


@zc.message
class Channel(enum.StrEnum):
    VIDEO = "video"


class RoutedBus(Bus):
    parts = (routed, groups)

    async def program(self):
        await zc.Supervisor.start_link(self.parts)
        await zc.forever()

    def start_publishing(self, name="a"):
        self.cluster.at(name, lambda: bus.broadcast("hello", None))
        self.cluster.run_ms(500)

    def gets(self, name, topic="t", publisher="a"):
        self.links.sent_bytes.clear()
        self.publish(publisher, topic, PADDING)
        self.cluster.run_ms(300)
        return self.links.sent_bytes[name] > len(PADDING)

    def listen(self, name, topic="t"):
        """Return the seconds until the block was entered."""
        entered_s = []

        async def listener():
            async with bus.listen(topic) as messages:
                entered_s.append(self.cluster.loop.time())
                async for message in messages:
                    self.got[name].append(message[0] if type(message) is tuple else message)

        began_s = self.cluster.loop.time()
        self.listener = self.cluster.spawn(name, listener)
        self.cluster.eventually(lambda: entered_s, 2_000, step_ms=1)
        return entered_s[0] - began_s


@pytest.fixture
def world(monkeypatch):
    with Simulation(1, ["a", "b", "c"], clients=["web", "ui"], timing=zc.Timing.lan()) as cluster:
        yield RoutedBus(cluster, SlowLinks(monkeypatch))


@pytest.fixture
def notices(monkeypatch):
    """Counts the notices, by their class and the short name of their receiver."""
    counts, notify = Counter(), Link.notify

    def count(link, notice, *rest):
        counts[type(notice).__name__, link.node.partition("@")[0]] += 1
        notify(link, notice, *rest)

    monkeypatch.setattr(Link, "notify", count)
    return counts


# --- traffic


@pytest.mark.parametrize("nodes_count", [8, 64])
def test_bytes_for_one_subscriber_do_not_depend_on_the_bystanders(nodes_count, monkeypatch):
    names = [f"n{number}" for number in range(nodes_count)]
    with Simulation(1, names, timing=zc.Timing.lan()) as cluster:
        world = RoutedBus(cluster, SlowLinks(monkeypatch))
        world.parts = (routed,)
        world.start(*names)
        for name in names[1:]:
            world.listen(name, "t" if name == "n1" else "other")
        world.links.sent_bytes.clear()
        for _ in range(1_000):
            world.publish("n0", padding=bytes(10_000))
        cluster.eventually(lambda: len(world.got["n1"]) == 1_000, 1_000)
        assert world.links.sent_bytes.total() <= 1.1 * 1_000 * 10_000


@pytest.mark.parametrize("topic", ["t", "group"])
def test_node_without_the_scope_gets_nothing_even_if_it_blocks_before_the_first_broadcast(world, topic):
    world.cluster.start("c")
    world.parts = (bus, groups)
    world.start("a", "b")
    world.cluster.block("c")
    assert not world.gets("c", topic)
    assert world.gets("b", topic) == (topic == "t")


def test_relay_carries_only_what_the_other_client_wants(world, monkeypatch):
    list_only_nodes(monkeypatch)
    world.start("a", "web", "ui", subscribers=["ui"])
    world.start_publishing("web")
    assert world.gets("a", "t", "web")
    assert not world.gets("a", "other", "web") and not world.gets("ui", "other", "web")
    assert world.got["ui"] == [0]


def test_hidden_node_gets_only_its_topics(world, monkeypatch):
    world.start("a")
    world.start_publishing()
    start_with(world, "c", monkeypatch, as_hidden)
    world.listen("c")
    assert world.gets("c") and not world.gets("c", "other")


def test_topic_beside_a_flood_stays_fresh_behind_a_slow_link(world):
    sent_s = []

    async def robot():
        for number in range(150):
            bus.broadcast("video", bytes(640 * 480 * 3))
            bus.broadcast("t", (number,))
            sent_s.append(world.cluster.loop.time())
            await asyncio.sleep(1 / 30)

    world.start("a", "b", subscribers="b")
    world.links.bytes_per_s["b"] = 10e6 / 8
    world.cluster.run_on("a", robot, 6_000)
    assert max(got - sent for got, sent in zip(world.times_s["b"], sent_s, strict=True)) <= 0.1


def test_traffic_ends_some_seconds_after_the_last_subscriber(world):
    world.start("a", "b")
    world.start_publishing()
    listeners = [(world.listen("b"), world.listener)[1] for _ in range(2)]
    for is_last, pid in enumerate(listeners):
        world.cluster.at("b", lambda pid=pid: zc.exit(pid, zc.Shutdown()))
        world.cluster.run_ms(4_000)
        assert world.gets("b") != is_last


def test_changes_of_other_topics_leave_a_route_cached_and_go_only_to_publishers(world, notices, monkeypatch):
    async def churn():
        for number in range(1_000):
            bus.subscribe(f"user.{number}")
            bus.subscribe(pattern=f"room.{number}.*")
            await asyncio.sleep(0.001)

    world.start("a", "b", "c", subscribers="b")
    world.start_publishing()
    world.publish()
    monkeypatch.setattr(Topics, "choose_links", lambda *_: pytest.fail("the route was chosen again"))
    notices.clear()
    world.cluster.run_on("b", churn)
    world.cluster.run_ms(4_000)
    assert world.gets("b")
    assert notices["Interest", "a"] > 1_000 and notices["Interest", "c"] <= interest.EARLY_FILTERS_MAX


@pytest.mark.parametrize("excess", [["x" * 5_000], [f"user.{number}" for number in range(200)]], ids=["long", "many"])
def test_filters_above_their_bound_ask_for_everything_until_they_end(world, excess, monkeypatch):
    async def greedy():
        for topic in excess:
            bus.subscribe(topic)
        await asyncio.sleep(1)

    monkeypatch.setattr(interest, "FILTERS_BYTES_MAX", 10_000)
    world.start("a", "b", subscribers="b")
    world.start_publishing()
    world.cluster.spawn("b", greedy)
    world.publish(topic="other")
    world.cluster.run_ms(100)
    assert world.gets("b", "other")
    world.cluster.run_ms(5_000)
    assert world.gets("b") and not world.gets("b", "other")
    assert world.lagged("b") == []


def test_busy_node_that_only_discards_neither_slows_a_publisher_nor_fails_it(world):
    world.parts = (bus,)
    world.start("a", "b")
    world.links.bytes_per_s["b"] = 1e6
    world.cluster.run_on("a", lambda: world.burst(size=300, pause_s=0.005), 1_800)
    for _ in range(500):
        world.publish(padding=PADDING)
        world.cluster.run_ms(5)


@pytest.mark.parametrize("way", ["broadcast", "broadcast_from", "direct_broadcast", "group"])
def test_each_link_busy_that_a_program_gets_is_counted_once(world, way):
    world.start("a", "b", subscribers="b")
    world.subscribe("b", "group")
    peer = world.cluster.node("b").name
    send = {
        "broadcast": partial(bus.broadcast, "t"),
        "broadcast_from": partial(bus.broadcast_from, "t", sender=world.cluster.spawn("a", zc.forever)),
        "direct_broadcast": partial(bus.direct_broadcast, peer, "t"),
        "group": partial(groups.broadcast, "group"),
    }[way]
    with pytest.raises(zc.LinkBusy):
        world.cluster.at("a", lambda: [send(PADDING) for _ in range(1_000)])
    assert overload_counts(world.cluster.node("a").scheduler) == [("send_refused", peer, 1)]


def test_message_that_nobody_wants_must_still_be_encodable(world):
    world.cluster.start("b")
    world.start("a")
    with pytest.raises(zc.EncodeError):
        world.publish(padding=threading.Lock())


# --- when a subscription takes effect


@pytest.mark.parametrize("has_published", [False, True])
def test_each_broadcast_after_the_entry_of_listen_arrives(world, has_published):
    world.start("a", "b")
    world.cluster.weather(latency_ms=(50, 50))
    if has_published:
        world.start_publishing()
    assert world.listen("b") == pytest.approx(0.1, abs=0.01)
    world.publish()
    world.cluster.run_ms(200)
    assert world.got["b"] == [0]
    assert world.listen("b") < 0.01


def test_plain_pubsub_that_starts_late_subscribes_at_once(world):
    async def late():
        await bus.start_link()
        bus.subscribe("t")
        world.got["ready"].append(True)
        world.got["b"].append((await zc.receive())[0])

    world.cluster.start("b")
    world.start("a")
    world.cluster.weather(latency_ms=(50, 50))
    world.cluster.spawn("b", late)
    world.cluster.eventually(lambda: world.got["ready"], 200, step_ms=1)
    world.publish()
    world.cluster.run_ms(200)
    assert world.got["b"] == [0]


def test_pubsub_that_starts_late_waits_a_second_for_a_blocked_node(world):
    async def seconds_to_start():
        began_s = world.cluster.loop.time()
        await bus.start_link()
        return world.cluster.loop.time() - began_s

    world.cluster.start("b")
    world.start("a")
    world.cluster.block("a")
    assert world.cluster.run_on("b", seconds_to_start) == pytest.approx(1, abs=0.05)


def test_ten_thousand_listeners_enter_within_a_few_round_trips(world):
    async def enter_all():
        async with AsyncExitStack() as stack:
            began_s = world.cluster.loop.time()
            await asyncio.gather(*(stack.enter_async_context(bus.listen(f"user.{each}")) for each in range(10_000)))
            return world.cluster.loop.time() - began_s

    world.start("a", "b")
    world.start_publishing()
    world.cluster.weather(latency_ms=(10, 10))
    assert 0.02 <= world.cluster.run_on("b", enter_all) < 4 * 0.02


@pytest.mark.parametrize(("published", "expected"), [("t", [GAP, 1]), ("other", [1])])
def test_plain_subscribe_gets_lagged_only_for_its_own_topic(world, published, expected):
    world.start("a", "b")
    world.start_publishing()
    world.cluster.weather(latency_ms=(400, 400))
    world.cluster.spawn("a", publish_after, world, 0.1, published)
    world.subscribe("b")
    world.publish()
    world.cluster.run_ms(1_000)
    assert world.got["b"] == expected


async def publish_after(world, delay_s, topic):
    await asyncio.sleep(delay_s)
    bus.broadcast(topic, (next(world.numbers),))


@pytest.mark.parametrize("topic", ["t", Channel.VIDEO])
@pytest.mark.parametrize("is_direct", [False, True])
def test_long_broadcast_that_is_withdrawn_is_a_gap_for_a_subscription_on_its_way(world, is_direct, topic):
    """The subscription begins after the first filters have left its node, and before the broadcast arrives."""

    async def until_connected():
        while not zc.nodes():
            await asyncio.sleep(0.001)

    async def publisher():
        send = partial(bus.direct_broadcast, world.cluster.node("b").name) if is_direct else bus.broadcast
        await until_connected()
        for number, padding in enumerate([bytes(1_000_000), b""]):
            send(topic, (number, padding))

    async def subscriber():
        await until_connected()
        await asyncio.sleep(0.005)
        bus.subscribe(topic)
        while True:
            message = await zc.receive()
            world.got["b"].append(message[0] if type(message) is tuple else message)

    world.start("a", "b")
    world.cluster.cut({"a"}, {"b"})
    world.cluster.run_ms(5_000)
    world.cluster.weather(latency_ms=(20, 20))
    world.cluster.spawn("a", publisher)
    world.cluster.spawn("b", subscriber)
    world.cluster.heal()
    world.cluster.run_ms(10_000)
    gap = zc.Lagged("pubsub", "bus", topic, 0)
    assert [each for each in world.got["b"] if each != gap] == [zc.Lagged("pubsub", "bus", topic, 1), 1]


def test_blocked_publisher_delays_one_entry_by_a_second_and_reports_what_it_skips(world):
    world.start("a", "b")
    world.start_publishing()
    world.cluster.block("a")
    assert world.listen("b", "other") == pytest.approx(1, abs=0.01)
    assert world.listen("b") < 0.01
    world.cluster.resume("a")
    world.publish()
    world.cluster.run_ms(100)
    world.publish()
    world.cluster.run_ms(100)
    assert world.got["b"] == [GAP, 1]


def test_subscription_in_a_cut_that_nobody_has_noticed_gets_lagged(world):
    world.start("a", "b")
    world.start_publishing()
    world.cluster.cut("a", "b")
    world.listen("b")
    world.publish()
    world.cluster.run_ms(4_000)
    world.cluster.heal()
    world.cluster.run_ms(15_000)
    assert world.got["b"] == [GAP]


def test_direct_broadcast_follows_the_filters(world):
    world.start("a", "b", subscribers="b")
    world.start_publishing()
    world.links.sent_bytes.clear()
    for topic in ("other", "t"):
        world.cluster.at("a", partial(bus.direct_broadcast, world.cluster.full_name("b"), topic, (0, PADDING)))
    world.cluster.run_ms(100)
    assert world.got["b"] == [0] and world.links.sent_bytes["b"] < 2 * len(PADDING)


def test_pubsub_that_is_killed_routes_again_after_its_restart(world):
    world.start("a", "b")
    world.subscribe("b", "other")
    world.start_publishing()
    world.cluster.at("b", lambda: zc.exit(zc.whereis("zmqcluster.pubsub:bus"), zc.Kill()))
    world.cluster.run_ms(4_000)
    world.listen("b")
    assert world.gets("b") and not world.gets("b", "other")


def test_plain_subscriber_of_a_later_burst_still_sets_the_pace(world):
    async def publisher():
        await world.burst("other", 300)
        await world.burst()

    world.parts = (bus,)
    world.start("a", "b", subscribers="b")
    world.links.bytes_per_s["b"] = 20e6
    world.cluster.run_on("a", publisher, 20_000)
    world.cluster.run_ms(2_000)
    assert world.got["b"] == list(range(800))


def test_topic_that_cannot_be_encoded_leaves_nobody_deaf(world):
    world.start("a", "b")
    world.start_publishing()
    world.subscribe("b", "file.\udcff")
    world.subscribe("b")
    assert world.gets("b")


def test_plain_subscribe_precedes_the_next_message_to_the_publisher(world, notices):
    def subscribe():
        notices.clear()
        bus.subscribe("t")
        bus.subscribe("u")
        return notices["Interest", "a"]

    world.start("a", "b")
    world.start_publishing()
    assert world.cluster.run_on("b", subscribe) == 2


def subscribe_plainly(world, topic):
    """Return the list of what a new process on b gets."""

    async def subscriber():
        bus.subscribe(topic)
        while True:
            got.append(type(await zc.receive()))

    got = []
    world.cluster.spawn("b", subscriber)
    return got


def keep_publishing(world, topic, pause_s):
    async def publisher():
        while True:
            bus.broadcast(topic, (0,))
            await asyncio.sleep(pause_s)

    world.cluster.spawn("a", publisher)


def test_busy_topic_of_an_enum_is_no_gap_for_a_new_subscriber_of_another(world):
    world.start("a", "b")
    world.cluster.weather(latency_ms=(5, 5))
    keep_publishing(world, Channel.VIDEO, 0.005)
    world.cluster.run_ms(500)
    quiet = subscribe_plainly(world, "quiet")
    world.cluster.run_ms(100)
    assert quiet == []


@pytest.mark.parametrize("topic", ["video", Channel.VIDEO], ids=["text", "enum"])
def test_changes_of_other_filters_cause_no_gap_while_a_link_is_behind(world, topic):
    world.start("a", "b")
    world.start_publishing()
    video, quiet = subscribe_plainly(world, topic), subscribe_plainly(world, "quiet")
    world.listen("b", "old")
    world.cluster.at("b", lambda: zc.exit(world.listener, zc.Shutdown()))
    world.links.bytes_per_s["b"] = 5e6
    keep_publishing(world, "t", 0.1)
    world.cluster.spawn("a", lambda: world.burst(topic, 400))
    world.cluster.run_ms(5_000)
    world.listen("b")
    world.cluster.run_ms(10_000)
    assert video == [tuple] * 400 and quiet == []
    assert world.got["b"] and not world.lagged("b")


def test_broadcasts_that_were_skipped_behind_a_slow_link_are_lost_and_not_dropped(world):
    """The topic is wanted again while its broadcasts for an earlier listener still wait."""
    world.start("a", "b")
    world.start_publishing()
    world.listen("b")
    world.links.bytes_per_s["b"] = 2e5
    world.cluster.spawn("a", lambda: world.burst("t", 40))
    world.cluster.at("b", lambda: zc.exit(world.listener, zc.Shutdown()))
    world.cluster.run_ms(8_000)
    world.publish()
    world.listen("b")
    world.cluster.run_ms(15_000)
    assert [(each.count, each.cause) for each in world.lagged("b")] == [(0, "lost")]


def test_bystander_that_is_blocked_before_the_first_broadcast_fails_no_publisher(world, caplog):
    world.start("a", "b")
    world.listen("b", "other")
    world.cluster.run_ms(50)
    world.cluster.block("b")
    for _ in range(500):
        world.publish(padding=PADDING)
    world.cluster.stop("a")
    assert "may not have reached" not in caplog.text


@pytest.mark.parametrize("changes_count", [0, 80])
def test_subscriber_that_is_blocked_before_the_first_broadcast_is_a_receiver(world, changes_count, notices, caplog):
    world.start("a", "b")
    for topic in [*map(str, range(changes_count)), "t"]:
        world.listen("b", topic)
    world.cluster.run_ms(50)
    world.cluster.block("b")
    world.publish()
    world.cluster.stop("a")
    assert "may not have reached b@" in caplog.text
    assert notices["Interest", "a"] <= interest.EARLY_FILTERS_MAX + 2
