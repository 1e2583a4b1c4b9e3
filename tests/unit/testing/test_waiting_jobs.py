"""``check_jobs`` and ``check_faults`` with jobs that wait for signals, are retried, or are held."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.errors import StoreTimeout
from zmqcluster.testing import check_faults, check_jobs
from zmqcluster.testing.fault_check import without_logs
from zmqcluster.testing.workers.job_check import JobRun

WEEK_S = 7 * 86_400

keys: set[str] = set()  # that a fake service has seen
outage: list[bool] = []


async def reserve(padding: str) -> str:
    keys.add(zc.step_key())
    return padding


async def pay() -> None:
    if outage:
        raise ConnectionError("the bank is down")


class Claim(zc.GenServer, durable="checked claims"):
    @zc.job
    async def decide(claim: Claim, timeout_s: float | None) -> Any:
        try:
            verdict = await zc.wait("verdict", timeout_s=timeout_s)
        except TimeoutError:
            return "too late"
        keys.add(verdict)
        return verdict

    @zc.job
    async def settle(claim: Claim, padding: str) -> None:
        await zc.step("reserve", reserve, padding)
        await zc.step("pay", pay, retries=1)

    @zc.job
    async def misfit(claim: Claim) -> None:
        await zc.step("reserve", reserve, str(zc.current_job().attempt))
        await zc.sleep("rest", 100)

    @zc.job
    async def waits_when_resumed(claim: Claim) -> None:
        if zc.current_job().attempt > 1:
            await zc.wait("verdict")


claims = zc.Workers(Claim)
few_faults = partial(check_faults, invariant=lambda: True, seeds=1, kill_at_commits=False)
both_checks = pytest.mark.parametrize("check", [check_jobs, few_faults], ids=["jobs", "faults"])


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    with without_logs():
        yield


def places_of(scenario: Any) -> list[str]:
    boundaries = JobRun(scenario, [claims], (), None, 600).run().jobs.boundaries
    return [each.place.replace("checked claims['ada'].", "") for each in boundaries]


async def signal_after(timeout_s: float | None, sleeps_s: list[float]) -> tuple[bool, str]:
    job_id = await claims["ada"].decide.start(timeout_s)
    for each in sleeps_s:
        await asyncio.sleep(each)
    return await claims["ada"].decide.signal("verdict", "yes"), await claims["ada"].decide.result(job_id)


def test_kills_surround_a_wait_and_its_signal() -> None:
    assert places_of(partial(signal_after, None, [1]))[:4] == [
        "before the wait of decide for 'verdict' is saved",
        "after the wait of decide for 'verdict' is saved",
        "before the signal 'verdict' to decide is saved",
        "after the signal 'verdict' to decide is saved",
    ]


@pytest.mark.parametrize("padding", ["", "x" * 500], ids=["inline", "rows"])
def test_kills_surround_tries_a_retry_and_repeated_steps(padding: str) -> None:
    async def scenario() -> dict[str, None]:
        keys.clear()
        outage.append(True)
        job_id = await claims["ada"].settle.start(padding)
        with suppress(zc.JobFailed):
            await claims["ada"].settle.result(job_id)
        outage.clear()
        assert await claims["ada"].settle.retry(job_id, from_step="reserve")
        await claims["ada"].settle.result(job_id)
        return dict.fromkeys(keys)

    places = places_of(scenario)
    assert "after try 1 of the step 'pay' of settle has run, and before it is saved" in places
    assert {"before the retry of settle is saved", "after the retry of settle is saved"} < set(places)
    assert places.count("after the step 'reserve' of settle is saved") == 2
    assert len(check_jobs(scenario, claims)) == 2


@both_checks
@pytest.mark.parametrize(("timeout_s", "sleeps_s"), [(None, []), (None, [WEEK_S]), (100, [3] * 28), (1000, [49] * 20)])
def test_time_is_not_skipped_past_a_signal(check: Any, timeout_s: float | None, sleeps_s: list[float]) -> None:
    assert check(partial(signal_after, timeout_s, sleeps_s), claims) == (True, "yes")


@both_checks
def test_timeout_of_a_week_is_reached_by_sleeping_polling_or_awaiting(check: Any) -> None:
    async def is_open() -> bool:
        try:
            return bool(await claims["ada"].decide.list())
        except StoreTimeout:  # a fault has lost this query
            return True

    async def scenario(polls: bool) -> Any:
        job_id = await claims["ada"].decide.start(WEEK_S)
        while polls and await is_open():
            await asyncio.sleep(1)
        return await claims["ada"].decide.result(job_id)

    check = partial(check, within_s=150)  # probes of a lossy store must not count as work
    assert check(partial(signal_after, WEEK_S, [WEEK_S + 60]), claims) == (False, "too late")
    assert check(partial(scenario, True), claims) == check(partial(scenario, False), claims) == "too late"


@both_checks
def test_job_may_be_left_waiting_but_a_delayed_signal_is_awaited(check: Any) -> None:
    async def scenario() -> set[str]:
        keys.clear()
        await claims["ada"].decide.start(None)
        await claims["bob"].decide.start(None)
        await claims["bob"].decide.signal.enqueue.after(600)("verdict", "delayed")
        return keys

    assert check(scenario, claims) == {"delayed"}


def test_job_that_only_a_kill_leaves_waiting_is_a_difference() -> None:
    with pytest.raises(AssertionError, match="'suspended' after the kill, 'done' without"):
        check_jobs(lambda: claims["ada"].waits_when_resumed.start(), claims)


@both_checks
def test_signal_that_the_scenario_forgets_is_named(check: Any) -> None:
    async def scenario() -> None:
        await claims["ada"].decide.result(await claims["ada"].decide.start(None))

    with pytest.raises(AssertionError, match=r"decide \(waits for the signal 'verdict'\)"):
        check(scenario, claims, within_s=30)


@both_checks
@pytest.mark.always
def test_held_job_is_named_with_its_problem_unless_it_is_repaired(check: Any) -> None:
    async def scenario(accepts: bool) -> None:
        job_id = await claims["ada"].misfit.start()
        if accepts:
            await asyncio.sleep(180)
            assert await claims["ada"].misfit.accept()
        await claims["ada"].misfit.result(job_id)

    with pytest.raises(AssertionError, match=r"a job is held.*misfit \(its step 'reserve' has finished with other"):
        check(partial(scenario, False), claims)
    check(partial(scenario, True), claims)
