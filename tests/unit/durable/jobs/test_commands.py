"""Signals and repairs beside crashes, rollbacks and releases, by each route; and ``handle_job_ended``."""

import asyncio
import inspect
from types import SimpleNamespace

import pytest

import zmqcluster as zc
from zmqcluster.durable.jobs import pool
from zmqcluster.durable.jobs.outcomes import TELL_END
from zmqcluster.durable.jobs.signals import EARLY_MAX
from zmqcluster.durable.jobs.unstarted import REPAIR

CODE = SimpleNamespace()  # what the worker runs


class Desk(zc.GenServer, durable="commanded desks"):
    max_delivery_attempts = 3
    ended: list[str] = []

    async def init(self):
        CODE.starts += 1
        if CODE.init:
            await CODE.init.pop()(self)

    @zc.job
    async def approve(desk, timeout_s=None):
        return await zc.wait("yes", timeout_s=timeout_s)

    former_approve = approve

    @zc.job
    async def other(desk):
        return await CODE.job(desk)

    @zc.call
    async def run(self):
        done = CODE.handler(self)
        return await done if inspect.iscoroutine(done) else done

    @zc.call
    def read(self):
        return self.ended

    def handle_job_ended(self, job):
        self.ended.append(job.status)
        if CODE.errors:
            raise CODE.errors.pop()


desks = zc.Workers(Desk)


@pytest.fixture(autouse=True)
def code():
    CODE.starts, CODE.init, CODE.errors = 0, [], []


@pytest.fixture
async def desk(node):
    await zc.Supervisor.start_link([desks])
    return desks["a"]


async def begin(desk, timeout_s=None):
    job_id = await desk.approve.start(timeout_s)
    await asyncio.sleep(1)
    return job_id


async def end_of(desk, job_id):
    try:
        return await desk.approve.result(job_id, timeout_s=500)
    except (zc.JobFailed, zc.JobCancelled) as error:
        return type(error)


async def letters():
    return [each async for each in zc.node().store.letters()]


@pytest.mark.parametrize(("timeout_s", "after_s"), [(None, 0), (5, 4.998), (5, 5), (61, 60.998), (61, 61)])
async def test_the_answer_to_a_signal_says_who_has_won(desk, timeout_s, after_s):
    """It comes in each turn of the event loop as the attempt begins, ends or times out."""
    for turns in range(4 if after_s > 60 else 50):
        job_id = await desk.approve.start(timeout_s)
        await asyncio.sleep(after_s)
        for _ in range(turns):
            await asyncio.sleep(0)
        is_taken = await desk.approve.signal("yes", 7)
        assert await end_of(desk, job_id) == (7 if is_taken else zc.JobFailed)
        assert is_taken or after_s == timeout_s


async def test_a_cancel_in_the_same_commit_ends_the_job(desk):
    job_id = await begin(desk)
    CODE.handler = lambda own: [own.approve.signal("yes"), bool(own.approve.cancel()), own.approve.signal("no")]
    assert (await desk.run(), await end_of(desk, job_id)) == ([True, True, False], zc.JobCancelled)


@pytest.mark.parametrize("is_letter", [False, True])
@pytest.mark.parametrize("timeout_s", [50, None])
async def test_the_signal_of_a_handler_that_raises_is_undone(desk, timeout_s, is_letter):
    job_id = await begin(desk, timeout_s)
    CODE.handler = lambda own: own.approve.signal("yes", "undone") / 0
    await asyncio.gather(desk.run.enqueue() if is_letter else desk.run(), return_exceptions=True)
    await asyncio.sleep(20)
    assert await desk.approve.signal("yes", 7)
    assert await end_of(desk, job_id) == 7


async def test_a_job_that_resumes_sees_no_uncommitted_signal(desk, monkeypatch):
    """It gets its place in the middle of the handler."""
    seen = []

    async def job(_):
        if zc.own_key() == "busy":
            return await zc.step("work", asyncio.sleep, 5)
        await zc.wait("go")
        return seen.append(await zc.wait("yes"))

    async def handler(own):
        own.other.signal("yes", "undone")
        await asyncio.sleep(10)
        raise RuntimeError

    monkeypatch.setattr(pool, "RUNNING_MAX", 1)
    CODE.job, CODE.handler = job, handler
    job_id = await desk.other.start()
    await asyncio.sleep(1)
    await desks["busy"].other.start()
    await desk.other.signal("go")
    with pytest.raises(zc.ServerExited):
        await desk.run.within(20)()
    await asyncio.sleep(1)
    assert await desk.other.signal("yes", 7)
    await desk.other.result(job_id)
    assert seen == [7]


@pytest.mark.parametrize("saves", [False, True])
@pytest.mark.parametrize("timeout_s", [50, None])
async def test_init_signals_a_job_that_has_outlived_a_crash(desk, timeout_s, saves):
    async def init(own):
        assert own.approve.signal("yes", 7)
        if saves:
            await zc.saved()
            await asyncio.sleep(1)

    job_id = await begin(desk, timeout_s)
    CODE.init, CODE.handler = [init], lambda _: 1 / 0
    with pytest.raises(zc.ServerExited):
        await desk.run()
    assert await end_of(desk, job_id) == 7


async def test_a_letter_that_nobody_takes_is_parked_without_a_restart(desk):
    await begin(desk)
    for number in range(EARLY_MAX):
        assert await desk.approve.signal(str(number))
    for name in ("0", "one too many"):
        await desk.approve.signal.enqueue(name)
    await asyncio.sleep(1)
    assert ([each.due_ms for each in await letters()], CODE.starts) == ([None, None], 1)
    assert await desk.approve.signal("yes")


async def send(route, name, *arguments):
    def command(desk=None):
        return getattr((desk or desks["a"]).former_approve, name)

    if route == "once":
        first, second = [await command().once(f"{name} {arguments}")(*arguments) for _ in range(2)]
        assert first == second
    elif route == "enqueue":
        await command().enqueue(*arguments)
    elif route == "on_commit":
        CODE.handler = lambda _: command().on_commit(*arguments) and None
        await desks["b"].run()
    else:
        CODE.job = lambda own: zc.step("send", command(own if route == "own step" else None), *arguments)
        sender = desks["a" if route == "own step" else "b"]
        await sender.other.result(await sender.other.start())
    await asyncio.sleep(1)


@pytest.mark.parametrize("route", ["once", "enqueue", "on_commit", "step", "own step"])
async def test_each_command_by_each_route_and_a_former_name(desk, route):
    await send(route, "start", 10)
    await send(route, "start")
    first, second = await desk.approve.list()
    await send(route, "cancel", second.id)
    assert await end_of(desk, first.id) is zc.JobFailed
    await send(route, "retry", first.id)
    await send(route, "signal", "yes", 7)
    assert (await end_of(desk, first.id), await desk.read(), await letters()) == (7, ["cancelled", "failed"], [])


async def test_a_retried_step_repeats_only_the_call_that_was_refused(desk):
    def book(own):
        if zc.own_key() in closed:
            raise zc.Refusal(ValueError("closed"))
        own.ended.append("booked")

    async def transfer():
        await desks["payer"].run()
        await desks["payee"].run()

    closed, CODE.handler, CODE.job = {"payee"}, book, lambda _: zc.step("transfer", transfer)
    job_id = await desk.other.start()
    await asyncio.sleep(1)
    closed.clear()
    assert await desk.other.retry(job_id)
    await desk.other.result(job_id)
    assert [await desks[key].read() for key in ("payer", "payee")] == [["booked"]] * 2


async def test_jobs_whose_method_is_gone_are_repaired_and_held(desk, monkeypatch):
    failed, waiting, repair = await begin(desk, 0), await begin(desk), getattr(desk, REPAIR)
    with monkeypatch.context() as release:
        release.delattr(Desk, "approve")
        assert await repair("retry", failed)
        assert not await repair("signal", waiting, name="yes", wait=2)
        assert await repair("signal", waiting, name="yes", value=1, wait=1)
        assert await repair("signal", failed, name="yes", value=2)
        assert [job.status for job in await desk.former_approve.list()] == ["waiting"] * 2
    assert [await end_of(desk, each) for each in (waiting, failed)] == [1, 2]


# --- handle_job_ended


async def test_an_end_that_keeps_failing_is_parked_and_delays_no_other(desk):
    CODE.errors = [KeyError()] * 3
    await begin(desk, 0)
    errors, CODE.errors = CODE.errors, []
    await desk.approve.cancel(await desk.approve.start())
    await asyncio.sleep(0.1)
    CODE.errors = errors
    assert await desk.read() == ["cancelled"]
    await asyncio.sleep(30)
    assert ([each.due_ms for each in await letters()], await desk.read()) == ([None], ["cancelled"])


@pytest.mark.parametrize("errors_count", [0, 2])
async def test_a_server_without_workers_is_told_once(node, errors_count):
    CODE.errors = [KeyError()] * errors_count
    await zc.Supervisor.start_link([zc.ChildSpec("desk", Desk, name="alone")])
    await Desk.at("alone").approve.start(1)
    await asyncio.sleep(30)
    assert (await Desk.at("alone").read(), await letters()) == (["failed"], [])


@pytest.mark.parametrize(
    ("name", "function", "warning"),
    [
        ("handle_job_failed", lambda self, job: None, "did you mean handle_job_ended"),
        ("on_job_ended", lambda self, job: None, "did you mean handle_job_ended"),
        ("handle_job_ended", lambda self: None, "with one JobInfo"),
        ("handle_job_ended", zc.cast(lambda self, job: None), "without a decorator"),
    ],
)
async def test_a_handler_that_cannot_be_called_gets_a_warning(node, caplog, name, function, warning):
    async def work(_): ...

    cls = type("Misspelt", (zc.GenServer,), {name: function, "work": zc.job(work)}, durable="misspelt desks")
    await cls.start_link(name="a")
    assert warning in caplog.text
    assert hasattr(cls, TELL_END) == ("JobInfo" in warning), "a release without the handler holds its letters"
