"""``enqueue``: what is stored, what its caller learns of a fault, and when a message is deleted."""

import asyncio
import time
from types import SimpleNamespace

import pytest

import zmqcluster as zc
from tests.support.bus.queue_world import fails, takes
from zmqcluster.bus.stored_queues import enqueue


def test_message_outlives_its_publisher_before_any_member_runs(world):
    world.enqueue("m", headers={"tenant": "é"})
    stored_s = world.now_s()
    world.cluster.crash("a")
    world.pass_s(3)
    world.consume("b")
    world.pass_s(0.1)
    [message] = [each.message for each in world.tries]
    assert (message.topic, message.value, message.id, message.headers) == ("t", "m", "m", {"tenant": "é"})
    assert message.time_s == pytest.approx(stored_s, abs=0.01)


def test_concurrent_calls_share_a_commit(world):
    commits = []
    world.store.on_change = commits.append
    ids = world.run("a", lambda: asyncio.gather(*[world.buses["a"].enqueue("t", each) for each in range(100)]))
    assert world.store.ids() == ids
    assert 1 <= len(commits) <= 2


def test_concurrent_calls_keep_their_own_options_timeouts_and_cancellations(world):
    async def timed(bus, name, after_s=0, **options):
        await asyncio.sleep(after_s)
        began_s = world.now_s()
        try:
            return await bus.enqueue("t", name, {"of": name}, id=name, **options)
        except zc.EnqueueError as error:
            return error.id, error.may_be_stored, round(world.now_s() - began_s, 2)

    async def calls(bus):
        return await asyncio.gather(
            asyncio.wait_for(timed(bus, "cancelled"), 0.1),
            timed(bus, "brief", timeout_s=0.2),
            timed(bus, "short", timeout_s=2),
            timed(bus, "staggered", after_s=0.2, timeout_s=2),
            timed(bus, "patient", timeout_s=None),
            timed(bus, "delayed", delay_s=20),
            return_exceptions=True,
        )

    world.consume("b")
    world.enqueue("first")
    world.store.away.add("a")
    world.cluster.loop.call_later(5, world.store.away.clear)
    cancelled, *results = world.run("a", calls, world.buses["a"])
    assert isinstance(cancelled, TimeoutError)
    assert results == [("brief", False, 0.2), ("short", False, 2), ("staggered", False, 2), "patient", "delayed"]
    world.pass_s(1)
    assert world.store.ids() == ["first", "patient", "delayed"]
    assert [each.message.headers for each in world.tries] == [{}, {"of": "patient"}]


def test_generated_ids_differ_in_their_last_characters(world):
    ids = world.run("a", lambda: asyncio.gather(*[world.buses["a"].enqueue("t", each) for each in range(50)]))
    assert len({each[-4:] for each in ids}) > 40
    assert {len(each) for each in ids} == {32}


def test_same_id_and_topic_is_dropped_while_the_first_is_kept(world):
    world.consume("b", topic=["t", "u"])
    world.enqueue("m", "m", keep_s=40)
    world.pass_s(35)
    world.enqueue("m", name="c")
    world.enqueue("m", topic="u")
    world.pass_s(15)
    world.enqueue("m")
    world.pass_s(1)
    assert [each.message.topic for each in world.tries] == ["t", "u", "t"]


def test_concurrent_calls_with_one_id_store_and_publish_the_first(world):
    reader = world.subscribe(name="a")
    world.consume("b")
    enqueue = world.buses["a"].enqueue
    calls = (enqueue("t", each, id="m") for each in (0, 1, 0))
    results = world.run("a", lambda: asyncio.gather(*calls, return_exceptions=True))
    assert list(map(type, results)) == [str, zc.KeyReused, str]
    assert reader.read() == [each.message.value for each in world.tries] == [0]


def test_retry_after_a_lost_answer_stores_and_publishes_once(world):
    reader = world.subscribe(name="a")
    world.consume("b")
    world.store.lost_answers["a"] = 1
    world.enqueue("m")
    assert reader.read() == world.handled() == ["m"]


def test_retry_does_not_repeat_a_message_with_a_short_keep_s(world):
    world.consume("b")
    world.store.on_change = lambda node: world.store.away.update({node} & {"a"})
    world.cluster.loop.call_later(25, world.store.away.clear)
    world.enqueue("m", keep_s=0)
    world.pass_s(1)
    assert world.handled() == ["m"]


def test_outage_raises_at_timeout_s_and_nothing_is_stored_later(world):
    world.store.away.add("a")
    began_s = world.now_s()
    with pytest.raises(zc.EnqueueError, match="was not stored: the store cannot be reached") as raised:
        world.enqueue("m", timeout_s=7)
    assert world.now_s() - began_s == pytest.approx(7, abs=0.1)
    assert (raised.value.id, raised.value.may_be_stored) == ("m", False)
    world.store.away.clear()
    world.enqueue("next")
    assert world.store.ids() == ["next"]


def test_call_that_may_have_stored_is_safe_to_repeat(world):
    world.store.on_change = world.store.away.add
    with pytest.raises(zc.EnqueueError, match="may have been stored") as raised:
        world.run("a", world.buses["a"].enqueue, "t", 1, timeout_s=2)
    assert raised.value.may_be_stored
    world.store.away.clear()
    world.run("a", world.buses["a"].enqueue, "t", 1, id=raised.value.id)
    assert world.store.ids() == [raised.value.id]


def test_subscribers_see_only_a_new_and_committed_message(world):
    reader = world.subscribe()
    world.pass_s(1)
    world.enqueue("m", "m", headers={"tenant": "x"})
    world.store.away.add("a")
    with pytest.raises(zc.EnqueueError):
        world.enqueue("refused", timeout_s=1)
    assert reader.read() == ["m"]
    assert reader.messages[0].headers == {"tenant": "x"}


@pytest.mark.parametrize(
    ("topic", "advice"), [("t.*", r"wildcard.*bus\.enqueue.*bus\.consume"), (print, r"not a function.*bus\.consume")]
)
def test_advice_for_a_bad_topic_leads_to_a_stored_queue(world, topic, advice):
    with pytest.raises(zc.ConfigError, match=advice):
        world.enqueue("m", topic=topic)


@pytest.fixture
def own_stores(monkeypatch):
    """Each node takes its store for another one than those of its peers."""

    async def open_own_store(store):
        store.identity = zc.node().name

    monkeypatch.setattr("zmqcluster.stores.queues.store.QueueStore.open", open_own_store)


def test_first_message_without_a_queue_is_refused_beside_a_consumer_of_another_store(world, own_stores):
    world.consume("b", topic="matched")
    with pytest.raises(zc.ConfigError, match=r"no queue.*'t'.* b consumes from another store.*was not stored"):
        world.enqueue("m")
    with pytest.raises(zc.ConfigError, match="another store"):
        world.run("a", world.buses["a"].enqueue_many, "t", [1, 2])
    world.enqueue("n", topic="matched")
    assert world.store.ids() == ["n"]


def test_messages_are_refused_only_while_such_a_consumer_runs(world, own_stores):
    world.enqueue("of a producer", name="c")
    world.enqueue("before")
    consumer = world.consume("b", topic="matched")
    world.enqueue("n", topic="matched")
    world.pass_s(1)
    with pytest.raises(zc.ConfigError, match="another store"):
        world.enqueue("m")
    world.run("b", consumer.stop)
    world.pass_s(1)
    world.enqueue("after")
    assert world.store.ids() == ["of a producer", "before", "n", "after"]


def test_silent_peer_does_not_fail_a_message_without_a_queue(world):
    world.cut("b")
    world.enqueue("m", timeout_s=0.1)
    assert world.store.ids() == ["m"]


def test_producer_warns_once_of_a_member_with_another_store(world, caplog, own_stores):
    world.consume("b")
    world.enqueue("m", "n")
    world.consume("b", queue="second")
    world.pass_s(1)
    named = [each.args[1].partition("@")[0] for each in caplog.records if "uses another store" in each.message]
    assert sorted(named) == ["a", "b"]


def test_unix_time_is_refused_as_a_delay_and_an_overdue_delay_means_now(world, monkeypatch):
    year_s = 365 * 86_400
    world.consume("b", ordered=True)
    for now_s, delay_s in [(1.8e9, 1.8e9 + 60), (1.8e9, 1.7e9), (1.8e9, 1.9e9), (2.5e9, 2.5e9 + 60.25)]:
        monkeypatch.setattr(enqueue, "time", SimpleNamespace(time=lambda now_s=now_s: now_s, time_ns=time.time_ns))
        with pytest.raises(zc.ConfigError, match="looks like a Unix time"):
            world.enqueue("timestamp", delay_s=delay_s)
    world.enqueue("in thirty years", delay_s=30 * year_s)
    world.enqueue("overdue", delay_s=-90.5)
    world.enqueue("plain")
    world.pass_s(1)
    assert world.handled() == ["overdue", "plain"]
    assert world.store.ids() == ["in thirty years", "overdue", "plain"]


def test_published_message_is_not_stored(world):
    world.consume("b")
    world.publish("m")
    world.pass_s(6)
    assert world.tries == world.store.ids() == []


@pytest.mark.parametrize("fault", ["cut", "block"])
def test_absent_subscriber_and_member_delay_neither_enqueue_nor_close(world, fault):
    world.subscribe()
    world.consume("b")
    world.meet()
    {"cut": world.cut, "block": world.cluster.block}[fault]("b")
    began_s = world.now_s()
    for _ in range(40):
        world.run("a", world.buses["a"].enqueue, "t", bytes(500_000))
    world.run("a", world.buses["a"].close)
    assert world.now_s() - began_s < 0.5


def test_close_finishes_a_call_that_is_under_way(world):
    async def close_early(bus):
        call = asyncio.ensure_future(bus.enqueue("t", 1))
        await asyncio.sleep(0.1)
        await bus.close()
        return await call

    world.store.away.add("a")
    world.cluster.loop.call_later(1, world.store.away.clear)
    assert [world.run("a", close_early, world.buses["a"])] == world.store.ids()
    with pytest.raises(zc.UsageError, match="closed"):
        world.enqueue("late")


def test_handled_message_is_kept_for_a_day(world):
    world.consume("a")
    world.enqueue("m")
    world.cluster.loop.advance(86_380)
    world.pass_s(15)
    assert world.store.ids() == world.handled() == ["m"]
    world.pass_s(11)
    assert world.store.ids() == []


def test_expired_message_stays_while_unmatched_waiting_running_or_failed(world):
    world.consume("c", queue="quick")
    world.consume("b", fails(after_s=15), retries=0)
    world.enqueue("unmatched", topic="u", keep_s=1, timeout_s=1)
    world.enqueue("bad", "running", "waiting", keep_s=1, timeout_s=1)
    world.pass_s(29)
    assert world.store.ids() == ["unmatched", "bad", "running", "waiting"]
    world.consume("c", takes(1), topic="u", queue="late")
    world.pass_s(25)
    assert world.store.ids() == ["bad"]
    assert world.handled() + world.handled("late") == ["running", "waiting", "unmatched"]


def test_many_messages_are_backfilled_and_deleted_in_steps(world, monkeypatch):
    monkeypatch.setattr("zmqcluster.stores.queues.database.STEP_BYTES_MAX", 20)
    ids = [f"message {number}" for number in range(20)]
    world.enqueue(*ids, keep_s=2, timeout_s=1)
    counts = set()
    world.store.on_change = lambda _: counts.add(len(world.store.ids()))
    world.consume("b")
    world.pass_s(7)
    assert world.handled() == ids
    assert counts == set(range(0, 21, 2))
