"""What a job or a handler does to its own worker."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts

pytestmark = both_layouts


class Trial(zc.GenServer, durable="job_trials"):
    notes: zc.Log[str]

    @zc.call
    def begin(self):
        self.notes.append("personal")
        return self.expire.start()

    @zc.call(raises=zc.UsageError)
    def begin_later(self):
        self.begin.on_commit()

    @zc.call(raises=zc.UsageError)
    async def first_note_of(self, key):
        return (await anext(trials[key].notes.follow()))[1]

    @zc.call
    def begin_watching(self):
        return self.watch.start()

    @zc.job
    async def watch(trial):
        return (await anext(trials[zc.own_key()].notes.follow()))[1]

    @zc.job
    async def expire(trial):
        await zc.sleep("trial period", 5)
        await zc.step("erase", zc.forget, "job_trials", zc.own_key())


trials = zc.Workers(Trial)


async def test_a_job_that_forgets_its_worker_leaves_no_rows(node):
    await zc.Supervisor.start_link([trials])
    await trials["t"].begin()
    assert [life async for life in node.store.lives("job_trials", "t")]
    await asyncio.sleep(10)
    assert [life async for life in node.store.lives("job_trials", "t")] == []


async def test_on_commit_on_self_names_the_remedy(node):
    await zc.Supervisor.start_link([trials])
    with pytest.raises(zc.UsageError, match=r"workers\[zc.own_key\(\)\].<method>.on_commit"):
        await trials["t"].begin_later()


async def test_a_workers_own_log_is_followed_by_its_job_but_not_by_its_handler(node):
    await zc.Supervisor.start_link([trials])
    with pytest.raises(zc.UsageError, match="cannot follow its own"):
        await trials["t"].first_note_of("t")
    job_id = await trials["t"].begin_watching()
    await trials["t"].begin()
    assert await trials["t"].watch.result(job_id) == await trials["other"].first_note_of("t") == "personal"
