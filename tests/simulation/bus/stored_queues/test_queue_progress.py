"""No suspect, pause or unusual function stalls a stored queue, or lets it delete a message that has not run."""

import asyncio
from concurrent.futures import Future

import pytest

from tests.support.bus.queue_world import takes


def _kill_holder_beside(world, work, *ids):
    world.consume("b", takes(9999))
    world.enqueue("held")
    world.pass_s(1)
    world.consume("c", work, concurrency=3)
    for each in ids:
        world.enqueue(each)
        world.pass_s(7)
    world.store.select("UPDATE zmqcluster_tasks SET is_suspect = 1 WHERE number = 1")  # as after an earlier kill
    world.cluster.crash("b")


def test_suspect_does_not_idle_a_member_during_a_long_message(world):
    _kill_holder_beside(world, lambda message: asyncio.sleep(100 if message.id == "long" else 0), "long")
    world.pass_s(30)
    world.enqueue("quick")
    world.pass_s(20)
    assert world.handled() == ["quick"]
    world.pass_s(50)
    assert world.handled() == ["long", "quick", "held"]


def test_suspect_gets_its_turn_in_a_backlog_of_long_messages(world):
    _kill_holder_beside(world, takes(30), "a", "b", "c")
    world.enqueue(*map(str, range(40)))
    world.pass_s(220)
    assert "held" in world.handled()


def test_late_holder_keeps_a_task_that_nobody_has_taken(world):
    for name, seconds in (("b", 80), ("c", 45)):
        world.consume(name, takes(seconds))
        world.enqueue(name)
        world.pass_s(1)
    world.cluster.stall("b")
    world.pass_s(30)
    assert world.store.tasks()["b"] == "paused"
    world.cluster.resume("b")
    world.pass_s(90)
    assert world.begun() == [("b", "b", 1), ("c", "c", 1)]
    assert world.store.tasks() == {}


def test_stop_returns_a_message_after_its_function_has_cleaned_up(world):
    async def work(_):
        try:
            await asyncio.sleep(999)
        finally:
            await asyncio.sleep(0.3)

    member = world.consume("b", work, ordered=True)
    world.enqueue("1")
    world.pass_s(1)
    world.consume("c", ordered=True)
    world.run("b", member.stop)
    world.pass_s(2)
    assert world.tries[0].ended_s <= world.tries[1].began_s
    assert world.begun() == [("b", "1", 1), ("c", "1", 1)]


def test_returned_generator_fails_and_returned_coroutine_runs(world):
    def generator(_):
        yield

    async def decorated(message):
        return world.recorded("b", "other", takes(0))(message)

    world.run("b", world.buses["b"].consume, "t", lambda message: generator(message.value), queue="q", retries=0)
    world.run("b", world.buses["b"].consume, "t", decorated, queue="other")
    world.enqueue("1")
    world.pass_s(1)
    assert "has returned a generator" in world.store.tasks("error")["1"]
    assert world.handled("other") == ["1"]


def test_exception_that_cannot_be_formatted_fails_its_try(world):
    class ApiError(Exception):
        def __getattr__(self, name):
            raise KeyError(name)

    async def work(_):
        raise ApiError

    world.consume("b", work, retries=1)
    world.enqueue("1")
    world.pass_s(1)
    assert world.store.tasks() == {"1": "failed"}
    assert "ApiError" in world.store.tasks("error")["1"]


def test_task_behind_the_cursor_is_found_by_the_next_heartbeat(world):
    world.enqueue(*map(str, range(60)))
    world.consume("b", takes(0.01))
    while len(world.handled()) < 40:
        world.pass_s(0.01)
    world.store.select("INSERT INTO zmqcluster_tasks (number, queue) SELECT 1, id FROM zmqcluster_queues")
    world.pass_s(5.1)
    assert world.handled() == [*map(str, range(60)), "0"]


def test_member_finishes_the_backfill_of_a_restored_backup(world, caplog):
    world.consume("b")
    world.enqueue("1", "2")
    world.pass_s(1)
    world.store.select("UPDATE zmqcluster_queues SET backfilled = 1, backfill_end = 2")
    world.enqueue("3")
    world.pass_s(6)
    assert world.handled() == ["1", "2", "2", "3"]
    assert "no longer in the store" not in caplog.text


def _submit(_):
    future = Future()
    future.set_exception(ValueError("in the executor"))
    return future


async def _submit_async(message):
    return _submit(message)


async def _run_in_executor(message):
    return asyncio.wrap_future(_submit(message))


@pytest.mark.parametrize("function", [_submit, _submit_async, _run_in_executor])
def test_try_fails_with_the_future_that_it_returns(world, function):
    world.run("b", world.buses["b"].consume, "t", function, queue="q", retries=0)
    world.enqueue("1")
    world.pass_s(1)
    assert "in the executor" in world.store.tasks("error")["1"]
