"""A refused call leaves nothing behind, and harms no other call."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.rows import collection, log
from zmqcluster.durable.rows.collection import rows_of
from zmqcluster.durable.server.server_state import ServerState
from zmqcluster.otp.state_machine import Called, Keep, Next, Postpone, Received, Told
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = both_layouts


class Purse(zc.GenServer, durable="refusals.purses"):
    cents: int = 0
    entries: zc.Log[int]

    @zc.call(raises=ValueError)
    def add(self, cents: int) -> int:
        self.cents += cents
        self.entries.append(cents)
        if self.cents < 0:
            raise ValueError("overdrawn")
        return self.cents

    @zc.cast
    def tip(self) -> None:
        self.cents += 1

    @zc.call
    async def use_everything(self) -> None:
        self.cents += 1
        self.entries.append(1)
        zc.set_alarm("tip", 1)
        purses["x"].tip.on_commit()
        zc.after_commit(purses["x"].tip)
        self.overdraw.start()
        rows_of(self._saved).after_handler = lambda: self._saved.take_state(self)  # as the sweep of expired rows
        await asyncio.sleep(2)
        raise zc.Refusal(ValueError("no"))

    def handle_info(self, alarm: zc.Alarm) -> None:
        self.cents += 1

    @zc.job
    async def overdraw(purse: Purse) -> int:
        for number in range(12):
            with pytest.raises(ValueError, match="overdrawn"):
                await zc.step(f"take {number}", purse.add, -100)
        await zc.step("give", purse.add, 1)
        return zc.current_job().attempt

    @zc.call
    def queue_up(self) -> zc.NoReply:
        self._waiting = zc.caller()
        return zc.NoReply()

    @zc.call
    def turn_away(self) -> None:
        self.cents += 1
        self._waiting.fail(ValueError("closed"))

    @zc.call
    def refuse(self) -> None:
        raise zc.Refusal(ValueError("no"))

    @zc.call
    def read(self) -> tuple[int, int]:
        return self.cents, len(self.entries)


class BriefPurse(Purse, durable="refusals.brief purses"):
    forget_after_s = 60


purses, brief_purses = zc.Workers(Purse), zc.Workers(BriefPurse)


@pytest.fixture
async def purse(node, shards):
    await zc.Supervisor.start_link([purses, brief_purses])
    await purses["x"].add(5)
    return purses["x"]


@pytest.mark.parametrize("key", [None, "key"])
async def test_nothing_of_a_refused_call_remains(purse, key, caplog):
    with pytest.raises(ValueError, match="no"):
        await (purse.use_everything.once(key) if key else purse.use_everything)()
    await asyncio.sleep(30)
    assert await purse.read() == (5, 1)
    assert not caplog.messages


async def test_messages_between_many_refusals_count_once(purse):
    calls = []
    for _ in range(50):
        calls += [purse.add(1), purse.add(-1000)]
        purse.tip()
    answers = await asyncio.gather(*calls, return_exceptions=True)
    assert [type(each) for each in answers] == [int, ValueError] * 50
    assert answers[::2] == sorted(answers[::2])
    assert await purse.read() == (105, 51)


async def test_a_refused_key_can_be_used_again(purse):
    with pytest.raises(ValueError, match="overdrawn"):
        await purse.add.once("key")(-6)
    await purse.add(2)
    assert [await purse.add.once("key")(-6) for _ in range(2)] == [1, 1]


async def test_a_job_continues_after_its_refused_calls(purse):
    assert await purse.overdraw.result(await purse.overdraw.start()) == 1
    assert await purse.read() == (6, 2)


async def test_a_deferred_reply_outlives_a_refusal(purse):
    waiting = asyncio.ensure_future(purse.queue_up())
    await asyncio.sleep(0.1)
    with pytest.raises(ValueError, match="no"):
        await purse.refuse()
    with pytest.raises(ValueError, match="overdrawn"):
        await purse.add(-6)
    await purse.turn_away()  # failing another call is no refusal of this one
    with pytest.raises(ValueError, match="closed"):
        await waiting
    assert await purse.read() == (6, 1)


async def test_a_class_that_rolls_back_is_still_forgotten(purse):
    brief = brief_purses["x"]
    await brief.add(5)
    with pytest.raises(ValueError, match="overdrawn"):
        await brief.add(-6)
    assert await brief.read() == (5, 1)
    await asyncio.sleep(200)
    assert await brief.read() == (0, 0)


async def test_a_setting_that_would_do_nothing_is_refused(node):
    with pytest.raises(zc.ConfigError, match="without an annotation"):

        class Annotated(zc.GenServer, durable="refusals.annotated"):
            roll_back_refusals: bool = True

    class Plain(zc.GenServer):
        roll_back_refusals = True

    with pytest.raises(zc.ConfigError, match="is not durable"):
        await Plain.start()


class Bank(zc.Supervisor):
    children = [purses]


@pytest.mark.parametrize("is_stopping", [False, True])
def test_refusals_from_another_node_with_a_slow_store(is_stopping):
    async def call_all() -> None:
        calls = [purses["x"].add(cents) for cents in (1, -1000) * 20]
        for _ in range(20):
            purses["x"].tip()
        answers.extend(await asyncio.gather(*calls, return_exceptions=True))

    answers: list[object] = []
    with Simulation(nodes=2, store=SimulatedStore(latency_s=0.005)) as cluster:
        for name in "ab":
            cluster.start(name, Bank)
        cluster.run_ms(2000)
        cluster.run_on("a", purses["x"].read)
        host = cluster.pids_by_id(Purse, lambda _: "x")["x"][0].node[0]
        other = "b" if host == "a" else "a"
        cluster.spawn(other, call_all)
        cluster.run_ms(20)
        if is_stopping:
            cluster.stop(host)
        cluster.run_ms(10_000)
        assert [type(each) for each in answers] == [int, ValueError] * 20
        assert cluster.run_on(other, purses["x"].read) == (40, 20)


async def test_a_state_machine_rolls_back_too(node):
    class Gate(zc.StateMachine, durable="refusals.gates"):
        count: int = 0

        def initial(self):
            return "open"

        def handle_event(self, event, state):
            if isinstance(event, Called):
                self.count += 1
                raise zc.Refusal(ValueError(self.count))

    gates = zc.Workers(Gate, start=["x"])
    await zc.Supervisor.start_link([gates])
    for _ in range(8):
        await asyncio.sleep(2)
        with pytest.raises(ValueError, match=r"ValueError: 1\."):
            await zc.call(gates.names.via("x"), "pass")


async def test_a_postponed_refusal_keeps_the_events_before_it(node):
    class Door(zc.StateMachine, durable="refusals.doors"):
        seen: list[str] = []

        def initial(self):
            zc.set_alarm("bell", 1)
            return "shut"

        def handle_event(self, event, state):
            if isinstance(event, Told):
                return Next(event.request)
            if state == "shut" or (state == "ajar" and isinstance(event, Received)):
                return Keep(Postpone())
            self.seen.append(type(event).__name__)
            if isinstance(event, Called):
                zc.cancel_alarm("bell")
                raise zc.Refusal(ValueError("no"))
            return None

    door = await Door.start_link(name="x")
    with pytest.raises(zc.CallTimeout):
        await zc.call(door, "pass", timeout_s=2)
    for position, seen in [("ajar", []), ("open", ["Received"])]:
        zc.cast(door, position)
        await asyncio.sleep(2)
        assert [state async for _, state in zc.states("refusals.doors")] == [{"_state": position, "seen": seen}]


async def test_a_server_without_a_supervisor_keeps_running(node):
    server = await Purse.start_link(name="alone")
    with pytest.raises(ValueError, match="overdrawn"):
        await server.add(-1)
    assert await server.read() == (0, 0)


class Desk(zc.GenServer, durable="refusals.desks"):
    sleep_after_s = 100
    rings: int = 0
    notes: zc.Log[int]

    @zc.call(raises=ValueError)
    async def run(self, action: str, refuses: bool = False) -> object:
        result = ACTIONS[action](self)
        if refuses:
            await asyncio.sleep(1)
            raise ValueError("no")
        return result

    @zc.call
    async def read(self) -> tuple[int, list[int]]:
        return self.rings, await self.notes.slice()

    @zc.call
    def queue_up(self) -> zc.NoReply:
        self._waiting = zc.caller()
        return zc.NoReply()

    def handle_info(self, alarm: zc.Alarm) -> None:
        self.rings += 1

    @zc.job
    async def review(desk: Desk) -> object:
        return await zc.wait("verdict")


ACTIONS = {
    "set alarm": lambda _: zc.set_alarm("ring", 5),
    "cancel alarm": lambda _: zc.cancel_alarm("ring"),
    "start": lambda desk: desk.review.start(),
    "cancel": lambda desk: desk.review.cancel(),
    "reject": lambda desk: desk.review.signal("verdict", "rejected"),
    "approve": lambda desk: desk.review.signal("verdict", "approved"),
    "is busy": lambda desk: desk._saved.is_busy,
    "write": lambda desk: desk.notes.extend(range(9)),
    "trim": lambda desk: desk.notes.trim(keep=3),
    "empty": lambda desk: (desk.notes.trim(keep=0), collection.collect_garbage(desk._saved)),
    "write later": lambda desk: bool(asyncio.get_running_loop().call_later(0.01, desk.notes.append, 7)),
    "answer": lambda desk: desk._waiting.reply(desk.notes.append(1)),
}
desks = zc.Workers(Desk)


@pytest.fixture
async def desk(node, shards):
    await zc.Supervisor.start_link([desks])
    return desks["x"]


async def refuse(run, action: str) -> None:
    with pytest.raises(ValueError, match="no"):
        await run(action, True)


@pytest.mark.parametrize("key", [None, "key"])
async def test_a_refusal_keeps_an_earlier_change_of_a_task(desk, key):
    await desk.run("write later")
    await asyncio.sleep(0.02)
    await refuse(desk.run.once(key) if key else desk.run, "write")
    assert await desk.read() == (0, [7])


async def test_wrong_arguments_are_still_refused(node):
    server = await Purse.start_link(name="alone")
    with pytest.raises(TypeError, match="positional argument"):
        await server.read(1)
    assert await server.read() == (0, 0)


async def test_an_alarm_rings_after_a_refused_cancellation(desk):
    await desk.run("set alarm")
    await refuse(desk.run, "cancel alarm")
    await asyncio.sleep(4.1)
    assert await desk.read() == (1, [])


@pytest.mark.parametrize("after_s", [0, 90])
@pytest.mark.parametrize("action", ["start", "cancel", "reject"])
async def test_a_job_ignores_a_refused_command(desk, action, after_s, caplog):
    job = await desk.run("start")
    await asyncio.sleep(after_s)
    await refuse(desk.run, action)
    assert await desk.run("approve")
    assert await desk.review.result(job) == "approved"
    assert not await desk.run("is busy")
    assert not caplog.messages


async def test_the_rows_of_a_refused_trim_are_no_garbage(desk, monkeypatch):
    monkeypatch.setattr(log, "DELETED_ROWS_MAX", 1)
    await desk.run("write")
    await asyncio.gather(desk.run("trim"), refuse(desk.run, "empty"))
    for _ in range(2):
        assert await desk.read() == (0, [6, 7, 8])


async def test_no_reply_shows_the_change_of_a_refused_key(desk):
    waiting = asyncio.ensure_future(desk.queue_up())
    await asyncio.sleep(0.1)
    await refuse(desk.run.once("key"), "answer")
    with pytest.raises(zc.UsageError, match="refused and rolled back"):
        await waiting
    assert await desk.read() == (0, [])


class Gauge(zc.GenServer, durable="refusals.gauges"):
    level: int = 0
    peaks: list[int] = []
    readings: zc.Log[int]

    @zc.call
    def measure_soon(self, what: str) -> None:
        changes = {"peaks": lambda: self.peaks.append(1), "readings": lambda: self.readings.append(1)}
        asyncio.get_running_loop().call_later(0.5, changes[what])

    @zc.call(raises=ValueError)
    async def calibrate(self, refuses: bool) -> str:
        self.level = asyncio.Event()  # cannot be saved, but is replaced in time
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await self.level.wait()
        self.level = 1
        if refuses:
            raise ValueError("no")
        return "calibrated"

    @zc.call
    def read(self) -> tuple[int, int]:
        return self.level, len(self.peaks) + len(self.readings)


gauges = zc.Workers(Gauge)


@pytest.fixture
async def gauge(node, shards):
    await zc.Supervisor.start_link([gauges])
    return gauges["x"]


@pytest.mark.parametrize("key", [None, "key"])
@pytest.mark.parametrize("what", ["peaks", "readings"])
async def test_a_rollback_includes_what_another_task_has_changed_during_the_call(gauge, key, what):
    await gauge.measure_soon(what)
    with pytest.raises(ValueError, match="no"):
        await (gauge.calibrate.once(key) if key else gauge.calibrate)(True)
    assert await gauge.read() == (0, 0)


async def test_a_change_of_another_task_during_an_accepted_call_is_kept(gauge, caplog):
    await gauge.measure_soon("peaks")
    assert await gauge.calibrate(False) == "calibrated"
    with pytest.raises(ValueError, match="no"):
        await gauge.calibrate(True)
    assert await gauge.read() == (1, 1)
    assert not caplog.messages


class Stall(zc.GenServer, durable="refusals.stalls"):
    """Sells at a price that a background task keeps up to date."""

    price: int = 0
    prices: list[int] = []
    quotes: zc.Log[int]
    sold: int = 0

    @zc.call
    def follow(self, holding: str) -> None:
        async def later(change) -> None:
            await asyncio.sleep(0.5)
            change(7)

        self._task = asyncio.create_task(later(CHANGES[holding](self)))

    def set_price(self, price: int) -> None:
        self.price = price

    async def count_sale(self) -> None:
        await asyncio.sleep(0.1)
        self.sold += 1

    def count_now(self) -> None:
        self.sold += 1

    @zc.call(raises=ValueError)
    def sell_now(self, count: int) -> None:
        self.sold += count
        raise ValueError("no")

    @zc.call(raises=ValueError)
    async def sell(self, how: str) -> None:
        await SALES[how](self)
        raise ValueError("no")

    @zc.call(raises=ValueError)
    def spoil(self) -> None:
        self.price = object()
        del self.sold
        raise ValueError("no")

    @zc.call(read_only=True)
    def read(self) -> tuple[int, int]:
        return self.price + sum(self.prices) + 7 * len(self.quotes), self.sold


async def check_then_count(stall: Stall) -> None:
    await asyncio.sleep(1)
    await stall.count_sale()


async def count_in_group(stall: Stall) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(check_then_count(stall))


async def count_in_thread(stall: Stall) -> None:
    await asyncio.sleep(1)
    await asyncio.to_thread(stall.count_now)


CHANGES = {
    "self": lambda stall: stall.set_price,
    "a list": lambda stall: stall.prices.append,
    "a Log": lambda stall: stall.quotes.append,
}
SALES = {
    "only waits": lambda _: asyncio.sleep(1),
    "only waits for a task": lambda _: asyncio.gather(asyncio.sleep(1)),
    "changes last": check_then_count,
    "changes in gather": lambda stall: asyncio.gather(check_then_count(stall), check_then_count(stall)),
    "changes in a group": count_in_group,
    "changes in a thread": count_in_thread,
}
stalls = zc.Workers(Stall)


@pytest.fixture
async def stall(node, shards):
    await zc.Supervisor.start_link([stalls])
    return stalls["x"]


@pytest.mark.parametrize("count", [0, 1])
@pytest.mark.parametrize("holding", CHANGES)
async def test_a_rollback_keeps_the_change_of_a_task_that_has_ended(stall, holding, count):
    await stall.follow(holding)
    await stall.read()
    await asyncio.sleep(0.6)
    with pytest.raises(ValueError, match="no"):
        await stall.sell_now(count)
    assert await stall.read() == (7, 0)


@pytest.mark.parametrize("how", SALES)
async def test_the_tasks_of_a_call_are_rolled_back_with_it(stall, how):
    with pytest.raises(ValueError, match="no"):
        await stall.sell(how)
    assert await stall.read() == (0, 0)


async def test_a_refusal_rolls_back_a_state_that_cannot_be_saved(stall):
    with pytest.raises(ValueError, match="no"):
        await stall.spoil()
    assert await stall.read() == (0, 0)


async def test_a_class_may_save_the_changes_of_its_refusals(node):
    class Login(Stall, durable="refusals.logins"):
        roll_back_refusals = False

    server = await Login.start_link(name="x")
    with pytest.raises(ValueError, match="no"):
        await server.sell_now(1)
    assert [state["sold"] async for _, state in zc.states("refusals.logins")] == [1]


async def test_a_call_encodes_the_state_once(desk, monkeypatch):
    """Rows, alarms, jobs and earlier refusals must not look like a task that has the server."""
    for action in ("write", "set alarm", "start"):
        await desk.run(action)
    await desk.read()
    with contextlib.suppress(ValueError):
        await desk.run("write", True)
    await desk.run("trim")
    encodings = []
    take_state = ServerState.take_state
    monkeypatch.setattr(ServerState, "take_state", lambda *each: encodings.append(take_state(*each)))
    monkeypatch.setattr(ServerState, "on_shared_call", None)
    for _ in range(10):
        await desk.run("write")
    assert len(encodings) == 10
