"""Another value under a used id raises KeyReused, except where the caller may be running again."""

import asyncio
import itertools

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import SCOPE
from zmqcluster.bus.stored_queues import enqueue_many

numbers = itertools.count()


async def enqueue_result(message_id):
    """No two results are equal."""
    await zc.AsyncBus(SCOPE).enqueue("results", next(numbers), id=message_id)


async def fail_once_after_result(message):
    await asyncio.gather(enqueue_result(message.id))  # in a task of its own
    if message.tries == 1:
        raise KeyError


class Summaries(zc.GenServer):
    @zc.call(raises=KeyError)
    async def summarize(self, message):
        await fail_once_after_result(message)

    @zc.call(raises=zc.KeyReused)
    async def correct(self, message_id):
        await enqueue_result(message_id)


class DurableSummaries(Summaries, durable="reused_ids.summaries"):
    @zc.job
    async def report(worker, seconds):
        async def enqueue():
            await enqueue_result("report")
            await asyncio.sleep(seconds)
            if not seconds and next(failures):
                raise KeyError

        failures = iter([True, False])
        await zc.step("enqueue", enqueue, retries=1, retry_on=KeyError)


summaries = zc.Workers(DurableSummaries)


def supervise(world, name, workers=summaries):
    async def main():
        await zc.Supervisor.start_link([workers])
        await zc.forever()

    world.cluster.spawn(name, main)
    world.pass_s(2)


def consume(world, handler, **options):
    world.run("b", world.buses["b"].consume, "t", handler, queue="q", **options)
    world.enqueue("m")
    world.pass_s(10)


def test_handler_may_pass_on_its_id_with_another_value(world):
    consume(world, fail_once_after_result)
    assert (world.store.ids(), world.store.tasks()) == (["m", "m"], {})


@pytest.mark.parametrize("server_class", [Summaries, DurableSummaries])
def test_method_may_pass_on_its_id_but_the_next_call_may_not(world, server_class):
    server = world.run("c", lambda: server_class.start(name="main"))
    consume(world, server.summarize)
    assert (world.store.ids(), world.store.tasks()) == (["m", "m"], {})
    with pytest.raises(zc.KeyReused):
        world.run("a", server.correct, "m")


@pytest.mark.parametrize("shards", [None, 2])
def test_worker_may_pass_on_its_id_with_another_value(world, shards):
    workers = zc.Workers(DurableSummaries, shards=shards)
    supervise(world, "b", workers)
    consume(world, workers["x"].summarize)
    assert (world.store.ids(), world.store.tasks()) == (["m", "m"], {})
    with pytest.raises(zc.KeyReused):
        world.run("b", workers["x"].correct, "m")


@pytest.mark.parametrize(("topic", "message_id"), [("t", "m"), ("results", "used")])
def test_handler_is_refused_for_its_own_message_and_for_other_ids(world, topic, message_id):
    async def handler(message):
        await world.buses["b"].enqueue(topic, "another value", id=message_id)

    world.enqueue("used", topic="results")
    consume(world, handler, retries=1)
    assert world.store.tasks() == {"m": "failed"}
    assert "KeyReused" in world.store.tasks("error")["m"]


def test_step_is_refused_only_in_its_first_run(world):
    supervise(world, "a")
    report = summaries["x"].report
    world.run("a", report.result, world.run("a", report.start, 0))
    assert world.store.ids() == ["report"]
    with pytest.raises(zc.JobFailed, match="KeyReused"):
        world.run("a", report.result, world.run("a", report.start, 0))


def test_step_that_runs_again_after_a_crash_is_not_refused(world):
    supervise(world, "a")
    job_id = world.run("a", summaries["x"].report.start, 20)
    world.pass_s(1)
    assert world.store.ids() == ["report"]
    world.cluster.crash("a")
    supervise(world, "b")
    world.pass_s(30)
    assert world.run("b", summaries["x"].report.result, job_id) is None


def test_many_are_stored_and_published_before_one_error(world, monkeypatch):
    monkeypatch.setattr(enqueue_many, "CHUNK_MAX", 2)
    world.enqueue("a", "b", "d")
    reader = world.subscribe(name="a")
    world.store.lost_answers["a"] = 1
    with pytest.raises(zc.KeyReused, match="2 of its 5") as raised:
        world.run("a", world.buses["a"].enqueue_many, "t", list("?c?be"), ids=list("acdbe"))
    assert raised.value.ids == ("a", "d")
    assert (world.store.ids(), reader.read()) == (list("abdce"), list("ce"))


def test_generated_id_is_not_refused_when_its_unconfirmed_message_is_purged(world):
    world.run("b", world.consume("b").stop)
    world.store.on_change = lambda node: world.store.away.update({node} & {"a"})
    returned = []

    async def enqueue():
        returned.append(await world.buses["a"].enqueue("t", 1))

    world.cluster.spawn("a", enqueue)
    world.pass_s(1)
    assert (world.run("b", world.buses["b"].stored_queue("q").purge), returned) == (1, [])
    world.store.away.clear()
    world.pass_s(5)
    assert returned == world.store.ids()[:1]
