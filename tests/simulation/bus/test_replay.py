"""A cut, a pause or a start loses no message that its publisher keeps. What cannot be sent again is a gap."""

import copy
import pickle

import pytest

import zmqcluster as zc
from tests.support.bus.broadcast_world import start_with
from tests.support.bus.bus_world import SCOPE
from tests.support.bus.bus_world import pair as pair
from tests.support.bus.bus_world import world as world
from zmqcluster.bus.asynchronous import attachment_of
from zmqcluster.core import Gap
from zmqcluster.runtime.broadcasts import interest
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.broadcasts.replay import recovery, sender
from zmqcluster.runtime.broadcasts.replay.protocol.notices import ReplayWanted
from zmqcluster.testing import VirtualLoop
from zmqcluster.tools.gateway.merged import MergedSubscription

pytestmark = pytest.mark.usefixtures("quiet")

ROUTES = f"zmqcluster.pubsub:{SCOPE}"
FRAME = bytes(300_000)


@pytest.fixture
def small(world):
    """The same, with a history of about 100 messages."""
    world.start("a", history_bytes=13_500)
    world.start("b")
    world.meet()
    return world


def outage(world, *values, seconds=3, **options):
    """Cut b off, publish after its session has ended, and heal."""
    world.cut()
    world.cluster.run_ms(seconds * 1000)
    world.publish(*values, **options)
    world.heal()


def driver_of(world, name):
    return world.cluster.node(name).scheduler.node_local[BROADCAST_DRIVER]


# --- cuts and pauses


@pytest.mark.parametrize("fault", ["cut", "stall", "block"])
def test_outage_of_five_seconds_loses_nothing(pair, fault):
    reader = pair.subscribe()
    pair.publish(*range(10), every_ms=100)
    pair.cut() if fault == "cut" else getattr(pair.cluster, fault)("b")
    pair.publish(*range(10, 60), every_ms=100)
    pair.cluster.heal() if fault == "cut" else pair.cluster.resume("b")
    pair.publish(*range(60, 100), every_ms=100)

    assert reader.read() == list(range(100))
    numbers = [each.number for each in reader.messages]
    assert numbers == sorted(set(numbers))


def test_message_that_is_older_than_replay_s_is_a_gap_with_its_count(pair):
    motor, usual, recorder = pair.subscribe(replay_s=0), pair.subscribe(), pair.subscribe(replay_s=300)
    pair.publish(0, topic="other", every_ms=100)
    pair.cut()
    pair.publish(1, 2, 3)
    pair.cluster.run_ms(60_000)
    assert (motor.read(), usual.read(), recorder.read()) == (["unreachable"], ["unreachable"], [])
    pair.publish(4, 5)
    pair.heal()
    pair.publish(6)

    assert (motor.read(), usual.read(), recorder.read()) == (["lost", 6], ["lost", 4, 5, 6], [1, 2, 3, 4, 5, 6])
    assert (motor.gaps[-1].count, usual.gaps[-1].count, usual.gaps[-1].publisher) == (5, 3, pair.name_of("a"))


def test_publisher_that_stays_away_is_reported_after_replay_s(pair):
    recorder = pair.subscribe(replay_s=100)
    pair.publish(1)
    assert recorder.read() == [1]
    pair.cut()
    pair.cluster.run_ms(98_000)
    assert recorder.read() == []
    pair.cluster.run_ms(6_000)
    assert recorder.read() == ["unreachable"]


def test_patient_subscription_waits_for_a_publisher_that_only_others_have_met(world):
    world.start("a")
    world.start("c")
    world.meet()
    world.publish(0, every_ms=100)
    world.cut("a")
    world.start("b")
    usual, recorder = world.subscribe(), world.subscribe(replay_s=300)
    world.publish(1, 2)
    world.cluster.run_ms(30_000)
    assert (usual.read(), recorder.read()) == (["unreachable"], [])
    world.heal()
    assert recorder.read() == [1, 2]


def test_publisher_that_restarts_in_a_cut_is_reported_to_a_patient_subscription_too(pair):
    recorder = pair.subscribe(replay_s=300)
    pair.publish(1)
    assert recorder.read() == [1]
    pair.cut()
    pair.cluster.run_ms(20_000)
    pair.cluster.crash("a")
    pair.start("a")
    pair.heal()
    assert recorder.read() in (["unreachable"], ["crashed"])
    pair.cluster.run_ms(400_000)
    assert recorder.read() == []


def test_flood_is_a_gap_only_in_its_own_topic(small):
    quiet, flooded = small.subscribe("quiet"), small.subscribe()
    small.publish("before", topic="quiet")
    assert quiet.read() == ["before"]
    outage(small, *range(1_000))

    seen = flooded.read()
    assert seen == ["lost", *range(1_001 - len(seen), 1_000)] and 90 < len(seen) < 110
    assert quiet.read() == []


def test_evicted_message_of_a_quiet_topic_is_a_gap(small):
    quiet = small.subscribe("quiet")
    small.cut()
    small.publish("evicted", topic="quiet")
    outage(small, *range(1_000))
    assert quiet.read() == ["lost"] and quiet.gaps[0].count == 1


@pytest.mark.parametrize("missed_topic", ["quiet", "t"])
def test_live_message_that_is_evicted_before_the_replay_follows_a_gap_without_a_count(small, missed_topic):
    """The history remembers only the last evicted message of a topic, so it cannot tell these two cases apart."""
    quiet = small.subscribe("quiet")
    small.cut()
    small.cluster.run_ms(3_000)
    small.publish("missed", topic=missed_topic)
    questions = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sender.ReplaySender, "on_wanted", lambda *question: questions.append(question))
        small.heal()
    small.publish("live", topic="quiet")
    small.publish(*range(200))
    (question,) = questions
    sender.ReplaySender.on_wanted(*question)

    assert quiet.read() == ["lost", "live"]
    assert quiet.gaps[0].count == 0


def test_forgotten_topics_share_one_evicted_number(small):
    quiet = small.subscribe("quiet")
    small.cut()
    small.publish("evicted", topic="quiet")

    async def publish_to_new_topics():
        for number in range(17_000):
            await small.buses["a"].publish(f"reply.{number}", None)

    small.run("a", publish_to_new_topics)
    small.cluster.run_ms(3_000)
    small.heal()
    history = driver_of(small, "a").publishing.histories.of(ROUTES)
    assert quiet.read() == ["lost"] and 8_000 < len(history.evicted_after(0, 0.0)) < 9_000


def test_long_payload_is_a_gap_at_its_place(pair):
    reader, other = pair.subscribe(), pair.subscribe("other")
    outage(pair, 1, FRAME, 2)
    assert (reader.read(), other.read()) == ([1, "lost", 2], [])


def test_live_messages_wait_for_the_replay_even_if_they_are_not_kept(pair):
    reader = pair.subscribe()
    pair.cluster.weather(latency_ms=(50, 50))
    pair.cut()
    pair.cluster.run_ms(3_000)
    pair.publish(1, 2)
    pair.cluster.heal()
    pair.cluster.eventually(lambda: pair.cluster.node("a").nodes(), 5_000, step_ms=1)
    pair.publish(FRAME, 3)
    assert reader.read(2) == [1, 2, FRAME, 3]


def test_second_cut_during_the_replay_repeats_and_loses_nothing(pair, monkeypatch):
    monkeypatch.setattr(sender, "ROUND_BYTES", 2_000)
    reader = pair.subscribe(replay_s=60)
    pair.cluster.weather(latency_ms=(20, 20))
    pair.cut()
    pair.cluster.run_ms(3_000)
    pair.publish(*range(500))
    pair.cluster.heal()
    pair.cluster.eventually(lambda: pair.cluster.node("a").nodes(), 5_000, step_ms=1)
    pair.publish(*range(500, 520), every_ms=20)
    pair.cut()
    seen = reader.read()
    assert 0 < len(seen) < 500
    pair.publish(*range(520, 560), every_ms=100)
    pair.heal()
    assert seen + reader.read() == list(range(560))


def test_too_many_held_messages_turn_the_hole_into_a_gap(pair, monkeypatch):
    monkeypatch.setattr(recovery, "HELD_BYTES_MAX", 2_000)
    reader = pair.subscribe()
    pair.cluster.weather(latency_ms=(50, 50))
    pair.cut()
    pair.cluster.run_ms(3_000)
    pair.publish("missed")
    pair.cluster.heal()
    pair.cluster.eventually(lambda: pair.cluster.node("a").nodes(), 5_000, step_ms=1)
    pair.publish(*range(100))
    assert reader.read(2) == ["lost", *range(100)]


def test_many_subscriptions_share_one_replay(pair):
    readers = [pair.subscribe(f"t{number}") for number in range(70)]
    pair.cut()
    pair.cluster.run_ms(3_000)
    for number in range(70):
        pair.publish(number, topic=f"t{number}")
    pair.heal()
    assert [each.read(0) for each in readers] == [[number] for number in range(70)]


def test_subscription_that_begins_in_a_cut_gets_only_its_own_messages(pair):
    pair.cut()
    pair.cluster.run_ms(3_000)
    pair.publish("earlier", every_ms=500)
    reader = pair.subscribe()
    pair.publish("later")
    pair.heal()
    assert reader.read() == ["later"]


def test_messages_from_before_a_block_are_no_gap_after_a_cut(pair):
    pair.publish("earlier", every_ms=20_000)
    reader = pair.subscribe()
    outage(pair)
    assert reader.read() == []


def test_publisher_that_stops_finishes_the_replay(pair):
    reader = pair.subscribe()
    pair.cluster.weather(latency_ms=(50, 50))
    pair.cut()
    pair.cluster.run_ms(3_000)
    pair.publish(*range(10_000))
    pair.cluster.heal()
    pair.cluster.eventually(lambda: pair.cluster.node("a").nodes(), 5_000, step_ms=1)
    pair.run("a", pair.buses["a"].close)
    pair.cluster.stop("a")
    assert reader.read() == list(range(10_000))


def interrupt_replay(pair):
    """Return a subscription that has just learned of its first message, which was published in a cut."""
    reader = pair.subscribe()
    pair.cluster.weather(latency_ms=(50, 50))
    pair.cut()
    pair.cluster.run_ms(3_000)
    pair.publish("missed")
    pair.cluster.heal()
    recoveries = driver_of(pair, "b").recoveries._recoveries
    pair.cluster.eventually(lambda: any(each._asked for each in recoveries.values()), 5_000, step_ms=1)
    return reader


def test_publisher_that_says_goodbye_before_its_replay_is_a_gap(pair, monkeypatch):
    monkeypatch.setattr(sender.ReplaySender, "on_wanted", lambda *_: None)  # as if it were leaving already
    reader = interrupt_replay(pair)
    pair.cluster.stop("a")
    assert reader.read() == ["lost"]


def test_publisher_that_crashes_before_its_replay_is_a_gap_without_an_earlier_message(pair):
    reader = interrupt_replay(pair)
    pair.cluster.crash("a")
    assert reader.read(2) == ["crashed"]


def test_peer_that_asks_without_reading_gets_one_window(pair):
    pair.publish(*[bytes(1_000)] * 5_000)
    publishing = driver_of(pair, "a").publishing
    pair.cluster.block("b")
    connection = publishing.links[pair.name_of("b")].connection
    before_bytes = connection.sent_bytes
    wanted = ReplayWanted(ROUTES, False, ((">", True),), 0, 0.0, 0.0, 2**63)
    for _ in range(50):
        pair.cluster.at("a", lambda: publishing.replays[pair.name_of("b")].on_wanted(wanted))
        pair.cluster.run_ms(10)
    assert 0 < connection.sent_bytes + connection.buffered_bytes - before_bytes < sender.ROUND_BYTES * 1.1


def test_peer_that_answers_no_mark_has_one_on_its_way(pair):
    pair.publish(1)
    pair.cluster.block("b")
    publishing = driver_of(pair, "a").publishing
    for _ in range(100):
        pair.cluster.at("a", lambda: publishing.replays[pair.name_of("b")].on_position_wanted(ROUTES))
    assert len(publishing.links[pair.name_of("b")].marks._unreached) == 1


@pytest.mark.parametrize(("is_cut", "expected"), [(False, [1, 2, 3]), (True, [1, "gap", 3])])
def test_gateway_that_changes_its_patterns_in_a_cut_has_a_gap(pair, is_cut, expected):
    merged = MergedSubscription(pair.run("b", attachment_of, pair.buses["b"]), SCOPE)
    pair.run("b", merged.change_to, {"x.a"})
    pair.publish(1, topic="x.a", every_ms=100)
    if is_cut:
        pair.cut()
    pair.publish(2, topic="x.a", every_ms=3_000)
    pair.run("b", merged.change_to, {"x.>"})
    pair.heal()
    pair.publish(3, topic="x.a", every_ms=100)
    items = pair.run("b", merged.receive)
    assert ["gap" if isinstance(each, Gap) else zc.decode(each.payload) for each in items] == expected


@pytest.mark.parametrize("first", ["x.a", "x.>"])
def test_gateway_that_adds_an_overlapping_pattern_in_a_cut_keeps_its_replay(pair, first):
    merged = MergedSubscription(pair.run("b", attachment_of, pair.buses["b"]), SCOPE)
    pair.run("b", merged.change_to, {first})
    pair.cluster.weather(latency_ms=(20, 20))
    pair.cut()
    pair.publish(0, topic="x.a", every_ms=4_000)
    pair.run("b", merged.change_to, {"x.a", "x.>"})
    pair.cluster.heal()
    pair.cluster.eventually(lambda: pair.cluster.node("a").nodes(), 5_000, step_ms=1)
    pair.publish(1, 2, 3, topic="x.a", every_ms=1, retain=True)
    pair.meet(1)
    items = pair.run("b", merged.receive)
    assert [zc.decode(each.payload) for each in items if not each.is_retained] == [0, 1, 2, 3]


# --- starts


def test_young_subscriber_gets_what_an_old_publisher_sent_before_they_met(world):
    world.start("a")
    world.meet()
    world.publish("earlier", every_ms=500)
    world.cut()
    world.start("b")
    reader = world.subscribe()
    world.publish(1, 2, 3, every_ms=500)
    world.heal()
    assert reader.read() == [1, 2, 3]


def test_start_that_exceeds_the_first_broadcasts_is_replayed(world):
    world.start("b")
    reader = world.subscribe()
    world.cut()
    world.start("a")
    values = [(number, bytes(1_000)) for number in range(6_000)]
    world.publish(*values)
    world.heal()
    assert reader.read() == values


@pytest.mark.parametrize("cut_s", [1, 3, 5, 7])
def test_hidden_node_gets_the_first_messages_of_a_publisher_that_started_with_it(world, monkeypatch, cut_s):
    world.cluster.weather(latency_ms=(20, 20))
    start_with(world, "b", monkeypatch, lambda names: (*names, "hidden"))
    reader = world.subscribe()
    world.cut()
    world.start("a")
    world.publish(1, every_ms=cut_s * 1000)
    world.publish(2)
    world.heal()
    assert reader.read() == [1, 2]


def test_late_confirmation_is_repaired(pair, monkeypatch):
    """The block begins, and the publisher publishes, before it has read of the subscription."""
    monkeypatch.setattr(interest, "CONFIRMATION_S_MAX", 0.01)
    publishing_driver = driver_of(pair, "a")
    link = publishing_driver.publishing.links[pair.name_of("b")]
    pair.publish("earlier", every_ms=500)
    pair.cluster.weather(latency_ms=(200, 200))
    reader = pair.subscribe()
    pair.publish(1, 2)
    assert not link.interest.wants(ROUTES, "t")
    pair.cluster.run_ms(3_000)
    assert publishing_driver.publishing.links[pair.name_of("b")] is link
    pair.publish(3)
    assert reader.read() == [1, 2, 3]


# --- the past


@pytest.mark.parametrize("name", ["a", "b"])
def test_past_s_begins_in_the_past_before_the_retained_values(pair, name):
    pair.publish("old", every_ms=40_000, topic="t.settings", retain=True)
    pair.publish(1, 2, 3, every_ms=10_000, topic="t.readings")
    reader = pair.subscribe("t.*", name=name, past_s=25)
    pair.publish(4, topic="t.readings")
    seen = reader.read()
    assert [each for each in seen if each != ["old"]] == [2, 3, 4] and seen[:2] == [2, 3] and len(seen) == 4


@pytest.mark.parametrize("name", ["a", "b"])
def test_past_that_was_not_kept_is_a_gap(small, name):
    small.publish(*range(1_000), every_ms=0)
    seen = small.subscribe(name=name, past_s=60).read()
    assert seen == ["lost", *range(1_001 - len(seen), 1_000)]


@pytest.mark.parametrize("replay_s", [0, 10])
def test_past_s_gets_the_messages_of_a_short_script_without_a_gap(world, replay_s):
    world.start("b")
    recorder = world.subscribe(past_s=60, replay_s=replay_s)
    world.meet()
    world.cluster.weather(latency_ms=(40.0, 60.0))
    world.start("a")
    world.publish(1, 2)
    world.cluster.stop("a")
    assert recorder.read() == [1, 2]


def test_past_s_does_not_lift_replay_s(pair):
    pair.publish("past", every_ms=500)
    reader = pair.subscribe(past_s=5, replay_s=0)
    assert reader.read() == ["past"]
    outage(pair, "late")
    assert reader.read() == ["lost"]


def test_live_messages_that_wait_for_the_past_have_no_gaps_between_them(world):
    world.start("a", history_bytes=0)
    world.start("b")
    world.meet()
    world.subscribe()
    world.cluster.weather(latency_ms=(100, 100))
    world.publish("evicted", every_ms=500)
    reader = world.subscribe(past_s=5)
    world.publish(*range(50), every_ms=10)
    assert reader.read() == ["lost", *range(50)]


def test_past_s_repeats_nothing_for_another_subscription(pair):
    first = pair.subscribe()
    pair.publish(1, 2, every_ms=100)
    second = pair.subscribe(past_s=60)
    assert (first.read(), second.read()) == ([1, 2], [1, 2])
    assert [(each.number, each.time_s) for each in first.messages] == [(m.number, m.time_s) for m in second.messages]


def test_node_without_a_name_has_a_past_too():
    async def main():
        async with zc.AsyncBus(SCOPE) as bus:
            await bus.publish("t", 1)
            async with bus.subscribe("t", past_s=60) as messages:
                return await messages.get(5)

    message = zc.run(main, loop_factory=VirtualLoop)
    assert message.value == 1 and message.number > 0


def test_largest_history_of_a_node_applies(small):
    small.run("a", zc.AsyncBus(SCOPE, history_bytes=2**20).__aenter__)
    reader = small.subscribe()
    outage(small, *range(1_000))
    assert reader.read() == list(range(1_000))


# --- latest, retained values, queues and mailboxes


def test_latest_gets_only_the_newest_of_each_topic_after_an_outage(pair):
    reader = pair.subscribe("t.*", latest=True)
    pair.publish("unchanged", topic="t.0")
    assert reader.read() == ["unchanged"]
    pair.cut()
    pair.publish(*range(1_000), topic="t.1")
    outage(pair, "old", "new", topic="t.2")
    assert reader.read() == [999, "new"]
    assert reader.subscription._reader.block.backlog.put_count == 3  # a fast reader would have got no more


def test_latest_gets_a_value_that_was_held_while_later_messages_passed(pair):
    latest, plain = pair.subscribe("gauge", latest=True), pair.subscribe()
    pair.cluster.cut(["b"], ["a"], one_way=True)  # no mark is reached
    pair.publish(*range(1_000), topic="gauge")
    pair.publish("passes")
    assert plain.read(0.1) == ["passes"] and latest.read(0.1) != [999]
    outage(pair)
    assert (latest.read(), plain.read()) == ([999], [])


def test_latest_gets_nothing_from_before_its_block_although_others_were_held(pair):
    pair.subscribe("camera", latest=True)
    pair.publish(*[bytes(30_000)] * 10, topic="camera", every_ms=0)
    pair.publish("open", every_ms=1_000)
    reader = pair.subscribe(latest=True)
    outage(pair)
    assert reader.read() == []


@pytest.mark.parametrize("latest", [False, True])
def test_retained_value_does_not_follow_a_newer_one_of_another_publisher(pair, latest):
    pair.start("c")
    pair.meet()
    pair.publish("old", name="a", topic="t.1", retain=True)
    pair.publish("old", name="c", topic="t.2", retain=True, every_ms=100)
    pair.publish("new", name="c", topic="t.1", retain=True)
    pair.publish("new", name="a", topic="t.2", retain=True)
    reader = pair.subscribe("t.*", latest=latest)
    reader.read()
    assert {each.topic: each.value for each in reader.messages} == {"t.1": "new", "t.2": "new"}


def test_latest_remembers_a_newer_message_past_the_broadcast_of_a_pubsub(pair):
    pubsub = zc.PubSub(SCOPE)

    async def run_pubsub():
        await zc.Supervisor.start_link([pubsub])
        await zc.forever()

    pair.start("c")
    pair.cluster.spawn("c", run_pubsub)
    pair.meet()
    pair.publish("old", name="a", retain=True, every_ms=100)
    pair.publish("new", name="c", retain=True)
    pair.cut("a")
    pair.cluster.run_ms(3_000)
    reader = pair.subscribe(latest=True)
    assert reader.read() == [["new"]]
    pair.cluster.at("c", lambda: pubsub.broadcast("t", "newest"))
    assert reader.read() == ["newest"]
    pair.heal()
    assert reader.read() == []


def test_retained_value_keeps_its_number_and_comes_once_through_an_outage(pair):
    first = pair.subscribe()
    outage(pair, 1, retain=True)
    second = pair.subscribe()
    assert (first.read(), second.read()) == ([1], [[1]])
    live, retained = first.messages[0], second.messages[0]
    assert (live.number, live.time_s) == (retained.number, retained.time_s)


def test_retained_value_does_not_follow_a_newer_message_even_after_a_gap(pair):
    reader = pair.subscribe("t.*", int)
    pair.publish(1, topic="t.kept", retain=True)
    pair.publish(2, topic="t.replaced", retain=True)
    pair.publish(3, topic="t.replaced")
    pair.publish("wrong", topic="t.other")
    assert reader.read(2) == [1, 2, 3, "invalid", [1]]


@pytest.mark.parametrize("name", ["a", "b"])
def test_invalid_message_brings_the_valid_retained_values_again_once(pair, name):
    pair.publish(1, topic="t.valid", retain=True)
    pair.publish("wrong", topic="t.invalid", retain=True)
    reader = pair.subscribe("t.*", int, name=name)
    assert reader.read(5) == [[1], "invalid", [1]]
    pair.publish("wrong", "wrong", topic="t.valid")
    assert reader.read(5) == ["invalid", "invalid", [1]]


def test_queue_and_mailbox_get_a_gap_and_no_replay(pair):
    pubsub = zc.PubSub(SCOPE)
    got = []

    async def listen():
        await zc.Supervisor.start_link([pubsub])
        async with pubsub.listen("t") as messages:
            async for message in messages:
                got.append(message)

    pair.cluster.spawn("b", listen)
    member, reader = pair.subscribe(queue="q"), pair.subscribe()
    pair.publish(0, every_ms=100)
    outage(pair, 1)
    assert (member.read(), reader.read(), got) == ([0, "lost"], [0, 1], [0, zc.Lagged("pubsub", SCOPE, "t", 0)])
    assert (got[1].cause, got[1].publisher) == ("lost", pair.name_of("a"))


def test_queue_gets_no_gap_for_the_other_topics_of_a_publisher_that_returns(pair):
    member, reader = pair.subscribe("orders", queue="q"), pair.subscribe()
    pair.publish(0, every_ms=100)
    outage(pair, 1)
    assert (member.read(), reader.read()) == ([], [0, 1])


def test_missed_broadcast_of_a_pubsub_is_a_gap_beside_the_replay(pair):
    pubsub = zc.PubSub(SCOPE)

    async def run_pubsub():
        await zc.Supervisor.start_link([pubsub])
        await zc.forever()

    pair.cluster.spawn("a", run_pubsub)
    reader = pair.subscribe()
    pair.cut()
    pair.cluster.run_ms(3_000)
    pair.cluster.at("a", lambda: pubsub.broadcast("t", "not kept"))
    outage(pair, 1, seconds=0)
    assert reader.read() == [1, "lost"]


# --- what a gap says


def test_death_is_reported_once_and_only_to_those_that_have_had_a_message(pair):
    concerned, other = pair.subscribe(), pair.subscribe("other")
    pair.publish(1, every_ms=100)
    pair.cluster.crash("a")
    pair.cluster.eventually(lambda: not pair.cluster.node("b").nodes(), 5_000)
    pair.cluster.at("b", lambda: driver_of(pair, "b").on_died(pair.name_of("a"), was_connected=True))
    assert concerned.read() == [1, "crashed"] and concerned.gaps[0].publisher == pair.name_of("a")
    pair.meet()
    pair.start("a")
    pair.meet()
    assert (concerned.read(), other.read()) == ([], [])


def test_merged_gap_of_several_publishers_names_none(pair):
    reader = pair.subscribe(backlog_max=1)
    pair.publish(1, 2, every_ms=100)
    assert reader.read() == ["slow", 2]
    pair.publish(3, every_ms=100)
    pair.publish(4, 5, name="b")
    assert reader.read() == ["slow", 5]
    assert [each.publisher for each in reader.gaps] == [pair.name_of("a"), None]


def test_new_attributes_are_no_fields_and_survive_copies(pair):
    reader = pair.subscribe(backlog_max=1)
    pair.publish(1, 2, every_ms=100)
    reader.read()
    gap, message = reader.gaps[0], reader.messages[0]
    made = zc.Message("t", 2, pair.name_of("a"))
    assert (gap, message, made.number, made.time_s) == (zc.Lagged("pubsub", SCOPE, "t", 1), made, None, None)
    assert zc.Lagged("pubsub", SCOPE, "t", 1).cause is None
    for duplicate in (copy.copy, copy.deepcopy, lambda value: pickle.loads(pickle.dumps(value))):
        assert (duplicate(gap), duplicate(gap).cause, duplicate(gap).publisher) == (gap, "slow", gap.publisher)
        assert (duplicate(message).number, duplicate(message).time_s) == (message.number, message.time_s)


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"queue": "q", "replay_s": 10}, "a queue gets no replay"),
        ({"queue": "q", "past_s": 1}, "a queue gets no replay"),
        ({"replay_s": -1}, "replay_s is a"),
        ({"past_s": float("nan")}, "past_s is a"),
        ({"past_s": "60"}, "past_s is a"),
    ],
)
def test_bad_option_is_refused(options, problem):
    with pytest.raises(zc.ConfigError, match=problem):
        zc.AsyncBus(SCOPE).subscribe("t", **options)


@pytest.mark.parametrize("history_bytes", [-1, 1e6, "8MB", None, 2**70])
def test_bad_history_bytes_is_refused(history_bytes):
    with pytest.raises(zc.ConfigError, match="history_bytes is a"):
        zc.Bus(SCOPE, history_bytes=history_bytes)
