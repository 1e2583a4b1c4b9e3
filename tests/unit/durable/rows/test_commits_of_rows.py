"""Rows commit together with the attributes, whatever callback writes them, and cost the same however many there are."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import zmqcluster as zc
from tests.unit.durable.rows.scripted import Chat, Note, contents, row_count, run, running, use
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.once import replies
from zmqcluster.durable.rows.collection import DELETED_ROWS_MAX
from zmqcluster.durable.state.state_writer import CHECK_S, current_writer
from zmqcluster.otp.state_machine import Answer, Called, Event, Keep, Result, State
from zmqcluster.stores.row_store import RowChange, Stage
from zmqcluster.stores.store import Change

NOTHING = (0, [], {})
ONCE = (1, ["hi"], {"a": Note("x")})


def write(self: Chat) -> None:
    self.count += 1
    self.turns.append("hi")
    self.notes["a"] = Note("x")


def write_and_raise(self: Chat) -> None:
    write(self)
    raise ZeroDivisionError


class RecordingStore(SlowStore):
    """Records each request with its size, and how many rows each commit removes."""

    def __init__(self) -> None:
        super().__init__()
        self.requests: list[tuple[str, int]] = []
        self.removed: list[int] = []

    async def save(self, changes: list[Change]) -> list[bool]:
        rows = [row for change in changes if isinstance(change, RowChange) for row in change.rows.written]
        size_bytes = sum(len(change.state or b"") for change in changes)
        self.requests.append(("save", size_bytes + sum(len(key) + len(value or b"") for _, key, value in rows)))
        before = row_count(self)
        accepted = await super().save(changes)
        self.removed.append(before - row_count(self))
        return accepted

    async def load(self, keys: Any) -> Any:
        found = await super().load(keys)
        self.requests.append(("load", sum(len(saved.state or b"") for saved in found)))
        return found

    async def read_rows(self, ranges: Any) -> Any:
        pages = await super().read_rows(ranges)
        self.requests.append(("read", sum(len(key) + len(value) for page in pages for key, value in page.items)))
        return pages

    async def check(self, changes: Any) -> Any:
        self.requests.append(("check", len(changes)))
        return await super().check(changes)


@pytest.fixture
def recording(node: zc.Node) -> RecordingStore:
    node.store = RecordingStore()
    return node.store


async def test_append_read_and_start_cost_the_same_with_10_items_as_with_many(recording: RecordingStore) -> None:
    async def requests_after(added_count: int) -> list[tuple[str, int]]:
        async with running(lambda self: self.turns.extend(["item"] * added_count)):
            pass
        recording.requests.clear()
        async with running() as chat:
            await run(chat, lambda self: self.turns.extend(["item"] * 10))
            assert await run(chat, lambda self: self.turns.last(20)) == ["item"] * 20
        return list(recording.requests)

    current_writer().set_alone(False)  # as on a node with peers, which does not confirm each reply
    few, many = await requests_after(10), await requests_after(30_000)
    assert [name for name, _ in few] == [name for name, _ in many] == ["load", "save", "read", "check"]
    assert [more - size for (_, size), (_, more) in zip(few, many, strict=True)] == [2, 2, 0, 0]  # a longer integer


async def test_server_that_only_reads_saves_nothing(store: SlowStore) -> None:
    assert await contents() == NOTHING
    assert store.commits_count == 0
    async with running(write):
        pass
    assert await contents() == ONCE
    assert store.commits_count == 1


@pytest.mark.parametrize("once", [False, True])
async def test_handler_that_raises_leaves_neither_attributes_nor_rows(store: SlowStore, once: bool) -> None:
    async with running() as chat:
        await run(chat, write)
        use(write_and_raise)
        with pytest.raises(zc.ServerExited):
            await (chat.run.once("k") if once else chat.run)()
    assert await contents() == ONCE
    assert row_count(store) == 2


async def test_repeated_once_call_writes_its_rows_once(store: SlowStore) -> None:
    for _ in range(2):
        async with running() as chat:
            use(write)
            await chat.run.once("k")()
    assert await contents() == ONCE


async def test_clear_leaves_the_record_of_dropped_replies_alone(store: SlowStore) -> None:
    async with running() as chat:
        await run(chat, lambda self: self.notes.clear())
        assert not await run(chat, lambda self: replies.DROPPED in self._saved.extra_fields)


async def test_saved_commits_the_rows_before_it_only(store: SlowStore) -> None:
    async def script(self: Chat) -> None:
        write(self)
        await zc.saved()
        write_and_raise(self)

    async with running() as chat:
        with pytest.raises(zc.ServerExited):
            await run(chat, script)
    assert await contents() == ONCE


async def test_init_that_raises_leaves_nothing(store: SlowStore) -> None:
    with pytest.raises(zc.ClusterError):
        await Chat.start(write_and_raise, name="ada")
    assert store.commits_count == 0


async def test_failed_alarm_saves_its_retry_without_its_rows(store: SlowStore) -> None:
    async with running(lambda _: zc.set_alarm("a", 1)):
        use(write_and_raise)
        await asyncio.sleep(2)
    assert (store.commits_count, row_count(store)) == (3, 0)  # the alarm, its claim, and its retry
    use(write)
    async with running():
        await asyncio.sleep(1)
    assert await contents() == ONCE


@pytest.mark.parametrize(("script", "expected"), [(lambda _: None, ONCE), (lambda _: 1 / 0, NOTHING)])
async def test_rows_of_terminate_are_saved_unless_the_server_crashes(
    store: SlowStore, script: Any, expected: object
) -> None:
    async with running(lambda self: setattr(self, "_last", write)) as chat:
        await asyncio.gather(run(chat, script), return_exceptions=True)
    assert await contents() == expected


async def test_read_only_method_that_writes_a_row_fails_in_tests(store: SlowStore) -> None:
    async with running() as chat:
        use(lambda self: self.notes.update({"a": 1}))
        with pytest.raises(zc.ServerExited, match="declared read-only"):
            await chat.read()
    assert await contents() == NOTHING


async def test_tasks_of_a_handler_read_and_write_as_the_handler(store: SlowStore) -> None:
    async def copy(self: Chat, key: str) -> None:
        self.turns.append(await asyncio.wait_for(self.notes.get(key), 1))

    async def script(self: Chat) -> None:
        self.notes["b"] = 2
        await asyncio.gather(copy(self, "b"), copy(self, "a"))

    async with running(lambda self: self.notes.update({"a": 1})) as chat:
        await run(chat, script)
    assert await contents() == (0, [2, 1], {"a": 1, "b": 2})


async def test_write_outside_of_a_handler_is_saved_late_and_logged(
    store: SlowStore, caplog: pytest.LogCaptureFixture
) -> None:
    servers: list[Chat] = []
    async with running(servers.append):
        write(servers[0])
        with pytest.raises(zc.UsageError, match="written by a thread"), ThreadPoolExecutor(1) as threads:
            threads.submit(servers[0].turns.append, "lost").result()
        await asyncio.sleep(2 * CHECK_S)
        assert row_count(store) == 2
    assert "Chat.count, turns, notes was changed outside of a handler" in caplog.text
    with pytest.raises(zc.UsageError, match="after its server has exited"):
        servers[0].turns.append("lost")


@pytest.mark.parametrize("traps_exits", [False, True])
@pytest.mark.parametrize("read", [lambda notes: notes.get("a"), lambda notes: notes.count()], ids=["get", "count"])
async def test_stale_instance_stops_before_it_sees_newer_rows(store: SlowStore, traps_exits: bool, read: Any) -> None:
    seen = []

    async def script(self: Chat) -> None:
        zc.trap_exits(traps_exits)
        seen.append(await read(self.notes))

    async with running() as chat:
        await run(chat, write)
        ((key, (_, saved)),) = store.rows.items()
        assert await store.save([Change(key, "another instance", saved.revision, 1, saved.state)]) == [True]
        with pytest.raises(zc.NotSaved):
            await run(chat, script)
    assert seen == []


async def test_life_after_forget_has_no_rows(store: SlowStore) -> None:
    async with running() as chat:
        await run(chat, write)
        await zc.forget("test scripted rows", "ada")
    async with running(lambda self: self.turns.append("new")):
        pass
    assert await contents() == (0, ["new"], {})


async def test_missing_rows_of_a_log_are_an_error(store: SlowStore) -> None:
    async with running(lambda self: self.turns.extend("abc")):
        pass
    store.row_table.remove_life(*store.row_table.lives()[0], 1)
    with pytest.raises(zc.ServerExited, match=r"the store lacks items of Chat\.turns of 'ada'"):
        await contents()


async def test_large_trim_is_deleted_in_bounded_steps_also_after_a_kill(recording: RecordingStore) -> None:
    async with running(lambda self: self.turns.extend(range(4_500))) as chat:
        await run(chat, lambda self: self.turns.trim(keep=2))
        await recording.next_commit()
        zc.exit(chat.pid, zc.Kill())
    assert row_count(recording) > 2 * DELETED_ROWS_MAX
    async with running() as chat:
        await asyncio.sleep(2 * CHECK_S)
        assert await run(chat, lambda self: (self.turns.start, self.turns.append("next"))) == (4_498, 4_500)
    assert (row_count(recording), max(recording.removed)) == (3, DELETED_ROWS_MAX)


async def test_garbage_is_deleted_while_the_server_is_never_idle(recording: RecordingStore) -> None:
    async with running(lambda self: self.notes.update({str(key): key for key in range(3_500)})) as chat:
        await run(chat, lambda self: self.notes.clear())
        use(lambda _: asyncio.sleep(0.1))
        await asyncio.gather(*(chat.read() for _ in range(10)))
        assert (row_count(recording), max(recording.removed)) == (0, DELETED_ROWS_MAX)


class Sleeper(zc.StateMachine, durable="test machine with rows"):
    sleep_after_s = 0.001
    events: zc.Log[int]

    def initial(self) -> State:
        return self.open

    async def open(self, event: Event) -> Result:
        assert isinstance(event, Called)
        self.events.extend(range(event.request))
        self.events.trim(keep=2)
        return Keep(Answer(event.caller, await self.events.last(5)))


async def test_state_machine_sleeps_when_its_garbage_is_gone_and_keeps_its_log(store: SlowStore) -> None:
    store._delay_s = 1.0
    machine = await Sleeper.start(name="m")
    assert await zc.call(machine, 5_000) == [4_998, 4_999]
    await asyncio.sleep(60)
    assert (zc.is_alive(machine.pid), row_count(store)) == (False, 2)
    machine = await Sleeper.start(name="m")
    assert await zc.call(machine, 1, 30) == [4_999, 0]
    await zc.stop(machine)


class Plain(zc.GenServer, durable="test plain beside rows"):
    total: int = 0

    @zc.call
    def add(self) -> bool:
        self.total += 1
        return self._saved.rows is None and not self._saved.extra_fields


async def test_store_without_rows_refuses_only_the_classes_that_need_them(store: SlowStore) -> None:
    store.present_stage = Stage.NO_ROWS
    with pytest.raises(zc.ClusterError, match=r"Chat\.turns is a Log, which needs a store with rows"):
        await Chat.start(name="ada")
    plain = await Plain.start(name="ada")
    assert await plain.add()
    await zc.stop(plain)
