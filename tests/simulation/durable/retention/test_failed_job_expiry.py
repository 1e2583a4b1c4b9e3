"""Failed jobs expire with their steps, their count and their index entries: never early, and never once retried."""

import asyncio
import math
from collections.abc import Iterator
from typing import ClassVar

import pytest

import zmqcluster as zc
from tests.simulation.durable.retention.test_expiry import TIMING, YEAR_S, Site
from tests.support.durable.quick_expiry import quick_expiry
from tests.support.layouts import both_layouts
from zmqcluster.durable.cleanup import expiry
from zmqcluster.durable.indexes.maintenance import job_entries_in
from zmqcluster.durable.jobs.outcomes import keep_s_of
from zmqcluster.durable.jobs.record import FAILED
from zmqcluster.durable.state.state_format import JOBS, entry_of
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore

pytestmark = both_layouts

KEY, KEEP_S, LATE_S = Key("expiry.payouts", "x"), 60, 35


class Payout(zc.GenServer, durable=KEY.kind):
    keep_failed_jobs_s = KEEP_S
    sleep_after_s: ClassVar = 2.0
    starts: ClassVar[list[str]] = []

    def init(self) -> None:
        self.starts.append(zc.own_key())

    @zc.job
    async def pay(payout: Payout, note: str) -> str:
        await zc.step("book", asyncio.sleep, 0)
        if zc.current_job().attempt == 1:
            raise ConnectionError
        return note

    @zc.call
    async def work(self, before_s: float, job_id: str = "", after_s: float = 0) -> bool:
        await asyncio.sleep(before_s)
        is_retried = await self.pay.retry(job_id)
        await asyncio.sleep(after_s)
        return is_retried


class BriefPayout(Payout, durable="expiry.brief payouts"):
    forget_after_s = 5


payouts, brief_payouts = zc.Workers(Payout), zc.Workers(BriefPayout)
LONG = "x" * 500  # its rows are not inline


class Bank(zc.Supervisor):
    children = [payouts, brief_payouts]


class IndexWatch(SimulatedStore):
    entries: object = None

    async def save(self, changes):
        for change in changes:
            self.entries = getattr(change, "entries", {}).get(JOBS, self.entries)
        return await super().save(changes)


@pytest.fixture
def site(shards: int | None) -> Iterator[Site]:
    Payout.starts.clear()
    with quick_expiry(10), Site(nodes=2, timing=TIMING, store=IndexWatch(latency_s=0.005)) as site:
        for name in "ab":
            site.start(name, Bank)
        site.run_s(2)
        yield site


def fail(site: Site, note: str = LONG) -> str:
    return site.run_on("a", lambda: payouts["x"].pay.start(note))


def kept(site: Site) -> tuple[int, int]:
    """Return the number of failed jobs, and of the rows of their steps."""
    state, rows = site.store.rows[KEY][1].state, site.rows()
    assert entry_of(state, FAILED) == ({"pay": rows[FAILED]} if rows[FAILED] else None)
    assert site.store.entries == job_entries_in(state)
    assert KEY not in site.store.alarms
    return rows[FAILED], rows[JOBS]


@pytest.mark.parametrize("is_awake", [False, True])
def test_each_failure_is_kept_for_its_own_period(site: Site, is_awake: bool, monkeypatch, caplog) -> None:
    async def work(seconds: int) -> None:
        for _ in range(seconds):
            await (payouts["x"].work(1) if is_awake else asyncio.sleep(1))

    def kept_after(seconds: int) -> tuple[int, int]:
        site.run_on("a", lambda: work(seconds), within_ms=100_000)
        return kept(site)

    monkeypatch.setattr(expiry, "READ_JOBS_MAX", 4)
    monkeypatch.setattr(expiry, "DELETED_ROWS_MAX", 3)
    first, *_ = [fail(site, note) for note in ("inline", *[LONG] * 8)]
    assert kept_after(KEEP_S - 2) == (9, 16)
    fail(site)
    assert kept_after(KEEP_S - 2) == (1, 2)
    assert kept_after(LATE_S) == (0, 0)
    assert sum(f"pay {first}" in line for line in caplog.messages if "can no longer be retried" in line) == 1
    assert len(Payout.starts) == (1 if is_awake else 2)
    with pytest.raises(zc.NoSuchJob):
        site.run_on("a", lambda: payouts["x"].pay.result(first))


def test_neither_a_wrong_clock_nor_downtime_counts(site: Site) -> None:
    job_id = fail(site)
    site.run_s(20)
    for name in "ab":
        site.stop(name)
    site.run_s(YEAR_S)
    for name in "ab":
        site.restart(name)
        site.set_clock(name, YEAR_S)
    site.run_s(KEEP_S - 22)
    assert kept(site) == (1, 2)
    with pytest.raises(zc.JobFailed):  # its outcome has expired
        site.run_on("a", lambda: payouts["x"].pay.result(job_id))
    site.run_s(2 * LATE_S)
    assert kept(site) == (0, 0)


@pytest.mark.parametrize("before_s", [0, LATE_S])
def test_a_job_that_is_retried_as_it_expires_keeps_its_steps(site: Site, before_s: float) -> None:
    """The sweep reads its row during the handler, after the retry or before."""
    job_id, _ = fail(site), fail(site)
    site.run_s(KEEP_S - 2)
    work = payouts["x"].work.within(None)
    assert site.run_on("a", lambda: work(before_s, job_id, LATE_S - before_s), within_ms=60_000)
    assert site.run_on("a", lambda: payouts["x"].pay.result(job_id)) == LONG
    site.run_s(LATE_S)
    assert kept(site) == (0, 0)


def test_it_keeps_a_worker_beyond_forget_after_s(site: Site) -> None:
    site.run_on("a", lambda: brief_payouts["x"].pay.start(LONG))
    site.run_s(KEEP_S - 1)
    assert site.rows()[FAILED] == 1
    key = Key("expiry.brief payouts", "x")
    site.eventually(lambda: site.store.rows[key][1].state is None, 300_000, step_ms=5_000)


def test_the_default_keeps_them_and_another_type_is_refused(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    fail(site)
    site.run_s(20)
    monkeypatch.delattr(Payout, "keep_failed_jobs_s")
    assert keep_s_of(Payout._durable) == math.inf
    site.run_s(KEEP_S + LATE_S)
    assert kept(site) == (1, 2)
    with pytest.raises(zc.ConfigError, match="keep_failed_jobs_s"):
        type("Wrong", (Payout,), {"keep_failed_jobs_s": "30d"}, durable="expiry.wrong payouts")
