"""The events of a worker's life. Each is a function that asserts that it has happened while the work was pending.

``life.home`` is the host on which the worker begins, and ``life.other`` is the second one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import pairwise
from unittest.mock import patch

import pytest

import zmqcluster as zc
from tests.life_events.life import CLIENT, HOSTS, KEY, LATE_S, WORK_S, Life
from tests.life_events.owned.expiring_replies import add_replies, count_replies
from tests.life_events.promises import Fate
from tests.life_events.row import Release
from tests.support.durable.quick_expiry import LAST, quick_expiry

Event = Callable[[Life], None]
EVENTS: dict[Event, Fate] = {}

DETECTION_S = 3.0  # until a silent node is down, and its workers are placed again
BACKOFF_S_MAX = 300.0


def event(fate: Fate) -> Callable[[Event], Event]:
    def register(function: Event) -> Event:
        EVENTS[function] = fate
        return function

    return register


# --- kill -9


@event(Fate.LOST)
def kill(life: Life) -> None:
    life.begin()
    life.until_due_in(5)
    assert life.instances() == [life.home]
    life.cluster.crash(life.home)


@event(Fate.LOST)
def kill_of_all_hosts(life: Life) -> None:
    life.begin()
    life.until_due_in(5)
    for host in HOSTS:
        life.cluster.crash(host)
    assert not life.instances()
    life.start(*HOSTS)


@event(Fate.LOST_IN_HANDLER)
def kill_in_handler(life: Life) -> None:
    life.begin()
    life.until_in_handler()
    life.cluster.crash(life.home)


@event(Fate.LOST_IN_COMMIT)
def kill_in_commit(life: Life) -> None:
    lost_answer(life)
    life.cluster.crash(life.home)


# --- a frozen node


@event(Fate.LOST)
def freeze(life: Life) -> None:
    """The node resumes with an overdue timer for work that its successor has done."""
    life.begin()
    life.until_due_in(5)
    freeze_until_replaced(life)


@event(Fate.LOST_IN_HANDLER)
def freeze_in_handler(life: Life) -> None:
    life.begin()
    life.until_in_handler()
    freeze_until_replaced(life)


def freeze_until_replaced(life: Life) -> None:
    life.cluster.stall(life.home)
    life.run(DETECTION_S + LATE_S + WORK_S + 3)
    life.ask(life.worker.touch)
    assert life.instances() == list(HOSTS)
    life.cluster.resume(life.home)


# --- a partition in which both sides reach the store


@event(Fate.DOUBLED)
def partition(life: Life) -> None:
    life.begin()
    life.until_due_in(DETECTION_S + 1)
    split(life)
    life.run(20)
    life.cluster.heal()


@event(Fate.DOUBLED_IN_HANDLER)
def partition_in_handler(life: Life) -> None:
    life.begin()
    life.until_in_handler()
    split(life)
    life.run(20)
    life.cluster.heal()


@event(Fate.DOUBLED)
def long_partition(life: Life) -> None:
    """The handler outlasts several checks for staleness, so the instances could interrupt each other without end."""
    life.begin(work_s=20)
    life.until_due_in(DETECTION_S + 1)
    split(life)
    life.run(90)
    life.cluster.heal()


@event(Fate.CONTESTED)
def partition_with_calls_on_both_sides(life: Life) -> None:
    async def keep_touching() -> None:
        while life.left_s > -30:
            with suppress(zc.ClusterError):
                await life.worker.touch()
            await asyncio.sleep(2)

    life.begin()
    life.until_due_in(DETECTION_S + 1)
    split(life)
    for host in HOSTS:
        life.cluster.spawn(host, keep_touching)
        life.run(1)
    life.run(40)
    assert life.Owner.starts.count(KEY) >= 8, "the instances have not superseded each other"
    life.cluster.heal()
    life.until_nothing_is_stored(BACKOFF_S_MAX)


def split(life: Life) -> None:
    """Cut off the worker's node, and start a second instance on the side of the client."""
    life.cluster.cut([life.home], [life.other, CLIENT])
    life.run(DETECTION_S)
    life.cluster.spawn(life.other, life.worker.touch.within(None))
    life.until(lambda: life.instances() == list(HOSTS), 0.5)


# --- a graceful shutdown


@event(Fate.STOPPED)
def stop(life: Life) -> None:
    life.begin()
    life.until_due_in(5)
    assert life.instances() == [life.home]
    life.cluster.stop(life.home)
    assert not life.runs


@event(Fate.STOPPED_IN_HANDLER)
def stop_in_handler(life: Life) -> None:
    life.begin()
    life.until_in_handler()
    life.cluster.stop(life.home)


# --- faults of the store


@event(Fate.UNHARMED)
def lost_answer(life: Life) -> None:
    """The store commits the handler's change. This returns before the node has asked again."""
    life.begin()
    life.until_in_handler()
    fault = life.store.fail_commit("lost answer", when=lambda _: life.runs[0].is_over, delay_s=0.2)
    life.until(lambda: fault.commit, WORK_S + 0.1)
    assert [change.key for change in fault.commit.changes] == [(life.row.kind, KEY)]
    assert fault.commit.accepted == [True]


@event(Fate.STOPPED_IN_COMMIT)
def stop_after_lost_answer(life: Life) -> None:
    lost_answer(life)
    life.cluster.stop(life.home)


@event(Fate.UNHARMED)
def outage(life: Life) -> None:
    life.begin()
    life.until_due_in(2)
    interrupt_store(life)


@event(Fate.UNHARMED)
def outage_in_handler(life: Life) -> None:
    life.begin()
    life.until_in_handler()
    interrupt_store(life)


def interrupt_store(life: Life) -> None:
    life.store.away.update(HOSTS)
    with pytest.raises(zc.CallTimeout):
        life.ask(life.workers["bystander"].touch)
    life.run(15)
    assert "second" not in life.row.seen, "it was acknowledged before its commit"
    life.store.away.clear()


# --- sleep


@event(Fate.UNHARMED)
def sleep(life: Life) -> None:
    life.begin(sleep_after_s=2, due_s=65)  # a job keeps its worker awake for a sleep of up to a minute
    expect_to_sleep(life)


@event(Fate.UNHARMED)
def max_awake(life: Life) -> None:
    life.begin(hosts=("a",), max_awake=1, due_s=65)
    life.cluster.spawn(CLIENT, life.workers["rival"].be_busy.within(None), 80)
    expect_to_sleep(life)


def expect_to_sleep(life: Life) -> None:
    if life.row.is_listed:
        life.until_due_in(1)
        assert (life.instances(), life.Owner.starts.count(KEY)) == ([life.home], 1), "it has slept"
    else:
        expect_to_leave(life)


def expect_to_leave(life: Life) -> None:
    """The instance leaves its node before the handler is due or, if the row pins it, right after the handler."""
    life.until_due_in(6)
    assert (life.home in life.instances()) == life.row.pins_worker
    life.until(lambda: life.home not in life.instances(), 6 + WORK_S + LATE_S)


# --- a move to a node that joins: of the shard, or without shards of the worker


@event(Fate.UNHARMED)
def move(life: Life) -> None:
    begin_on_one_host(life)
    life.start(life.other)
    expect_to_leave(life)
    life.until(lambda: life.runs, 6 + LATE_S)
    assert life.runs[0].node == (life.home if life.row.pins_worker else life.other)


@event(Fate.MOVED_IN_HANDLER)
def move_in_handler(life: Life) -> None:
    begin_on_one_host(life, work_s=12)  # longer than a shutdown would wait
    life.until_in_handler()
    life.start(life.other)
    life.until(lambda: life.home not in life.instances(), 12.5)


def begin_on_one_host(life: Life, work_s: float = WORK_S) -> None:
    supervisor = None if life.shards else zc.ClusterSupervisor(life.row.kind, redistribute=True)
    life.begin(hosts=("a",), work_s=work_s, supervisor=supervisor, timing=zc.Timing.lan())  # moves await digests


# --- forget


@event(Fate.FORGOTTEN)
def forget_from_inside(life: Life) -> None:
    life.begin()
    life.until_due_in(1)
    assert life.ask(life.worker.forget_itself)


@event(Fate.FORGOTTEN)
def forget_from_outside(life: Life) -> None:
    life.begin()
    life.until_due_in(1)
    forget_on_other_host(life)


@event(Fate.FORGOTTEN_WITH_MAIL)
def forget_with_mail(life: Life) -> None:
    life.begin()
    life.until_due_in(1)
    assert life.ask(lambda: zc.forget(life.row.kind, KEY, mail=True), on=life.other)


@event(Fate.FORGOTTEN_IN_HANDLER)
def forget_in_handler(life: Life) -> None:
    life.begin()
    life.until_in_handler()
    forget_on_other_host(life)


@event(Fate.FORGOTTEN_UNREACHABLE)
def forget_in_partition(life: Life) -> None:
    """The instance becomes stale just before the handler is due, so only asking the store can keep it from running."""
    life.begin()
    life.until_due_in(DETECTION_S + 1)
    life.cluster.cut([life.home], [life.other, CLIENT])
    life.until_due_in(0.2)
    forget_on_other_host(life)
    assert life.home in life.instances()
    life.run(20)
    life.cluster.heal()


@event(Fate.FORGOTTEN_BY_COMMAND)
def forget_from_command_line(life: Life) -> None:
    life.begin(sqlite=True)
    life.until_due_in(7)  # an instance may take 5 s to notice a command
    assert "is forgotten" in life.command("forget", life.row.kind, KEY)
    assert life.instances() == [life.home]


def forget_on_other_host(life: Life) -> None:
    assert life.ask(lambda: zc.forget(life.row.kind, KEY), on=life.other)


# --- backups and exports


@event(Fate.RESTORED)
def backup_and_restore(life: Life) -> None:
    """Both commands run beside the nodes."""
    life.begin(sqlite=True)
    life.until_due_in(5)
    life.command("backup", life.folder / "backup.db")
    life.run(5 + WORK_S + 1)
    assert [run.is_over for run in life.runs] == [True]
    life.command("restore", life.folder / "backup.db", "--replace")
    life.run(LATE_S + WORK_S)  # until the nodes have noticed it, and a stale handler has ended


@event(Fate.IMPORTED)
def export_and_import(life: Life) -> None:
    """The hosts stop, and start again with a new store that has only what the export had."""
    life.begin(sqlite=True)
    for host in (life.other, life.home):
        life.cluster.stop(host)
    export = life.folder / "export.jsonl"
    export.write_text("".join(life.command("states", kind, "--all") for kind in life.kinds))
    life.command("states", "--import", export, store="new.db")
    life.store = life.open_sqlite("new.db")
    life.start(*HOSTS)
    life.until_due_in(1)


# --- the sweep of rows


@event(Fate.UNHARMED)
def expiry_of_replies(life: Life) -> None:
    """The sweep edits the worker's state: in the store or, if the row pins the worker, in its instance."""
    begin_row = life.row.begin

    async def begin() -> None:
        await add_replies(life)  # before those of the row, which must stay
        await begin_row()

    life.enter_context(quick_expiry())
    life.enter_context(patch.object(life.row, "begin", begin))
    life.begin(sleep_after_s=2, due_s=65)
    life.until(lambda: life.ask(lambda: count_replies(life), on=life.home) == LAST, 55)
    assert not life.runs


# --- deploys


@event(Fate.METHOD_MISSING)
def deploy_without_method_and_rollback(life: Life) -> None:
    deploy_and_roll_back(life, Release.LACKING)


@event(Fate.METHOD_CHANGED)
def deploy_with_changed_method_and_rollback(life: Life) -> None:
    deploy_and_roll_back(life, Release.CHANGED)


def deploy_and_roll_back(life: Life, release: Release) -> None:
    """At the rollback, the backoff of held work has 25 s to go: it is done in time only if the move ends that pause."""
    life.begin()
    deploy(life, release)
    if life.row.starts_without_handler:
        life.ask(life.worker.touch)  # this release writes the state
    life.until_due_in(1)
    life.run(36)
    assert not life.runs
    deploy(life, Release.CURRENT)


def deploy(life: Life, release: Release) -> None:
    """Replace one host after the other, so that the worker moves from the old release to the new one."""
    life.cluster.stop(life.other)
    life.run(1)
    life.install(release)
    life.start(life.other)
    life.run(0.5)
    life.cluster.stop(life.home)
    life.run(0.5)
    life.start(life.home)


# --- a faulty handler


@event(Fate.RAISED)
def handler_raises(life: Life) -> None:
    def fail_three_times() -> None:
        if len(life.runs) <= 3:
            raise ConnectionError("the payment service is down")

    life.begin(work_s=1)
    life.after_work = fail_three_times
    life.until_in_handler()
    life.run(11)
    pauses_s = [later.began_s - run.began_s - 1 for run, later in pairwise(life.runs)]
    assert pauses_s == pytest.approx([0, 2, 4] if life.row.is_retried else [], abs=0.2)


@event(Fate.KILLED_ITS_NODE)
def handler_kills_its_node(life: Life) -> None:
    """As by running out of memory. Each node is back after a second, and a third host may escape the kills."""
    life.begin(hosts=(*HOSTS, "c"))
    life.until_in_handler()
    kills = 0
    while life.left_s > (-120 if life.row.is_retried else -20):
        if len(life.runs) > kills:
            host, kills = life.runs[kills].node, kills + 1
            assert kills <= 12 or not life.row.is_retried
            life.cluster.crash(host)
            life.run(1)
            life.start(host)
        life.run(0.25)
    life.until_nothing_is_stored(BACKOFF_S_MAX)


# --- overload


@event(Fate.UNHARMED)
def overload(life: Life) -> None:
    """The worker gets twice the calls that it can handle, until after the work must have been done."""

    async def call() -> None:
        try:
            await life.worker.be_busy.within(3)(0.5)
        except zc.CallTimeout as error:
            errors.append(type(error))

    def flood(seconds: int) -> None:
        errors.clear()
        for _ in range(4 * seconds):
            life.cluster.spawn(CLIENT, call)
            life.run(0.25)
        assert zc.Overloaded in errors

    errors: list[type[Exception]] = []
    life.begin()
    life.until_due_in(6)
    flood(5)
    flood(12)
    assert [run.is_over for run in life.runs] == [True], "the calls have starved it"


# --- a clock that is off


@event(Fate.STOPPED)
def successor_with_clock_ahead(life: Life) -> None:
    hand_over_to_clock(life, +10)


@event(Fate.STOPPED)
def successor_with_clock_behind(life: Life) -> None:
    hand_over_to_clock(life, -10)


@event(Fate.UNHARMED)
def clock_jumps_ahead(life: Life) -> None:
    """By more than the day for which replies and the results of jobs are kept."""
    life.begin()
    life.until_due_in(15)
    set_clocks(life, 2 * 86_400)


@event(Fate.UNHARMED)
def clock_jumps_back(life: Life) -> None:
    life.begin()
    life.until_due_in(8)
    set_clocks(life, -10)


def hand_over_to_clock(life: Life, offset_s: float) -> None:
    life.begin(due_s=30)
    life.until_due_in(20)
    life.cluster.set_clock(life.other, offset_s)
    life.cluster.stop(life.home)
    expect_work_by_clock(life, life.other, offset_s)


def set_clocks(life: Life, offset_s: float) -> None:
    for host in HOSTS:
        life.cluster.set_clock(host, offset_s)
    expect_work_by_clock(life, life.home, offset_s)


def expect_work_by_clock(life: Life, host: str, offset_s: float) -> None:
    """Stored work is due by the wall clock of its host. ``Life.end`` checks that it has not begun early."""
    assert life.cluster.run_on(host, zc.now).timestamp() == pytest.approx(life.now_s + offset_s)
    assert not life.runs
    if life.row.is_retried:
        life.until(lambda: life.runs, max(life.left_s - offset_s, 0) + LATE_S)
