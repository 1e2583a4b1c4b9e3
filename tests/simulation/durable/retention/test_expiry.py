"""Replies and outcomes expire by time: never early, without a start of their worker, and unnoticed by callers."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import ClassVar

import pytest

import zmqcluster as zc
from tests.support.durable.quick_expiry import LAST, quick_expiry
from tests.support.layouts import both_layouts
from zmqcluster.durable.cleanup import row_sweep
from zmqcluster.durable.cleanup.expiry import ExpiryHost
from zmqcluster.durable.cleanup.sweep_clock import SWEEPS
from zmqcluster.durable.jobs.record import ENDED
from zmqcluster.durable.once.replies import GENERATIONS
from zmqcluster.durable.state.state_format import REPLIES, entry_of, noted_entries, with_entries
from zmqcluster.durable.state.state_writer import StartGate
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = both_layouts

KIND, DAY_S, YEAR_S, MANY = "expiry.tills", 60, 365 * 86_400, 5 * LAST
TIMING = replace(zc.Timing.of(500, beats_lost=3, delay_ms=500), tick_ms=250, round_trip_ms=2_000)
ALL, EXPIRED = {REPLIES: MANY, ENDED: 1}, {REPLIES: LAST}
RUNS: Counter[str] = Counter()


@dataclass
class Owner:
    name: str


class Till(zc.GenServer, durable=KIND):
    version = 3
    sleep_after_s: ClassVar = 2.0
    total: int = 0
    owner: Owner | None = None
    by_total = zc.Index("total")

    def init(self) -> None:
        RUNS["init"] += 1

    @zc.call
    async def add(self, work_s: float = 0.0) -> int:
        RUNS["add"] += 1
        self.total += 1
        await asyncio.sleep(work_s)
        return self.total

    @zc.call
    def open(self) -> str:
        self.owner = Owner("ada")
        zc.set_alarm("audit", 10 * YEAR_S)
        return self.count.start()

    @zc.job
    async def count(till: Till) -> int:
        return 7


tills = zc.Workers(Till)


async def find(total: int) -> list[str]:
    return [name async for name, _ in Till.by_total.find(total)]


class Shop(zc.Supervisor):
    children = [tills]


class Site(Simulation):
    def run_s(self, seconds: float) -> None:
        self.run_ms(seconds * 1000)

    def add(self, number: int, name: str = "x") -> int:
        return self.run_on(self.running[0], lambda: tills[name].add.once(str(number))())

    def fill(self, name: str = "x") -> str:
        for number in range(MANY):
            self.add(number, name)
        return self.run_on("a", lambda: tills[name].open())

    def rows(self, name: str = "x") -> Counter[str]:
        table = self.store.row_table
        return Counter(row.collection for each in table.lives() if each[0].name == name for row in table.rows_of(*each))

    def until_expired(self, name: str = "x") -> None:
        self.eventually(lambda: self.rows(name) == EXPIRED, 3_000 * DAY_S, step_ms=1_000)


@pytest.fixture
def site(shards: int | None) -> Iterator[Site]:
    RUNS.clear()
    with quick_expiry(DAY_S), Site(nodes=2, timing=TIMING, store=SimulatedStore(latency_s=0.005)) as site:
        for name in "ab":
            site.start(name, Shop)
        site.run_s(2)
        yield site


def test_a_sleeping_worker_keeps_only_its_last_replies(site: Site) -> None:
    job_id, key = site.fill(), Key(KIND, "x")
    site.run_s(1)
    before, wake_ms = site.store.rows[key][1], site.store.alarms[key]
    site.run_s(DAY_S - 1)
    assert site.rows() == ALL
    site.until_expired()
    site.run_s(1)
    after = site.store.rows[key][1]
    assert (RUNS["init"], after.version, site.store.alarms[key]) == (1, 3, wake_ms)
    assert site.run_on("a", lambda: find(MANY)) == ["x"]
    assert noted_entries(after.state)["owner"] == noted_entries(before.state)["owner"]
    assert [site.add(number) - 1 for number in range(MANY - LAST, MANY)] == list(range(MANY - LAST, MANY))
    with pytest.raises(zc.NoSuchJob):
        site.run_on("a", lambda: tills["x"].count.result(job_id))
    site.run_s(2 * DAY_S)
    assert site.store.rows[key][1] == after, "neither a start nor a later sweep writes it again"
    assert site.add(0) == MANY + 1


def test_the_last_replies_stay_whatever_the_callers_clock(site: Site) -> None:
    site.set_clock("a", YEAR_S)
    site.fill()
    site.set_clock("a", 0)
    site.add(MANY)
    site.until_expired()
    assert site.add(MANY) == MANY + 1


@pytest.mark.parametrize("wrong", ["a", "b", "ab"])
def test_a_clock_that_jumps_expires_nothing(site: Site, wrong: str) -> None:
    site.fill()
    site.run_s(DAY_S / 3)
    for name in wrong:
        site.set_clock(name, YEAR_S)
    site.run_on("a", lambda: tills["x"].open())
    site.run_s(DAY_S * 2 / 3)
    assert site.rows() == ALL | {ENDED: 2}
    site.until_expired()


def test_downtime_expires_nothing(site: Site) -> None:
    """Nodes cannot tell it from a restart with clocks that are ahead."""
    site.fill()
    site.run_s(DAY_S / 3)
    for name in "ab":
        site.stop(name)
    site.run_s(YEAR_S)
    for name in "ab":
        site.restart(name)
    site.run_s(DAY_S / 2)
    assert site.rows() == ALL
    site.until_expired()


def test_short_lived_nodes_continue_the_sweep_and_its_clock(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """No node lives for a window, or for a whole sweep."""
    monkeypatch.setattr(row_sweep, "VISITED_MAX", 2)
    monkeypatch.setattr(row_sweep, "VISIT_PAUSE_S", 8)
    for name in "stuvwxyz":
        site.fill(name)
    for _ in range(10):
        for name in "ab":
            site.crash(name)
        for name in "ab":
            site.restart(name)
        site.run_s(40)
    assert [site.rows(name) for name in "stuvwxyz"] == [EXPIRED] * 8


def test_busy_workers_on_both_nodes_do_not_notice(site: Site) -> None:
    """Each is always in a handler."""
    names = "uvwxyz"

    async def keep_busy(name: str) -> None:
        for _ in range(DAY_S):
            await tills[name].add(1.0)

    async def work() -> None:
        await asyncio.gather(*map(keep_busy, 2 * names))

    for name in names:
        site.fill(name)
    site.run_on("a", work, within_ms=3_000 * DAY_S)
    assert len({pid.node for pid in site.pids_by_id(Till, lambda _: "")[""]}) == 2
    assert [site.rows(name) for name in names] == [EXPIRED] * len(names)
    assert dict(RUNS) == {"init": len(names), "add": len(names) * (MANY + 2 * DAY_S)}


@pytest.mark.parametrize("has_holds", [True, False])
def test_a_call_that_meets_an_edit_runs_once(site: Site, monkeypatch: pytest.MonkeyPatch, has_holds: bool) -> None:
    """Without the holds, handlers run twice, and each call still counts once."""
    hold, called, totals = ExpiryHost.hold, set(), []

    async def call(name: str) -> None:
        totals.append(await tills[name].add(0.1))

    def hold_and_call(host, hold_id, kind, names, time):
        for name in sorted(set(names) - called):
            called.add(name)
            zc.spawn(call, name)
        return hold(host, hold_id, kind, names, time)

    for name in "uvwxyz":
        site.fill(name)
    site.run_s(DAY_S / 2)
    monkeypatch.setattr(ExpiryHost, "hold", hold_and_call)
    if not has_holds:
        monkeypatch.setattr(StartGate, "hold", lambda *_: None)
    for name in "uvwxyz":
        site.until_expired(name)
    assert totals == [MANY + 1] * 6
    assert (RUNS["add"] == 6 * (MANY + 1)) == has_holds


@pytest.mark.parametrize("failure", ["kill before", "kill after", "lost answer", "late"])
def test_an_edit_that_fails_loses_no_change(site: Site, failure: str) -> None:
    def is_edit(commit) -> bool:
        edits.extend(each for each in commit.changes if each.writer.startswith("expiry") and each.rows.written)
        return bool(edits)

    edits = []
    site.fill()
    site.store.fail_commit(failure, when=is_edit, delay_s=0 if "kill" in failure else 3)
    site.eventually(lambda: edits, 2_000 * DAY_S)
    assert site.run_on(site.running[0], lambda: tills["x"].add.within(30)(), 30_000) == MANY + 1
    for name in "ab":
        if site.full_name(name) not in map(site.full_name, site.running):
            site.restart(name)
    site.until_expired()
    assert (site.add(MANY - LAST), site.add(MANY)) == (MANY - LAST + 1, MANY + 2)


def test_nothing_is_edited_during_a_partition(site: Site) -> None:
    site.fill()
    site.cut({"a"}, {"b"})
    site.run_s(2 * DAY_S)
    assert site.rows() == ALL
    site.heal()
    site.until_expired()


def test_a_longer_window_on_another_node_is_respected(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.fill()
    with monkeypatch.context() as deploy:
        deploy.setattr("zmqcluster.durable.cleanup.expiry.window_s_of", lambda _: YEAR_S)
        for module in ("expiry", "row_sweep"):  # the sweep itself keeps the short window
            deploy.setattr(f"zmqcluster.durable.cleanup.{module}.window_s_of_kind", lambda _: DAY_S)
        site.run_s(2 * DAY_S)
    assert site.rows()[REPLIES] == MANY
    site.until_expired()


def test_a_mark_of_another_clock_begins_again(site: Site) -> None:
    """As after an import into an older store."""
    site.fill()
    site.run_s(DAY_S / 2)
    rewrite(site, Key(SWEEPS, KIND), clock=1, running_ms=YEAR_S * 1000)
    site.run_s(DAY_S)
    assert site.rows() == ALL
    site.until_expired()
    assert entry_of(site.store.rows[Key(SWEEPS, KIND)][1].state, "clock") == 1


def test_a_damaged_state_does_not_stop_the_sweep(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    site.fill("damaged")
    site.fill()
    site.run_s(DAY_S / 2)
    rewrite(site, Key(KIND, "damaged"), **{GENERATIONS: 5})
    site.until_expired()
    assert "'damaged' keeps its expired rows" in caplog.text


def rewrite(site: Site, key: Key, **entries: object) -> None:
    saved = site.store.rows[key][1]
    site.store.rows[key] = "test", saved._replace(revision=saved.revision + 1, state=with_entries(saved.state, entries))
