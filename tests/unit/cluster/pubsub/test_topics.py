"""Subscriptions by pattern, the bound of a listener, and the cache of routes, on one node."""

import asyncio
import enum

import pytest

import zmqcluster as zc
from tests.support.running import arriving
from zmqcluster.core import Gap
from zmqcluster.otp.registry_table import TABLES
from zmqcluster.runtime.broadcasts import routes

events = zc.PubSub("events")
NAME = "zmqcluster.pubsub:events"


@zc.message
class Topic(enum.StrEnum):
    EUR = "ticks.eur"


@pytest.fixture
async def tree(node):
    return await zc.Supervisor.start_link([events])


async def read(messages, count):
    return [await anext(messages) for _ in range(count)]


async def test_listener_of_a_pattern_gets_pairs_in_order(tree):
    async with events.listen(pattern="ticks.*.eur") as messages:
        for topic in ("ticks.a.eur", "ticks.a.usd", "ticks.eur", "ticks.b.eur", "ticks.a.b.eur", "ticks.a.eur"):
            events.broadcast(topic, len(topic))
        assert await read(messages, 3) == [("ticks.a.eur", 11), ("ticks.b.eur", 11), ("ticks.a.eur", 11)]
        assert events.subscribers("ticks.z.eur") == [messages.pid]


async def test_plain_topic_with_wildcards_stays_literal(tree):
    events.subscribe("ticks.*")
    events.broadcast("ticks.a", "no")
    events.broadcast("ticks.*", "literal")
    assert await arriving() == ["literal"]
    events.subscribe(pattern="ticks.*")
    events.unsubscribe("ticks.*")
    events.broadcast("ticks.*", "by pattern")
    assert await arriving() == [("ticks.*", "by pattern")]


async def test_each_subscription_gets_its_own_copy(tree):
    events.subscribe("a.b")
    for pattern in ("a.*", "a.*", ">"):
        events.subscribe(pattern=pattern)
    events.broadcast("a.b", 1)
    assert await arriving() == [1, *[("a.b", 1)] * 3]
    events.broadcast_from("a.b", 2)
    events.unsubscribe(pattern="a.*")
    events.local_broadcast("a.b", 3)
    assert await arriving() == [3, ("a.b", 3)]


@pytest.mark.parametrize("subscription", [{"topic": "a.b"}, {"pattern": "a.>"}])
async def test_changes_take_effect_for_a_topic_that_is_cached(tree, subscription):
    for number in range(2):
        events.broadcast("a.b", "before")
        async with events.listen(**subscription) as messages:
            events.broadcast("a.b", number)
            assert await anext(messages) in (number, ("a.b", number))
        await asyncio.sleep(0.01)
        assert events.subscribers("a.b") == []


async def test_subscriptions_end_with_their_pubsub_also_for_a_process_that_survives(node):
    zc.trap_exits(True)
    tree = await zc.Supervisor.start_link([events])
    events.subscribe(pattern=">")
    events.broadcast("a", 1)
    await zc.stop(tree)
    with pytest.raises(zc.UsageError, match="events"):
        events.broadcast("a", 2)
    await zc.Supervisor.start_link([events])
    events.broadcast("a", 3)
    assert [each for each in await arriving() if type(each) is tuple] == [("a", 1)]


async def test_cache_is_bounded(tree, node, monkeypatch):
    monkeypatch.setattr(routes, "CACHED_ROUTES_MAX", 10)
    events.subscribe(pattern="order.*")
    names = [f"order.{number}" for number in (*range(35), "long" * 100)]
    for name in names:
        events.broadcast(name, None)
    assert await arriving() == [(name, None) for name in names]
    assert list(node.scheduler.routes[NAME].cache) == names[30:35]


async def test_member_of_an_enum_is_a_topic_of_its_own_that_patterns_match(tree):
    events.subscribe(Topic.EUR)
    events.subscribe(pattern="ticks.*")
    events.broadcast("ticks.eur", "text")
    events.broadcast(Topic.EUR, "member")
    assert await arriving() == [("ticks.eur", "text"), "member", (Topic.EUR, "member")]


@pytest.mark.parametrize("backlog_max", [1, 2, 100])
async def test_bounded_listener_reads_no_more_stale_messages_than_that(tree, backlog_max):
    async with events.listen("t", backlog_max=backlog_max) as slow, events.listen("t") as other:
        for number in range(1_000):
            events.broadcast("t", number)
            await asyncio.sleep(0)
        lagged = zc.Lagged("pubsub", "events", "t", 1_000 - backlog_max)
        assert await read(slow, backlog_max + 1) == [*range(backlog_max), lagged]
        events.broadcast("t", "fresh")
        assert await anext(slow) == "fresh"
        assert await read(other, 1_001) == [*range(1_000), "fresh"]


async def test_loss_of_a_pattern_is_a_pair_too(tree):
    async with events.listen(pattern="t.*", backlog_max=2) as messages:
        for number in range(5):
            events.broadcast(f"t.{number}", number)
        assert await read(messages, 3) == [("t.0", 0), ("t.1", 1), ("t.*", zc.Lagged("pubsub", "events", "t.*", 3))]


async def test_full_mailbox_still_takes_the_loss_of_a_pattern(tree):
    got = []

    async def subscriber():
        events.subscribe(pattern="t.*")
        await asyncio.sleep(1)
        got.append(await zc.receive((str, zc.Lagged)))

    zc.spawn(subscriber, bound=1, policy="drop_new")
    await asyncio.sleep(0.1)
    events.broadcast("t.a", 1)
    [subscribers] = zc.node().scheduler.routes[NAME].receivers_of("t.a")
    subscribers.report_gap(Gap(7, "slow"))
    await asyncio.sleep(1)
    assert got == [("t.*", zc.Lagged("pubsub", "events", "t.*", 7))]


async def test_listener_that_leaves_while_it_lags_is_forgotten(tree, node):
    async with events.listen("t", backlog_max=1):
        for number in range(3):
            events.broadcast("t", number)
        assert node.scheduler.lagging
    await asyncio.sleep(0.2)
    assert not node.scheduler.lagging


async def test_messages_before_the_end_of_the_pubsub_are_still_read(tree):
    async with events.listen("t") as messages:
        for number in range(5_000):
            events.broadcast("t", number)
        await zc.stop(tree)
        assert await read(messages, 5_000) == list(range(5_000))
        with pytest.raises(zc.ServerExited):
            await anext(messages)


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ({}, "a topic is a string, not None"),
        ({"topic": "a", "pattern": "a"}, "not both"),
        ({"pattern": "a.>.b"}, "continues after"),
        ({"topic": "a", "backlog_max": 0}, "at least 1"),
        ({"topic": "a", "backlog_max": True}, "at least 1"),
    ],
)
async def test_bad_subscription_is_refused_at_once(tree, arguments, problem):
    with pytest.raises(zc.ConfigError, match=problem):
        events.listen(**arguments)


async def test_read_of_a_waiting_message_does_not_wait_after_a_pause(tree):
    """A timeout of zero cancels any wait, so a task that polls would never get a message."""
    async with events.listen("t") as messages:
        for number in range(3):
            events.broadcast("t", number)
        for number in range(3):
            await asyncio.sleep(0.1)
            async with asyncio.timeout(0):
                assert await anext(messages) == number


async def test_bounded_listener_is_not_told_of_losses_before_its_block(tree):
    async def burst_after_the_subscription():
        while not events.subscribers("t"):
            await asyncio.sleep(0)
        for number in range(10):
            events.broadcast("t", number)

    publisher = asyncio.create_task(burst_after_the_subscription())
    async with events.listen("t", backlog_max=2) as messages:
        assert publisher.done()
        events.broadcast("t", "first")
        assert await anext(messages) == "first"


@pytest.mark.parametrize("exits_count", [0, 100_000])
async def test_killed_pubsub_takes_broadcasts_in_its_restart_and_subscriptions_after_it(tree, node, exits_count):
    """The process of the old table outlives the restart if it has many exits of subscribers to handle."""

    async def publish_in_each_turn(test):
        events.broadcast("a.b", "meanwhile")
        if tables[TABLES[NAME]].single in (old_table, None):
            zc.spawn(publish_in_each_turn, test)
        else:
            zc.send(test, "restarted")

    tables = node.scheduler.node_local
    old_table = tables[TABLES[NAME]].single
    events.broadcast("a.b", "before")
    notice = zc.Exit(zc.self(), "normal")
    for _ in range(exits_count):
        node.scheduler.deliver_unpaused(old_table.pid, notice)
    zc.exit(zc.whereis(NAME), zc.Kill())
    zc.spawn(publish_in_each_turn, zc.self())
    assert await zc.receive() == "restarted"
    assert zc.is_alive(old_table.pid) == bool(exits_count)
    events.subscribe(pattern="a.*")
    events.broadcast("a.b", 1)
    await asyncio.sleep(0.1)
    events.broadcast("a.b", 2)
    assert await arriving() == [("a.b", 1), ("a.b", 2)]


async def test_topic_of_numpy_is_matched_by_its_text(tree):
    gold = pytest.importorskip("numpy").str_("gold")
    events.subscribe("gold")
    events.subscribe(gold)
    events.broadcast(gold, 1)
    events.broadcast("gold", 2)
    events.unsubscribe(gold)
    events.broadcast(gold, 3)
    assert await arriving() == [1, 1, 2, 2]


@pytest.mark.parametrize(("subscribed", "published"), [(Topic.EUR, "ticks.eur"), ("ticks.eur", Topic.EUR)])
async def test_near_miss_of_an_enum_warns_once(tree, caplog, subscribed, published):
    events.broadcast(published, 0)
    events.subscribe(subscribed)
    events.broadcast(published, 1)
    events.broadcast(published, 2)
    assert await arriving() == []
    assert caplog.text.count("the member of an enum is a topic of its own") == 1


@pytest.mark.parametrize(
    ("arguments", "warnings_count"),
    [
        *(({"topic": topic}, 1) for topic in ("room.*", "room.>", "", "room/+/light")),
        ({"pattern": "room/#"}, 1),
        ({"pattern": "room.*"}, 0),
        ({"topic": "#general.c++"}, 0),
    ],
)
async def test_wildcard_that_is_taken_literally_warns_once(tree, caplog, arguments, warnings_count):
    events.subscribe(**arguments)
    async with events.listen(**arguments):
        assert caplog.text.count("is taken literally") == warnings_count


async def test_new_pattern_leaves_the_routes_of_other_topics_cached(tree, node):
    topics = node.scheduler.routes[NAME]
    for number in range(1_000):
        events.broadcast(f"user.{number}.inbox", None)
    asked = []
    find_receivers = topics.find_receivers
    topics.find_receivers = lambda topic: asked.append(topic) or find_receivers(topic)
    events.subscribe(pattern="user.7.>")
    for number in range(1_000):
        events.broadcast(f"user.{number}.inbox", number)
    assert asked == ["user.7.inbox"]
    assert await arriving() == [("user.7.inbox", 7)]
