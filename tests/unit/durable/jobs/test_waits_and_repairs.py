"""Signals, retries of steps, held jobs, and the repair of failed ones, on one node."""

import asyncio

import pytest

import zmqcluster as zc

BODIES, RAN, ENDED = [], [], []
DOWN = set()


async def effect(name):
    RAN.append((name, zc.step_key()))
    if name in DOWN:
        raise ConnectionError(f"{name} is down")
    return name


class Refund(zc.GenServer, durable="repaired refunds"):
    @zc.job
    async def pay(refund):
        return await BODIES[-1]()

    former_pay = pay

    def handle_job_ended(self, job):
        ENDED.append(job)


refunds = zc.Workers(Refund)


@pytest.fixture
async def pay(node):
    for each in (BODIES, RAN, ENDED, DOWN):
        each.clear()
    await zc.Supervisor.start_link([refunds])
    return refunds["a"].pay


async def begin(pay, body):
    BODIES.append(body)
    job_id = await pay.start()
    await asyncio.sleep(1)
    return job_id


def ran():
    return [name for name, _ in RAN]


@pytest.mark.parametrize("timeout_s", [None, 30, 86_400])
async def test_the_first_signal_ends_a_wait(pay, timeout_s):
    job_id = await begin(pay, lambda: zc.wait("approval", timeout_s=timeout_s))
    assert [(job.name, job.status, job.signals) for job in await pay.list()] == [("pay", "suspended", ("approval",))]
    assert await asyncio.gather(pay.signal("approval", 1), pay.signal("approval", 2)) == [True, False]
    assert await pay.result(job_id) == 1


async def test_an_early_signal_is_kept_and_a_late_one_is_not_taken(pay):
    async def body():
        with pytest.raises(TimeoutError):
            await zc.wait("late", timeout_s=5)
        await zc.sleep("pause", 100)
        return [await zc.wait("early"), await zc.wait("late")]

    job_id = await begin(pay, body)
    await pay.signal.enqueue("early", 1)
    await asyncio.sleep(10)
    assert not await pay.signal("late", 2)
    await asyncio.sleep(100)
    assert await pay.signal("late", 3)
    assert await pay.result(job_id) == [1, 3]


async def test_a_race_of_waits_ends_the_attempt_and_keeps_its_winner(pay):
    async def body():
        tasks = [asyncio.create_task(zc.wait(name)) for name in ("yes", "no")]
        (done,), (pending,) = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        pending.cancel()
        await zc.sleep("later", 100)
        return done.result(), zc.current_job().attempt

    job_id = await begin(pay, body)
    await pay.signal("no", "never")
    await asyncio.sleep(1)
    assert not await pay.signal("yes")
    assert await pay.result(job_id) == ("never", 3)


async def test_a_retry_repeats_only_the_failed_step_with_its_key(pay):
    async def body():
        return [await zc.step(name, effect, name, retries=8) for name in ("hold", "charge")]

    DOWN.add("charge")
    job_id = await begin(pay, body)
    (job,) = await pay.list()
    assert (job.status, job.step, job.tries, job.error) == ("retrying", "charge", 2, "charge is down")
    with pytest.raises(zc.JobFailed):
        await pay.result(job_id)
    await asyncio.sleep(1)
    assert [(job.status, job.step, job.tries) for job in ENDED] == [("failed", "charge", 9)]
    DOWN.clear()
    assert [await pay.retry(job_id), await pay.retry(job_id)] == [True, False]
    assert await pay.result(job_id) == ["hold", "charge"]
    assert (ran(), len(set(RAN))) == (["hold"] + ["charge"] * 10, 2)


async def test_a_retry_after_a_compensation_needs_its_first_step(pay):
    async def body():
        await zc.step("hold", effect, "hold")
        try:
            await zc.step("charge", effect, "charge", retries=3, retry_on=KeyError)
        except ConnectionError:
            await zc.step("release", effect, "release")
            raise

    DOWN.add("charge")
    job_id = await begin(pay, body)
    DOWN.clear()
    with pytest.raises(zc.UsageError, match=r"'release'.*from_step"):
        await pay.retry(job_id)
    await pay.retry(job_id, from_step="hold")
    await pay.result(job_id)
    assert ran() == ["hold", "charge", "release", "hold", "charge"]
    assert (RAN[0] == RAN[3], RAN[1] == RAN[4]) == (False, True)


@pytest.mark.parametrize("repair", ["rollback", "accept"])
async def test_other_arguments_hold_a_job_past_its_except(pay, repair):
    async def body(subject):
        try:
            sent = await zc.step("mail", effect, subject)
        except Exception:
            return await zc.step("undo", effect, "undo")
        await zc.sleep("trial", 100)
        return sent

    job_id = await begin(pay, lambda: body("hello"))
    BODIES.append(lambda: body("welcome"))
    await asyncio.sleep(110)
    assert [job.status for job in await pay.list()] == ["waiting"]
    assert BODIES.pop() if repair == "rollback" else await pay.accept()
    assert (await pay.result(job_id), ran()) == ("hello", ["hello"])


async def test_a_timeout_bounds_each_try(pay):
    job_id = await begin(pay, lambda: zc.step("hang", zc.forever, retries=1, timeout_s=5))
    with pytest.raises(zc.JobFailed, match="'hang' has not ended within 5 s"):
        await pay.result(job_id, timeout_s=10)
    assert [await pay.discard(job_id), await pay.retry(job_id)] == [True, False]
