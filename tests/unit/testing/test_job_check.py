"""``check_jobs`` passes correct jobs, and names the boundary and the difference for typical mistakes."""

import asyncio
import logging
import uuid
from collections.abc import Awaitable, Callable, Iterator
from datetime import datetime
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.testing import check_jobs

pytestmark = both_layouts

DAY_S = 86_400

charges: dict[str, int] = {}  # of a fake payment service, by idempotency key


async def charge(cents: int, key: str | None = None) -> str:
    charges.setdefault(key or zc.step_key(), cents)
    return "receipt"


async def charge_without_key(cents: int) -> str:
    return await charge(cents, f"charge {len(charges)}")


async def pack() -> None:
    await asyncio.sleep(0.01)


class Stock(zc.GenServer, durable="checked stock"):
    taken: zc.Table[int, str]

    @zc.call
    async def take(self, item: str) -> None:
        self.taken[await self.taken.count()] = item


class Order(zc.GenServer, durable="checked orders"):
    job_ids: list[str] = []
    paid_at: datetime | None = None
    events: zc.Log[str]

    @zc.call
    def place(self, job: str) -> str:
        self.job_ids.append(getattr(self, job).start())
        return self.job_ids[-1]

    @zc.call
    def note(self, event: str, count: int = 1) -> None:
        for _ in range(count):
            self.events.append(event)

    @zc.call
    def stamp(self) -> None:
        self.paid_at = zc.now()

    @zc.job
    async def correct(order: Order) -> str:
        await zc.step("reserve", stock["tea"].take, "tin")
        receipt = await zc.step("charge", charge, 500)
        await zc.step("note", order.note, "paid")
        return receipt

    @zc.job
    async def short(order: Order) -> None:
        await zc.step("charge", charge, 500)

    @zc.job
    async def delegates(order: Order) -> None:
        await zc.step("take", stock["tea"].take.enqueue, "tin")
        await zc.step("start", order.place, "short")

    @zc.job
    async def sleeps(order: Order) -> None:
        await zc.sleep("cooling off", 30 * DAY_S)

    @zc.job
    async def notes_between_steps(order: Order) -> None:
        await order.note("paid")
        await zc.step("pack", pack)

    @zc.job
    async def notes_much(order: Order) -> None:
        await order.note("paid", 20)

    @zc.job
    async def takes_outside(order: Order) -> None:
        await stock["tea"].take("tin")

    @zc.job
    async def has_random_argument(order: Order) -> None:
        await zc.step("charge", charge, 500, str(uuid.uuid4()))

    @zc.job
    async def has_no_key(order: Order) -> None:
        await zc.step("charge", charge_without_key, 500)

    @zc.job
    async def stamps(order: Order) -> None:
        await zc.step("pack", pack)
        await zc.step("stamp", order.stamp)

    @zc.job
    async def hangs_when_resumed(order: Order) -> None:
        if zc.current_job().attempt > 1:
            await zc.forever()


orders, stock = zc.Workers(Order), zc.Workers(Stock)


@pytest.fixture(autouse=True)
def quiet(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    with caplog.at_level(logging.CRITICAL, "zmqcluster"):
        yield


def placing(job: str) -> Callable[[], Awaitable[Any]]:
    """The scenario does not wait for its job, and returns the live record of the fake."""

    async def scenario() -> dict[str, int]:
        charges.clear()
        await orders["ada"].place(job)
        return charges

    return scenario


def failure_of(job: str, **options: Any) -> list[str]:
    with pytest.raises(AssertionError) as raised:
        check_jobs(placing(job), orders, stock, **options)
    return str(raised.value).replace("checked ", "").splitlines()


def test_correct_job_runs_once_for_each_boundary_and_returns_the_result() -> None:
    runs: list[None] = []

    async def scenario() -> tuple[str, list[int]]:
        runs.append(charges.clear())
        receipt = await orders["ada"].correct.result(await orders["ada"].place("correct"))
        return receipt, list(charges.values())

    assert check_jobs(scenario, orders, stock) == ("receipt", [500])
    assert len(runs) == 2 + 3 * 2 + 1


def test_ids_and_step_keys_of_a_job_that_starts_after_the_kill_are_no_difference() -> None:
    async def scenario() -> dict[str, int]:
        charges.clear()
        for _ in range(2):
            await orders["ada"].short.result(await orders["ada"].place("short"))
        return charges

    assert list(check_jobs(scenario, orders).values()) == [500, 500]


def test_calls_of_the_scenario_that_meet_the_kill_count_once() -> None:
    async def scenario() -> None:
        await asyncio.gather(orders["ada"].place("short"), orders["bob"].place("short"))
        await orders["ada"].note("after the start")

    check_jobs(scenario, orders)


def test_mail_and_jobs_that_a_job_starts_are_awaited() -> None:
    assert list(check_jobs(placing("delegates"), orders, stock).values()) == [500]


def test_effect_between_steps_counts_twice() -> None:
    assert failure_of("notes_between_steps")[:5] == [
        "a kill after the step 'pack' of orders['ada'].notes_between_steps is saved changes the outcome:",
        "  orders['ada'].events: ['paid', 'paid'] after the kill, ['paid'] without",
        "Code outside of steps runs again when a job resumes. Move its effects, and what may change, into steps.",
        "So do 2 more of 3 kills:",
        "  after orders['ada'].notes_between_steps has ended, and before its outcome is saved",
    ]


def test_table_of_another_worker_is_compared() -> None:
    assert failure_of("takes_outside")[:2] == [
        "a kill after orders['ada'].takes_outside has ended, and before its outcome is saved changes the outcome:",
        "  stock['tea'].taken: {0: 'tin', 1: 'tin'} after the kill, {0: 'tin'} without",
    ]


def test_long_log_is_shown_where_it_differs() -> None:
    assert failure_of("notes_much")[1] == "  orders['ada'].events[20]: 'paid' after the kill, '<absent>' without"


@pytest.mark.always
def test_arguments_of_a_step_differ_at_each_attempt() -> None:
    async def scenario() -> None:
        await orders["ada"].place("has_random_argument")

    with pytest.raises(AssertionError, match=r"a kill after the step 'charge' .* is saved(.|\n)*other arguments"):
        check_jobs(scenario, orders)


def test_outside_effect_without_an_idempotency_key() -> None:
    place, difference, advice = failure_of("has_no_key")
    assert "has run, and before it is saved" in place and "zc.step_key()" in advice
    assert difference.startswith("  the scenario's result: {'charge 0': 500, 'charge 1': 500} after the kill")


@pytest.mark.always
def test_timestamp_differs_unless_it_is_ignored() -> None:
    assert failure_of("stamps")[1].startswith("  orders['ada'].paid_at: ")
    check_jobs(placing("stamps"), orders, ignore=["paid_at"])


def test_job_that_does_not_end_is_named() -> None:
    assert "unfinished: orders['ada'].hangs_when_resumed (running)" in failure_of("hangs_when_resumed", within_s=30)[1]


def test_sleep_of_a_month_is_skipped() -> None:
    async def scenario() -> int:
        await orders["ada"].sleeps.result(await orders["ada"].place("sleeps"))
        return round(zc.now().timestamp() / DAY_S)

    assert check_jobs(scenario, orders) == 30


def test_scenario_acts_during_a_long_sleep() -> None:
    async def scenario() -> None:
        job_id = await orders["ada"].place("sleeps")
        await asyncio.sleep(20 * DAY_S)
        assert [job.status for job in await orders["ada"].sleeps.list()] == ["sleeping"]
        await orders["ada"].sleeps.cancel(job_id)

    check_jobs(scenario, orders)


def test_fake_that_is_not_reset_is_reported_before_any_kill() -> None:
    seen: list[str] = []

    async def scenario() -> list[str]:
        seen.append(await orders["ada"].place("short"))
        return seen

    with pytest.raises(AssertionError, match="two runs without a kill differ"):
        check_jobs(scenario, orders)


def test_scenario_that_raises_or_starts_no_job_fails() -> None:
    async def raises() -> None:
        raise KeyError("of the scenario")

    with pytest.raises(KeyError, match="of the scenario"):
        check_jobs(raises, orders)
    with pytest.raises(AssertionError, match="has started no job"):
        check_jobs(lambda: orders["ada"].note("nothing"), orders)


def test_wrong_use_is_refused() -> None:
    scenario: Any = placing("short")
    for wrong in (
        lambda: check_jobs(scenario(), orders),
        lambda: check_jobs(scenario, Order),
        lambda: check_jobs(scenario, orders, ignore="paid_at"),
        lambda: check_jobs(scenario, orders, within_s=-1),
    ):
        with pytest.raises(zc.ConfigError):
            wrong()


async def test_async_test_is_refused(node: zc.Node) -> None:
    with pytest.raises(zc.UsageError, match="plain `def` test"):
        check_jobs(placing("short"), orders)
