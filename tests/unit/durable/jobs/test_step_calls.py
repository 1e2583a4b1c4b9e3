"""Calls of a job that meet overload, a stored reply or a deferred one, or lack their await."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.mail import enqueuer
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers import send_queue

pytestmark = both_layouts

BODIES = []


class Till(zc.GenServer, durable="step_call_tills"):
    roll_back_refusals = False
    count: int = 0

    @zc.call
    def add(self):
        self.count += 1
        return self.count

    @zc.call(read_only=True)
    def read(self):
        return self.count

    @zc.call
    def fill(self):
        self.count += 1
        return bytes(9 * 2**20)  # more than a server holds for its commit

    @zc.call
    def pass_on(self):
        self.count += 1
        raise zc.Refusal(zc.Overloaded("another server", None, 1, "it is slow"))

    @zc.call
    def defer(self):
        self.count += 1
        zc.spawn(reply_later, zc.caller())
        return zc.NoReply()

    @zc.call
    def close(self):
        self.count += 1
        return zc.Stop(reply="closed")

    @zc.cast
    def poke(self):
        self.count += 1
        return zc.NoReply()

    @zc.job
    async def work(till):
        return await BODIES[-1](till)

    @zc.job
    async def child(till):
        return "done"

    @zc.job
    async def approve(till):
        return await zc.wait("approval", timeout_s=30)


tills = zc.Workers(Till)
own_and_other = pytest.mark.parametrize("key", ["own", "other"])


async def reply_later(caller):
    await asyncio.sleep(1)
    zc.reply(caller, "later")


@pytest.fixture
async def run(node):
    async def run(body):
        BODIES[:] = [body]
        return await tills["own"].work.result(await tills["own"].work.start(), timeout_s=600)

    await zc.Supervisor.start_link([tills])
    return run


def retried(key, send, replies):
    """Return a job whose step sends a message in each of three tries."""

    async def function(till):
        replies.append(await send(till if key == "own" else tills[key]))
        assert zc.current_job().retry == 2

    return lambda till: zc.step("send", function, till, retries=2)


async def test_a_call_waits_out_overload_unless_it_has_a_timeout(run, monkeypatch):
    async def body(_):
        monkeypatch.setattr(send_queue, "CALLS_BYTES_MAX", -1)
        monkeypatch.setattr(type(current_writer()), "problem", lambda _: "it is down")
        asyncio.get_running_loop().call_later(30, setattr, send_queue, "CALLS_BYTES_MAX", 10**6)
        with pytest.raises(zc.Overloaded):
            await zc.step("hurried", tills["other"].add.within(1))
        return await zc.step("patient", tills["other"].add)

    assert await run(body) == 1


async def test_a_call_waits_out_an_outage_with_a_backlog(run, node, monkeypatch):
    async def refuse(*_, **__):
        raise OSError("the store is down")

    async def add_during_outage():
        till = tills["other"]
        await till.add()
        with monkeypatch.context() as patch:
            patch.setattr(type(node.store), "save", refuse)
            filled = asyncio.create_task(Till.at(tills.names.via("other").whereis()).fill.within(None)())
            await asyncio.sleep(10)
            with pytest.raises(zc.Overloaded):
                await till.add.within(5)()
            added = asyncio.create_task(till.add())
            await asyncio.sleep(20)
        await filled
        return await added

    assert await run(lambda _: zc.step("add", add_during_outage)) == 3


async def test_enqueue_waits_out_overload_unless_it_has_a_timeout(run, monkeypatch):
    async def body(_):
        monkeypatch.setattr(enqueuer, "WAITING_BYTES_MAX", -1)
        asyncio.get_running_loop().call_later(30, setattr, enqueuer, "WAITING_BYTES_MAX", 10**6)
        with pytest.raises(zc.Overloaded):
            await zc.step("hurried", tills["other"].add.enqueue.within(1))
        await zc.step("patient", tills["other"].add.enqueue)

    await run(body)
    await asyncio.sleep(10)
    assert await tills["other"].read() == 1


async def test_overload_that_a_handler_passes_on_is_not_waited_out(run):
    with pytest.raises(zc.JobFailed, match="another server"):
        await run(lambda _: zc.step("call", tills["other"].pass_on))
    assert await tills["other"].read() == 1


@own_and_other
async def test_a_retry_that_gets_a_stored_reply_is_logged_once(run, key, caplog):
    await run(retried(key, lambda till: till.add(), replies := []))
    assert (replies, caplog.text.count("got the stored answer")) == ([1, 1, 1], 1)


@own_and_other
async def test_a_deferred_reply_arrives_and_its_call_never_runs_twice(run, key):
    with pytest.raises(zc.JobFailed, match=r"UsageError.*has deferred its reply"):
        await run(retried(key, lambda till: till.defer(), replies := []))
    assert (replies, await tills[key].read()) == (["later"], 1)


async def test_the_reply_of_a_stop_is_stored(run):
    await run(retried("other", lambda till: till.close(), replies := []))
    assert (replies, await tills["other"].read()) == (["closed"] * 3, 1)


@own_and_other
async def test_a_cast_that_returns_an_action_counts_once(run, key):
    await run(retried(key, lambda till: till.poke.enqueue(), []))
    await asyncio.sleep(10)
    assert await tills[key].read() == 1


async def drops(till):
    till.child.start.once("key")()


async def asks(till):
    return "taken" if till.child.signal("paid") else "refund"


async def keeps(till):
    job_id = till.child.start()
    await till.child.cancel()
    return str(job_id)


@pytest.mark.parametrize("body", [drops, asks, keeps, lambda _: drops(tills["other"])])
async def test_a_command_without_await_fails_the_job(run, body):
    with pytest.raises(zc.JobFailed, match=r"UsageError.*child.*not awaited"):
        await run(body)


async def test_commands_run_as_steps_and_in_tasks(run):
    async def body(till):
        ids = await asyncio.gather(zc.step("start", till.child.start), till.child.start(), till.child.start())
        return [await till.child.result(each) for each in ids]

    assert await run(body) == ["done"] * 3


async def test_a_command_may_be_mapped_or_left_to_a_task(run):
    async def body(till):
        cancel, calls = tills["other"].approve.cancel, []
        ids = [await tills["other"].approve.start() for _ in range(3)]
        await zc.step(cancel.__name__, cancel, ids[0])
        calls.extend(map(cancel, ids[1:2]))
        await asyncio.gather(*calls)
        calls.append(asyncio.create_task(asyncio.wait_for(cancel(ids[2]), 5)))

    await run(body)
    await asyncio.sleep(1)
    assert await tills["other"].approve.list() == []


@own_and_other
async def test_the_retry_of_a_child_changes_no_branch_of_its_parent(run, key):
    branches = []

    async def body(till):
        child = (till if key == "own" else tills[key]).approve
        job_id = await zc.step("start", child.start)
        try:
            branches.append(await child.result(job_id, timeout_s=100 + zc.current_job().attempt))
        except zc.JobFailed as error:
            branches.append(error.error_type)
        await zc.step("retry", child.retry, job_id)
        await zc.step("signal", child.signal, "approval", "approved")
        await zc.sleep("end the attempt", 120)
        return await child.result(job_id)

    assert await run(body) == "approved"
    assert branches == ["TimeoutError"] * 2


async def test_a_retried_parent_asks_its_retried_child_again(run):
    async def body(till):
        return await child.result(child_id)

    child, parent = tills["other"].approve, tills["own"].work
    child_id = await child.start()
    with pytest.raises(zc.JobFailed, match="TimeoutError") as failed:
        await run(body)
    assert await child.retry(child_id) and await child.signal("approval", "approved")
    assert await parent.retry(failed.value.job_id)
    assert await parent.result(failed.value.job_id) == "approved"
