"""A replay brings nothing too early or too old, and one topic or publisher does not cost another its messages."""

import asyncio
from itertools import pairwise

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import SCOPE
from tests.support.bus.bus_world import pair as pair
from tests.support.bus.bus_world import world as world
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.bus.asynchronous import attachment_of
from zmqcluster.bus.subscriptions.topic_receiver import TopicReceiver
from zmqcluster.core import Delivery, Histories
from zmqcluster.runtime.broadcasts import interest, publishing
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.tools.gateway.merged import MergedSubscription

pytestmark = pytest.mark.usefixtures("quiet")

FRAME = bytes(120_000)


def start_publisher(world, began_ns=1, **options):
    """Start a with other clocks for its history."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(publishing, "new_histories", lambda _: Histories(began_ns, 2**20, 2**20, **options))
        world.start("a")


def publishing_of(world):
    return world.cluster.node("a").scheduler.node_local[BROADCAST_DRIVER].publishing


def disconnect(world):
    world.cut()
    world.cluster.run_ms(3_000)


def reconnect(world):
    """Return when the publisher has sent its position, and the subscriber has yet to read it."""
    world.cluster.weather(latency_ms=(20, 20))
    world.cluster.heal()
    world.cluster.eventually(lambda: world.cluster.node("a").nodes(), 15_000, step_ms=1)


def merged_subscription(world, *patterns):
    merged = MergedSubscription(world.run("b", attachment_of, world.buses["b"]), SCOPE)
    world.run("b", merged.change_to, set(patterns))
    return merged


# --- ages


@pytest.mark.parametrize("is_starting", [False, True])
def test_sleep_of_the_publisher_counts_towards_the_age_of_a_message(world, is_starting):
    sleeps_s = [500.0]
    world.start("b")
    usual, patient = world.subscribe(), world.subscribe(replay_s=300)
    world.cluster.run_ms(60_000)
    world.cut()
    start_publisher(world, is_virtual=True, suspended_s=lambda: sum(sleeps_s))
    if not is_starting:
        world.heal()
        world.meet()
        disconnect(world)
    world.publish("before", every_ms=100)
    sleeps_s.append(25.0)
    world.publish("after")
    world.heal()
    assert (usual.read(), patient.read()) == (["lost", "after"], ["before", "after"])


def test_busy_subscriber_gets_its_block_and_its_past_and_nothing_earlier(pair):
    disconnect(pair)
    pair.publish(-3, -2, -1, every_ms=500)
    controller, recorder = pair.subscribe(replay_s=60), pair.subscribe(past_s=1.2, replay_s=0)
    pair.cluster.run_ms(100)
    pair.publish(1)
    reconnect(pair)
    for _ in range(6):  # it reads each notice late
        pair.cluster.block("b")
        pair.cluster.run_ms(1_800)
        pair.cluster.resume("b")
        pair.cluster.run_ms(1)
    assert (controller.read(), recorder.read()) == ([1], [-2, -1, "lost"])


def test_subscriber_that_has_read_each_time_late_asks_again(pair, monkeypatch):
    """As in a loop that is blocked again before it has caught up with its connection."""
    driver = pair.cluster.node("b").scheduler.node_local[BROADCAST_DRIVER]
    on_notice = driver._on_notice
    unread = []

    def read_after(delay_ms):
        notices = unread.copy()
        unread.clear()
        pair.cluster.run_ms(delay_ms)
        pair.cluster.at("b", lambda: [on_notice(*each) for each in notices])

    disconnect(pair)
    pair.publish("earlier", every_ms=500)
    controller = pair.subscribe()
    pair.publish("later")
    monkeypatch.setattr(driver, "_on_notice", lambda *arguments: unread.append(arguments))
    reconnect(pair)
    for delay_ms in (2_000, 2_000, 0, 0):  # the position and the first answer are late
        pair.cluster.run_ms(100)
        read_after(delay_ms)
    assert controller.read() == ["later"]


def test_wait_for_a_confirmation_does_not_shorten_the_past(pair):
    pair.publish("own", name="b")
    pair.publish("other", every_ms=800)
    pair.cluster.block("a")
    recorder = pair.subscribe(past_s=1)
    pair.cluster.resume("a")
    assert recorder.read() == ["own", "other"]


# --- other subscriptions


@pytest.mark.parametrize(("replay_s", "expected"), [(0, ["lost", "live"]), (10, ["missed", "live"])])
def test_commands_do_not_wait_for_the_replay_of_a_map(pair, replay_s, expected):
    commands, maps = pair.subscribe(replay_s=replay_s), pair.subscribe("map")
    disconnect(pair)
    pair.publish(*[FRAME] * 50, topic="map")
    pair.publish("missed")
    reconnect(pair)
    pair.publish("live")
    pair.cluster.run_ms(200)
    assert commands.read(0) == expected
    early = maps.read(0)
    assert len(early) < 25 and early + maps.read() == [FRAME] * 50


def test_subscription_loses_nothing_to_evictions_while_it_waits_for_its_turn(pair):
    scans, maps = pair.subscribe("scan"), pair.subscribe("map")
    disconnect(pair)
    pair.publish(*[FRAME] * 50, topic="map")
    pair.publish(*[FRAME] * 10, topic="scan")
    reconnect(pair)
    pair.cluster.run_ms(150)
    pair.publish(*[FRAME] * 70, topic="unwanted")
    assert (len(scans.read()), len(maps.read()), scans.gaps, maps.gaps) == (10, 50, [], [])
    (sender,) = publishing_of(pair).replays.values()
    assert not sender._snapshots


@pytest.mark.parametrize("new_topic", ["t", "other"])
def test_subscription_that_begins_in_a_cut_brings_no_replay_of_what_another_has_had(pair, new_topic):
    """Those messages are too old by now, and a close would take that for a loss."""
    old = pair.subscribe()
    pair.publish("had", every_ms=20_000)
    disconnect(pair)
    new = pair.subscribe(new_topic)
    pair.publish("missed")
    pair.heal()
    assert old.read() == ["had", "missed"]
    assert new.read() == (["missed"] if new_topic == "t" else [])
    assert not publishing_of(pair).links[pair.name_of("b")].losses


def test_commands_do_not_wait_for_a_size_query_of_many_topics(pair):
    async def publish_tiles():
        for number in range(2_000):
            await pair.buses["a"].publish(f"map.{number:0200}", number)

    commands, tiles = pair.subscribe(replay_s=0), pair.subscribe("map.*")
    disconnect(pair)
    pair.run("a", publish_tiles)
    reconnect(pair)
    pair.publish("live")
    pair.cluster.run_ms(130)  # the position, and a round trip each for the size query and the first turn
    assert commands.read(0) == ["live"]
    assert tiles.read() == list(range(2_000))


def test_gateway_keeps_the_order_between_a_large_and_a_small_topic(pair):
    merged = merged_subscription(pair, "map", "t")
    pair.subscribe()
    disconnect(pair)
    pair.publish(FRAME, topic="map")
    pair.publish(1)
    pair.heal()
    assert [each.topic for each in pair.run("b", merged.receive)] == ["map", "t"]


def test_own_past_lets_the_loop_run_and_joins_the_live_messages(pair, monkeypatch):
    bus = pair.buses["a"]
    passed = []
    passed_counts = [0]  # at each turn of the loop

    def pass_on(receiver, item, original=TopicReceiver.pass_on):
        passed.append(item)
        original(receiver, item)

    async def publish_in_each_turn():
        for number in range(4_000, 4_100):
            await bus.publish("t", number)
            await asyncio.sleep(0)
            passed_counts.append(len(passed))

    async def record():
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(publish_in_each_turn())
            async with bus.subscribe("t", past_s=60) as messages:
                return [(await messages.get(1)).value for _ in range(4_100)]

    monkeypatch.setattr(TopicReceiver, "pass_on", pass_on)
    pair.subscribe(name="a")  # so the next one waits for no confirmation
    pair.publish(*range(4_000))
    assert pair.run("a", record) == list(range(4_100))
    assert 0 < max(later - earlier for earlier, later in pairwise(passed_counts)) <= 2_000


def test_messages_that_arrive_before_the_confirmation_are_no_gap(pair, monkeypatch):
    pair.subscribe("t.1")
    pair.publish(0, topic="t.1", every_ms=1_000)
    monkeypatch.setattr(interest, "CONFIRMATION_S_MAX", 0.01)
    pair.cluster.weather(latency_ms=(200, 200))
    reader = pair.subscribe("t.*", replay_s=0)
    pair.publish(1, 2, topic="t.1")
    assert reader.read(2) == [1, 2]


# --- eviction


@pytest.mark.parametrize("alarm_bytes", [1, 4_000])
def test_frames_do_not_evict_alarms(world, alarm_bytes):
    world.start("a", history_bytes=2**20)
    world.start("b")
    world.meet()
    alarms, both = world.subscribe("t.alarms"), world.subscribe("t.*")
    disconnect(world)
    values = [bytes([number]) * alarm_bytes for number in range(30)]
    for value in values:
        world.publish(FRAME, topic="t.frames")
        world.publish(value, topic="t.alarms")
    world.heal()
    assert alarms.read() == values
    seen = both.read()
    assert seen[1::2] == values and seen[::2] == ["lost"] * 22 + [FRAME] * 8


def test_reserve_is_bounded_and_its_evictions_are_a_gap(world):
    world.start("a", history_bytes=80_000)
    world.start("b")
    world.meet()
    alarms = world.subscribe()
    disconnect(world)
    for number in range(100):
        world.publish(bytes(20_000), topic="frames")
        world.publish(number)
    world.heal()
    seen = alarms.read()
    assert seen == ["lost", *range(101 - len(seen), 100)]
    (history,) = publishing_of(world).histories.by_scope.values()
    assert 9_000 < history.reserve_bytes <= 10_000
    world.run("a", world.buses["a"].close)
    world.meet()
    assert history.reserve_bytes == 0


# --- publishers that have gone


@pytest.mark.parametrize("cause", ["crashed", "unreachable"])
def test_latest_gets_the_value_of_the_standby_after_a_failover(pair, cause):
    pair.start("c")
    pair.meet()
    pair.publish("standby", name="c", retain=True, every_ms=100)
    pair.publish("primary", retain=True, every_ms=100)
    cache = pair.subscribe(latest=True)
    assert cache.read()[-1] == ["primary"]
    pair.cluster.crash("a") if cause == "crashed" else pair.cut("a")
    pair.meet()
    assert cache.read(2) == [cause, ["standby"]]


@pytest.mark.parametrize("is_clock_ahead", [False, True])
def test_script_that_has_ended_hides_only_the_replay_of_earlier_messages(world, is_clock_ahead):
    start_publisher(world, is_virtual=not is_clock_ahead)
    world.start("b")
    world.start("c")
    world.meet()
    motor = world.subscribe("t.*", latest=True)
    world.cut("c")
    world.publish("go", name="c", topic="t.1", every_ms=3_000)
    world.publish("stop", topic="t.1")
    world.publish("stop", topic="t.2")
    world.cluster.stop("a")
    assert motor.read() == ["stop", "stop"]
    world.publish("resume", name="c", topic="t.2")
    world.heal()
    assert motor.read() == ["resume"]


@pytest.mark.parametrize("retain", [False, True])
def test_latest_gets_the_value_of_a_publisher_that_restarts_with_an_earlier_clock(world, retain):
    start_publisher(world, began_ns=2**60)  # with the real wall clock, which is far ahead of the virtual one
    world.start("b")
    world.meet()
    cache = world.subscribe(latest=True, replay_s=10 if retain else 60)
    world.publish("old")
    assert cache.read() == ["old"]
    world.cluster.stop("a")
    world.cut()
    world.start("a")
    world.publish("new", retain=retain)
    world.meet()
    world.heal()
    assert cache.read() == [["new"] if retain else "new"]


def test_gateway_takes_lower_numbers_of_a_restarted_publisher_for_no_repeats(world):
    start_publisher(world, began_ns=2**60)
    world.start("b")
    world.meet()
    merged = merged_subscription(world, "t", "other")
    world.publish("old")
    world.cluster.stop("a")
    world.start("a")
    world.publish("new", every_ms=5_000)
    messages = [each for each in world.run("b", merged.receive) if isinstance(each, Delivery)]
    assert [zc.decode(each.payload) for each in messages] == ["old", "new"]


@pytest.mark.parametrize(("past_s", "end"), [(60, [39, "skipped", "live"]), (0, [39, "lost", "live"])])
def test_topic_that_is_wanted_again_behind_a_slow_link_has_a_gap_only_without_a_replay(pair, monkeypatch, past_s, end):
    """The messages for an earlier subscription still wait in the link."""
    links = SlowLinks(monkeypatch)
    earlier = pair.subscribe()
    links.bytes_per_s["b"] = 2e5
    pair.publish(*[(number, bytes(100_000)) for number in range(40)])
    pair.run("b", earlier.subscription.__aexit__, None, None, None)
    pair.meet(8)
    pair.publish("skipped")
    reader = pair.subscribe(past_s=past_s)
    pair.publish("live")
    del links.bytes_per_s["b"]
    values = [each if type(each) is str else each[0] for each in reader.read(5)]
    assert values[-3:] == end
    assert len(reader.gaps) == end.count("lost")


@pytest.mark.parametrize("past_s", [0, 0.1])
def test_subscription_that_begins_just_before_skipped_broadcasts_gets_their_gap(pair, monkeypatch, past_s):
    """The messages for an earlier subscription arrive before its filter is confirmed, and no replay follows."""
    links = SlowLinks(monkeypatch)
    earlier = pair.subscribe()
    links.bytes_per_s["b"] = 6e4
    pair.publish(*[(number, bytes(10_000)) for number in range(150)])
    pair.run("b", earlier.subscription.__aexit__, None, None, None)
    pair.meet(8)
    pair.publish("skipped")
    pair.subscribe()
    driver = pair.cluster.at("a", lambda: zc.node().scheduler.node_local[BROADCAST_DRIVER])
    pair.cluster.eventually(lambda: not driver.publishing.links[pair.name_of("b")].is_behind, 30_000, step_ms=10)
    reader = pair.subscribe("*", past_s=past_s)
    pair.meet(5)
    pair.publish("live")
    assert [each if type(each) is str else each[0] for each in reader.read()][-3:] == [149, "lost", "live"]


def skip_behind_slow_link(pair, links):
    """End a subscription whose messages then wait in the link, and publish after its filter is withdrawn."""
    earlier = pair.subscribe()
    links.bytes_per_s["b"] = 2e5
    pair.publish(*[(number, bytes(100_000)) for number in range(40)])
    pair.run("b", earlier.subscription.__aexit__, None, None, None)
    pair.meet(8)
    pair.publish("skipped")


def last_values(reader):
    return [each if type(each) is str else each[0] for each in reader.read(5)][-3:]


@pytest.mark.parametrize("topic", ["t", "*"])
@pytest.mark.parametrize("begins", ["before the session", "in the session"])
def test_latest_gets_no_gap_that_is_meant_for_a_new_plain_subscription(world, monkeypatch, topic, begins):
    links = SlowLinks(monkeypatch)
    world.start("b")
    display = world.subscribe(topic, latest=True) if begins == "before the session" else None
    world.start("a")
    world.meet()
    world.publish("first", every_ms=100)
    display = display or world.subscribe(topic, latest=True)
    skip_behind_slow_link(world, links)
    plain = world.subscribe()
    world.publish("live")
    del links.bytes_per_s["b"]
    assert last_values(plain) == [39, "lost", "live"]
    assert display.read() == ["live"]


@pytest.mark.parametrize("has_plain", [False, True])
def test_latest_gets_a_gap_after_a_stale_value_of_an_earlier_subscription(pair, monkeypatch, has_plain):
    links = SlowLinks(monkeypatch)
    skip_behind_slow_link(pair, links)
    display = pair.subscribe(latest=True)
    if has_plain:
        pair.subscribe()
    del links.bytes_per_s["b"]
    pair.meet(5)
    assert set(last_values(display)) == {39, "lost"}


@pytest.mark.parametrize("latest", [False, True])
def test_skipped_broadcasts_are_not_reported_again_for_an_overlapping_filter(pair, monkeypatch, latest):
    links = SlowLinks(monkeypatch)
    skip_behind_slow_link(pair, links)
    plain = pair.subscribe()
    pair.publish("live")
    pair.subscribe("*", latest=latest)
    del links.bytes_per_s["b"]
    assert last_values(plain) == [39, "lost", "live"]


@pytest.mark.parametrize("replay_s", [0, 10])
def test_latest_gets_no_gap_for_a_skipped_topic_of_which_it_has_no_value(pair, monkeypatch, replay_s):
    """The link is behind with another topic, so nothing outdated can arrive."""
    links = SlowLinks(monkeypatch)
    earlier = pair.subscribe("pose")
    links.bytes_per_s["b"] = 2e5
    pair.subscribe()
    pair.publish(*[(number, bytes(100_000)) for number in range(40)])
    pair.run("b", earlier.subscription.__aexit__, None, None, None)
    pair.meet(8)
    pair.publish("skipped", topic="pose")
    display = pair.subscribe("pose", latest=True, replay_s=replay_s)
    del links.bytes_per_s["b"]
    pair.meet(5)
    pair.publish("live", topic="pose")
    assert display.read() == ["live"]


def test_second_latest_gets_no_gap_for_what_the_first_has_wanted(pair, monkeypatch):
    links = SlowLinks(monkeypatch)
    first = pair.subscribe(latest=True)
    skip_behind_slow_link(pair, links)
    second = pair.subscribe("*", latest=True)
    del links.bytes_per_s["b"]
    pair.meet(5)
    assert first.read() == second.read() == ["skipped"]
