"""The end of a worker on one node takes nothing along silently: crash, graceful shutdown, sleep and ``forget``."""

import asyncio
from typing import Any, ClassVar

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.unit.durable.slow_store import SlowStore, saved_fields
from zmqcluster.durable.state.state_writer import current_writer, report_lost_casts
from zmqcluster.durable.workers import send_queue
from zmqcluster.stores.store import Change, Key

pytestmark = [both_layouts, pytest.mark.zmqcluster(within_s=100_000.0)]

KIND = "test diaries"
TOPICS = zc.PubSub("test diary topics")
starts: list[str] = []


class Diary(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 10.0
    lines: list[Any] = []

    def init(self) -> None:
        starts.append(zc.own_key())

    @zc.cast
    async def note(self, line: Any, after_s: float = 0.0) -> None:
        await asyncio.sleep(after_s)
        self.lines.append(line)

    @zc.call
    async def write(self, line: Any, after_s: float = 0.0) -> int:
        self.lines.append(line)
        await asyncio.sleep(after_s)
        return len(self.lines)

    @zc.call
    async def fail(self) -> None:
        self.lines.append("half")
        await asyncio.sleep(0.1)
        raise ValueError("bad")

    @zc.cast
    def fail_quietly(self) -> None:
        raise ValueError("bad")

    @zc.call(read_only=True)
    def read(self) -> list[Any]:
        return self.lines

    @zc.call(read_only=True)
    def read_and_count(self) -> None:
        self.lines.append("read")

    @zc.call
    def begin(self, how: str, after_s: float = 0.0) -> Any:
        match how:
            case "task":
                zc.spawn_link(self._work, after_s)
            case "asyncio":
                self.task = asyncio.create_task(self._work(after_s))
            case "reply":
                zc.spawn_link(self._reply, zc.caller(), after_s)
                return zc.NoReply()
            case "timer":
                zc.send_after(1_000, zc.self(), "tick")
        return None

    async def _work(self, after_s: float) -> None:
        await asyncio.sleep(after_s)
        self.lines.append("worked")

    async def _reply(self, caller: Any, after_s: float) -> None:
        await asyncio.sleep(after_s)
        zc.reply(caller, "later")

    @zc.call
    def subscribe(self) -> None:
        TOPICS.subscribe("news")

    @zc.call
    async def write_while_linked(self, other: zc.Pid) -> None:
        self.lines.append("linked")
        await zc.saved()
        zc.link(other)
        await asyncio.sleep(100)

    @zc.cast
    async def count_down(self, count: int) -> None:
        await asyncio.sleep(0.1)
        self.lines.append(count)
        if count > 1:
            diaries[zc.own_key()].count_down(count - 1)

    @zc.cast
    async def hang(self) -> None:
        try:
            await asyncio.sleep(1_000)
        finally:
            await asyncio.sleep(0.1)
            starts.append("cleaned up")

    @zc.cast
    async def burn(self) -> None:
        self.lines.append("burnt")
        starts.append("burnt")
        await zc.forget(KIND, zc.own_key())

    @zc.call
    def trap(self) -> None:
        zc.trap_exits(True)

    @zc.call
    async def close(self) -> bool:
        return await zc.forget(KIND, zc.own_key())

    @zc.call
    def keep(self, lines: list[Any], callback: Any = None) -> bool:
        self.lines = lines
        return callable(callback)


diaries = zc.Workers(Diary)


@pytest.fixture
def store(node: zc.Node) -> SlowStore:
    starts.clear()
    node.store = SlowStore()
    return node.store


@pytest.fixture
async def tree(store: SlowStore) -> zc.Supervisor:
    return await zc.Supervisor.start_link([TOPICS, diaries])


async def stop_workers(tree: zc.Supervisor) -> None:
    await tree.terminate_child.within(None)(diaries.child_spec().id)


def saved_lines(store: SlowStore, key: str = "x") -> list[Any]:
    return saved_fields(store, KIND, key)["lines"]


# --- a crash


async def test_casts_and_calls_behind_a_crash_are_handled_in_order(tree) -> None:
    await diaries["x"].write("first")
    calls = [asyncio.create_task(diaries["x"].fail())]
    for number in range(0, 20, 2):
        await asyncio.sleep(0.001)
        diaries["x"].note(number)
        calls.append(asyncio.create_task(diaries["x"].write(number + 1)))
    failed, *counts = await asyncio.gather(*calls, return_exceptions=True)
    assert isinstance(failed, zc.ServerExited) and counts == list(range(3, 22, 2))
    assert await diaries["x"].read() == ["first", *range(20)]


async def test_a_cast_that_comes_back_late_stays_before_one_that_waits(tree, store) -> None:
    await diaries["x"].write("old")
    await store.save([Change(Key(KIND, "x"), "another program", 1, 1, None)])
    diaries["x"].note(0)
    await asyncio.sleep(0.005)  # it is handled, and the store has not refused its change yet
    zc.exit(diaries.names.whereis("x"), zc.Kill())
    diaries["x"].note(1)
    assert await diaries["x"].read() == [0, 1]


async def test_casts_between_more_crashes_than_max_restarts_all_count(node, tree) -> None:
    for number in range(10):
        diaries["x"].fail_quietly()
        diaries["x"].note(number)
    assert await diaries["x"].read() == list(range(10))
    assert node.scheduler.dropped_messages == 10  # those that have raised


async def test_a_worker_that_crashes_before_its_first_message_gives_its_reason(node, tree, monkeypatch) -> None:
    async def load(*_: object) -> None:
        await asyncio.sleep(0.1)
        raise OSError("no file")

    monkeypatch.setattr(Diary, "init", lambda _: starts.append("x") or zc.Continue(None))
    monkeypatch.setattr(Diary, "handle_continue", load)
    diaries["x"].note(1)
    with pytest.raises(zc.ServerExited, match="no file"):
        await diaries["x"].read()
    await asyncio.sleep(60)
    assert len(starts) == 4 and node.scheduler.dropped_messages == 1


async def test_a_worker_casts_to_itself_also_while_it_stops(tree, store) -> None:
    diaries["x"].count_down(5)
    await asyncio.sleep(1)
    assert await diaries["x"].read() == [5, 4, 3, 2, 1]
    diaries["y"].count_down(1_000_000)
    await stop_workers(tree)
    assert starts == ["x", "y"] and saved_lines(store, "y")[:2] == [1_000_000, 999_999]


async def test_the_log_sums_up_the_lost_casts_that_have_no_line(tree, caplog) -> None:
    for _ in range(3):
        report_lost_casts(KIND, "x", 7, "why")
    await asyncio.sleep(6)
    first, rest = caplog.messages
    assert first == f"7 casts to {KIND} 'x' are lost: why" and rest.startswith(f"{KIND}: 14 casts lost or not")


async def test_plain_casts_behind_a_crash_go_to_the_restart(store) -> None:
    await zc.Supervisor.start_link([zc.ChildSpec("x", Diary, name="x")])
    diary = Diary.at("x")
    failing, waiting = diary.fail(), diary.write("call")
    for number in range(3):
        diary.note(number)
    errors = await asyncio.gather(failing, waiting, return_exceptions=True)
    assert [type(error) for error in errors] == [zc.ServerExited, zc.NoProcessError]
    await asyncio.sleep(1)
    assert await diary.read() == [0, 1, 2]


@pytest.mark.parametrize("is_killed", [False, True])
async def test_casts_that_no_restart_gets_are_counted_and_logged(node, store, caplog, is_killed) -> None:
    diary = await Diary.start(name="x")
    diary.fail_quietly()
    diary.note(1)
    diary.note(2)
    if is_killed:
        zc.exit(diary.pid, zc.Kill())
    await asyncio.sleep(6)
    assert f"{2 + is_killed} casts to {KIND} 'x' are lost" in caplog.text
    assert node.scheduler.dropped_messages == 2 + is_killed


async def test_casts_to_a_worker_that_cannot_start_are_counted_and_logged(node, tree, caplog, monkeypatch) -> None:
    monkeypatch.setattr(Diary, "init", lambda _: zc.Stop("broken"))
    diaries["x"].note(1)
    diaries["x"].note(2)
    with pytest.raises(zc.StartFailed):
        await diaries["x"].read()
    assert f"2 casts to {KIND} 'x' are lost: Diary" in caplog.text and node.scheduler.dropped_messages == 2
    assert not send_queue.current_send_queue().routes


async def test_unconfirmed_casts_have_a_bound(tree, monkeypatch) -> None:
    send_queue.current_send_queue().budget.free_bytes = 0
    monkeypatch.setattr(send_queue, "BYTES_MAX", 2 * send_queue.ROUTE_BYTES)
    monkeypatch.setattr(send_queue, "BURST_BYTES_MAX", 2 * send_queue.ROUTE_BYTES)
    diaries["x"].note(1)
    diaries["y"].note(2)
    with pytest.raises(zc.MailboxFull):
        diaries["x"].note(3)
    await asyncio.sleep(1)
    diaries["x"].note(4)
    assert await diaries["x"].read() == [1, 4]


# --- graceful shutdown


async def test_a_supervised_server_finishes_its_mailbox(store) -> None:
    tree = await zc.Supervisor.start_link([zc.ChildSpec("x", Diary, name="x")])
    diary = Diary.at("x")
    running = diary.write("call", 1.0)
    for number in range(10):
        diary.note(number, 0.1)
    await asyncio.sleep(0.5)
    stopping = tree.terminate_child("x")
    await asyncio.sleep(0.1)
    diary.note("late")
    too_late = diary.write("too late")
    await stopping
    assert await running == 1 and saved_lines(store) == ["call", *range(10), "late"]
    with pytest.raises(zc.NoProcessError):
        await too_late


async def test_a_server_waits_for_the_task_that_owes_a_reply(store) -> None:
    tree = await zc.Supervisor.start_link([zc.ChildSpec("x", Diary, name="x")])
    owed, began_s = Diary.at("x").begin("reply", 2.0), asyncio.get_running_loop().time()
    await asyncio.sleep(0.1)
    await tree.terminate_child("x")
    assert await owed == "later" and asyncio.get_running_loop().time() - began_s < 2.1


async def test_workers_stop_after_the_casts_that_wait_for_a_start(tree, store) -> None:
    for number in range(100):
        diaries["x"].note(number, 0.01)
    await stop_workers(tree)
    assert saved_lines(store) == list(range(100))
    with pytest.raises(zc.UsageError, match="this cast was not sent"):
        diaries["x"].note(100)
    await tree.restart_child(diaries.child_spec().id)
    diaries["x"].note(101)
    assert (await diaries["x"].read())[-2:] == [99, 101]


async def test_more_work_than_the_shutdown_time_cuts_off_no_handler_and_is_logged(node, tree, store, caplog) -> None:
    for number in range(100):
        diaries["x"].note(number, 1.0)
    await stop_workers(tree)
    await asyncio.sleep(1)
    done_count = len(saved_lines(store))
    assert saved_lines(store) == list(range(done_count)) and node.scheduler.dropped_messages == 100 - done_count
    assert f"{100 - done_count} casts to {KIND} 'x' are lost" in caplog.text and "Killed" not in caplog.text


async def test_a_handler_that_never_ends_cleans_up_within_two_shutdown_times(tree) -> None:
    diaries["x"].hang()
    await asyncio.sleep(1)
    began_s = asyncio.get_running_loop().time()
    await stop_workers(tree)
    assert starts == ["x", "cleaned up"] and asyncio.get_running_loop().time() - began_s < 10


@pytest.mark.parametrize("has_workers", [False, True])
def test_a_script_ends_after_its_casts(tmp_path, has_workers) -> None:
    async def main(count: int) -> list[Any]:
        await zc.Supervisor.start_link([diaries])
        diary = diaries["x"] if has_workers else await Diary.start(name="x")
        found = await diary.read() if not count else []
        for number in range(count):
            diary.note(number, 0.001)
        return found

    zc.run(main, 20, store=tmp_path / "state.db")
    assert zc.run(main, 0, store=tmp_path / "state.db") == list(range(20))


# --- sleep


@pytest.mark.parametrize("how", ["task", "asyncio"])
async def test_a_worker_with_a_task_stays_awake_and_its_change_is_saved(tree, store, caplog, how) -> None:
    await diaries["x"].begin(how, 100.0)
    await asyncio.sleep(99)
    assert diaries.names.whereis("x") is not None
    await asyncio.sleep(20)
    assert diaries.names.whereis("x") is None and saved_lines(store) == ["worked"]


async def test_a_change_by_a_task_is_saved_within_seconds_and_named_once(tree, store, caplog) -> None:
    for key in "xy":
        await diaries[key].begin("task", 1.0)
    await asyncio.sleep(6)
    assert saved_lines(store) == saved_lines(store, "y") == ["worked"]
    assert caplog.text.count("Diary.lines was changed outside of a handler") == 1


@pytest.mark.parametrize(("how", "named"), [("timer", "send_after timers"), ("subscribe", "subscriptions"), ("", "")])
async def test_the_log_says_once_what_sleep_ends(tree, caplog, how, named) -> None:
    for key in "xy":
        await (diaries[key].subscribe() if how == "subscribe" else diaries[key].begin(how))
    await asyncio.sleep(2_000)
    assert diaries.names.whereis("x") is None
    assert len(caplog.records) == bool(named) and (not named or f"falls asleep, which ends its {named}" in caplog.text)


async def test_a_worker_whose_start_was_marked_falls_asleep_without_a_warning(tree, caplog) -> None:
    current_writer().gate.repeated.add(Key(KIND, "x"))  # as after a takeover, which makes its start suspect
    await diaries["x"].read()
    await asyncio.sleep(2_000)
    assert diaries.names.whereis("x") is None and not caplog.records


async def test_a_call_is_not_repeated_when_a_linked_worker_falls_asleep(tree) -> None:
    await diaries.start("other")
    with pytest.raises(zc.ServerExited):
        await diaries["x"].write_while_linked.within(60.0)(diaries.names.whereis("other"))
    assert await diaries["x"].read() == ["linked"]


# --- forget


async def test_after_forget_the_next_message_finds_the_defaults(tree) -> None:
    await diaries["x"].write("old")
    pid = diaries.names.whereis("x")
    diaries["x"].note("also old", 0.1)
    assert await zc.forget(KIND, "x") and not zc.is_alive(pid)
    diaries["x"].note("new")
    assert await diaries["x"].read() == ["new"]


async def test_a_worker_that_forgets_itself_replies_and_ends(tree) -> None:
    await diaries["x"].write("old")
    assert await asyncio.gather(diaries["x"].close(), diaries["x"].read()) == [True, []]


async def test_a_cast_that_changes_and_forgets_its_worker_runs_once(tree) -> None:
    await diaries["x"].write("old")
    diaries["x"].burn()
    assert await diaries["x"].read() == [] and starts.count("burnt") == 1


async def test_a_stale_worker_that_traps_exits_leaves_its_mailbox_to_the_next(tree, store) -> None:
    await diaries["x"].write("old")
    await diaries["x"].trap()
    await store.save([Change(Key(KIND, "x"), "another program", 1, 1, None)])
    for number in range(20):
        diaries["x"].note(number, 0.1)
    lines = await diaries["x"].read()
    assert lines == [0, *range(2, 20)]  # the second one was running, and is logged


# --- copies of arguments, and read-only methods


@pytest.mark.zmqcluster(copy_messages=False)
async def test_a_durable_server_gets_copies_except_of_a_callback(tree, store) -> None:
    shared, direct = ["shared"], await Diary.start_link(name="direct")
    assert await diaries["x"].keep(shared, callback=print) and await direct.keep(shared, print)
    diaries["y"].note(shared)
    direct.note(shared)
    shared.append("later")
    await diaries["x"].write("x")
    assert shared == ["shared", "later"] and await direct.read() == ["shared", ["shared"]]
    assert await diaries["y"].read() == [["shared"]]


async def test_the_test_kit_finds_a_read_only_method_that_changes_the_state(tree) -> None:
    with pytest.raises(zc.ServerExited, match="read_and_count is declared read-only, and has changed the state"):
        await diaries["x"].read_and_count()
    assert await diaries["x"].read() == []


def test_a_read_only_method_does_not_encode_the_state(tmp_path, monkeypatch) -> None:
    async def main() -> int:
        diary, encoded = await Diary.start(name="x"), []
        encode = Diary._durable.encode
        monkeypatch.setattr(Diary._durable, "encode", lambda state: encoded.append(1) or encode(state))
        for _ in range(10):
            await diary.read()
        return len(encoded)

    assert zc.run(main, store=tmp_path / "state.db") == 0
