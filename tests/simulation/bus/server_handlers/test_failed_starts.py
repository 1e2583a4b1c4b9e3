"""Messages for the method of a worker's handle, while the ``init`` of that worker fails."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.server_world import DurableTill

pytestmark = pytest.mark.parametrize("shards", [None, 4])
before_and_after_a_first_start = pytest.mark.parametrize("has_run", [False, True])


async def fail(till, bus):
    raise OSError("the database is down")


def failing_worker(world, shards, has_run):
    workers = zc.Workers(DurableTill, shards=shards)
    world.supervise("b", workers)
    if has_run:
        world.run("b", workers["k"].time_left)
    world.in_init = fail
    if has_run:
        world.cluster.run_on("b", lambda: workers["k"].crash_after(0))
        world.pass_s(1)
    return workers["k"]


def repair(world):
    world.in_init = lambda till, bus: asyncio.sleep(0)
    world.pass_s(90)


@before_and_after_a_first_start
def test_publications_wait_until_the_worker_starts(world, caplog, shards, has_run):
    till = failing_worker(world, shards, has_run)
    world.run("b", world.buses["b"].on, "t", till.take, queue="g")
    world.publish("x", "y")
    world.pass_s(30)
    starts_count = len(world.servers)
    repair(world)
    assert world.values() == ["x", "y"]
    assert "is waiting for its server" in caplog.text and "the database is down" in caplog.text
    assert starts_count < 100


@before_and_after_a_first_start
def test_stored_message_loses_no_attempt(world, shards, has_run):
    till = failing_worker(world, shards, has_run)
    world.run("b", world.buses["b"].consume, "t", till.take, queue="q", retries=0)
    world.enqueue("x")
    world.pass_s(30)
    repair(world)
    assert (world.values(), world.store.tasks()) == (["x"], {})


@before_and_after_a_first_start
def test_request_fails_with_the_reason(world, shards, has_run):
    till = failing_worker(world, shards, has_run)
    world.run("b", world.buses["b"].serve, "s", till.answer)
    with pytest.raises(zc.RemoteError, match="the database is down"):
        world.request("x")


class Tolerant(DurableTill, durable="failed_starts.tolerant"):
    @zc.call(raises=zc.ClusterError)
    async def tolerate(self, message):
        await self.work(message.value)
        if message.value == "x":
            raise zc.StartFailed("Tolerant", "of another worker")


@pytest.mark.parametrize(
    "method_of", [lambda till: Tolerant.at(zc.self()).take, lambda till: till.tolerate], ids=["handle", "raises"]
)
def test_publication_in_the_mailbox_of_a_failed_instance_goes_to_the_next_one(world, shards, method_of):
    async def listen_and_fail_once(till, bus):
        await bus.on("t", method_of(till))
        await asyncio.sleep(0.1)
        assert len(world.servers) != 2

    world.in_init = listen_and_fail_once
    world.supervise("b", zc.Workers(Tolerant, shards=shards, start=["k"]))
    world.publish("crash", "x", "y")
    world.pass_s(10)
    assert world.seen == [(0, "crash"), (2, "x"), (2, "y")]


def test_failed_start_that_a_remote_method_passes_on_is_not_repeated(world, shards):
    workers = zc.Workers(Tolerant, shards=shards)
    world.supervise("c", workers)
    world.run("c", workers["k"].time_left)
    world.run("b", world.buses["b"].on, "t", Tolerant.at(world.servers[0]).tolerate)
    world.publish("x", "y")
    world.pass_s(5)
    assert world.values() == ["x", "y"]
