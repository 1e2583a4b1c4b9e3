"""Latest and retained values and queues between nodes, below the classes that users see."""

import asyncio
from collections import Counter

import pytest

import zmqcluster as zc
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.bus import retained
from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.subscriptions import receiver
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.core import Delivery, Gap
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import Greeting
from zmqcluster.runtime.overload import overload_counts
from zmqcluster.support.constants import HUGE_BROADCAST_BYTES
from zmqcluster.testing import Simulation

plain = zc.PubSub("bus")


def publish(endpoint, topic, value, retain=False):
    if retain:
        endpoint.publish_retained(Delivery(topic, zc.encode(value)))
    else:
        endpoint.topics.publish(Delivery(topic, zc.encode(value)))


class Endpoints:
    def __init__(self, cluster, links):
        self.cluster, self.links, self.of = cluster, links, {}

    def start(self, *names):
        for name in names:
            self.cluster.start(name)
            self.of[name] = self.cluster.run_on(name, lambda: Endpoint("bus"))
        self.cluster.run_ms(3_000)

    def subscribe(self, name, topic="t", **options):
        backlog = Backlog("bus", topic, is_pattern=topic.endswith(("*", ">")), **options)
        self.cluster.run_on(name, lambda: self.of[name].subscriptions.subscribe(backlog))
        return backlog

    def publish(self, *values, name="a", topic="t", then_ms=50, **options):
        for value in values:
            self.cluster.at(name, lambda value=value: publish(self.of[name], topic, value, **options))
        self.cluster.run_ms(then_ms)

    def read(self, backlog):
        """Return the values, "gap" for a gap, and a retained value in a list."""
        self.cluster.run_ms(50)
        return [shown(item) for item in iter(backlog.take, None)]


def shown(item):
    if isinstance(item, Gap):
        return "gap"
    return [zc.decode(item.payload)] if item.is_retained else zc.decode(item.payload)


@pytest.fixture
def world(monkeypatch):
    with Simulation(1, ["a", "b", "c", "d"], timing=zc.Timing.lan()) as cluster:
        yield Endpoints(cluster, SlowLinks(monkeypatch))


def test_bus_and_pubsub_share_topics_and_outlive_each_other(world):
    async def with_pubsub():
        tree = await zc.Supervisor.start_link([plain])
        async with plain.listen("t") as messages:
            plain.broadcast("t", 1)
            publish(world.of["a"], "t", 2)
            assert [await anext(messages), await anext(messages)] == [1, 2]
        await zc.stop(tree)

    world.start("a", "b")
    here, there = world.subscribe("a"), world.subscribe("b")
    world.cluster.run_on("a", with_pubsub)
    world.cluster.run_ms(5_000)
    world.publish(3, name="b")
    assert world.read(here) == world.read(there) == [1, 2, 3]


def test_full_backlog_loses_its_oldest(world):
    world.start("a", "b")
    backlog = world.subscribe("b", backlog_max=3)
    world.publish(*range(10))
    assert backlog.take() == Gap(7, "slow", world.cluster.full_name("a"))
    assert world.read(backlog) == [7, 8, 9]


def test_stuck_subscriptions_share_a_budget_and_spare_a_healthy_one(world, monkeypatch):
    monkeypatch.setattr(receiver, "BUDGET_BYTES", 1_000_000)
    world.start("a")
    stuck = [world.subscribe("a", f"t.{number}") for number in range(20)]
    healthy = world.subscribe("a", "t.*")
    for number in range(500):
        world.publish(bytes(10_000), topic=f"t.{number % 20}", then_ms=0)
        assert shown(healthy.take()) == bytes(10_000)
    assert sum(each.size_bytes for each in stuck) < 1_200_000
    assert all(world.read(each)[0] == "gap" for each in stuck)


# --- huge messages


def sizes_in(backlog):
    return ["gap" if isinstance(item, Gap) else len(zc.decode(item.payload)) for item in iter(backlog.take, None)]


@pytest.fixture
def huge(monkeypatch):
    """A message that exceeds the bounds of a backlog and of a link, which are lowered."""
    monkeypatch.setattr("zmqcluster.bus.subscriptions.backlog.BACKLOG_BYTES_MAX", 1_000_000)
    monkeypatch.setattr("zmqcluster.runtime.broadcasts.link.PUBLISHER_BYTES_MAX", 1_000_000)
    monkeypatch.setattr("zmqcluster.runtime.broadcasts.link.EXCUSED_BYTES_MAX", 1_500_000)
    return bytes(HUGE_BROADCAST_BYTES + 1)


@pytest.mark.parametrize("options", [{}, {"queue": "workers"}], ids=["plain", "queue"])
def test_huge_message_and_its_small_neighbours_all_reach_idle_subscribers(world, huge, options):
    world.start("a", "b")
    here, there = world.subscribe("a"), world.subscribe("b", **options)
    for _ in range(2):
        world.publish(b"1", huge, b"22", then_ms=1_000)
        assert sizes_in(here) == sizes_in(there) == [1, len(huge), 2]


def test_huge_message_leaves_room_on_the_link_to_a_stalled_node(world, huge):
    world.start("a", "b")
    backlog = world.subscribe("b")
    world.cluster.block("b")
    world.publish(huge, then_ms=1_200)
    world.publish(b"1")
    world.cluster.resume("b")
    world.cluster.run_ms(1_000)
    assert sizes_in(backlog) == [len(huge), 1]


def test_only_the_newest_huge_message_is_outside_the_bounds(world, huge):
    world.start("a", "b")
    here, there = world.subscribe("a"), world.subscribe("b")
    world.publish(huge, huge + b"2", then_ms=0)
    with pytest.raises(zc.LinkBusy):
        world.publish(b"1")
    world.cluster.run_ms(1_000)
    assert sizes_in(here) == sizes_in(there) == ["gap", len(huge) + 1]


@pytest.mark.parametrize("name", "ab")
def test_budget_spares_a_huge_message_and_shrinks_stuck_backlogs(world, huge, monkeypatch, name):
    monkeypatch.setattr(receiver, "BUDGET_BYTES", 1_000_000)
    world.start("a", "b")
    stuck = [world.subscribe(name, topic) for topic in ("old.1", "old.*")]
    idle = [world.subscribe(name, topic) for topic in ("t.1", "t.*", "t.>")]
    world.publish(huge, b"1", topic="t.1", then_ms=1_000)
    world.publish(*[bytes(100_000)] * 8, topic="old.1")
    assert [sizes_in(each) for each in idle] == [[len(huge), 1]] * 3
    assert all(sizes_in(each)[0] == "gap" for each in stuck)


# --- slow links and cuts


@pytest.mark.parametrize("meeting", ["reconnect", "new publisher"])
def test_long_broadcast_at_the_start_of_a_session_goes_only_where_it_is_wanted(world, meeting):
    """Each is made before the publisher knows what its peers want."""
    frame = bytes(2_000_000)

    async def publish_when_connected():
        while len(zc.nodes()) < 3:
            await asyncio.sleep(0.001)
        publish(world.of["a"], "camera", frame)
        publish(world.of["a"], "alarm", "fire")

    world.start("b", "c", "d")
    alarms, frames, newest = (
        world.subscribe("b", "alarm"),
        world.subscribe("c", "camera"),
        world.subscribe("d", "camera", latest=True),
    )
    if meeting == "reconnect":
        world.start("a")
        world.cluster.cut({"a"}, {"b", "c", "d"})
        world.cluster.run_ms(5_000)
    world.cluster.weather(latency_ms=(20, 20))
    world.links.bytes_per_s["b"] = 250_000
    world.links.sent_bytes.clear()
    if meeting == "reconnect":
        world.cluster.heal()
        world.cluster.run_on("a", publish_when_connected)
    else:
        world.cluster.start("a")
        world.of["a"] = world.cluster.run_on("a", lambda: Endpoint("bus"))
        world.publish(frame, topic="camera", then_ms=0)
        world.publish("fire", topic="alarm", then_ms=0)
    world.cluster.run_ms(2_000)
    assert world.read(alarms) == ["fire"]
    assert world.links.sent_bytes["b"] < 50_000
    assert world.read(frames) == world.read(newest) == [frame]
    world.cluster.reset("a", "b")
    world.cluster.run_ms(3_000)
    assert world.read(alarms) == [], "both nodes have counted the frame"


@pytest.mark.parametrize("greeting", [b"\xc1", zc.encode(Greeting(-1, None, (), False))], ids=["garbage", "malformed"])
def test_long_broadcast_is_not_held_for_a_greeting_that_cannot_be_read(world, monkeypatch, greeting):
    """The session stays up, so nothing would report the broadcasts that wait."""
    frame, notify = bytes(1_000_000), Link.notify

    def spoil_greeting_for_a(link, notice, *rest):
        if type(notice) is Greeting and link.node.startswith("a@"):
            link.connection.send_broadcast_notice(greeting)
        else:
            notify(link, notice, *rest)

    monkeypatch.setattr(Link, "notify", spoil_greeting_for_a)
    world.start("b")
    backlog = world.subscribe("b")
    world.start("a")
    world.publish(frame, "done", then_ms=500)
    assert world.read(backlog) == [frame, "done"]


def test_long_cut_is_reported_once_for_each_publisher_and_again_at_its_return(world):
    """A cache that is refilled at one return misses what the others publish until theirs."""
    world.start("a", "b", "c", "d")
    backlog = world.subscribe("d")
    reports = []

    def run(seconds):
        for _ in range(seconds * 10):
            for name in "abc":
                world.publish(name, name=name, then_ms=0)
            world.cluster.run_ms(50)
            reports.extend(each for each in world.read(backlog) if each == "gap")

    run(1)
    world.cluster.cut({"d"}, {"a", "b", "c"})
    run(15)
    assert 1 <= len(reports) <= 3
    reports.clear()
    run(60)
    assert reports == []
    world.cluster.heal()
    run(30)
    assert 1 <= len(reports) <= 3


@pytest.mark.parametrize("wait", [None, False])
@pytest.mark.parametrize("has_fast_receiver", [False, True])
def test_a_slow_node_loses_only_what_does_not_wait_beside_a_fast_one(world, has_fast_receiver, wait, caplog):
    async def film():
        async with zc.AsyncBus("bus") as bus:
            for number in range(20):
                await bus.publish("t", (number, bytes(4_000_000)), wait=wait)
                await asyncio.sleep(0.1)

    world.start("a", "b", "c")
    slow, fast = world.subscribe("b"), world.subscribe("c", "t" if has_fast_receiver else "other")
    world.links.bytes_per_s["b"] = 10e6
    world.cluster.spawn("a", film)
    got = {slow: [], fast: []}
    lost_count = 0
    for _ in range(200):
        world.cluster.run_ms(50)
        for backlog, numbers in got.items():
            items = list(iter(backlog.take, None))
            numbers += [shown(item)[0] for item in items if not isinstance(item, Gap)]
            lost_count += sum(item.count for item in items if isinstance(item, Gap))
    counts = {reason: count for reason, _, count in overload_counts(world.cluster.node("a").scheduler)}
    if wait is None:
        assert (got[slow], len(got[fast]), lost_count, counts) == (list(range(20)), 20 * has_fast_receiver, 0, {})
    elif has_fast_receiver:
        assert got[fast] == list(range(20))
        assert counts["broadcast_dropped"] == lost_count == 20 - len(got[slow])
    else:
        assert (got[slow], lost_count) == (list(range(20)), 0)
        assert list(counts) == ["sender_paused"] and counts["sender_paused"] < 20
    assert "refused" not in caplog.text


# --- latest


def test_latest_stays_fresh_behind_a_slow_link_and_ends_with_the_last(world, caplog):
    world.start("a", "b")
    frames = world.subscribe("b", "camera.*", latest=True)
    world.publish(0)
    world.links.bytes_per_s["b"] = 5e6
    got = []
    for number in range(90):
        world.publish((number, bytes(500_000)), topic=f"camera.{number % 2}", then_ms=33)
        got += [(number, shown(item)[0]) for item in iter(frames.take, None)]
    assert max(now - sent for now, sent in got) <= 6
    assert min(Counter(sent % 2 for _, sent in got).values()) > 10
    world.cluster.stop("a")
    assert sorted(value[0] for value in world.read(frames)) == [88, 89]
    assert "slow" not in caplog.text


def test_burst_of_one_topic_sends_only_its_last_value_and_is_no_gap(world):
    world.start("a", "b")
    newest = world.subscribe("b", latest=True)
    burst = [*("x" * (number % 300) for number in range(1_000)), "last"]
    world.cluster.at("a", lambda: [publish(world.of["a"], "t", value) for value in burst])
    world.cluster.run_ms(50)
    world.cluster.stop("a")
    world.cluster.run_ms(3_000)
    assert world.read(newest) == ["last"]
    assert newest.put_count == 1


def test_burst_overwrites_no_other_topic(world):
    world.start("a", "b")
    newest, complete = world.subscribe("b", "latest.*", latest=True), world.subscribe("b", "complete")
    world.publish(0, topic="latest.a")
    burst = [("complete", 1), ("latest.a", 2), ("complete", 3), ("latest.a", 4), ("latest.a", bytes(3_000))]
    burst += [("latest.a", 5), ("latest.b", 6), ("latest.b", 7)]
    world.cluster.at("a", lambda: [publish(world.of["a"], topic, value) for topic, value in burst])
    assert world.read(newest) == [5, 7] and world.read(complete) == [1, 3]
    assert newest.put_count == 6


def test_promised_value_does_not_overwrite_a_best_effort_one(world):
    def publish_burst():
        world.of["a"].topics.publish_best_effort(Delivery("t", zc.encode(0)))
        publish(world.of["a"], "t", 1)
        publish(world.of["a"], "t", 2)

    world.start("a", "b")
    newest = world.subscribe("b", latest=True)
    world.cluster.at("a", publish_burst)
    assert world.read(newest) == [2]
    assert newest.put_count == 2


def test_held_value_that_is_lost_with_its_session_is_sent_again(world):
    world.start("a", "b")
    frames = world.subscribe("b", latest=True)
    world.publish(0)
    world.publish(bytes(100_000), 1, then_ms=0)
    world.cluster.reset("a", "b")
    world.cluster.run_ms(3_000)
    assert world.read(frames)[-1] == 1


def test_held_value_does_not_outlast_its_filter(world):
    world.start("a", "b")
    frames = world.subscribe("b", latest=True)
    world.publish(0)
    world.links.bytes_per_s["b"] = 1e6
    world.publish(bytes(8_000_000), 1)
    world.cluster.run_on("b", lambda: world.of["b"].subscriptions.unsubscribe(frames))
    world.cluster.weather(latency_ms=(100, 100))
    world.cluster.run_ms(5_000)
    world.publish(2)
    frames = world.subscribe("b", latest=True)
    got = [item for _ in range(200) for item in world.read(frames)]
    assert got[-1] == "gap"


def test_complete_subscription_beside_a_latest_one_gets_all(world):
    world.start("a", "b")
    newest, complete = world.subscribe("b", latest=True), world.subscribe("b")
    world.publish(-1)
    world.publish(*range(2_000))
    assert world.read(newest) == [1_999] and world.read(complete) == list(range(-1, 2_000))


# --- retained


@pytest.mark.parametrize("name", "ab")
def test_only_a_new_subscription_gets_the_retained_value(world, name):
    world.start("a", "b")
    early = world.subscribe(name)
    world.publish(1, 2, retain=True)
    late, member = world.subscribe(name, ">"), world.subscribe(name, queue="q")
    assert [world.read(each) for each in (early, late, member)] == [[1, 2], [[2]], []]
    world.cluster.at("a", lambda: world.of["a"].unretain("t"))
    assert world.read(world.subscribe(name)) == []


@pytest.mark.parametrize("cut_ms", [1_000, 15_000])
def test_publisher_that_connects_later_gives_its_value_once(world, cut_ms):
    world.cluster.cut("a", "b")
    world.start("b")
    backlog = world.subscribe("b")
    world.start("a")
    world.publish(1, retain=True, then_ms=cut_ms)
    world.cluster.heal()
    world.cluster.run_ms(5_000)
    assert world.read(backlog) + world.read(backlog) == ([1] if cut_ms == 1_000 else ["gap", [1]])


def test_value_that_a_full_backlog_has_lost_comes_again(world):
    world.start("a", "b")
    backlog = world.subscribe("b", ">", backlog_max=2)
    world.publish("lost", topic="settings", retain=True)
    world.publish(1, 2, 3, retain=True)
    assert world.read(backlog) + world.read(backlog) == ["gap", 2, 3, ["lost"]]


def test_retained_values_have_a_bound_and_end_with_their_bus(world, monkeypatch):
    monkeypatch.setattr(retained, "RETAINED_MAX", 1)
    world.start("a", "b")
    world.publish(1, 2, retain=True)
    with pytest.raises(zc.UsageError, match="unretain"):
        world.publish(3, topic="u", retain=True)
    world.cluster.run_on("a", world.of["a"].close)
    assert world.read(world.subscribe("b", ">")) == []


def test_reconnect_without_a_gap_repeats_no_retained_value(world):
    world.start("a", "b")
    backlog = world.subscribe("b")
    world.publish(1, retain=True, then_ms=12_000)
    world.cluster.reset("a", "b")
    world.cluster.run_ms(3_000)
    assert world.read(backlog) == [1]


def test_many_subscriptions_at_once_get_more_retained_bytes_than_a_link_holds(world):
    async def subscribe_all():
        await asyncio.gather(*map(world.of["b"].subscriptions.subscribe, backlogs))

    world.start("a", "b")
    world.publish(bytes(1_000_000), retain=True)
    backlogs = [Backlog("bus", "t", is_pattern=False) for _ in range(50)]
    world.cluster.run_on("b", subscribe_all)
    world.cluster.run_ms(5_000)
    assert all(world.read(each) == [[bytes(1_000_000)]] for each in backlogs)


def test_question_during_a_burst_causes_no_gap(world):
    world.start("a", "b")
    burst = world.subscribe("b")
    world.publish(1, topic="settings", retain=True)
    world.links.bytes_per_s["b"] = 20e6
    world.subscribe("b", "settings")
    with pytest.raises(zc.LinkBusy):
        world.publish(*[bytes(3_000_000)] * 20)
    settings = world.subscribe("b", "settings")
    world.cluster.run_ms(5_000)
    assert world.read(settings) == [[1]]
    assert "gap" not in world.read(burst)


# --- queues


def test_each_queue_gets_each_message_once_and_a_stuck_member_little(world):
    world.start("a", "b", "c")
    fast, stuck = world.subscribe("b", queue="q"), world.subscribe("c", queue="q")
    other = world.subscribe("a", queue="r")
    everything = world.subscribe("c")
    got = []
    for number in range(50):
        world.publish(number)
        got += world.read(fast)
        world.cluster.run_ms(10)
    assert len(got) == 49
    assert sorted(got + world.read(stuck)) == world.read(other) == world.read(everything) == list(range(50))


@pytest.mark.parametrize("stops_at_once", [False, True])
def test_first_broadcasts_of_a_pubsub_are_shared_among_all_members(world, stops_at_once):
    async def script():
        await plain.start_link()
        for number in range(90):
            plain.broadcast("t", number)
            await asyncio.sleep(0 if stops_at_once else 0.005)
        await zc.forever()

    world.start("b", "c", "d")
    members = [world.subscribe(name, queue="q") for name in "bcd"]
    world.cluster.weather(latency_ms=(5, 40))
    world.cluster.start("a", script)
    world.cluster.run_ms(5 if stops_at_once else 2_000)
    world.cluster.stop("a")
    shares = [world.read(each) for each in members]
    assert sorted(number for share in shares for number in share) == list(range(90))
    assert all(len(share) == 30 and share == sorted(share) for share in shares)


def test_nothing_is_kept_for_a_queue_without_a_member(world):
    world.start("a", "b")
    world.publish(1)
    assert world.read(world.subscribe("b", queue="q")) == []


@pytest.mark.parametrize("end", ["unsubscribe", "stop"])
def test_member_that_leaves_hands_over_what_is_unread_or_on_its_way(world, end):
    world.start("a", "b", "c")
    leaving, staying = world.subscribe("b", queue="q"), world.subscribe("c", queue="q")
    world.links.bytes_per_s["b"] = 10e6
    world.publish(*[(number, bytes(200_000)) for number in range(60)])
    if end == "stop":
        world.cluster.stop("b")
    else:
        world.cluster.run_on("b", lambda: world.of["b"].subscriptions.unsubscribe(leaving))
    world.cluster.run_ms(1_000)
    assert sorted(value[0] for value in world.read(staying)) == list(range(60))
    assert leaving.is_closed and leaving.take() is None


def test_last_member_says_what_it_leaves_unread(world, caplog):
    world.start("a", "b")
    world.subscribe("b", queue="q")
    world.publish(1, 2)
    world.cluster.run_on("b", world.of["b"].close)
    assert "has left 2 unread messages" in caplog.text and "A handler of `on`" in caplog.text


@pytest.mark.parametrize("event", ["member dies", "publisher is blocked"])
def test_surviving_member_is_told_of_what_another_has_lost(world, event):
    world.start("a", "b", "c")
    world.subscribe("b", queue="q")
    survivor = world.subscribe("c", queue="q")
    world.publish(1, 2)
    if event == "member dies":
        world.cluster.crash("b")
    else:
        world.cluster.block("a")
        world.cluster.run_on("b", world.of["b"].close, 20_000)
        world.cluster.resume("a")
        world.publish(3, 4)
    world.cluster.run_ms(3_000)
    assert "gap" in world.read(survivor)


def test_member_ignores_what_arrives_for_other_subscribers(world):
    world.start("a", "b")
    member = world.subscribe("b", queue="q")
    listener = world.subscribe("b")
    world.publish(1, 2)
    assert world.read(member) == world.read(listener) == [1, 2]


def test_stopping_node_lets_a_member_finish_its_message(world):
    async def worker():
        async with zc.AsyncBus("bus") as bus, bus.subscribe("t", queue="q") as messages:
            async for message in messages:
                await asyncio.sleep(2)
                finished.append(message.value)

    finished = []
    world.cluster.start("b", worker)
    world.start("a")
    world.publish(1)
    world.cluster.stop("b")
    assert finished == [1]


def test_process_that_is_too_fast_for_a_queue_is_paused(world):
    async def burst():
        await plain.start_link()
        for _ in range(450):
            plain.broadcast("t", bytes(100_000))
            await asyncio.sleep(0)

    world.start("a", "b")
    member = world.subscribe("b", queue="q")
    world.publish(0, topic="other")
    world.links.bytes_per_s["b"] = 20e6
    world.cluster.run_on("a", burst)
    world.cluster.run_ms(3_000)
    assert len(world.read(member)) == 450


def test_publisher_reports_what_it_has_sent_to_a_member_that_only_it_has_lost(world):
    world.start("a", "b", "c")
    world.subscribe("b", queue="q")
    survivor = world.subscribe("c", queue="q")
    world.cluster.cut("a", "b")
    world.publish(1, 2, then_ms=15_000)
    assert world.read(survivor)[1:] == ["gap"]


@pytest.mark.parametrize(("publisher", "other"), ["ab", "ba"])
def test_message_between_a_reconnect_and_the_news_of_the_members_is_not_lost_silently(world, publisher, other):
    def publish(event):
        if isinstance(event, zc.NodeUp):
            world.of[publisher].topics.publish(Delivery("t", zc.encode(1)))

    world.start("a", "b")
    member = world.subscribe(other, queue="q")
    world.publish(0, name=publisher, then_ms=30_000)
    world.cluster.weather(latency_ms=(20, 20))
    world.cluster.node(publisher).watch(publish)
    world.cluster.reset("a", "b")
    world.cluster.run_ms(3_000)
    assert world.read(member) in ([0, 1], [0, "gap"])


@pytest.mark.parametrize("options", [{"latest": True}, {"queue": "q"}], ids=["latest", "queue"])
@pytest.mark.parametrize("blocked", ["a", "b"])
def test_stop_beside_a_blocked_peer_is_short_and_hides_no_loss(world, options, blocked, caplog):
    world.start("a", "b")
    backlog = world.subscribe("b", **options)
    world.publish(0)
    world.publish(*[bytes(500_000)] * 20, "last", then_ms=0)
    world.cluster.block(blocked)
    began_s = world.cluster.loop.time()
    world.cluster.stop("a" if blocked == "b" else "b")
    assert world.cluster.loop.time() - began_s < 9
    world.cluster.resume(blocked)
    world.cluster.run_ms(15_000)
    if blocked == "b":
        assert "may not have reached b@" in caplog.text
        assert world.read(backlog)[-1] in ("last", "gap")
    elif "queue" in options:
        assert "no member is left" in caplog.text


@pytest.mark.parametrize("has_other_member", [False, True])
def test_member_whose_session_has_just_ended_is_not_taken_for_a_local_one(world, has_other_member):
    """A send can end a session, after the route has found the members. Both subscriptions have the number 1."""
    world.start("a", "b", "c")
    local = world.subscribe("a", "payments", queue="cashiers")
    world.subscribe("b", queue="packers")
    other = world.subscribe("c", queue="packers" if has_other_member else "auditors")
    topics = world.of["a"].topics
    members = topics.addressing.table.members_of(topics.scope, "packers")
    world.cluster.crash("b")
    world.cluster.run_ms(5_000)
    for number in range(4):
        message = Delivery("t", zc.encode(number))
        world.cluster.at("a", lambda message=message: topics.addressing.assign(topics.scope, members, message, 0))
    assert world.read(local) == []
    assert [each for each in world.read(other) if each != "gap"] == ([0, 1, 2, 3] if has_other_member else [])


def test_queue_gets_a_gap_behind_the_first_messages_if_later_ones_were_not_kept(world):
    world.start("b")
    member = world.subscribe("b", queue="packers")
    world.cluster.start("a")
    world.cluster.cut("a", "b")
    world.of["a"] = world.cluster.run_on("a", lambda: Endpoint("bus"))
    world.publish(1, 2, bytes(5_000_000), 4)
    world.cluster.heal()
    world.cluster.run_ms(5_000)
    world.publish(5)
    assert world.read(member)[-4:] == [1, 2, "gap", 5]


def test_subscription_that_begins_after_the_close_is_refused(world):
    world.start("a")
    world.cluster.run_on("a", world.of["a"].close)
    with pytest.raises(zc.UsageError, match="is closed"):
        world.subscribe("a", queue="packers")
