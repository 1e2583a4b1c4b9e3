"""``bus.stored_queue(name)`` in virtual time, from a program that does not consume."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.queue_world import fails, takes, world

__all__ = ["world"]


def ask(world, method, *arguments):
    return world.run("c", getattr(world.buses["c"].stored_queue("q"), method), *arguments)


def test_join_waits_for_retries_and_returns_soon_after_the_last(world):
    world.consume("b", fails(), retries=4)
    world.enqueue("bad", "good")
    world.pass_s(1)
    assert ask(world, "counts") == (0, 1, 0, 0)
    assert ask(world, "status", "bad") == "delayed"
    assert ask(world, "join") == (0, 0, 0, 1)
    assert world.now_s() - world.tries[-1].ended_s < 1.1


def test_join_keeps_its_timeout(world):
    world.consume("b", takes(60))
    world.enqueue("slow")
    began_s = world.now_s()
    with pytest.raises(TimeoutError, match="within 7 s"):
        ask(world, "join", 7)
    assert 7 <= world.now_s() - began_s < 7.1


@pytest.mark.parametrize("method", ["cancel", "retry"])
def test_join_returns_for_a_stopped_ordered_queue_which_a_repair_wakes(world, method):
    world.consume("b", fails(), retries=0, ordered=True)
    world.enqueue("bad", "next")
    assert ask(world, "join") == (1, 0, 0, 1)
    assert ask(world, method, "bad")
    world.pass_s(0.2)
    assert world.begun()[1:] == [("b", "next" if method == "cancel" else "bad", 1)]


def test_least_finished_message_of_an_id_decides_and_a_cancel_spares_the_running_one(world):
    world.consume("b", takes(10), topic="*")
    for topic in ("t", "u"):
        world.enqueue("x", topic=topic)
    assert ask(world, "status", "x") == "waiting"
    assert ask(world, "cancel", "x")
    assert ask(world, "status", "x") == "running"


def test_cancelled_message_expires_with_its_tombstone(world):
    world.consume("b", takes(100))
    world.enqueue("running", "early", "late", keep_s=40)
    assert ask(world, "cancel", "early")
    world.pass_s(60)
    assert ask(world, "cancel", "late")
    world.pass_s(15)
    assert world.store.ids() == ["running"]
    assert ask(world, "status", "late") is None


def test_cancel_whose_answer_is_lost_does_not_report_false(world):
    world.consume("b", takes(100))
    world.enqueue("running", "x")
    world.store.lost_answers["c"] = 1
    with pytest.raises(zc.NoConnectionError, match="may have been changed"):
        ask(world, "cancel", "x")
    assert ask(world, "status", "x") == "done"


def test_outage_fails_a_count_and_only_delays_a_join(world, monkeypatch, caplog):
    world.consume("b")
    until_s = world.now_s() + 80
    run_on_queues = world.store.run_on_queues

    async def unless_down(transact):
        if world.now_s() < until_s:
            raise ConnectionError("the store is down")
        return await run_on_queues(transact)

    monkeypatch.setattr(world.store, "run_on_queues", unless_down)
    with pytest.raises(zc.NoConnectionError, match="is down"):
        ask(world, "counts")
    with pytest.raises(TimeoutError, match="is down"):
        ask(world, "join", 1)
    assert ask(world, "join") == (0, 0, 0, 0)
    assert "join() of the stored queue 'q' cannot read its store" in caplog.text


async def test_mistakes_are_named(node):
    async with zc.AsyncBus("docs", store="docs.db") as bus:
        queue = bus.stored_queue("workers")
        errors = []

        async def join_own_queue(_):
            errors.extend(await asyncio.gather(queue.join(), return_exceptions=True))

        await bus.consume("t", join_own_queue, queue="workers")
        await bus.enqueue("t", 0)
        await queue.join()
        assert "its own message" in str(*errors)
        with pytest.raises(zc.ConfigError, match="It has 'workers'"):
            await bus.stored_queue("wrokers").counts()
        for method, bad in [(queue.cancel, 7), (queue.cancel, ""), (queue.status, "\0"), (queue.join, -1)]:
            with pytest.raises(zc.ConfigError):
                await method(bad)


async def test_close_ends_a_join(node):
    async with zc.AsyncBus("docs", store="docs.db") as bus:
        await (await bus.consume("t", print, queue="q")).stop()
        await bus.enqueue("t", 0)
        joining = asyncio.create_task(bus.stored_queue("q").join())
        await asyncio.sleep(5)
    with pytest.raises(zc.UsageError, match="closed"):
        await joining
