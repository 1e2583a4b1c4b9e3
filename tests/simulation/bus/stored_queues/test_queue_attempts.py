"""The attempts of a stored queue: what fails one, what follows it, and what a graceful stop does to it."""

import asyncio
import threading
from contextvars import Context
from itertools import pairwise

import pytest

from tests.support.bus.queue_world import fails, takes


def test_pauses_double_and_the_failed_message_keeps_its_last_error(world, caplog):
    for name in "bc":
        world.consume(name, fails(), retries=4)
    world.enqueue("bad")
    world.pass_s(60)
    assert [each.message.tries for each in world.tries] == [1, 2, 3, 4, 5]
    pauses_s = [later.began_s - earlier.ended_s for earlier, later in pairwise(world.tries)]
    assert pauses_s == pytest.approx([0, 2, 4, 8], abs=0.1)
    assert world.store.tasks() == {"bad": "failed"}
    assert world.store.tasks("error")["bad"].endswith("ValueError: no luck in try 5")
    # Alerts that were written for 0.7 match these texts.
    assert "the member of the queue 'q': try 1 of the message 'bad' has failed, and the next begins" in caplog.text
    assert "the member of the queue 'q': try 5 of the message 'bad' has failed, and was its last" in caplog.text


def test_others_pass_a_pause_and_each_queue_counts_its_own_tries(world):
    world.consume("b", fails())
    world.enqueue("bad", "good")
    world.pass_s(0.5)
    world.consume("c", queue="audit")
    world.pass_s(0.5)
    assert world.handled() == ["good"]
    assert world.begun()[-2:] == [("c", "bad", 1), ("c", "good", 1)]


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError


@pytest.mark.usefixtures("quiet")
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("kind", [SystemExit, asyncio.CancelledError, StopIteration, Unprintable, ValueError])
def test_any_exception_fails_only_the_try(world, kind, is_async):
    def work(message):
        if message.id == "bad":
            raise kind("\0\udc80 " * 5_000)

    async def async_work(message):
        work(message)

    world.run("b", world.buses["b"].consume, "t", async_work if is_async else work, queue="q", retries=0)
    world.enqueue("bad", "good")
    world.cluster.eventually(lambda: world.store.tasks() == {"bad": "failed"}, 30_000)
    assert kind.__name__ in world.store.tasks("error")["bad"]


def test_value_of_another_type_is_retried_until_a_member_accepts_it(world):
    old = world.consume("b", kind=int)
    world.enqueue("text")
    world.pass_s(1)
    world.run("b", old.stop)
    world.consume("c", kind=str)
    world.pass_s(2)
    assert world.begun() == [("c", "text", 3)]


@pytest.mark.parametrize("lost_count", [1, 2, 3, 4])
def test_lost_answers_neither_add_nor_skip_a_try(world, lost_count):
    async def work(message):
        world.store.lost_answers["b"] = lost_count
        await fails(2)(message)

    world.consume("b", work, ordered=True)
    world.store.lost_answers["b"] = lost_count
    world.enqueue("bad", "next")
    world.pass_s(5)
    assert world.begun() == [("b", "bad", 1), ("b", "bad", 2), ("b", "bad", 3), ("b", "next", 1)]
    assert world.store.tasks() == {}


@pytest.mark.parametrize("retries", [0, 2])
def test_message_that_kills_its_program_makes_no_other_fail(world, retries):
    async def work(message):
        if message.id == "poison":
            world.cluster.loop.call_later(0.5, world.cluster.crash, "b", context=Context())
        await asyncio.sleep(1)

    world.enqueue("1", "poison", "2")
    world.consume("b", work, concurrency=3, retries=retries)
    for _ in range(100):
        world.pass_s(1)
        if "b" not in world.cluster.running:
            world.start("b")
            world.consume("b", work, concurrency=3, retries=retries)
    assert world.store.tasks() == {"poison": "failed"}
    assert [each for each in world.begun()[3:] if "poison" not in each] == [
        ("b", each, tries) for tries in (2, 3) for each in "12"
    ]


@pytest.mark.parametrize(
    ("retries", "ends"),
    [
        (0, "kills kills"),
        (1, "kills kills"),
        (3, "kills kills kills kills"),
        (0, "kills raises"),
        (2, "kills raises kills kills"),
    ],
)
def test_message_that_kills_its_program_gets_at_most_one_extra_attempt(world, retries, ends):
    async def work(message):
        if ends.split()[message.tries - 1] == "raises":
            raise ValueError("which ends the suspicion")
        world.cluster.loop.call_later(0.5, world.cluster.crash, "b", context=Context())
        await asyncio.sleep(1)

    world.enqueue("poison")
    world.consume("b", work, retries=retries)
    for _ in range(30):
        world.pass_s(5)
        if "b" not in world.cluster.running:
            world.start("b")
            world.consume("b", work, retries=retries)
    assert world.store.tasks() == {"poison": "failed"}
    assert len(world.tries) == len(ends.split())


def test_timeout_cancels_an_async_function_and_fails_the_try(world):
    world.consume("b", takes(100), timeout_s=3, retries=1)
    world.enqueue("m")
    world.pass_s(7)
    assert [each.ended_s - each.began_s for each in world.tries] == pytest.approx([3, 3], abs=0.002)
    assert world.store.tasks() == {"m": "failed"}
    assert "has not returned within 3 s" in world.store.tasks("error")["m"]


@pytest.mark.parametrize("returns", [True, False])
def test_overdue_thread_fails_its_message_and_keeps_its_place(world, returns, caplog):
    may_end = threading.Event()
    ids = []

    def work(message):
        ids.append(message.id)
        may_end.wait()
        assert returns or message.id == "next"

    world.enqueue("slow", "next")
    world.run("b", world.buses["b"].consume, "t", work, queue="q", timeout_s=0.02)
    try:
        world.pass_s(0.1)
        assert world.store.tasks() == {"slow": "failed", "next": "waiting"}
        assert "takes no messages, because all its threads" in caplog.text
    finally:
        may_end.set()
    world.cluster.eventually(lambda: "next" not in world.store.tasks(), 30_000)
    assert world.store.tasks() == ({} if returns else {"slow": "failed"})
    assert ids == ["slow", "next"]


@pytest.mark.parametrize("what", ["member", "bus", "node"])
def test_graceful_stop_finishes_what_it_can_and_counts_no_try(world, what):
    async def work(message):
        await asyncio.sleep(2 if message.id == "short" else 1_000)
        await world.buses["b"].enqueue("results", 1, id="result")

    member = world.consume("b", work, concurrency=2)
    world.enqueue("short", "long", "waiting")
    world.pass_s(0.1)
    if what == "node":
        world.cluster.stop("b")
    else:
        world.run("b", member.stop if what == "member" else world.buses["b"].close)
    world.consume("c")
    world.pass_s(0.1)
    assert world.begun() == [("b", "short", 1), ("b", "long", 1), ("c", "long", 1), ("c", "waiting", 1)]
    assert "result" in world.store.ids()


def test_stop_in_an_outage_ends_and_says_that_messages_run_again(world, caplog):
    world.consume("b", takes(1))
    world.enqueue("m")
    world.pass_s(0.1)
    world.store.away.add("b")
    world.cluster.stop("b")
    assert "has stopped without reaching its store" in caplog.text
    world.consume("c", retries=0)
    world.pass_s(21)
    assert world.handled() == ["m", "m"]


def test_pause_lasts_as_long_as_the_error_asks(world):
    class RateLimited(Exception):
        retry_after = 17

    async def work(_):
        raise RateLimited

    world.consume("b", work)
    world.enqueue("m")
    world.pass_s(20)
    first, second = world.tries
    assert second.began_s - first.ended_s == pytest.approx(17, abs=0.1)
