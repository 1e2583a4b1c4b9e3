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
    async def label(self, message):
        await enqueue_result(message.id)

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

    @zc.job
    async def report_twice(worker):
        async def enqueue():
            for _ in range(2):
                await enqueue_result("report")

        await zc.step("enqueue", enqueue, retries=1)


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


@pytest.mark.parametrize("is_many", [False, True])
def test_second_result_with_the_id_is_refused_in_every_attempt(world, is_many):
    """The retry has the results in another order, so its second result equals the stored one."""
    bus = world.buses["b"]

    async def split(message):
        lines = ["tea", "milk"] if message.tries == 1 else ["milk", "tea"]
        if is_many:
            await bus.enqueue_many("results", lines, ids=[message.id] * 2)
        else:
            for line in lines:
                await bus.enqueue("results", line, id=message.id)

    consume(world, split, retries=3)
    assert world.store.tasks() == {"m": "failed"}
    assert "KeyReused" in world.store.tasks("error")["m"]
    assert "{message.id}/" in world.store.tasks("error")["m"]


def test_handler_may_repeat_a_result_and_have_one_for_each_topic(world):
    async def handler(message):
        value = next(numbers)
        for topic, each in [("results", value), ("results", float(value)), ("labels", next(numbers))]:
            await world.buses["b"].enqueue(topic, each, {"tenant": "a"}, id=message.id)
        if message.tries == 1:
            raise KeyError

    world.consume("c", topic=["results", "labels"], queue="sink")
    consume(world, handler)
    assert (world.store.ids(), world.store.tasks()) == (["m"] * 3, {})
    assert [each.message.headers for each in world.tries] == [{"tenant": "a"}] * 2


@pytest.mark.parametrize("server_class", [None, Summaries, DurableSummaries])
def test_result_of_another_queue_is_no_duplicate(world, server_class):
    async def handler(message):
        await enqueue_result(message.id)

    if server_class is not None:
        handler = world.run("c", lambda: server_class.start(name="main")).label
    world.run("b", world.buses["b"].consume, "t", handler, queue="first")
    world.enqueue("m")
    world.pass_s(1)
    consume(world, handler, retries=2)
    assert (world.store.tasks(queue="first"), world.store.tasks()) == ({}, {"m": "failed"})
    assert "KeyReused" in world.store.tasks("error")["m"]


def test_result_of_another_message_with_the_id_is_no_duplicate(world):
    world.consume("b", lambda message: enqueue_result(message.id), topic=["t", "u"], retries=2)
    world.enqueue("m", topic="t")
    world.enqueue("m", topic="u")
    world.pass_s(10)
    assert world.store.tasks() == {"m": "failed"}


@pytest.mark.parametrize(("order", "tasks"), [(["results", "t"], {"m": "failed"}), (["t", "results"], {})])
def test_message_of_unknown_origin_may_be_a_result_only_if_it_is_newer(world, order, tasks):
    """Release 0.10 did not store the origin of a result."""
    for topic in order:
        world.enqueue("m", topic=topic)
    consume(world, lambda message: enqueue_result(message.id), retries=1)
    assert world.store.tasks() == tasks


def test_attempt_after_a_stop_may_have_another_result(world):
    """That attempt has the number 1 again."""

    async def hang_after_result(message):
        await enqueue_result(message.id)
        await zc.forever()

    world.consume("c", hang_after_result)
    world.enqueue("m")
    world.pass_s(1)
    world.run("c", world.buses["c"].close)
    world.consume("b", lambda message: enqueue_result(message.id))
    world.pass_s(10)
    assert (world.begun(), world.store.tasks()) == ([("c", "m", 1), ("b", "m", 1)], {})


def test_step_is_refused_only_in_its_first_run(world):
    supervise(world, "a")
    report = summaries["x"].report
    world.run("a", report.result, world.run("a", report.start, 0))
    assert world.store.ids() == ["report"]
    with pytest.raises(zc.JobFailed, match="KeyReused"):
        world.run("a", report.result, world.run("a", report.start, 0))


def test_second_value_of_a_step_is_refused_in_its_retry_too(world):
    supervise(world, "a")
    report = summaries["x"].report_twice
    with pytest.raises(zc.JobFailed, match="KeyReused"):
        world.run("a", report.result, world.run("a", report.start))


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
