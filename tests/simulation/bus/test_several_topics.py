"""One subscription to several topics and patterns: each message once, and in its publisher's order."""

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import pair as pair
from tests.support.bus.bus_world import world as world

pytestmark = pytest.mark.usefixtures("quiet")

TOPICS = ["mode", "driver.*", "*.reading"]  # the last two overlap


def publish_round(world, first, **options):
    """Return the values that ``TOPICS`` match."""
    for number, topic in enumerate(["driver.reading", "mode", "other", "camera.reading", "driver.state"], first):
        world.publish(number, topic=topic, **options)
    return [first, first + 1, first + 3, first + 4]


@pytest.mark.parametrize("subscriber", ["a", "b"])
def test_overlap_arrives_once_and_in_order(pair, subscriber):
    reader = pair.subscribe(TOPICS, name=subscriber)
    expected = publish_round(pair, 0) + publish_round(pair, 10)
    assert reader.read() == expected


def test_replay_keeps_the_order_between_topics(pair):
    reader = pair.subscribe(TOPICS)
    expected = publish_round(pair, 0)
    pair.cut()
    pair.cluster.run_ms(3_000)
    expected += publish_round(pair, 10)
    pair.heal()
    expected += publish_round(pair, 20)
    assert reader.read() == expected


@pytest.mark.parametrize("subscriber", ["a", "b"])
def test_past_has_all_of_its_topics(pair, subscriber):
    expected = publish_round(pair, 0)
    assert pair.subscribe(TOPICS, past_s=60, name=subscriber).read() == expected


def test_topic_that_a_blocked_publisher_confirms_late_is_not_overtaken(pair):
    """Another subscription has asked for ``mode`` before, so that arrives before the publisher knows the others."""
    pair.subscribe("mode")
    pair.cut()
    reader = pair.subscribe(TOPICS)
    expected = publish_round(pair, 0)
    pair.heal()
    assert reader.read() == expected


def test_all_topics_are_in_effect_when_the_block_begins(pair):
    """The publisher knows the first topic already, and no replay repairs a late start."""
    pair.subscribe("mode")
    seen = []

    async def read():
        async with pair.buses["b"].subscribe(TOPICS, replay_s=0, on_lagged=seen.append) as messages:
            pair.cluster.spawn("a", pair.buses["a"].publish, "driver.state", "first")
            seen.append((await messages.get(timeout_s=5)).value)

    pair.cluster.run_on("b", read)
    assert seen == ["first"]


@pytest.mark.parametrize("latest", [False, True])
@pytest.mark.parametrize("subscriber", ["a", "b"])
def test_each_retained_value_arrives_once(pair, subscriber, latest):
    expected = publish_round(pair, 0, retain=True)
    assert sorted(pair.subscribe(TOPICS, name=subscriber, latest=latest).read()) == [[each] for each in expected]


def test_latest_keeps_one_message_of_each_topic(pair):
    reader = pair.subscribe(TOPICS, latest=True)
    publish_round(pair, 0)
    expected = publish_round(pair, 10)
    pair.cluster.run_ms(500)
    assert sorted(reader.read()) == expected


def test_gap_counts_an_overlap_once_and_names_the_first_topic(pair):
    reader = pair.subscribe(TOPICS, replay_s=1)
    pair.publish(0, topic="driver.reading", every_ms=100)
    pair.cut()
    pair.cluster.run_ms(2_500)
    pair.publish(1, 2, 3, topic="driver.reading")
    pair.cluster.run_ms(1_500)
    pair.heal()
    assert reader.read() == [0, "lost"]
    assert [(gap.topic, gap.count) for gap in reader.gaps] == [("mode", 3)]


def test_its_end_leaves_the_other_subscriptions_of_its_topics(pair):
    other = pair.subscribe("driver.*")
    ended = pair.subscribe(TOPICS)
    pair.run("b", ended.subscription.__aexit__)
    pair.meet()
    publish_round(pair, 0)
    assert other.read() == [0, 4]


@pytest.mark.parametrize(
    ("topics", "options", "text"),
    [
        ([], {}, "at least one topic"),
        (["a", "b"], {"queue": "q"}, "has one topic or pattern"),
        ([("a", 0)], {}, "a topic is a non-empty string"),
        (["a", "b/#"], {}, "'b.>'"),
        (map(str, range(10**9)), {}, "at most 1000 topics"),
        ("a", {"kind": "b"}, r"pass a list: \['a', 'b'\]"),
    ],
)
def test_bad_topics_are_refused(topics, options, text):
    with pytest.raises(zc.ConfigError, match=text):
        zc.AsyncBus("plant").subscribe(topics, **options)
