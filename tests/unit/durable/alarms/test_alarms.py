"""Alarms of workers on one node in virtual time: schedules, ``init``, retries, and states of older releases."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta
from typing import Any, ClassVar
from zoneinfo import ZoneInfo

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.otp.state_machine import Answer, Called, Elapsed, Event, Keep, Next, Received, Result, State, Timeout
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, Key

pytestmark = [both_layouts, pytest.mark.zmqcluster(within_s=math.inf)]

BERLIN = ZoneInfo("Europe/Berlin")
DAY_S = 86_400


class Script:
    """What the workers of a test do, and what they have seen."""

    def __init__(self) -> None:
        self.on_init: Callable[[], object] = lambda: None
        self.on_ring: Callable[[], object] = lambda: None
        self.alarms: list[zc.Alarm] = []
        self.times: list[datetime] = []

    def ring(self, alarm: zc.Alarm) -> object:
        self.alarms.append(alarm)
        self.times.append(zc.now(BERLIN))
        return self.on_ring()

    @property
    def seconds(self) -> list[int]:
        return [round(each.timestamp()) for each in self.times]


script = Script()


class Fees:
    sleep_after_s: ClassVar[float | None] = 30.0
    paid: int = 0

    def init(self) -> None:
        script.on_init()

    @zc.call
    def set(self, name: str, options: dict[str, Any]) -> None:
        try:
            zc.set_alarm(name, **options)
        except zc.ConfigError as error:
            raise zc.Refusal(error) from None

    @zc.call
    def set_daily(self) -> None:
        zc.set_alarm("fee", at=zc.now(BERLIN).replace(hour=9, minute=0, second=0, microsecond=0), every_s=DAY_S)

    @zc.call
    def cancel(self) -> None:
        zc.cancel_alarm("fee")

    @zc.call
    def read(self) -> tuple[int, float | None]:
        at = zc.get_alarm("fee")
        return self.paid, at and round(at.timestamp())

    async def handle_info(self, alarm: zc.Alarm) -> None:
        self.paid += 1
        if asyncio.iscoroutine(result := script.ring(alarm)):
            await result


class Account(Fees, zc.GenServer, durable="test accounts with fees"):
    pass


class AwakeAccount(Fees, zc.GenServer, durable="test accounts that never sleep"):
    sleep_after_s: ClassVar = None


class Invoice(zc.StateMachine, durable="test invoices"):
    sleep_after_s: ClassVar = 30.0
    paid: int = 0

    def initial(self) -> State:
        return self.open

    def open(self, event: Event) -> Result:
        match event:
            case Called("alarm", caller):
                zc.set_alarm("fee", every_s=10)
                return Keep(Answer(caller, None))
            case Called("timeout", caller):
                return Keep(Answer(caller, None), Timeout(10.0, name="fee"))
            case Called("read", caller):
                return Keep(Answer(caller, self.paid))
            case Received(zc.Alarm()) | Elapsed("fee"):
                self.paid += 1
                self.alarm = event.message if isinstance(event, Received) else zc.Alarm("timeout", 0)
                return Next(self.charging, Timeout(0.0))
        return None

    def charging(self, _: Event) -> Result:
        script.ring(self.alarm)
        return Next(self.open)


accounts, awake_accounts, invoices = zc.Workers(Account), zc.Workers(AwakeAccount), zc.Workers(Invoice)


@pytest.fixture(autouse=True)
async def tree(node: zc.Node) -> AsyncIterator[zc.Supervisor]:
    Script.__init__(script)
    yield await zc.Supervisor.start_link([accounts, awake_accounts, invoices])


def fail() -> None:
    raise ConnectionError("the payment service is down")


def saved_state(kind: str = "test accounts with fees") -> dict[str, Any]:
    store = zc.node().store
    assert isinstance(store, MemoryStore)
    return zc.decode(store.rows[Key(kind, "ada")][1].state)


def errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelname in ("WARNING", "ERROR")]


async def sleep_until(time: datetime) -> None:
    await asyncio.sleep((time - zc.now()).total_seconds())


# --- times


async def test_a_repeating_alarm_rings_without_drift_until_it_is_cancelled() -> None:
    script.on_ring = lambda: asyncio.sleep(3)
    await accounts["ada"].set("fee", {"every_s": 10})
    await asyncio.sleep(35)
    assert script.seconds == [10, 20, 30]
    assert await accounts["ada"].read() == (3, 40)
    await accounts["ada"].cancel()
    await asyncio.sleep(100)
    assert await accounts["ada"].read() == (3, None)
    assert not [name for name in saved_state() if name.startswith("zc.alarms")]


async def test_an_alarm_rings_at_a_time_and_at_once_if_that_has_passed() -> None:
    await accounts["ada"].set("soon", {"at": zc.now() + timedelta(seconds=20)})
    await accounts["ada"].set("past", {"at": datetime(1969, 1, 1, tzinfo=UTC)})
    await accounts["ada"].set("never", {"at": datetime.max.replace(tzinfo=UTC)})
    await accounts["ada"].set("first", {"after_s": 5, "every_s": 1_000})
    await asyncio.sleep(25)
    assert [alarm.name for alarm in script.alarms] == ["past", "first", "soon"]
    assert script.seconds == [0, 5, 20]


async def test_times_that_were_missed_ring_once(tree: zc.Supervisor) -> None:
    await accounts["ada"].set("fee", {"every_s": 100})
    await tree.terminate_child(accounts.child_spec().id)
    await asyncio.sleep(1_020)
    await tree.restart_child(accounts.child_spec().id)
    await asyncio.sleep(100)
    assert [alarm.at_ms // 1000 for alarm in script.alarms] == [100, 1_100]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({}, "after a number of seconds, not None"),
        ({"after_s": datetime(2027, 1, 1, tzinfo=UTC)}, "write at="),
        ({"after_s": 1, "at": datetime(2027, 1, 1, tzinfo=UTC)}, "not both"),
        ({"at": datetime(2027, 1, 1)}, "with a time zone"),
        ({"at": 5}, "with a time zone"),
        *(({"every_s": wrong}, "every_s= is a number") for wrong in (0, -1, math.nan, True, timedelta(days=1))),
    ],
)
async def test_an_invalid_time_is_refused_and_leaves_the_alarm(options: dict[str, Any], text: str) -> None:
    await accounts["ada"].set("fee", {"after_s": 10})
    with pytest.raises(zc.ConfigError, match=text):
        await accounts["ada"].set("fee", options)
    assert await accounts["ada"].read() == (0, 10)


async def test_in_its_handler_an_alarm_has_only_its_next_time() -> None:
    found: list[datetime | None] = []
    script.on_ring = lambda: found.append(zc.get_alarm(script.alarms[-1].name))
    await accounts["ada"].set("once", {"after_s": 1})
    await accounts["ada"].set("fee", {"every_s": 10})
    await asyncio.sleep(11)
    assert [each and round(each.timestamp()) for each in found] == [None, 20]


async def test_now_follows_virtual_time() -> None:
    await asyncio.sleep(DAY_S)
    assert zc.now() == datetime(1970, 1, 2, tzinfo=UTC)
    assert zc.now(BERLIN).hour == 1
    with pytest.raises(zc.ConfigError, match="ZoneInfo"):
        zc.now("Europe/Berlin")


async def test_the_attempt_is_no_part_of_the_value_of_an_alarm() -> None:
    assert zc.Alarm("fee", 5, 3) == zc.Alarm("fee", 5)
    assert hash(zc.Alarm("fee", 5, 3)) == hash(zc.Alarm("fee", 5))
    assert zc.Alarm.__match_args__[:2] == ("name", "at_ms")


@pytest.mark.parametrize("workers", [accounts, awake_accounts], ids=["asleep", "awake"])
async def test_a_year_of_a_daily_alarm_takes_few_timers(
    workers: zc.Workers[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    loop, count = asyncio.get_running_loop(), 0

    def counted(*arguments: Any, call_later: Any = loop.call_later, **keywords: Any) -> Any:
        nonlocal count
        count += 1
        assert count < 365 * 100
        return call_later(*arguments, **keywords)

    monkeypatch.setattr(loop, "call_later", counted)
    await sleep_until(datetime(2027, 1, 1, tzinfo=BERLIN))
    await workers["ada"].set_daily()
    await sleep_until(datetime(2028, 1, 1, tzinfo=BERLIN))
    assert len({time.date() for time in script.times}) == len(script.times) == 365
    assert {(time.hour, time.minute) for time in script.times} == {(9, 0)}
    assert count > 365


# --- init


async def test_a_due_alarm_rings_although_init_sets_it_again() -> None:
    script.on_init = script.on_ring = lambda: zc.set_alarm("fee", 3_600)
    await accounts.start("ada")
    await asyncio.sleep(3 * 3_600 + 60)
    assert len(script.alarms) == 3


async def test_init_moves_an_alarm_that_is_not_due() -> None:
    script.on_init = lambda: (zc.set_alarm("fee", 0), zc.set_alarm("fee", 3_600))
    await accounts.start("ada")
    await asyncio.sleep(100)
    assert await accounts["ada"].read() == (0, 3_700)


async def test_starts_do_not_put_off_a_repeating_alarm_of_init() -> None:
    script.on_init = lambda: zc.set_alarm("fee", every_s=1_000)
    for _ in range(22):
        await accounts.start("ada")
        await asyncio.sleep(97)
    assert [alarm.at_ms // 1000 for alarm in script.alarms] == [1_000, 2_000]
    script.on_init = lambda: zc.set_alarm("fee", every_s=500)
    assert await accounts["ada"].read() == (2, 22 * 97 + 500)


# --- a handler that fails


async def test_a_failing_alarm_backs_off_and_logs_once(caplog: pytest.LogCaptureFixture) -> None:
    script.on_ring = fail
    script.on_init = lambda: script.alarms and zc.set_alarm("fee", 0)
    await accounts["ada"].set("fee", {"after_s": 10})
    await asyncio.sleep(1_200)  # it sleeps in the longer pauses
    pauses = [later - earlier for earlier, later in zip(script.seconds, script.seconds[1:], strict=False)]
    assert pauses == pytest.approx([0, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300], abs=5)
    assert pauses[:5] == [0, 2, 4, 8, 16]
    assert [alarm.attempt for alarm in script.alarms] == list(range(1, 13))
    assert len(set(script.alarms)) == 1
    (logged,) = errors(caplog)
    assert "'ada': attempt 1 of the alarm 'fee'" in logged and "in fail\n" in logged
    script.on_ring = script.on_init = lambda: None
    await asyncio.sleep(300)
    assert await accounts["ada"].read() == (1, None)
    assert not [name for name in saved_state() if name.startswith("zc.alarms")]


async def test_a_class_logs_each_type_of_error_once_a_minute(caplog: pytest.LogCaptureFixture) -> None:
    script.on_ring = lambda: {}["fee"] if zc.own_key() == "cem" else fail()
    for key, after_s in {"ada": 1, "bob": 2, "cem": 3, "dan": 59, "eve": 63}.items():
        await accounts[key].set("fee", {"after_s": after_s})
    await asyncio.sleep(70)
    assert [text.split("'")[1] for text in errors(caplog)] == ["ada", "cem", "eve"]


async def test_many_failing_alarms_do_not_lock_their_worker(caplog: pytest.LogCaptureFixture) -> None:
    script.on_ring = fail
    for name in ["fee", *"abcdefghi"]:
        await accounts["ada"].set(name, {"after_s": 1})
    await asyncio.sleep(4)
    assert len(script.alarms) == 30
    assert len(errors(caplog)) == 1
    await accounts["ada"].cancel()
    assert await accounts["ada"].read() == (0, None)


async def test_calls_that_wait_behind_a_failing_handler_are_served() -> None:
    async def fail_slowly() -> None:
        await asyncio.sleep(1)
        fail()

    script.on_ring = fail_slowly
    await accounts["ada"].set("fee", {"after_s": 0})
    for _ in range(30):
        await asyncio.sleep(0.3)
        assert (await accounts["ada"].read())[0] == 0
    assert len(script.alarms) >= 4


async def test_a_supervisor_neither_counts_nor_logs_failed_alarms(caplog: pytest.LogCaptureFixture) -> None:
    script.on_ring = fail
    await zc.Supervisor.start_link([zc.ChildSpec("ada", Account, name="ada")], max_restarts=0)
    await Account.at("ada").set("fee", {"after_s": 1})
    await asyncio.sleep(4)
    assert (await Account.at("ada").read())[0] == 0
    assert (len(script.alarms), len(errors(caplog))) == (3, 1)


async def test_what_a_failed_handler_has_done_to_alarms_is_dropped() -> None:
    script.on_ring = lambda: (zc.cancel_alarm("fee"), zc.set_alarm("other", 0), fail())
    await accounts["ada"].set("fee", {"every_s": 10})
    await asyncio.sleep(11)
    script.on_ring = lambda: None
    await asyncio.sleep(10)
    assert [(alarm.name, alarm.at_ms // 1000, alarm.attempt) for alarm in script.alarms] == [
        *(("fee", 10, attempt) for attempt in (1, 2, 3)),
        ("fee", 20, 1),
    ]


async def test_an_alarm_that_was_cancelled_and_saved_is_not_retried() -> None:
    async def at_most_once() -> None:
        zc.cancel_alarm("fee")
        await zc.saved()
        fail()

    script.on_ring = at_most_once
    await accounts["ada"].set("fee", {"after_s": 1})
    await asyncio.sleep(60)
    assert await accounts["ada"].read() == (1, None)


async def crash_of_a_linked_process() -> None:
    async def crash() -> None:
        fail()

    zc.spawn_link(crash)
    await asyncio.sleep(1)


def state_that_cannot_be_saved() -> None:
    zc.node().scheduler.server_of(zc.self()).paid = object()


@pytest.mark.parametrize("failure", [crash_of_a_linked_process, state_that_cannot_be_saved, lambda: zc.exit("wrong")])
async def test_other_failures_of_a_handler_back_off_too(failure: Callable[[], object]) -> None:
    script.on_ring = failure
    await accounts["ada"].set("fee", {"after_s": 1})
    await asyncio.sleep(20)
    assert script.seconds == [1, 1, 3, 7, 15]
    assert await accounts["ada"].read() == (0, 31)


async def test_a_supervisor_counts_an_exit_signal_in_the_handler_of_an_alarm() -> None:
    script.on_ring = crash_of_a_linked_process
    supervisor = await zc.Supervisor.start([zc.ChildSpec("ada", Account, name="ada")], max_restarts=0)
    await Account.at("ada").set("fee", {"after_s": 1})
    await asyncio.sleep(4)
    assert (len(script.alarms), zc.is_alive(supervisor.pid)) == (1, False)


async def test_max_restarts_applies_if_each_start_sets_the_failing_alarm_afresh(shards: int | None) -> None:
    script.on_init = lambda: (zc.cancel_alarm("fee"), zc.set_alarm("fee", 0))
    script.on_ring = fail
    await accounts.start("ada")
    await asyncio.sleep(1)
    assert len(script.alarms) == (9 if shards else 5)  # the look after the start of the shard starts it once more


@pytest.mark.parametrize("timer", ["alarm", "timeout"])
async def test_a_state_machine_backs_off_and_keeps_its_state(timer: str, caplog: pytest.LogCaptureFixture) -> None:
    script.on_ring = fail
    await invoices.start("ada")
    await zc.call(invoices.names.via("ada"), timer)
    await asyncio.sleep(20)
    assert script.seconds == [10, 10, 12, 16]
    assert await zc.call(invoices.names.via("ada"), "read") == 0
    script.on_ring = lambda: None
    await asyncio.sleep(11)
    assert script.seconds[4:] == ([24, 30] if timer == "alarm" else [24])
    assert not [name for name in saved_state("test invoices") if name.endswith("retries")]
    (logged,) = errors(caplog)
    assert f"of the {timer} 'fee'" in logged


# --- what a node of an older release leaves


async def save_as_older_release(alarms: dict[str, int]) -> None:
    """Replace the alarms of the sleeping worker, and leave all other entries as they are."""
    store, key = zc.node().store, Key("test accounts with fees", "ada")
    (found,) = await store.load([key])
    state = {name: value for name, value in {**saved_state(), "zc.alarms": alarms}.items() if value != {}}
    change = Change(key, "older", found.revision, 1, zc.encode(state), min(alarms.values(), default=None))
    assert await store.save([change]) == [True]


@pytest.mark.parametrize(("away_s", "expected"), [(1_100, [2_000, 3_000]), (2_100, [2_000, 3_000]), (100, [])])
async def test_a_repeating_alarm_survives_a_ring_on_an_older_node_but_no_cancel(
    tree: zc.Supervisor, away_s: float, expected: list[int]
) -> None:
    await accounts["ada"].set("fee", {"every_s": 1_000})
    await tree.terminate_child(accounts.child_spec().id)
    assert list(saved_state()["zc.alarms"]) == ["fee"]
    await save_as_older_release({})
    await asyncio.sleep(away_s)
    await tree.restart_child(accounts.child_spec().id)
    await accounts["ada"].set("other", {"after_s": 1e6})  # which starts it, as the repair of stalled alarms does
    await asyncio.sleep(3_100 - away_s)
    assert [alarm.at_ms // 1000 for alarm in script.alarms] == expected


async def test_an_alarm_that_an_older_node_has_moved_begins_with_its_first_attempt(tree: zc.Supervisor) -> None:
    script.on_ring = fail
    await accounts["ada"].set("fee", {"every_s": 100})
    await asyncio.sleep(101)
    await tree.terminate_child(accounts.child_spec().id)
    await save_as_older_release({"fee": 190_000})
    Script.__init__(script)
    await tree.restart_child(accounts.child_spec().id)
    await asyncio.sleep(210)
    assert [(alarm.at_ms // 1000, alarm.attempt) for alarm in script.alarms] == [(190, 1), (300, 1)]


async def test_a_class_with_only_alarms_saves_them() -> None:
    rings: list[str] = []

    class Reminder(zc.GenServer, durable="test only alarms"):
        DELAY_S = 100
        sleep_after_s = 1

        @zc.call
        def set(self) -> None:
            zc.set_alarm("due", self.DELAY_S)

        def handle_info(self, message: zc.Alarm) -> None:
            rings.append(message.name)

    reminders = zc.Workers(Reminder)
    await zc.Supervisor.start_link([reminders])
    for count in (1, 2):  # the second time it starts from an empty state
        await reminders["ada"].set()
        await asyncio.sleep(300)
        assert rings == ["due"] * count


async def test_alarms_do_not_hide_a_missing_annotation() -> None:
    with pytest.raises(zc.ConfigError, match="nothing to save"):

        class Report(zc.GenServer, durable="test alarms without annotation"):
            sent = 0

            def handle_info(self, message: zc.Alarm) -> None:
                self.sent += 1
