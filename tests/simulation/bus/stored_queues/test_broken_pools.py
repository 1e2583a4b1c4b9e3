"""A message that kills a child of a process pool becomes a dead letter, and no other message does."""

import asyncio
from concurrent.futures import Executor
from concurrent.futures.process import BrokenProcessPool

import pytest

OTHERS = [str(number) for number in range(30)]


class Pool(Executor):
    """Like a ProcessPoolExecutor in virtual time. The message "bad" kills its child."""

    def __init__(self):
        self.is_broken = False

    def submit(self, message):
        if self.is_broken:
            raise BrokenProcessPool("the process pool is not usable anymore")
        return self.work(message)

    async def work(self, message):
        await asyncio.sleep(0.1)
        self.is_broken |= message.id == "bad"
        await asyncio.sleep(0.1)
        if self.is_broken:
            raise BrokenProcessPool("a process was terminated abruptly")


def dead_letters(world):
    return [message_id for message_id, state in world.store.tasks().items() if state == "failed"]


@pytest.mark.parametrize(("concurrency", "retries"), [(1, 0), (1, 10), (4, 0), (4, 10)])
def test_backlog_waits_for_a_restart_that_the_bad_message_does_not_spoil_for_long(world, concurrency, retries):
    world.enqueue("bad", *OTHERS)
    for _ in range(4):
        consumer = world.consume("b", Pool().submit, concurrency=concurrency, retries=retries)
        world.pass_s(60)
        world.run("b", consumer.stop)
        assert dead_letters(world) in ([], ["bad"])
    assert (world.store.tasks(), sorted(world.handled())) == ({"bad": "failed"}, sorted(OTHERS))


def test_broken_consumer_backs_off_and_leaves_the_backlog_to_another(world, caplog):
    pool = Pool()
    pool.is_broken = True
    world.enqueue(*OTHERS)
    world.consume("b", pool.submit, retries=0)
    world.pass_s(20)
    assert len(world.tries) < 30
    world.consume("c")
    world.pass_s(5)
    assert sorted(world.handled()) == sorted(OTHERS)
    assert {each.message.tries for each in world.tries} == {1}
    assert "uses a broken pool" in caplog.text


@pytest.mark.parametrize("retries", [0, 1, 3])
def test_handler_that_replaces_its_pool_fails_only_the_bad_message(world, retries):
    pools = [Pool()]

    async def work(message):
        if pools[-1].is_broken:
            pools.append(Pool())
        await pools[-1].submit(message)

    world.enqueue("bad", *OTHERS)
    world.consume("b", work, concurrency=4, retries=retries)
    world.pass_s(120)
    assert (world.store.tasks(), sorted(world.handled())) == ({"bad": "failed"}, sorted(OTHERS))
    assert [each.message.id for each in world.tries].count("bad") == max(retries + 1, 2)


def test_message_whose_first_part_breaks_each_new_pool_ends_as_a_dead_letter(world):
    async def work(message):
        pool = Pool()
        await asyncio.gather(pool.submit(message), return_exceptions=True)
        async with asyncio.TaskGroup() as group:
            group.create_task(pool.submit(message))

    world.enqueue("bad", "good")
    world.consume("b", work, retries=2)
    world.pass_s(60)
    assert world.store.tasks() == {"bad": "failed"}
