"""Jobs whose start is still a letter: reading them, and cancelling them."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.running import run
from zmqcluster.durable.jobs.unstarted import Unstarted, cancel_unstarted, unstarted_work
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.memory import MemoryStore

KIND = "unstarted hooks"
HOUR_S = 3_600
SENT = []
gate = zc.Limit("unstarted-gate", running=1)


class Hook(zc.GenServer, durable=KIND):
    max_delivery_attempts = 1

    ends: list[str] = []

    @zc.job
    async def send(hook, text):
        SENT.append(text)
        return await zc.step("post", asyncio.sleep, 60, text)

    @zc.job(limit=gate)
    async def queue(hook, text):
        SENT.append(text)
        await zc.step("post", asyncio.sleep, 60)

    @zc.call
    def send_twice(self):
        self.send.start("one")
        self.send.start("two")

    @zc.call
    def read_ends(self):
        return self.ends

    def handle_job_ended(self, job):
        self.ends.append(job.status)

    @zc.call
    def explode(self):
        raise ValueError("no")


hooks = zc.Workers(Hook)


@pytest.fixture(autouse=True)
def nothing_is_sent():
    SENT.clear()


def serve(work, store=None):
    async def main():
        await zc.Supervisor.start([gate, hooks])
        return await work()

    return run(main, store=store or MemoryStore())


async def read(name=None):
    return [work async for work in unstarted_work(zc.node().store, KIND, wall_clock().unix_ms(), name)]


def test_each_letter_is_read_with_its_status_and_its_reason(monkeypatch):
    store = MemoryStore()

    async def enqueue():
        await hooks["a"].send.start.enqueue("first")
        await hooks["a"].send.start.enqueue("second")
        await hooks["b"].send.start.enqueue.after(HOUR_S)("later")
        await hooks["c"].explode.enqueue()
        return await read(), wall_clock().unix_ms()

    found, now_ms = run(enqueue, store=store)
    assert [(work.key.name, work.job_name, work.status) for work in found] == [
        ("a", "send", "pending"), ("a", "send", "pending"), ("b", "send", "delayed"), ("c", "", "pending"),
    ]
    assert abs(found[2].due_ms - now_ms - HOUR_S * 1000) < 1000
    assert len({work.job_id for work in found}) == 4

    async def look():
        await zc.Supervisor.start([hooks])
        await asyncio.sleep(20)
        return await read(), await read("b")

    monkeypatch.delattr(Hook, "send.start")
    (first, second, _, parked), of_one = run(look, store=store)
    assert (first.status, second.status, parked.status) == ("waiting", "waiting", "parked")
    assert "NoSuchMethod" in first.problem and "behind" in second.problem and "ValueError" in parked.problem
    assert [work.key.name for work in of_one] == ["b"]


def test_one_id_names_a_job_from_its_enqueue_to_its_result():
    async def work():
        await hooks["a"].send.start.enqueue.after(100)("later")
        [(key, job)] = [each async for each in hooks.jobs()]
        assert (key, job.name, job.status, job.attempt) == ("a", "send", "delayed", 0)
        assert [each async for each in hooks.jobs(status="pending")] == []
        assert await hooks["a"].send.result(job.id) == "later"
        with pytest.raises(zc.NoSuchJob):
            await hooks["a"].send.result(job.id[:-3] + "xyz")

        await hooks["b"].send_twice.enqueue()
        await asyncio.sleep(10)
        assert len({job.id for job in await hooks["b"].send.list()}) == 2

    serve(work)


def test_cancel_by_id_reaches_a_delayed_start_and_its_waiter():
    async def work():
        start = hooks["a"].send.start.enqueue.once("delivery 7")
        await start.after(HOUR_S)("never")
        [job] = [job async for _, job in hooks.jobs(status="delayed")]
        waiter = asyncio.ensure_future(hooks["a"].send.result(job.id))
        await hooks["a"].queue.cancel(job.id)  # that of another method
        await asyncio.sleep(100)
        assert not waiter.done()

        await hooks["a"].send.cancel(job.id)
        with pytest.raises(zc.JobCancelled):
            await asyncio.wait_for(waiter, 1)
        await start("never")  # its key is used up, as if the job had started
        await asyncio.sleep(2 * HOUR_S)
        assert (SENT, await read(), await hooks["a"].read_ends()) == ([], [], ["cancelled"])

    serve(work)


def test_a_start_that_is_cancelled_while_its_worker_takes_it_runs_or_is_cancelled_but_not_both():
    async def race(delay_s):
        store = zc.node().store
        key = f"after {delay_s}"
        await hooks[key].read_ends()
        await hooks[key].queue.start.enqueue(key)
        letter = next(each for each in store.mail_table.letters() if each.to.name == key)
        job_id = Unstarted.of(letter, 0).job_id
        await asyncio.sleep(delay_s)
        is_in_time = await cancel_unstarted(store, letter, "queue", wall_clock().unix_ms())
        if is_in_time:
            with pytest.raises(zc.JobCancelled):
                await hooks[key].queue.result(job_id)
        else:
            await hooks[key].queue.result(job_id)
        await asyncio.sleep(30)
        assert (key in SENT) != is_in_time
        return is_in_time

    async def work():
        found = {await race(step * 0.004) for step in range(12)}
        status = await gate.status()
        assert (found, status.holders, status.backlog) == ({True, False}, 0, 0)

    serve(work, MemoryStore(delay_s=0.01))


async def cancel_first(key):
    work, *_ = await read(key)
    assert await cancel_unstarted(zc.node().store, work.letter, "send", wall_clock().unix_ms())
    return work.job_id


def test_a_repeated_enqueue_does_not_overtake_the_cancellation_of_the_first():
    async def main():
        await asyncio.sleep(1)  # the clock begins at 0, and no letter sorts before that
        for _ in range(2):
            await hooks["a"].send.start.enqueue.once("delivery 7")("never")
        await asyncio.sleep(10)
        await cancel_first("a")
        await zc.Supervisor.start([hooks])
        await asyncio.sleep(100)
        assert (SENT, await read(), await hooks["a"].read_ends()) == ([], [], ["cancelled"])

    run(main, store=MemoryStore())


def test_a_cancelled_start_whose_key_is_used_up_ends_no_job():
    """``handle_job_ended`` might refund an order whose job is done."""

    async def work():
        start = hooks["a"].send.start.enqueue.once("delivery 7")
        await start("sent")
        await start.after(HOUR_S)("sent")
        await asyncio.sleep(100)
        job_id = await cancel_first("a")
        await asyncio.sleep(100)
        assert (SENT, await read(), await hooks["a"].read_ends()) == (["sent"], [], [])
        with pytest.raises(zc.JobCancelled):
            await hooks["a"].send.result(job_id)

    serve(work)


def test_a_start_is_cancelled_after_its_class_has_lost_all_jobs():
    def release(has_job):
        class Mailer(zc.GenServer, durable="unstarted mailers"):
            sent_count: int = 0

            if has_job:

                @zc.job
                async def send(mailer):
                    pass

        return zc.Workers(Mailer)

    async def main():
        await zc.Supervisor.start([release(has_job=False)])
        await asyncio.sleep(20)
        [letter] = store.mail_table.letters()
        assert Unstarted.of(letter, 0).status == "waiting"
        assert await cancel_unstarted(store, letter, "send", wall_clock().unix_ms())
        await asyncio.sleep(100)
        assert store.mail_table.letters() == []

    store = MemoryStore()
    run(lambda: release(has_job=True)["a"].send.start.enqueue(), store=store)
    run(main, store=store)


def test_the_sender_of_a_start_does_not_call_the_function_in_limit():
    """It may query a database, and so break the transaction of the sender."""
    asked = []

    class Export(zc.GenServer, durable="unstarted exports"):
        @zc.job(limit=lambda tenant: asked.append(tenant) or gate(group=tenant))
        async def write(export, tenant):
            pass

    run(lambda: zc.Workers(Export)["a"].write.start.enqueue("acme"), store=MemoryStore())
    assert asked == []


@pytest.mark.parametrize("first_delay_s", [1, 100], ids=["running", "delayed"])
def test_cancelling_a_duplicate_start_spares_the_first(first_delay_s):
    async def work():
        await asyncio.sleep(1)
        start = hooks["a"].send.start.enqueue.once("delivery 7")
        await start.after(first_delay_s)("first")
        await start.after(HOUR_S)("second")
        first, second = await read()
        await asyncio.sleep(10)
        await hooks["a"].send.cancel(second.job_id)
        with pytest.raises(zc.JobCancelled):
            await hooks["a"].send.result(second.job_id)
        assert await hooks["a"].send.result(first.job_id) == "first"
        assert (SENT, await read(), await hooks["a"].read_ends()) == (["first"], [], [])

    serve(work)


@pytest.mark.parametrize("by_id", [False, True])
@pytest.mark.parametrize("is_answer_lost", [False, True])
def test_cancel_outlasts_a_failed_request_of_the_store(by_id, is_answer_lost):
    class FailingOnce(MemoryStore):
        has_failed = False

        async def replace_letter(self, *arguments):
            if self.has_failed:
                return await super().replace_letter(*arguments)
            self.has_failed = True
            if is_answer_lost:
                await super().replace_letter(*arguments)
            raise OSError("the connection was lost")

    async def work():
        await hooks["a"].send.start.enqueue.after(100)("later")
        [start] = await read()
        await hooks["a"].send.cancel(start.job_id if by_id else None)
        await asyncio.sleep(200)
        return await hooks["a"].read_ends()

    store = FailingOnce()
    assert serve(work, store) == ["cancelled"]
    assert store.has_failed and SENT == []
