"""Durable state machines: after a restart they resume in their state, with what is left of their timeouts."""

import asyncio
from typing import Any, ClassVar

import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore, saved_fields
from zmqcluster.durable.state.state_writer import CHECK_S
from zmqcluster.otp.state_machine import (
    Answer,
    Called,
    Elapsed,
    Entered,
    Event,
    Insert,
    Internal,
    Keep,
    Next,
    Postpone,
    Received,
    Repeat,
    Result,
    State,
    StopAndReply,
    Timeout,
    Told,
)
from zmqcluster.runtime.wall_clock import WallClock
from zmqcluster.stores.store import Change, Key

KIND = "test doors"


class Door(zc.StateMachine, durable=KIND):
    """Each opening ends by itself after a minute. ``seen`` has the states that were entered."""

    state_enter = True
    seen: list[str] = []
    opened_count: int = 0

    def initial(self, code: str = "1") -> State:
        self.code = code  # no field: it is given at each start
        return self.locked

    def locked(self, event: Event) -> Result:
        match event:
            case Entered():
                self.seen.append("locked")
            case Called(("open", code), caller) if code == self.code:
                self.opened_count += 1
                return Next(self.open, Answer(caller, "welcome"), Timeout(60.0))
            case Called("wait until open"):
                return Keep(Postpone())
        return self.any_state(event)

    def open(self, event: Event) -> Result:
        match event:
            case Entered():
                self.seen.append("open")
            case Elapsed("state"):
                return Next(self.locked)
            case Called("wait until open", caller):
                return Keep(Answer(caller, "it is"))
            case Told("fail"):
                raise ValueError("a bug")
        return self.any_state(event)

    def any_state(self, event: Event) -> Result:
        match event:
            case Called("state", caller):
                return Keep(Answer(caller, self._state))
            case Called("end", caller):
                return StopAndReply(zc.Normal(), Answer(caller, "bye"))
        return None


async def test_a_reply_comes_after_the_commit_of_the_state_that_it_shows(store: SlowStore) -> None:
    door = await Door.start_link(name="front")
    asked = asyncio.ensure_future(zc.call(door, ("open", "1")))
    await asyncio.sleep(0.005)
    assert not asked.done() and saved_fields(store, KIND, "front")["_state"] == "locked"
    assert await asked == "welcome"
    assert saved_fields(store, KIND, "front") == {"_state": "open", "seen": ["locked", "open"], "opened_count": 1}


async def test_after_a_restart_it_continues_in_its_state_which_it_does_not_enter_again(store: SlowStore) -> None:
    door = await Door.start(name="front")
    await zc.call(door, ("open", "1"))
    assert await zc.call(door, "end") == "bye"
    again = await Door.start_link("2", name="front")
    assert await zc.call(again, "state") == "open"
    assert saved_fields(store, KIND, "front")["seen"] == ["locked", "open"]


@pytest.mark.parametrize(("jump_s", "due_s"), [(200.0, CHECK_S), (30.0, 30.0), (-100.0, 160.0)])
async def test_a_timeout_follows_the_wall_clock_when_it_is_set_or_the_host_has_slept(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch, jump_s: float, due_s: float
) -> None:
    door = await Door.start_link(name="front")
    await zc.call(door, ("open", "1"))
    monkeypatch.setattr(WallClock, "epoch_s", lambda _: jump_s)
    await asyncio.sleep(due_s - 1)
    assert await zc.call(door, "state") == "open"
    await asyncio.sleep(2)
    assert await zc.call(door, "state") == "locked"


async def test_a_timeout_that_has_followed_the_wall_clock_ends_with_its_machine(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    door = await Door.start_link(name="front")
    await zc.call(door, ("open", "1"))
    monkeypatch.setattr(WallClock, "epoch_s", lambda _: -100.0)
    await asyncio.sleep(2 * CHECK_S)
    await zc.stop(door)  # the fixture reports a timer that is left


async def test_a_timeout_continues_while_the_machine_does_not_run(store: SlowStore) -> None:
    door = await Door.start(name="front")
    await zc.call(door, ("open", "1"))
    assert store.alarms[Key(KIND, "front")] == pytest.approx(60_000, abs=1_000)
    await asyncio.sleep(20)
    await zc.stop(door)
    await asyncio.sleep(20)
    again = await Door.start(name="front")
    await asyncio.sleep(19)
    assert await zc.call(again, "state") == "open"
    await asyncio.sleep(2)
    assert await zc.call(again, "state") == "locked"
    assert Key(KIND, "front") not in store.alarms
    await zc.call(again, ("open", "1"))
    await zc.stop(again)
    await asyncio.sleep(100)
    late = await Door.start_link(name="front")
    assert await zc.call(late, "state") == "locked"


async def test_a_restart_changes_nothing_in_the_store(store: SlowStore) -> None:
    door = await Door.start(name="front")
    await zc.call(door, ("open", "1"))
    before = store.rows[Key(KIND, "front")], store.alarms[Key(KIND, "front")]
    for _ in range(3):
        await zc.stop(door)
        await asyncio.sleep(10)
        door = await Door.start(name="front")
        await asyncio.sleep(1)
        assert (store.rows[Key(KIND, "front")], store.alarms[Key(KIND, "front")]) == before
    assert await zc.call(door, "state") == "open"
    await asyncio.sleep(30)
    assert await zc.call(door, "state") == "locked"
    await zc.stop(door)


async def test_a_crash_leaves_the_last_good_state(store: SlowStore) -> None:
    door = await Door.start(name="front")
    await zc.call(door, ("open", "1"))
    zc.cast(door, "fail")
    zc.monitor(door.pid)
    await zc.receive(zc.Down)
    again = await Door.start_link(name="front")
    assert await zc.call(again, "state") == "open"


async def test_a_postponed_call_fails_with_the_machine_and_can_be_repeated(store: SlowStore) -> None:
    door = await Door.start(name="front")
    waiting = asyncio.ensure_future(zc.call(door, "wait until open"))
    await asyncio.sleep(0.1)
    await zc.stop(door)
    with pytest.raises(zc.ServerExited):
        await waiting
    again = await Door.start_link(name="front")
    waiting = asyncio.ensure_future(zc.call(again, "wait until open"))
    await zc.call(again, ("open", "1"))
    assert await waiting == "it is"


class Parcel(zc.StateMachine, durable="test parcels"):
    """Postpones its alarm until it is paid. After a cast "hang" it waits forever when it handles the alarm."""

    rings_count: int = 0

    def initial(self) -> State:
        self.hangs = self.repeats = False
        return self.unpaid

    def unpaid(self, event: Event) -> Result:
        match event:
            case Received(zc.Alarm()):
                return Keep(Postpone())
            case Called("pay", caller):
                return Next(self.paid, Answer(caller, None))
            case Told(("alarm", after_s)):
                zc.set_alarm("ship", after_s)
            case Told("cancel"):
                zc.cancel_alarm("ship")
            case Told("hang"):
                self.hangs = True
            case Told("repeat"):
                self.repeats = True
        return None

    async def paid(self, event: Event) -> Result:
        if isinstance(event, Received):
            if self.hangs:
                await asyncio.Event().wait()
            self.rings_count += 1
            if self.repeats and self.rings_count == 1:
                zc.set_alarm("ship", 0.5)
        return None


async def parcel_with_postponed_alarm() -> Parcel:
    parcel = await Parcel.start(name="p")
    zc.cast(parcel, ("alarm", 1.0))
    await asyncio.sleep(2)
    return parcel


async def kill(parcel: Parcel) -> None:
    zc.monitor(parcel.pid)
    zc.exit(parcel.pid, zc.Kill())
    await zc.receive(zc.Down)


async def rings_and_alarms(store: SlowStore) -> tuple[object, list[str]]:
    """Return how many alarms the parcel has handled a second later, and those that are saved then."""
    await asyncio.sleep(1)
    state = store.rows[Key("test parcels", "p")][1].state
    assert state is not None
    fields = zc.decode(state)
    return fields["rings_count"], list(fields.get("zc.alarms", ()))


@pytest.mark.parametrize("end", [zc.stop, kill])
async def test_a_postponed_alarm_comes_again_after_a_restart(store: SlowStore, end: Any) -> None:
    await end(await parcel_with_postponed_alarm())
    again = await Parcel.start_link(name="p")
    assert await rings_and_alarms(store) == (0, ["ship"])
    await zc.call(again, "pay")
    assert await rings_and_alarms(store) == (1, [])


async def test_postponed_alarm_rings_again_after_a_kill_in_its_handler(store: SlowStore) -> None:
    parcel = await parcel_with_postponed_alarm()
    zc.cast(parcel, "hang")
    await zc.call(parcel, "pay")
    await kill(parcel)
    await Parcel.start_link(name="p")
    assert await rings_and_alarms(store) == (1, [])


async def test_a_postponed_alarm_that_was_cancelled_does_not_come_after_a_restart(store: SlowStore) -> None:
    parcel = await parcel_with_postponed_alarm()
    zc.cast(parcel, "cancel")
    await zc.stop(parcel)
    await zc.call(await Parcel.start_link(name="p"), "pay")
    assert await rings_and_alarms(store) == (0, [])


async def test_an_alarm_that_is_set_while_the_last_is_postponed_stays_when_that_is_handled(store: SlowStore) -> None:
    parcel = await parcel_with_postponed_alarm()
    zc.cast(parcel, ("alarm", 1.5))
    await zc.call(parcel, "pay")
    assert await rings_and_alarms(store) == (1, ["ship"])
    assert await rings_and_alarms(store) == (2, [])
    await zc.stop(parcel)


async def test_a_postponed_alarm_that_its_handler_sets_again_rings_again(store: SlowStore) -> None:
    parcel = await parcel_with_postponed_alarm()
    zc.cast(parcel, "repeat")
    await zc.call(parcel, "pay")
    assert await rings_and_alarms(store) == (2, [])
    await zc.stop(parcel)


async def test_a_postponed_alarm_rings_once_if_the_wall_clock_is_set(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    parcel = await parcel_with_postponed_alarm()
    monkeypatch.setattr(WallClock, "epoch_s", lambda _: 200.0)
    await asyncio.sleep(2 * CHECK_S)
    await zc.call(parcel, "pay")
    assert await rings_and_alarms(store) == (1, [])
    await zc.stop(parcel)


class Pledge(zc.StateMachine, durable="test pledges"):
    """Its reminder must be sent at least once, also if the machine ends while it sends it."""

    tries: int = 0

    def initial(self) -> State:
        return self.promised

    async def promised(self, event: Event) -> Result:
        match event:
            case Told("remind"):
                return Keep(Timeout(0.0, "a mail", name="remind"))
            case Elapsed("remind", "a mail"):
                self.tries += 1
                await zc.saved()
                if self.tries == 1:
                    raise ConnectionError("the mail was not sent")
                return Next(self.reminded)
        return None

    def reminded(self, event: Event) -> Result:
        return Keep(Answer(event.caller, self.tries)) if isinstance(event, Called) else None


async def test_a_timeout_comes_again_if_its_event_was_not_handled_to_the_end(store: SlowStore) -> None:
    pledge = await Pledge.start(name="x")
    zc.cast(pledge, "remind")
    zc.monitor(pledge.pid)
    await zc.receive(zc.Down)
    pledge = await Pledge.start(name="x")
    assert await zc.call(pledge, "tries") == 2
    await zc.stop(pledge)
    assert saved_fields(store, "test pledges", "x") == {"_state": "reminded", "tries": 2}


class Upload(zc.StateMachine, durable="test uploads"):
    def initial(self) -> State:
        zc.send(zc.self(), "started")
        return self.waiting

    def waiting(self, event: Event) -> Result:
        return Next(self.uploading) if event == Told("upload") else None

    def uploading(self, event: Event) -> Result:
        return Next(self.waiting) if event == Received("started") else None


async def test_initial_can_let_the_saved_state_know_that_the_machine_starts(store: SlowStore) -> None:
    upload = await Upload.start(name="x")
    zc.cast(upload, "upload")
    await zc.stop(upload)
    assert saved_fields(store, "test uploads", "x") == {"_state": "uploading"}
    await zc.stop(await Upload.start(name="x"))
    assert saved_fields(store, "test uploads", "x") == {"_state": "waiting"}


class Level(zc.StateMachine, durable="test levels"):
    """States are values. It sleeps when nobody needs it."""

    sleep_after_s: ClassVar = 10.0

    def initial(self) -> object:
        return ("level", 1)

    def handle_event(self, event: Event, state: object) -> Result:
        match event, state:
            case Told("up"), ("level", int(number)):
                return Next(("level", number + 1), Insert("check"))
            case Told("odd"), _:
                return Next(object())
            case Called("level", caller), ("level", int(number)):
                return Keep(Answer(caller, number))
            case Told("later"), ("level", 1):
                return Keep(Postpone())
        return None


async def test_states_may_be_values_and_one_that_cannot_be_saved_is_named(store: SlowStore) -> None:
    level = await Level.start(name="x")
    zc.cast(level, "up")
    await zc.stop(level)
    level = await Level.start(name="x")
    assert await zc.call(level, "level") == 2
    zc.monitor(level.pid)
    zc.cast(level, "odd")
    down = await zc.receive(zc.Down)
    assert "Level._state" in down.reason.text
    assert saved_fields(store, "test levels", "x") == {"_state": ("level", 2)}


async def test_a_machine_with_postponed_events_does_not_sleep(store: SlowStore) -> None:
    level = await Level.start(name="x")
    zc.cast(level, "later")
    await asyncio.sleep(60)
    zc.cast(level, "up")
    assert await zc.call(level, "level") == 2
    zc.monitor(level.pid)
    await zc.receive(zc.Down, timeout_s=20)


class Bell(zc.StateMachine, durable="test enter"):
    state_enter = True
    rings_count: int = 0

    def initial(self) -> State:
        return self.quiet

    async def quiet(self, event: Event) -> Result:
        match event:
            case Entered():
                await asyncio.sleep(1.0)
                return Keep(Timeout(10.0))
            case Elapsed("state"):
                self.rings_count += 1
                return Repeat()
        return None


async def test_a_first_state_that_was_not_entered_to_the_end_is_entered_again(store: SlowStore) -> None:
    starting = asyncio.ensure_future(Bell.start(name="x"))
    await asyncio.sleep(0.5)
    pid = zc.whereis("x")
    assert pid is not None and not store.rows
    zc.exit(pid, zc.Kill())
    with pytest.raises(zc.StartFailed):
        await starting
    await Bell.start_link(name="x")
    await asyncio.sleep(25)
    assert saved_fields(store, "test enter", "x")["rings_count"] == 2


class Forgetful(zc.StateMachine, durable="test forgetful"):
    total: int = 0

    def initial(self) -> State:
        self.total = 0
        return self.only

    def only(self, event: Event) -> Result:
        self.total += 1


async def test_an_initial_that_would_erase_the_data_is_refused(store: SlowStore) -> None:
    machine = await Forgetful.start(name="x")
    zc.cast(machine, "count")
    await zc.stop(machine)
    with pytest.raises(zc.StartFailed, match=r"initial sets 'total' to 0, and another value.*out of initial"):
        await Forgetful.start(name="x")


class Renamed(zc.StateMachine, durable="test renamed"):
    version: ClassVar = 2

    def initial(self) -> State:
        return self.idle

    def code_change(self, old_version: object, extra: object) -> Next | None:
        return Next(self.idle) if self._state == "waiting" else None

    def idle(self, event: Event) -> Result:
        return Keep(Answer(event.caller, "idle")) if isinstance(event, Called) else None


async def test_a_state_of_an_older_class_is_converted_or_refused_with_the_way_out(store: SlowStore) -> None:
    for name, state, version in (("a", "waiting", 1), ("b", "unknown", 1), ("c", "waiting", 2)):
        await store.save([Change(Key("test renamed", name), "old", 0, version, zc.encode({"_state": state}))])
    renamed = await Renamed.start_link(name="a")
    assert await zc.call(renamed, "state") == "idle"
    for name in "bc":
        with pytest.raises(zc.StartFailed, match=r"no state.*return Next\(state\) from code_change, and raise"):
            await Renamed.start(name=name)


async def test_state_that_a_gen_server_has_saved_is_taken_over(store: SlowStore) -> None:
    await store.save([Change(Key(KIND, "old"), "old", 0, 1, zc.encode({"opened_count": 7}))])
    door = await Door.start_link(name="old")
    assert await zc.call(door, ("open", "1")) == "welcome"
    assert saved_fields(store, KIND, "old") == {"_state": "open", "seen": ["locked", "open"], "opened_count": 8}


class Sale(zc.StateMachine, durable="test sales"):
    declines: ClassVar[list[str]] = []
    handled: list[str] = []

    def initial(self) -> State:
        return self.unpaid

    def unpaid(self, event: Event) -> Result:
        assert isinstance(event, Called)
        return Next(self.paid, Answer(event.caller, "thanks"), Insert(Told("charge")), Insert(Told("ship")))

    def paid(self, event: Event) -> Result:
        if isinstance(event, Called):
            return Keep(Answer(event.caller, self.handled))
        assert isinstance(event, Told)
        if event.request == "charge" and self.declines:
            raise RuntimeError(self.declines.pop())
        self.handled.append(event.request)
        return None


async def test_transition_and_its_inserted_events_are_saved_together_or_not_at_all(store: SlowStore) -> None:
    Sale.declines[:] = ["declined"]
    with pytest.raises(zc.ServerExited, match="declined"):
        await zc.call(await Sale.start(name="x"), "pay")
    assert saved_fields(store, "test sales", "x") == {"_state": "unpaid", "handled": []}
    assert await zc.call(await Sale.start_link(name="x"), "pay") == "thanks"
    assert saved_fields(store, "test sales", "x") == {"_state": "paid", "handled": ["charge", "ship"]}


class Dock(zc.StateMachine, durable="test docks"):
    """Postpones its cargo while it is closed."""

    seen: ClassVar[list[object]] = []
    loaded: list[object] = []

    def initial(self) -> State:
        return self.closed

    def closed(self, event: Event) -> Result:
        self.seen.append(event)
        match event:
            case Called("open", caller):
                return Next(self.open, Answer(caller, None))
            case Called(request, caller):
                return Keep(Answer(caller, None), Insert(request))
            case Told("function"):
                return Keep(Insert(print))
        return Keep(Postpone())

    async def open(self, event: Event) -> Result:
        match event:
            case Called("list", caller):
                return Keep(Answer(caller, self.loaded))
            case Called("nest", caller):
                return Keep(Answer(caller, self.loaded), Insert(Told("crate")), Insert(Told("last")))
            case Told("slow"):
                await asyncio.sleep(10)
            case Told("crate"):
                return Keep(Insert("bomb" if "fuse" in self.loaded else "in the crate"))
            case Told("bomb") | Internal("bomb"):
                raise RuntimeError("boom")
        self.loaded.append(event.request if isinstance(event, Told) else f"({event.content})")
        return None


async def dock_with(*cargo: object) -> Dock:
    zc.trap_exits()
    dock = await Dock.start_link(name="x")
    for each in cargo:
        zc.cast(dock, each)
    await asyncio.sleep(1)
    return dock


async def test_answer_shows_the_state_before_the_inserted_events(store: SlowStore) -> None:
    dock = await dock_with()
    await zc.call(dock, "open")
    assert await zc.call(dock, "nest") == []
    assert await zc.call(dock, "list") == ["(in the crate)", "last"]


@pytest.mark.parametrize("reason", [zc.Shutdown(), zc.Kill()])
async def test_postponed_casts_and_inserted_events_outlast_their_machine(store: SlowStore, reason, caplog) -> None:
    dock = await dock_with("tea", "rice")
    await zc.call(dock, "salt")
    zc.exit(dock.pid, reason)
    await asyncio.sleep(1)
    Dock.seen.clear()
    dock = await dock_with("oil")
    assert Dock.seen == [Told("oil")]  # the others wait for the next change of the state
    await zc.call(dock, "open")
    assert await zc.call(dock, "list") == ["tea", "rice", "(salt)", "oil"]
    assert b"zc.postponed" not in store.rows[Key("test docks", "x")][1].state
    assert not caplog.messages


async def test_postponed_casts_that_were_due_are_handled_by_the_next_instance(store: SlowStore) -> None:
    dock = await dock_with("slow", "tea")
    await zc.call(dock, "open")
    zc.exit(dock.pid, zc.Kill())
    await asyncio.sleep(1)
    assert await zc.call(await dock_with(), "list", timeout_s=20) == ["slow", "tea"]


@pytest.mark.parametrize("poison", ["bomb", "crate"])
async def test_postponed_cast_that_raises_is_dropped_alone(store: SlowStore, poison: str) -> None:
    dock = await dock_with("fuse", poison, "tea")
    await zc.call(dock, "open")
    await asyncio.sleep(1)
    assert not zc.is_alive(dock.pid)
    assert await zc.call(await dock_with(), "list") == ["fuse", "tea"]


async def test_postponed_event_that_cannot_be_saved_is_an_error(store: SlowStore, caplog) -> None:
    await dock_with("tea", "function")
    assert "StateNotEncodable" in caplog.text
    dock = await dock_with()
    await zc.call(dock, "open")
    assert await zc.call(dock, "list") == ["tea"]


async def test_postponed_casts_cannot_make_the_state_too_large(store: SlowStore, caplog) -> None:
    dock = await dock_with(*[bytes(3_000_000)] * 7)
    assert "mailbox" in caplog.text
    await zc.call(dock, "open")
    assert len(await zc.call(dock, "list")) == 2
