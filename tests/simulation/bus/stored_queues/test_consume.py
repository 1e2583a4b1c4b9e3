"""``consume``: which messages a queue gets, which member takes them, and in what order."""

import asyncio
from itertools import pairwise

import pytest

import zmqcluster as zc
from tests.support.bus.queue_world import fails, takes
from tests.support.nodes.slow_links import SlowLinks


def test_each_matching_queue_gives_a_message_to_one_member_at_once(world):
    for name in "bc":
        world.consume(name, topic=["doc.*", "doc.new"])
        world.consume(name, topic="doc.new", queue="audit")
        world.consume(name, topic="doc.old", queue="other")
    world.enqueue("m", topic="doc.new")
    world.pass_s(0.1)
    assert sorted(each.queue for each in world.tries) == ["audit", "q"]


def test_queues_of_one_name_in_two_scopes_are_separate(world):
    world.buses["c"] = world.run("c", zc.AsyncBus("elsewhere").__aenter__)
    world.enqueue("m")
    world.consume("c", ordered=True)
    world.consume("b")
    world.pass_s(1)
    world.enqueue("m", name="c")
    world.pass_s(6)
    assert world.begun() == [("b", "m", 1), ("c", "m", 1)]


def test_consume_waits_30_s_for_the_store(world):
    world.store.away.add("b")
    began_s = world.now_s()
    with pytest.raises(zc.NoConnectionError, match=r"cannot be reached\. No member was started"):
        world.consume("b")
    assert world.now_s() - began_s == pytest.approx(30, abs=0.1)
    world.cluster.loop.call_later(25, world.store.away.clear)
    world.consume("b")
    world.cluster.crash("b")
    world.enqueue("m")
    assert world.store.tasks() == {"m": "waiting"}


@pytest.mark.parametrize("lost_count", [0, 2])
def test_new_queue_gets_what_others_have_handled_and_later_messages(world, lost_count):
    world.consume("b", queue="first")
    world.enqueue("1", "2")
    world.pass_s(1)
    world.store.lost_answers["c"] = lost_count
    world.consume("c")
    world.enqueue("3")
    world.pass_s(1)
    assert world.handled() == world.handled("first") == ["1", "2", "3"]


def test_past_s_limits_only_a_new_queue_which_logs_its_count(world, caplog):
    world.enqueue("old")
    world.pass_s(10)
    world.enqueue("1", "2")
    member = world.consume("b", past_s=5)
    assert "'q' begins with the messages that were enqueued earlier: 2" in caplog.text
    world.run("b", member.stop)
    world.enqueue("3")
    world.pass_s(10)
    world.consume("b", past_s=0)
    world.pass_s(1)
    world.consume("c")
    world.pass_s(1)
    assert world.handled() == ["1", "2", "3"]


@pytest.mark.parametrize(("options", "advice"), [({"topic": "u"}, "--topic=u"), ({"ordered": True}, "--ordered")])
def test_member_with_another_definition_is_told_the_command(world, options, advice):
    world.consume("b")
    with pytest.raises(zc.ConfigError, match=f"queues --scope=plant --queue=q .*{advice}"):
        world.consume("c", **options)


def test_order_of_the_topics_is_no_difference(world):
    world.run("b", world.consume("b", topic=["t", "u"]).stop)
    world.consume("c", topic=("u", "t", "u"))
    world.enqueue("m")
    world.pass_s(1)
    assert world.handled() == ["m"]


def test_busy_member_takes_no_more_than_its_concurrency(world):
    world.consume("b", takes(100), concurrency=3)
    world.enqueue(*"123456")
    world.pass_s(6)
    assert sorted(world.store.tasks().values()) == ["running"] * 3 + ["waiting"] * 3
    world.consume("c")
    world.pass_s(0.1)
    assert world.handled() == list("456")


def test_poll_keeps_the_work_going_while_the_bus_is_cut(world):
    world.consume("b")
    world.cut("b")
    world.pass_s(20)
    world.enqueue(*"123")
    world.pass_s(5.1)
    assert world.handled() == list("123")


@pytest.mark.parametrize("ordered", [False, True])
def test_idle_member_asks_once_in_five_seconds(world, ordered):
    for name in "bc":
        world.consume(name, fails(), ordered=ordered, retries=0)
    world.enqueue("1", "bad", "2")
    world.enqueue("0", topic="other")  # for the first message without a queue, the producer reads the queues again
    world.pass_s(1)
    world.store.requests.clear()
    world.enqueue(*"345", topic="other")
    world.pass_s(50)
    assert world.store.requests == {"a": 3, "b": 10, "c": 10}


def test_ordered_queue_runs_one_at_a_time_and_nothing_passes_a_pause(world):
    for name in "abc":
        world.consume(name, fails(3, after_s=1), ordered=True)
    for name, each in zip("abca", ["1", "bad", "2", "3"], strict=True):
        world.enqueue(each, name=name)
    world.pass_s(14)
    assert [each.message.id for each in world.tries] == ["1", *["bad"] * 4, "2", "3"]
    assert all(earlier.ended_s <= later.began_s for earlier, later in pairwise(world.tries))


def test_failed_message_stops_an_ordered_queue(world):
    world.consume("b", fails(), ordered=True, retries=0)
    world.enqueue("bad", "next")
    world.pass_s(1)
    world.consume("c", ordered=True)
    world.pass_s(30)
    assert world.store.tasks() == {"bad": "failed", "next": "waiting"}


def test_ordered_queue_moves_on_at_once_when_its_member_stops(world):
    world.enqueue("1", "2")
    member = world.consume("b", takes(1), ordered=True)
    world.pass_s(0.1)
    world.consume("c", ordered=True)
    world.run("b", member.stop)
    world.pass_s(0.1)
    assert world.begun() == [("b", "1", 1), ("c", "2", 1)]


@pytest.mark.parametrize("closes", [False, True])
def test_function_can_stop_its_member_or_close_its_bus(world, closes):
    async def work(_):
        await asyncio.sleep(1)
        await (world.buses["b"].close() if closes else member.stop())

    member = world.consume("b", work)
    world.enqueue("1", "2")
    world.pass_s(2)
    assert world.handled() == ["1"]
    assert world.store.tasks() == {"2": "waiting"}


def test_bus_carries_no_payload_to_members(world, monkeypatch):
    for name in "bc":
        world.consume(name)
    world.meet()
    links = SlowLinks(monkeypatch)
    message_id = world.run("a", world.buses["a"].enqueue, "t", bytes(100_000))
    world.pass_s(1)
    assert world.handled() == [message_id]
    assert 0 < links.sent_bytes.total() < 10_000
