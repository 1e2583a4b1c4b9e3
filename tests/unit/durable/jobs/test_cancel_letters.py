"""A stored cancellation stops a job at rest, and a cancellation of starts touches no other job."""

import argparse
import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.running import run, until
from zmqcluster.durable.indexes.job_search import JobFilter
from zmqcluster.durable.jobs import commands, pool
from zmqcluster.durable.server import server_state
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key
from zmqcluster.tools.commands.workers import jobs, repair_letters
from zmqcluster.tools.commands.workers.jobs import JobSelection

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

    @zc.job
    async def limited(trial, name):
        await zc.step("charge", work, name, limit=gate)

    @zc.job
    async def follow(trial, job_id, where):
        result = trials["b"].charge.result
        if where == "step":
            await zc.step("result", result, job_id)
        else:
            await result(job_id, timeout_s=10 if where == "timeout" else None)
        await zc.step("charge", work, "follower")

    @zc.call
    async def debounce(self):
        await asyncio.sleep(0.001)
        self.charge.cancel()

    @zc.call
    async def close(self):
        self.charge.cancel()
        await zc.forget(KIND, "a")

    @zc.call
    def cancel_charges(self, job_id=None):
        self.charge.cancel(job_id)

    @zc.call
    def postpone(self, name):
        self.charge.cancel()
        trials["a"].charge.start.on_commit.after(100)(name)

    @zc.call
    def charge_other(self, name):
        trials["a"].charge.start.on_commit.after(100)(name)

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
        for module in (jobs, repair_letters):
            monkeypatch.setattr(module, "now_ms", writer.clock.unix_ms)
        await trial.export.start("running")
        letters = [trial.dawdle.enqueue() for _ in range(10)]
        await asyncio.gather(*letters, *(trial.charge.start.enqueue("read") for _ in range(starts_count)))
        await asyncio.sleep(2)
        options = argparse.Namespace(kind=KIND, key="a", id=None, repair="cancel", value=None, timeout=20, json=False)
        selection = JobSelection(writer.row_store, JobFilter.of(None, "charge", None), options, writer.clock.unix_ms())
        assert await jobs.JobRepairs(writer.row_store, options).run(selection) == 0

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


@pytest.mark.parametrize("is_enqueued", [False, True])
def test_a_handler_cancels_the_earlier_starts_of_one_method(is_enqueued):
    async def act(trial):
        await trial.export.start("running")
        await trial.export.start.enqueue.after(200)("other method")
        await trial.charge.start.enqueue.after(100)("delayed")
        await fill_inbox(10)
        if is_enqueued:
            await trial.cancel_charges.enqueue()
        else:
            await trial.charge.start.enqueue("read")
            await trial.cancel_charges()
        await trial.charge.start.enqueue.after(100)("later")
        await trial.charge.start.enqueue("now")
        await asyncio.sleep(30)
        assert len([job async for job in trials.jobs(status="delayed")]) == 2

    serve(act)
    assert STEPS == ["running", "now", "later", "other method"]


def test_a_handler_cancels_one_start_by_its_id():
    async def act(trial):
        await trial.charge.start.enqueue.after(100)("cancelled")
        [job_id] = [job.id async for _, job in trials.jobs(status="delayed")]
        await trial.charge.start.enqueue.after(100)("other")
        await trial.cancel_charges(job_id)
        with pytest.raises(zc.JobCancelled):
            await trial.charge.result(job_id, timeout_s=10)

    serve(act)
    assert STEPS == ["other"]


def test_a_handler_replaces_its_own_delayed_start():
    serve(lambda trial: asyncio.gather(*(trial.postpone(name) for name in "abc")))
    assert STEPS == ["c"]


@pytest.mark.parametrize("sweeps_later", [False, True])
def test_a_handlers_cancellation_holds_if_its_node_ends_before_the_sweep(sweeps_later, monkeypatch):
    async def act(trial):
        await trials["b"].charge_other("earlier")
        await trial.cancel_charges()
        await asyncio.sleep(1)
        await trials["b"].charge_other("later")

    store = MemoryStore()
    monkeypatch.setattr(server_state, "sweep_starts", lambda state: None)
    serve(act, store, duration_s=1)
    if sweeps_later:
        monkeypatch.undo()
    serve(store=store)
    assert STEPS == ["later"]


@pytest.mark.parametrize("is_delayed", [False, True])
def test_the_command_cancels_a_start_that_is_new_or_has_just_become_due(is_delayed, monkeypatch):
    async def act(trial):
        writer = current_writer()
        for module in (jobs, repair_letters):
            monkeypatch.setattr(module, "now_ms", writer.clock.unix_ms)
        await trial.export.start("running")
        options = argparse.Namespace(kind=KIND, key="a", id=None, repair="cancel", value=None, timeout=20, json=False)
        selection = JobSelection(writer.row_store, JobFilter.of(None, "charge", None), options, writer.clock.unix_ms())
        if is_delayed:
            letters = [trial.dawdle.enqueue.after(1)() for _ in range(20)]
            await asyncio.gather(*letters, trial.charge.start.enqueue.after(1)("due"))
            await asyncio.sleep(7)
        else:
            await asyncio.gather(trial.dawdle.enqueue(), trial.charge.start.enqueue("new"))
        assert await jobs.JobRepairs(writer.row_store, options).run(selection) == 0

    serve(act)
    assert STEPS == ["running"]


@pytest.mark.parametrize("rest", ["letter", "sleep", "permit of the job", "permit of a step"])
def test_a_cancellation_is_found_after_a_brief_rest(rest, monkeypatch):
    async def act(trial):
        writer = current_writer()
        monkeypatch.setattr(repair_letters, "now_ms", writer.clock.unix_ms)
        await gate.set(running=0)
        await asyncio.sleep(1.2)
        if rest == "letter":
            await asyncio.gather(trial.dawdle.enqueue(), trial.charge.start.enqueue("cancelled"))
            [job_id] = [job.id async for _, job in trials.jobs(status="pending") if job.name == "charge"]
        elif rest == "sleep":
            job_id = await trial.charge.start("cancelled", 0.3)
        elif rest == "permit of the job":
            job_id = await trial.queue.start("cancelled")
        else:
            job_id = await trial.limited.start("cancelled")
        await asyncio.sleep(0.1)
        letters = repair_letters.RepairLetters(writer.row_store, KIND)
        await letters.commit([letters.make(Key(KIND, "a"), "cancel", job_id, {})])  # the worker gets no hint
        await gate.reset()

    serve(act)
    assert STEPS == []


@pytest.mark.parametrize("is_enqueued", [False, True])
def test_the_command_repeats_no_step_of_a_job_that_begins_after_it(is_enqueued, monkeypatch):
    async def act(trial):
        writer = current_writer()
        for module in (jobs, repair_letters):
            monkeypatch.setattr(module, "now_ms", writer.clock.unix_ms)
        letters = [trial.dawdle.enqueue()]
        if is_enqueued:
            letters.append(trial.export.start.enqueue("other"))
        letters.extend(trial.dawdle.enqueue() for _ in range(5))
        await asyncio.gather(*letters, trial.charge.start.enqueue("read"))
        await asyncio.sleep(0.1)
        options = argparse.Namespace(kind=KIND, key="a", id=None, repair="cancel", value=None, timeout=20, json=False)
        selection = JobSelection(writer.row_store, JobFilter.of(None, "charge", None), options, writer.clock.unix_ms())
        assert await jobs.JobRepairs(writer.row_store, options).run(selection) == 0
        if not is_enqueued:
            await trial.export.start("other")

    serve(act)
    assert STEPS == ["other"]


def test_a_backlog_of_cancelling_handlers_shares_its_sweeps_and_cutoffs(monkeypatch):
    cutoff_counts = []
    sweep = commands._sweep_starts

    def counted_sweep(state):
        cutoff_counts.append(len(state.extra_fields["zc.cutoffs"]))
        return sweep(state)

    async def act(trial):
        await trial.charge.start.enqueue.after(100)("first")
        letters = [trial.debounce.enqueue() for _ in range(200)]
        await asyncio.gather(*letters, trial.charge.start.enqueue.after(100)("last"), trial.debounce.enqueue())
        await asyncio.sleep(5)
        assert [job async for job in trials.jobs(status="delayed")] == []

    monkeypatch.setattr(commands, "_sweep_starts", counted_sweep)
    serve(act)
    assert len(cutoff_counts) <= 3
    assert max(cutoff_counts) == 1


@pytest.mark.parametrize("forgets_itself", [False, True])
def test_a_handlers_cancellation_holds_if_the_worker_is_forgotten_at_once(forgets_itself):
    async def act(trial):
        await trial.charge.start("first")
        await trial.export.start.enqueue.after(200)("other method")
        for _ in range(10):
            await trial.charge.start.enqueue.after(100)("cancelled")
        if forgets_itself:
            await trial.close()
        else:
            await trial.cancel_charges()
            await zc.forget(KIND, "a")

    serve(act, MemoryStore(delay_s=0.01))
    assert STEPS == ["first", "other method"]


def test_an_enqueued_cancellation_spares_a_later_delayed_start_of_another_sender():
    async def act(trial):
        await fill_inbox(10)
        await trials["b"].charge_other("earlier")
        await trial.charge.cancel.enqueue()
        await asyncio.sleep(1)
        await trials["b"].charge_other("later")

    serve(act)
    assert STEPS == ["later"]


def test_a_worker_answers_calls_during_a_long_sweep():
    async def act(trial):
        await asyncio.gather(*(trial.charge.start.enqueue.after(100)("cancelled") for _ in range(700)))
        await trial.cancel_charges()
        async with asyncio.timeout(4):
            await trial.dawdle()
        await asyncio.sleep(30)
        assert [job async for job in trials.jobs(status="delayed")] == []

    serve(act, MemoryStore(delay_s=0.01))
    assert STEPS == []


@pytest.mark.parametrize("where", ["step", "body", "timeout"])
def test_a_cancellation_is_found_after_a_wait_for_another_job(where, monkeypatch):
    async def act(trial):
        writer = current_writer()
        monkeypatch.setattr(repair_letters, "now_ms", writer.clock.unix_ms)
        job_id = await trial.follow.start(await trials["b"].charge.start("awaited", 1), where)
        await asyncio.sleep(0.5)
        letters = repair_letters.RepairLetters(writer.row_store, KIND)
        await letters.commit([letters.make(Key(KIND, "a"), "cancel", job_id, {})])  # the worker gets no hint

    serve(act)
    assert STEPS == ["awaited"]
