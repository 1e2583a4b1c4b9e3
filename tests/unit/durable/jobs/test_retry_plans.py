"""Which steps a retry runs again, and with which keys."""

import asyncio
from contextlib import suppress

import pytest

import zmqcluster as zc
from tests.unit.durable.jobs import test_waits_and_repairs as base
from tests.unit.durable.jobs.test_waits_and_repairs import BODIES, DOWN, ENDED, RAN, begin, effect, ran, refunds
from zmqcluster.durable.jobs import record
from zmqcluster.durable.jobs.commands import plan_retry
from zmqcluster.durable.jobs.listing import job_rows
from zmqcluster.durable.jobs.outcomes import find_failed
from zmqcluster.durable.jobs.unstarted import REPAIR
from zmqcluster.durable.rows.collection import reader_of
from zmqcluster.durable.state.state_writer import current_writer

pay = base.pay


@pytest.fixture(autouse=True, params=["inline", "rows"])
def storage(request, monkeypatch):
    if request.param == "rows":
        monkeypatch.setattr(record, "INLINE_BYTES_MAX", 0)


async def step(name, work_s=0.0, **options):
    async def run():
        await asyncio.sleep(work_s)
        return await effect(name)

    return await zc.step(name, run, **options)


async def fail(pay, body, *down):
    DOWN.update(down)
    job_id = await begin(pay, body)
    await fails(pay, job_id)
    DOWN.clear()
    return job_id


async def fails(pay, job_id):
    with pytest.raises(zc.JobFailed):
        await pay.result(job_id, timeout_s=1_000)


async def retried(pay, job_id, **options):
    """Return the steps with which the job succeeds."""
    count = len(RAN)
    assert await pay.retry(job_id, **options)
    await pay.result(job_id, timeout_s=1_000)
    return ran()[count:]


async def checkout():
    await step("charge")
    try:
        await step("ship")
    except ConnectionError:
        await step("refund")
        raise


async def in_group(*steps):
    async with asyncio.TaskGroup() as group:
        for each in steps:
            group.create_task(each)


@pytest.mark.parametrize("together", [asyncio.gather, in_group])
async def test_of_parallel_steps_only_the_unfinished_run(pay, together):
    job_id = await fail(pay, lambda: together(step("a", 1), step("b", 2), step("c", 2), step("d", 3)), "b", "c")
    assert await retried(pay, job_id) == ["b", "c", "d"]
    assert len(set(RAN)) == 4


@pytest.mark.parametrize("is_parallel", [False, True])
async def test_from_a_failed_step_no_later_payment_is_repeated(pay, is_parallel):
    """Neither by its own step, nor by the one whose fallback it was."""

    async def pay_bob():
        try:
            await step("bob by card", 1)
        except ConnectionError:
            await step("bob by wire")

    async def body():
        bob = asyncio.create_task(pay_bob()) if is_parallel else None
        try:
            await step("ada")
        except ConnectionError:
            await (bob or pay_bob())
            raise
        await (bob or pay_bob())

    job_id = await fail(pay, body, "ada", "bob by card")
    with pytest.raises(zc.UsageError, match=r"from_step.* name 'ada'"):
        await pay.retry(job_id)
    assert await retried(pay, job_id, from_step="ada") == ["ada"]


@pytest.mark.parametrize(("from_step", "count"), [("ship", 1), ("charge", 8)])
async def test_repeated_retries_refund_each_charge_once(pay, from_step, count):
    job_id = await fail(pay, checkout, "ship")
    DOWN.add("ship")
    for _ in range(7):
        await pay.retry(job_id, from_step=from_step)
        await fails(pay, job_id)
    assert [sum(name == each for each, _ in set(RAN)) for name in ("charge", "refund", "ship")] == [count, count, 1]
    await asyncio.sleep(1)
    assert [len(job.earlier_errors) for job in ENDED] == [0, 1, 2, 3, 4, 5, 5, 5]


async def test_no_step_before_from_step_runs(pay):
    job_id = await fail(pay, checkout, "ship")
    await pay.retry(job_id, from_step="refund")
    await fails(pay, job_id)
    assert ran() == ["charge", "ship", "refund", "refund"]


async def test_a_failed_compensation_is_retried_or_made_needless(pay):
    job_id = await fail(pay, checkout, "ship", "refund")
    await pay.retry(job_id)
    await fails(pay, job_id)
    assert RAN[3:] == [RAN[2]]
    assert await retried(pay, await fail(pay, checkout, "ship", "refund"), from_step="ship") == ["ship"]


async def test_a_step_that_an_asyncio_timeout_has_cancelled_runs_again(pay):
    job_id = await fail(pay, lambda: asyncio.wait_for(step("charge", 9 if DOWN else 0), 5), "charge")
    assert await retried(pay, job_id) == ["charge"]


async def test_the_loser_of_a_race_stays_cancelled(pay):
    async def body():
        with suppress(TimeoutError):
            await asyncio.wait_for(step("card", 9 if DOWN else 0), 5)
            return
        await step("wire")

    assert await retried(pay, await fail(pay, body, "wire")) == ["wire"]


async def test_a_timed_out_wait_begins_again(pay):
    job_id = await fail(pay, lambda: zc.wait("paid", timeout_s=100))
    assert not await pay.signal("paid", 1)
    await pay.retry(job_id)
    await asyncio.sleep(90)
    assert await pay.signal("paid", 2)
    assert await pay.result(job_id) == 2


async def test_a_signal_that_was_taken_after_the_failure_stays(pay):
    async def body():
        (mailed,) = await asyncio.gather(step("mail"), return_exceptions=True)
        await zc.wait("paid")
        if isinstance(mailed, Exception):
            raise mailed

    DOWN.add("mail")
    job_id = await begin(pay, body)
    assert await pay.signal("paid")
    await fails(pay, job_id)
    DOWN.clear()
    assert await retried(pay, job_id) == ["mail"]


async def test_a_late_retry_needs_force_and_replaces_the_outcome(pay, monkeypatch):
    monkeypatch.setattr(base.Refund, "once_window_s", 50, raising=False)
    monkeypatch.setattr("zmqcluster.durable.jobs.outcomes.KEPT_MS", 50_000)
    job_id = await fail(pay, lambda: step("charge"), "charge")
    await asyncio.sleep(60)
    with pytest.raises(zc.UsageError, match="force"):
        await pay.retry(job_id)
    assert await retried(pay, job_id, force=True) == ["charge"]
    assert await pay.result(job_id) == "charge"


async def test_an_accept_does_not_cover_the_steps_of_a_later_retry(pay):
    async def body(amount):
        await zc.step("charge", effect, amount)
        await zc.sleep("pause", 100)
        await step("ship")

    DOWN.add("ship")
    job_id = await begin(pay, lambda: body(1))
    BODIES.append(lambda: body(2))
    await asyncio.sleep(110)
    assert await pay.accept()
    await fails(pay, job_id)
    await pay.retry(job_id, from_step="charge")
    await asyncio.sleep(1)
    BODIES.append(lambda: body(3))
    await asyncio.sleep(110)
    assert [job.status for job in await pay.list()] == ["waiting"]


async def test_bad_and_stale_repairs_change_nothing(pay):
    job_id, repair = await fail(pay, lambda: step("charge"), "charge"), getattr(refunds["a"], REPAIR)
    for options in ({"from_step": ["charge"]}, {"force": "no"}, {"from_step": "chrage"}, {"x": 1}):
        with pytest.raises((zc.ConfigError, zc.UsageError)):
            await repair("retry", job_id, **options)
    with pytest.raises(zc.ConfigError):
        await repair("cancel", None)
    assert [await repair("retry", job_id, attempt=each) for each in (2, 1, 1)] == [False, True, False]


@pytest.mark.parametrize("down", [["ship"], ["card", "ship"]])
async def test_a_from_step_that_was_meant_for_another_failure_charges_nothing(pay, down):
    async def body():
        try:
            await step("card")
        except ConnectionError:
            await step("wire")
        await step("ship")

    job_id = await fail(pay, body, *down)
    (state,) = current_writer().awake()
    job = await find_failed(state, job_id)
    rows = {name: row async for name, row in job_rows(reader_of(state), job_id, job.record)}
    with pytest.raises(zc.UsageError, match="with repeat"):
        plan_retry(job, rows, "card", 0, None, repeat=False)  # as the command does for many jobs
    assert await retried(pay, job_id) == ["ship"]


@pytest.mark.parametrize("is_undone", [False, True])
async def test_a_compensation_for_a_typo_is_noticed_after_the_rollback(pay, is_undone):
    async def body():
        await step("charge")
        try:
            if DOWN:
                raise KeyError("adress")
            await step("ship")
        except Exception as error:
            await step("refund")
            await zc.sleep("pause", 100)
            raise RuntimeError from error

    job_id = await fail(pay, body, "the release")
    with pytest.raises(zc.UsageError, match=r"its own code.* name 'refund'"):
        await pay.retry(job_id)
    steps = await retried(pay, job_id, from_step="charge" if is_undone else "refund")
    assert steps == ["charge"] * is_undone + ["ship"]


async def refund_beside(*others, **options):
    await asyncio.gather(*others, step("refund", 1), **options)


async def refund_as_fallback():
    try:
        raise LookupError("no voucher")
    except LookupError:
        await step("refund")


UNDOING = {
    "gather": lambda: refund_beside(),
    "group": lambda: in_group(step("refund")),
    "wait_for": lambda: asyncio.wait_for(step("refund"), 10),
    "shield": lambda: asyncio.shield(step("refund")),
    "direct": lambda: step("refund"),
    "in an inner except": refund_as_fallback,
    "beside a failure": lambda: refund_beside(step("alert", 2), return_exceptions=True),
    "beside an unfinished step": lambda: refund_beside(step("slow", 9), step("alert", 2)),
    "after a resumption": lambda: refund_beside(zc.sleep("pause", 100)),
}


@pytest.mark.parametrize("around", [lambda job: job, asyncio.gather, in_group], ids=["top", "task", "group"])
@pytest.mark.parametrize("undo", UNDOING)
async def test_a_compensation_for_a_typo_is_noticed_in_any_task(pay, undo, around):
    async def order():
        await step("charge")
        try:
            if DOWN:
                raise KeyError("adress")
            await step("ship")
        except KeyError:
            await UNDOING[undo]()
            raise

    job_id = await fail(pay, lambda: around(order()), "alert")
    with pytest.raises(zc.UsageError, match="has finished 'refund', which"):
        await pay.retry(job_id)
    assert await retried(pay, job_id, from_step="charge") == ["charge", "ship"]


@pytest.mark.parametrize("undo", ["direct", "shield", "after a resumption"])
async def test_a_compensation_is_noticed_in_a_task_that_a_typo_has_cancelled(pay, undo):
    async def label():
        await step("address", 2)
        if DOWN:
            raise KeyError("adress")

    async def order():
        await step("charge")
        try:
            await step("ship", 9)
        except asyncio.CancelledError:
            await UNDOING[undo]()
            raise

    job_id = await fail(pay, lambda: in_group(label(), order()), "the release")
    with pytest.raises(zc.UsageError, match="has finished 'refund', which"):
        await pay.retry(job_id)
    assert await retried(pay, job_id, from_step="charge") == ["charge", "ship"]


async def test_a_compensation_is_noticed_in_a_task_that_a_timeout_has_cancelled_before_a_typo(pay):
    async def label():
        await step("address", 2)
        if DOWN:
            raise KeyError("adress")

    async def order():
        await step("charge")
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                try:
                    await step("ship", 9)
                except asyncio.CancelledError:
                    await step("refund")
                    raise
        await step("notify", 9)

    job_id = await fail(pay, lambda: in_group(label(), order()), "the release")
    with pytest.raises(zc.UsageError, match="has finished 'refund', which"):
        await pay.retry(job_id)


async def test_steps_in_other_tasks_before_a_typo_are_no_compensation(pay):
    async def body():
        try:
            raise ValueError
        except ValueError:
            await asyncio.gather(step("a"), step("b"))
        if DOWN:
            raise KeyError("adress")
        await step("ship")

    assert await retried(pay, await fail(pay, body, "the release")) == ["ship"]


async def test_a_retry_that_fails_does_not_make_a_key_younger(pay, monkeypatch):
    monkeypatch.setattr(base.Refund, "once_window_s", 50, raising=False)
    job_id = await fail(pay, lambda: step("charge"), "charge")
    DOWN.add("charge")
    await asyncio.sleep(30)
    assert await pay.retry(job_id)
    await asyncio.sleep(30)
    with pytest.raises(zc.UsageError, match="force"):
        await pay.retry(job_id)
