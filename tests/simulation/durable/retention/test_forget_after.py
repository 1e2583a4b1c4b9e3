"""``forget_after_s`` in a simulated cluster: docs/workers/workers.md#retention."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.durable.cleanup.retention import retained_kind
from zmqcluster.durable.state.feature import Feature
from zmqcluster.otp.state_machine import Next, Timeout
from zmqcluster.stores.row_store import Letter
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import SimulatedStore, Simulation

KIND = "expiring carts"
KEY = Key(KIND, "ada")
TIMING = replace(zc.Timing.of(2_000, beats_lost=3, delay_ms=500), tick_ms=1_000, round_trip_ms=2_000)


class Veto(Feature):
    keeps_state = True

    def __init__(self, state: object) -> None: ...


def define(site: Site, period_s: float | None) -> Any:
    class Cart(zc.GenServer, durable=KIND):
        forget_after_s = period_s
        sleep_after_s = site.sleep_after_s
        once_window_s = 100
        total: int = 0
        history: zc.Log[int]

        def init(self) -> None:
            site.starts_count += 1
            self._saved.feature(Veto).keeps_state = site.is_vetoed

        @zc.call
        def add(self, cents: int) -> int:
            self.total += cents
            self.history.append(cents)
            return self.total

        @zc.cast
        def tip(self, cents: int) -> None:
            self.total += cents

        @zc.call
        def read(self) -> int:
            return self.total

        @zc.call(raises=ValueError)
        def refuse(self) -> None:
            raise ValueError("closed")

        @zc.job
        async def wait(cart: Any) -> None:
            await zc.sleep("pause", 100)

        @zc.call
        def plan(self, work: str) -> None:
            if work == "alarm":
                zc.set_alarm("later", 100)
            elif work == "job":
                self.wait.start()
            elif work == "sent letter":
                site.carts["bob"].refuse.on_commit.after(100)()

        def handle_info(self, alarm: zc.Alarm) -> None: ...

        def handle_undelivered(self, undelivered: zc.Undelivered) -> None: ...

    return Cart


class Site:
    def __init__(self, shards: int | None, sleep_after_s: float | None) -> None:
        self.shards, self.sleep_after_s = shards, sleep_after_s
        self.store = SimulatedStore(latency_s=0.005)
        self.cluster = Simulation(nodes=["a", "b"], timing=TIMING, store=self.store)
        self.starts_count, self.is_vetoed = 0, False

    def deploy(self, period_s: float | None, cls: Any = None) -> None:
        self.carts: Any = zc.Workers(cls or define(self, period_s), shards=self.shards)
        self.cart = self.carts[KEY.name]

        class Program(zc.Supervisor):
            children = [self.carts]

        for name in "ab":
            if name in self.cluster.running:
                self.cluster.stop(name)
            self.cluster.start(name, Program)
            self.run(2)

    def begin(self, period_s: float | None = 30) -> None:
        self.deploy(period_s)
        self.ask(lambda: self.cart.add(5))

    def ask(self, call: Any) -> Any:
        return self.cluster.run_on("a", call, within_ms=120_000)

    def run(self, seconds: float) -> None:
        self.cluster.run_ms(seconds * 1000)

    @property
    def is_saved(self) -> bool:
        return self.store.rows[KEY][1].state is not None

    def expect_forgotten(self, after_s: float, within_s: float = 10) -> None:
        self.run(after_s - 0.5)
        assert self.is_saved
        self.cluster.eventually(lambda: not self.is_saved, within_s * 1000, step_ms=500)


@pytest.fixture(params=[(None, None), (4, 1)], ids=["awake", "asleep in shards"])
def site(request) -> Iterator[Site]:
    site = Site(*request.param)
    with site.cluster:
        yield site


@pytest.mark.parametrize("site", [(None, None), (None, 1), (4, None), (4, 1)], indirect=True)
def test_an_unchanged_worker_goes_with_its_rows_and_its_process(site: Site) -> None:
    site.begin()
    site.expect_forgotten(30)
    starts_count = site.starts_count
    site.run(40)
    assert not list(site.store.row_table.lives()) and KEY not in site.store.alarms
    assert site.starts_count == starts_count <= 2
    assert sum(site.cluster.at(name, lambda: retained_kind(KIND).forgotten_count) for name in "ab") == 1
    assert site.ask(site.cart.read) == 0 and not site.is_saved


def test_a_change_renews_the_period_in_its_commit_and_a_read_does_not(site: Site) -> None:
    site.begin()
    revision = site.store.rows[KEY][1].revision
    for _ in range(3):
        site.run(20)
        site.ask(lambda: site.cart.add(1))
    site.run(20)
    assert site.ask(site.cart.read) == 8
    assert site.store.rows[KEY][1].revision == revision + 3
    site.expect_forgotten(10)


@pytest.mark.parametrize("work", ["alarm", "job", "sent letter"])
def test_pending_work_keeps_the_worker(site: Site, work: str) -> None:
    site.begin()
    site.ask(lambda: site.cart.plan(work))
    site.expect_forgotten(130, 20)
    assert not list(site.store.mail_table.letters())


@pytest.mark.parametrize("due_ms", [None, 10**12], ids=["parked", "delayed"])
def test_a_letter_keeps_the_worker_which_is_checked_ever_less_often(site: Site, due_ms: int | None) -> None:
    site.begin(5)
    site.store.mail_table.write(KEY, [], [Letter(KEY, b"1" * 24, Key("other", "x"), due_ms, b"")])
    site.run(200)
    assert site.is_saved and site.store.rows[KEY][1].revision < 12
    site.store.mail_table.write(KEY, [b"1" * 24], [])
    site.expect_forgotten(0.5, 210)


def test_a_reply_is_kept_for_its_window(site: Site) -> None:
    site.begin()
    site.ask(lambda: site.cart.add.once("payment")(1))
    site.expect_forgotten(100)


def test_any_feature_can_keep_the_state(site: Site) -> None:
    site.is_vetoed = True
    site.begin()
    site.run(60)
    assert site.is_saved and site.store.rows[KEY][1].revision <= 3  # each check is a commit


def test_a_state_machine_is_forgotten_after_its_timeout(site: Site) -> None:
    class Door(zc.StateMachine, durable="expiring doors"):
        forget_after_s = 10
        sleep_after_s = site.sleep_after_s

        def initial(self) -> Any:
            return self.closed

        def closed(self, event: object) -> Any:
            return Next(self.opened, Timeout(40))

        def opened(self, event: object) -> Any:
            return Next(self.closed)

        @zc.call
        def push(self) -> None:
            zc.send(zc.self(), "push")

    site.deploy(None, Door)
    site.ask(site.cart.push)
    for seconds, is_saved in ((49, True), (15, False), (20, False)):
        site.run(seconds)
        assert (site.store.rows[Key("expiring doors", "ada")][1].state is not None) == is_saved


# --- deploys and clocks


@pytest.mark.parametrize("before_s", [None, 30, 10**6], ids=["added", "raised", "lowered"])
def test_a_new_setting_begins_a_new_period(site: Site, before_s: float | None) -> None:
    site.begin(before_s)
    site.run(15)
    site.deploy(60)
    site.expect_forgotten(55, 120)
    assert site.starts_count <= 6


def test_removing_the_setting_clears_the_deadline(site: Site) -> None:
    site.begin()
    site.deploy(None)
    site.run(100)
    assert KEY not in site.store.alarms and b"zc.forget" not in site.store.rows[KEY][1].state
    assert site.starts_count <= 3


def test_a_deadline_that_another_writer_has_copied_is_void(site: Site) -> None:
    """A restore, an import and an older program do that."""
    site.begin()
    site.run(25)
    site.ask(lambda: site.store.save([Change(KEY, "other", *site.store.rows[KEY][1], site.store.alarms[KEY])]))
    site.expect_forgotten(30, 25)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("ahead", ["a", "b", "ab"])
def test_a_clock_that_jumps_forward_deletes_nothing_early(site: Site, ahead: str, restarts: bool) -> None:
    site.begin(60)
    for name in ahead:
        site.cluster.set_clock(name, 10**7)
    if restarts:
        site.deploy(60)
    site.expect_forgotten(55, 90)


# --- races


@pytest.mark.parametrize("way", ["call", "cast", "letter"])
@pytest.mark.parametrize("failure", ["lost answer", "late"])
def test_messages_during_the_deletion_reach_the_next_life(site: Site, way: str, failure: Any) -> None:
    site.begin()
    fault = site.store.fail_commit(failure, when=lambda commit: commit.changes[0].state is None, delay_s=1)
    site.run(29)
    site.cluster.eventually(lambda: fault.commit, 10_000, step_ms=2)

    async def send() -> None:
        for _ in range(3):
            if way == "cast":
                site.cart.tip(100)
            else:
                await (site.cart.add if way == "call" else site.cart.add.enqueue)(100)
        await asyncio.sleep(8)

    site.ask(send)
    assert site.ask(site.cart.read) == 300


def test_a_commit_of_another_instance_just_before_the_tombstone_stays(site: Site) -> None:
    def overtake(commit: Any) -> bool:
        return commit.changes[0].state is None and site.store._save(Change(KEY, "rival", *site.store.rows[KEY][1]))

    site.begin()
    fault = site.store.fail_commit("lost answer", when=overtake)
    site.run(45)
    assert fault.commit and site.ask(site.cart.read) == 5


def test_deletions_that_are_due_together_share_their_commits(site: Site) -> None:
    deleted: list[int] = []
    site.store.latency_s = 0
    site.store.on_commit.append(lambda commit: deleted.append(sum(each.state is None for each in commit.changes)))
    site.deploy(5)
    site.ask(lambda: asyncio.gather(*[site.carts[str(number)].add(1) for number in range(40)]))
    site.run(15)
    assert sum(deleted) == 40 and max(deleted) > 1


# --- the setting


@pytest.mark.parametrize("value", [0, -1, True, "5", math.nan, timedelta(days=1)])
def test_a_wrong_setting_is_refused_when_the_class_is_defined(value: Any) -> None:
    with pytest.raises(zc.ConfigError, match="forget_after_s is None or a number of seconds above 0"):

        class Wrong(zc.GenServer, durable="expiring wrongly"):
            forget_after_s = value
            total: int = 0


def test_a_saved_attribute_of_that_name_is_refused() -> None:
    with pytest.raises(zc.ConfigError, match="write it without an annotation"):

        class Own(zc.GenServer, durable="expiring by itself"):
            forget_after_s: float = 5
