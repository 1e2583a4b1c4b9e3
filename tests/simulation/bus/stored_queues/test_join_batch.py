"""``join(ids=...)`` in virtual time, from a program that does not consume."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.queue_world import fails, takes
from zmqcluster.bus.stored_queues import control


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(control, "PAGE_IDS", 2)


def join(world, *arguments, **options):
    return world.run("c", world.buses["c"].stored_queue("q").join, *arguments, **options)


def test_batch_ends_with_its_last_retry_whatever_else_is_left(world, caplog):
    world.consume("b", fails(after_s=1), retries=3)
    world.enqueue("tomorrow", delay_s=86_400)
    world.enqueue("bad", *"abcde")
    assert join(world, ids=iter([*"edcba", "bad"])) == (0, 0, 0, 1)
    assert world.handled() == list("abcde")
    assert world.now_s() - world.tries[-1].ended_s < 1.1
    assert join(world, ids=["a"]) == join(world, ids=[]) == (0, 0, 0, 0)
    assert "join()" not in caplog.text


def test_dead_letter_that_is_retried_during_the_join_is_awaited_again(world):
    async def work(message):
        if message.id == "bad" and len(world.tries) == 1:
            raise ValueError
        if message.id == "c":
            await world.buses["b"].stored_queue("q").retry("bad")
        await asyncio.sleep(5)

    world.consume("b", work, retries=0)
    world.enqueue("bad", *"abc")
    assert join(world, ids=["bad", *"abc"]) == (0, 0, 0, 0)
    assert world.handled()[-1] == "bad"


@pytest.mark.parametrize("known", [[], ["known"]])
def test_ids_that_the_queue_has_never_had_raise(world, known):
    world.consume("b")
    world.enqueue(*known)
    with pytest.raises(zc.ConfigError, match=r"for 2 of its ids.*has never had.*such as 'mistyped'"):
        join(world, ids=[*known, "mistyped", "unknown"])


def test_unknown_ids_count_as_finished_once_a_message_has_expired(world, caplog):
    world.consume("b")
    world.enqueue("expired", keep_s=1, timeout_s=1)
    world.pass_s(30)
    assert world.store.ids() == []
    world.enqueue("known")
    assert join(world, ids=["known", "expired", "unknown"]) == (0, 0, 0, 0)
    assert world.handled() == ["expired", "known"]
    [warning] = [each for each in caplog.messages if "join()" in each]
    assert "does not know 2 of the ids of join(), such as 'expired'" in warning


def test_id_that_expired_before_the_queue_was_created_raises(world):
    world.consume("b", queue="older")
    world.enqueue("expired", keep_s=1, timeout_s=1)
    world.pass_s(30)
    world.consume("b")
    with pytest.raises(zc.ConfigError, match="has never had"):
        join(world, ids=["expired"])


def test_message_of_another_queue_raises(world):
    world.consume("b")
    world.consume("b", takes(100), topic="u", queue="other")
    world.enqueue("foreign", "in both", topic="u")
    world.enqueue("in both")
    assert join(world, ids=["in both"]) == (0, 0, 0, 0)
    with pytest.raises(zc.ConfigError, match=r"for 1 of its ids.*'foreign' has the topic 'u'.*\['t'\]"):
        join(world, ids=["in both", "foreign"])


def test_message_that_no_queue_has_matched_raises(world):
    world.enqueue("too early")
    world.pass_s(10)
    world.consume("b", past_s=5)
    world.enqueue("mistyped", "known", topic="tt")
    world.enqueue("known")
    assert join(world, ids=["known"]) == (0, 0, 0, 0)
    with pytest.raises(zc.ConfigError, match=r"for 2 of its ids.*'mistyped' has the topic 'tt'.*\['t'\]"):
        join(world, ids=["known", "mistyped", "too early"])


def test_messages_that_expire_during_the_join_are_not_reported_as_unknown(world, caplog):
    world.consume("b", takes(10))
    world.enqueue(*"abcd", keep_s=1, timeout_s=1)
    assert join(world, ids=list("dcba")) == (0, 0, 0, 0)
    assert "a" not in world.store.ids() and "join()" not in caplog.text


def test_foreign_dead_letter_that_stops_an_ordered_queue_ends_the_join_with_a_warning(world, caplog):
    world.consume("b", fails(after_s=2), retries=0, ordered=True)
    world.enqueue("a", "bad", "b", "c")
    assert join(world, ids=list("abc")) == (2, 0, 0, 0)
    assert "a dead letter has stopped the ordered queue 'q'" in caplog.text


@pytest.mark.parametrize(("ids", "waiting_count"), [(None, 3), (["a", "b", "c", "d", "later"], 2)])
def test_timeout_says_what_is_left_at_that_time(world, ids, waiting_count):
    world.consume("b", takes(5))
    world.enqueue(*"abcde")
    world.enqueue("later", delay_s=3600)
    began_s = world.now_s()
    left = f"within 7 s: {waiting_count} waiting, 1 delayed, 1 running, 0 failed.*--queue=q --list delayed"
    with pytest.raises(TimeoutError, match=left):
        join(world, 7, ids=ids)
    assert 7 <= world.now_s() - began_s < 7.2


def test_count_that_outlasts_the_timeout_is_completed(world):
    world.consume("b")
    ids = world.run("a", world.buses["a"].enqueue_many, "t", range(2_000))
    join(world)
    began_s = world.now_s()
    assert join(world, 0, ids=ids) == (0, 0, 0, 0)
    assert world.now_s() - began_s > control.ANSWER_S


def test_long_wait_polls_only_one_page(world):
    world.consume("b", takes(100))
    ids = world.run("a", world.buses["a"].enqueue_many, "t", range(400))
    with pytest.raises(TimeoutError):
        join(world, 50, ids=ids)
    assert world.store.requests["c"] < 3 * (2 * 200 + 100)


@pytest.mark.parametrize("ids", ["abc", b"abc", 7, [7], [""], ["a\0"], ["a" * 257], ["\udc80"]])
def test_bad_ids_are_refused(world, ids):
    world.consume("b")
    with pytest.raises(zc.ConfigError):
        join(world, ids=ids)


def test_ids_in_place_of_the_timeout_and_a_missing_queue_are_named(world):
    for ids in (["a"], ("a",), "a"):
        with pytest.raises(zc.ConfigError, match=r"join\(ids=ids\)"):
            join(world, ids)
    with pytest.raises(zc.ConfigError, match="has no stored queue"):
        join(world, ids=[])
