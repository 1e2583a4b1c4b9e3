"""A stored cancellation stops a job at rest, and a cancellation of starts touches no other job."""

import argparse
import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.running import run, until
from zmqcluster.commands import job_repairs, repair_letters
from zmqcluster.commands.job_selection import JobSelection
from zmqcluster.durable.indexes.job_search import JobFilter
from zmqcluster.durable.jobs import pool
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key

pytestmark = both_layouts

KIND = "cancelled trials"
STEPS = []
gate = zc.Limit("cancel-letters-gate", running=1)


async def work(name, duration_s=0):
    STEPS.append(name)
    await asyncio.sleep(duration_s)


class Trial(zc.GenServer, durable=KIND):
    @zc.job
    async def charge(trial, name, delay_s=0):
        if delay_s:
            await zc.sleep("period", delay_s)
        await zc.step("charge", work, name)

    @zc.job
    async def export(trial, name):
        await zc.step("export", work, name, 20)

    @zc.job(limit=gate)
    async def queue(trial, name):
        await zc.step("export", work, name, 20)

    @zc.call
    async def dawdle(self):
        await asyncio.sleep(0.5)


trials = zc.Workers(Trial)


@pytest.fixture(autouse=True)
def no_steps():
    STEPS.clear()


def serve(act=None, store=None, duration_s=400):
    async def main():
        await zc.Supervisor.start([gate, trials])
        if act is not None:
            await act(trials["a"])
        await asyncio.sleep(duration_s)

    run(main, store=store or MemoryStore())


async def fill_inbox(count=300):
    await asyncio.gather(*(trials["a"].dawdle.enqueue() for _ in range(count)))


@pytest.mark.parametrize("has_key", [False, True])
@pytest.mark.parametrize("delay_s", [10, 100])
def test_a_sleeping_job_finds_its_cancellation_in_a_long_inbox(delay_s, has_key):
    async def act(trial):
        job_id = await trial.charge.start("cancelled", delay_s)
        await trial.charge.start("other", delay_s)
        await fill_inbox()
        await (trial.charge.cancel.once("key") if has_key else trial.charge.cancel).enqueue(job_id)

    serve(act)
    assert STEPS == ["other"]


@pytest.mark.parametrize("method", ["queue", "export"])
def test_so_does_one_that_waits_for_a_permit_or_a_slot(method, monkeypatch):
    async def act(trial):
        job = getattr(trial, method)
        await job.start("first")
        job_id = await job.start("cancelled")
        await job.start("last")
        await fill_inbox()
        await job.cancel.enqueue(job_id)

    monkeypatch.setattr(pool, "RUNNING_MAX", 1)
    serve(act)
    assert STEPS == ["first", "last"]


def test_nothing_runs_that_was_cancelled_while_no_worker_ran():
    async def cancel_and_start():
        await trials["a"].charge.start.enqueue("unstarted")
        await fill_inbox(5)
        await trials["a"].charge.cancel.enqueue()
        await asyncio.sleep(200)
        await zc.Supervisor.start([trials])
        await asyncio.sleep(60)
        return [each async for each in trials.jobs()]

    store = MemoryStore()
    serve(lambda trial: trial.charge.start("asleep", 100), store, duration_s=5)
    assert run(cancel_and_start, store=store) == []
    assert STEPS == []


def test_cancelling_all_reaches_delayed_and_read_starts_and_no_other_job():
    async def act(trial):
        await trial.export.start("running")
        await trial.export.start.enqueue.after(100)("other method")
        await trial.charge.start.enqueue.after(100)("delayed")
        await fill_inbox(10)
        await trial.charge.start.enqueue("read")
        await trial.charge.cancel()

    serve(act)
    assert STEPS == ["running", "other method"]


def test_cancelling_a_start_that_the_worker_has_read_repeats_no_step():
    async def act(trial):
        await trial.export.start("running")
        await asyncio.gather(*(trial.dawdle.enqueue() for _ in range(10)), trial.charge.start.enqueue("read"))
        await asyncio.sleep(2)
        [job_id] = [job.id async for _, job in trials.jobs(status="pending") if job.name == "charge"]
        await trial.charge.cancel(job_id)

    serve(act)
    assert STEPS == ["running"]


def test_an_enqueued_cancellation_spares_the_starts_after_it():
    async def act(trial):
        await fill_inbox(10)
        await trial.charge.start.enqueue.after(100)("old")
        await trial.charge.cancel.enqueue()
        await trial.charge.start.enqueue.after(50)("new")
        await trial.charge.start.enqueue("now")

    serve(act)
    assert STEPS == ["now", "new"]


@pytest.mark.parametrize("starts_count", [1, 300])
def test_the_command_cancels_starts_that_the_worker_has_read_and_repeats_no_step(starts_count, monkeypatch):
    async def act(trial):
        writer = current_writer()
        for module in (job_repairs, repair_letters):
            monkeypatch.setattr(module, "now_ms", writer.clock.unix_ms)
        await trial.export.start("running")
        letters = [trial.dawdle.enqueue() for _ in range(10)]
        await asyncio.gather(*letters, *(trial.charge.start.enqueue("read") for _ in range(starts_count)))
        await asyncio.sleep(2)
        options = argparse.Namespace(kind=KIND, key="a", id=None, repair="cancel", value=None, timeout=20, json=False)
        selection = JobSelection(writer.row_store, JobFilter.of(None, "charge", None), options, writer.clock.unix_ms())
        assert await job_repairs.JobRepairs(writer.row_store, options).run(selection) == 0

    serve(act)
    assert STEPS == ["running"]


def test_a_cancellation_that_is_committed_late_is_found_among_letters_that_were_searched(monkeypatch):
    async def act(trial):
        writer = current_writer()
        monkeypatch.setattr(repair_letters, "now_ms", writer.clock.unix_ms)
        await trial.charge.start("other", 2)
        job_id = await trial.charge.start("cancelled", 6)
        letters = repair_letters.RepairLetters(writer.row_store, KIND)
        cancellation = letters.make(Key(KIND, "a"), "cancel", job_id, {})
        await asyncio.sleep(0.1)
        await fill_inbox()
        await until(lambda: STEPS)
        await letters.commit([cancellation])

    serve(act)
    assert STEPS == ["other"]
