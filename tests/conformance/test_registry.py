"""Registry compared with that of Elixir, one test per rule."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.running import arriving, end_of, run
from zmqcluster.core import call
from zmqcluster.errors import (
    AlreadyRegistered,
    AlreadyStarted,
    ConfigError,
    NoProcessError,
    NotRegistered,
    UsageError,
)
from zmqcluster.exits import Kill, Killed
from zmqcluster.ids import Pid
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.registry import Entry, Registered, Registry, Row, Unregistered
from zmqcluster.otp.registry_table import LockScope
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.otp.sys import resume, suspend
from zmqcluster.otp.task import Task
from zmqcluster.runtime.process import (
    exit,
    forever,
    is_alive,
    process_info,
    receive,
    register,
    self,
    send,
    spawn,
    spawn_monitor,
    trap_exits,
)

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


def holder(registry: Registry, *keys: Any, value: Any = None) -> Pid:
    """A process that registers the keys and waits."""

    async def hold() -> None:
        for key in keys:
            registry.register(key, value)
        await forever()

    return spawn(hold)


def links_of(pid: Pid) -> list[Pid]:
    info = process_info(pid)
    return info["links"] if info else []


def partitions(registry: Registry) -> list[Pid]:
    return [part.pid for part in registry._table().partitions]


async def test_unique_key_has_one_owner() -> None:
    registry = await Registry("names").start_link()
    owner = holder(registry, "k", value=1)
    await asyncio.sleep(0)
    for attempt in (registry, Registry("names")):
        with pytest.raises(AlreadyRegistered) as taken:
            attempt.register("k", 2)
        assert (taken.value.name, taken.value.pid) == ("k", owner)
    registry.register("mine", 1)
    with pytest.raises(AlreadyRegistered):
        registry.register("mine", 2)
    assert registry.lookup("k") == [Entry(owner, 1)]
    assert registry.lookup("mine") == [Entry(self(), 1)]
    assert registry.lookup("nobody's") == []
    assert registry.count() == 2
    assert registry.keys() == ["mine"]


async def test_refused_process_is_not_linked() -> None:
    registry = await Registry("names").start_link()
    registry.register("k")

    async def refused() -> None:
        with pytest.raises(AlreadyRegistered):
            registry.register("k")
        assert links_of(self()) == [parent]

    parent = self()
    await Task.spawn(refused).result()


async def test_duplicate_key_has_many_entries() -> None:
    registry = await Registry("topics", "duplicate").start_link()
    other = holder(registry, "news", value=1)
    await asyncio.sleep(0)
    registry.register("news", 2)
    registry.register("news", 2)
    registry.register("sports", 3)
    assert registry.lookup("news") == [Entry(other, 1), Entry(self(), 2), Entry(self(), 2)]
    assert registry.values("news") == [2, 2]
    assert registry.values("news", other) == [1]
    assert sorted(registry.keys()) == ["news", "news", "sports"]
    registry.unregister("news")
    assert registry.lookup("news") == [Entry(other, 1)]
    assert registry.keys() == ["sports"]


async def test_unique_key_of_a_dead_process_can_be_registered_before_its_removal() -> None:
    registry = await Registry("names").start_link()
    dead = holder(registry, "k", value="old")
    await asyncio.sleep(0)
    (partition,) = partitions(registry)
    await suspend(partition)
    exit(dead, Kill())
    await end_of(dead)
    assert not is_alive(dead)
    registry.register("k", "new")
    assert registry.lookup("k") == [Entry(self(), "new")]
    await resume(partition)
    await asyncio.sleep(0.01)
    assert registry.lookup("k") == [Entry(self(), "new")]
    assert registry.keys(dead) == []
    assert registry.count() == 1


async def test_key_can_be_reused_and_freed_before_its_killed_holder_exits() -> None:
    registry = await Registry("names").start_link()
    killed = holder(registry, "k")
    await asyncio.sleep(0)
    exit(killed, Kill())
    registry.register("k")
    registry.unregister("k")
    await end_of(killed)
    assert (registry.count(), registry.keys(killed)) == (0, [])
    registry.register("k")


@pytest.mark.parametrize("keys", ["unique", "duplicate"])
async def test_process_that_has_ended_is_found_nowhere_before_anybody_hears_of_its_end(keys: Any) -> None:
    registry = await Registry("names", keys).start_link()
    pid = holder(registry, "k")
    await asyncio.sleep(0)
    assert registry.lookup("k") == [Entry(pid, None)]
    await suspend(partitions(registry)[0])
    exit(pid, Kill())
    await end_of(pid)
    assert (registry.lookup("k"), registry.count(), registry.keys(pid)) == ([], 0, [])


async def test_key_of_a_process_that_has_ended_leads_nowhere() -> None:
    registry = await Registry("names").start_link()
    pid = holder(registry, "k")
    await asyncio.sleep(0)
    assert registry.via("k").whereis() == pid
    exit(pid, Kill())
    assert registry.whereis("k") is registry.via("k").whereis() is None
    with pytest.raises(NotRegistered):
        send(registry.via("k"), "hello")


async def test_dispatch_calls_the_function_in_the_caller_if_there_are_entries() -> None:
    registry = await Registry("topics", "duplicate").start_link()
    pids = [holder(registry, "news", value=number) for number in range(3)]
    await asyncio.sleep(0)
    calls: list[tuple[Pid, list[Entry]]] = []
    registry.dispatch("news", lambda entries: calls.append((self(), entries)))
    registry.dispatch("nothing", lambda entries: calls.append((self(), entries)))
    assert calls == [(self(), [Entry(pid, number) for number, pid in enumerate(pids)])]


async def test_dispatch_parallel_runs_a_task_for_each_partition() -> None:
    registry = await Registry("topics", "duplicate", partitions=4).start_link()
    pids = [holder(registry, "news") for _ in range(16)]
    await asyncio.sleep(0)
    calls: list[tuple[Pid, list[Entry]]] = []
    await registry.dispatch_parallel("news", lambda entries: calls.append((self(), entries)))
    assert len({pid for pid, _ in calls}) == len(calls) == 4
    assert self() not in [pid for pid, _ in calls]
    assert sorted(entry.pid for _, entries in calls for entry in entries) == sorted(pids)
    await registry.dispatch_parallel("nothing", lambda entries: calls.append((self(), entries)))
    assert len(calls) == 4


@pytest.mark.parametrize("partition_by", ["process", "key"])
async def test_duplicate_keys_are_partitioned_by_process_or_by_key(partition_by: Any) -> None:
    """Source: Elixir 1.19, keys: {:duplicate, :pid | :key}."""
    registry = await Registry("topics", "duplicate", partitions=8, partition_by=partition_by).start_link()
    first = holder(registry, "news", "k1", "k3", value=1)
    second = holder(registry, "news", value=2)
    await asyncio.sleep(0)
    parts = partitions(registry)
    assert registry.lookup("news") == [Entry(first, 1), Entry(second, 2)]
    assert registry.count() == 4
    linked = [pid for pid in links_of(first) if pid in parts]
    assert len(linked) == (1 if partition_by == "process" else 3)
    calls: list[list[Entry]] = []
    await registry.dispatch_parallel("news", calls.append)
    assert len(calls) == (2 if partition_by == "process" else 1)
    exit(first, Kill())
    await arriving(0.01)
    assert (registry.lookup("news"), registry.lookup("k1"), registry.count()) == ([Entry(second, 2)], [], 1)


def test_invalid_partition_by_raises_config_error() -> None:
    for keys, partition_by in (("unique", "process"), ("duplicate", "value")):
        with pytest.raises(ConfigError, match="partition_by is one of"):
            Registry("names", keys, partition_by=partition_by)  # type: ignore[arg-type]


async def test_keys_are_compared_exactly() -> None:
    registry = await Registry("names").start_link()
    keys = [1, 1.0, True, "1", b"1", (1,), (1.0,), ("a", (1,)), ("a", (True,)), None, -1, 0.0, -0.0, "_", "$1"]
    for number, key in enumerate(keys):
        registry.register(key, number)
    assert registry.count() == len(keys)
    assert [registry.lookup(key)[0].value for key in keys] == list(range(len(keys)))
    held = registry.keys()
    assert list(map(repr, held)) == list(map(repr, keys))
    for key in keys:
        registry.unregister(key)
    assert registry.count() == 0


async def test_match_select_and_count_filter_by_pattern_and_guard() -> None:
    registry = await Registry("topics", "duplicate").start_link()
    values: list[Any] = [("atom", 1), ("atom", 2), ("other", 1), 7, 7.0]
    for value in values:
        registry.register("k", value)
    registry.register("_", 0)
    me = self()
    assert [entry.value for entry in registry.match("k", ("atom", int))] == values[:2]
    assert [entry.value for entry in registry.match("k", (str, ...), lambda value: value[1] > 1)] == [("atom", 2)]
    assert [entry.value for entry in registry.match("k", 7)] == [7]
    assert registry.count_match("k", ...) == 5
    assert registry.count_match("_", ...) == 1
    assert registry.match("...", ...) == []
    assert registry.select(value=("atom", ...)) == [Row("k", me, value) for value in values[:2]]
    assert registry.select(key="_") == [Row("_", me, 0)]
    assert registry.select(where=lambda row: row.value == 0) == [Row("_", me, 0)]
    assert registry.select(pid=lambda pid: pid != me) == []
    assert len(registry.select()) == registry.count() == registry.count_select() == 6
    assert registry.count_select(value=("atom", ...)) == 2


async def test_invalid_pattern_raises_config_error() -> None:
    registry = await Registry("topics", "duplicate").start_link()
    registry.register("k", [1])
    for look in (registry.match, registry.count_match, registry.unregister_match):
        with pytest.raises(ConfigError, match="is no pattern"):
            look("k", list[int])
    with pytest.raises(ConfigError, match="is no pattern"):
        registry.select(value=list[int])
    assert registry.count() == 1


async def test_unregister_match_removes_own_entries_that_match() -> None:
    registry = await Registry("topics", "duplicate").start_link()
    other = holder(registry, "k", value=1)
    await asyncio.sleep(0)
    for value in (1, 2, 3):
        registry.register("k", value)
    registry.unregister_match("k", int, lambda value: value < 3)
    assert registry.lookup("k") == [Entry(other, 1), Entry(self(), 3)]
    registry.unregister_match("k", "no such value")
    assert registry.values("k") == [3]
    assert len(links_of(self())) == 2  # to the registry, which it started, and still to the partition


async def test_first_register_links_and_last_unregister_unlinks() -> None:
    registry = await Registry("names").start_link()
    (partition,) = partitions(registry)
    steps: list[bool] = []

    async def hold() -> None:
        for change, key in (
            (registry.register, "a"),
            (registry.register, "b"),
            (registry.unregister, "a"),
            (registry.unregister, "a"),
            (registry.unregister, "b"),
        ):
            change(key)
            steps.append(partition in links_of(self()))

    await Task.spawn(hold).result()
    assert steps == [True, True, True, True, False]


def test_killed_registry_ends_the_registered_processes() -> None:
    async def main() -> None:
        registry = Registry("names")
        await Supervisor.start_link([registry])
        registered, bystander = holder(registry, "k"), spawn(forever)
        await asyncio.sleep(0)
        exit(partitions(registry)[0], Kill())
        assert await end_of(registered) == Killed()
        assert is_alive(bystander)
        await asyncio.sleep(0.01)
        registry.register("k")  # the restarted registry is empty
        assert registry.lookup("k") == [Entry(self(), None)]

    run(main)


async def test_end_of_a_process_frees_its_keys() -> None:
    for setup in (Registry("one"), Registry("many", "duplicate"), Registry("parts", partitions=3)):
        registry = await setup.start_link()
        pid = holder(registry, *range(10))
        await asyncio.sleep(0)
        assert registry.count() == 10
        exit(pid, "enough")
        await asyncio.sleep(0.01)
        assert registry.count() == 0
        assert all(part.owned == {} for part in registry._table().partitions)


def in_turn(registry: Registry, key: Any, log: list[Any]) -> Callable[[int, float], Any]:
    async def work(number: int, lasts_s: float) -> None:
        async with registry.lock(key):
            log.append(("in", number))
            await asyncio.sleep(lasts_s)
            log.append(("out", number))

    return work


async def test_lock_excludes_only_holders_of_the_same_key() -> None:
    registry = await Registry("names").start_link()
    log: list[Any] = []
    same, different = in_turn(registry, 1, log), in_turn(registry, 1.0, log)
    await Task.await_many([Task.spawn(same, 1, 0.03), Task.spawn(same, 2, 0.01), Task.spawn(different, 3, 0.02)])
    assert log == [("in", 1), ("in", 3), ("out", 3), ("out", 1), ("in", 2), ("out", 2)]
    assert registry._table().locks == {}


async def test_lock_is_released_when_the_holder_raises_or_is_killed() -> None:
    registry = await Registry("names").start_link()
    with pytest.raises(ValueError, match="inside"):
        async with registry.lock("k"):
            raise ValueError("inside")
    log: list[Any] = []
    holding = spawn(in_turn(registry, "k", log), 1, 1000.0)
    await asyncio.sleep(0)
    waiting = Task.spawn(in_turn(registry, "k", log), 2, 0.0)
    await asyncio.sleep(0.01)
    assert log == [("in", 1)]
    exit(holding, Kill())
    await waiting.result()
    assert log == [("in", 1), ("in", 2), ("out", 2)]
    assert registry._table().locks == {}


def test_lock_forgets_the_waiters_that_have_given_up() -> None:
    async def main() -> None:
        registry = await Registry("names").start_link()
        spawn(in_turn(registry, "k", []), 1, 1000.0)
        await asyncio.sleep(0)
        for _ in range(10):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.01), registry.lock("k"):
                    pass
        assert not registry._table().locks["k"].waiting

    run(main)


async def test_lock_skips_a_waiter_that_was_killed() -> None:
    registry = await Registry("names").start_link()
    log: list[Any] = []
    work = in_turn(registry, "k", log)
    first = Task.spawn(work, 1, 0.05)
    await asyncio.sleep(0)
    killed = spawn(work, 2, 0.0)
    third = Task.spawn(work, 3, 0.0)
    await asyncio.sleep(0.01)
    exit(killed, Kill())
    await Task.await_many([first, third])
    assert [number for _, number in log] == [1, 1, 3, 3]


async def test_lock_granted_to_a_process_that_ends_is_released() -> None:
    registry = await Registry("names").start_link()
    log: list[Any] = []
    work = in_turn(registry, "k", log)
    scope = registry.lock("k")
    await scope.__aenter__()
    killed = spawn(work, 1, 0.0)
    last = Task.spawn(work, 2, 0.0)
    await asyncio.sleep(0)
    await scope.__aexit__(None, None, None)  # grants the lock to a process that ends before it runs
    exit(killed, Kill())
    await last.result()
    assert log == [("in", 2), ("out", 2)]


async def test_lock_cannot_be_taken_twice_by_its_holder() -> None:
    registry = await Registry("names").start_link()
    scope: LockScope = registry.lock("k")
    async with scope:
        with pytest.raises(UsageError, match="already holds the lock of 'k'"):
            async with registry.lock("k"):
                raise AssertionError("not reached")


class Counter(GenServer):
    def init(self, first: int) -> None:
        self.count = first

    @call
    def next(self) -> int:
        self.count += 1
        return self.count


async def test_via_registers_and_finds_a_server() -> None:
    registry = await Registry("names").start_link()
    name = registry.via("counter", "meta")
    counter = await Counter.start(5, name=name)
    assert await Counter.at(registry.via("counter")).next() == 6
    assert registry.lookup("counter") == [Entry(counter.pid, "meta")]
    with pytest.raises(AlreadyStarted) as taken:
        await Counter.start(0, name=name)
    assert taken.value.pid == counter.pid
    exit(counter.pid, Kill())
    await end_of(counter.pid)
    with pytest.raises(NoProcessError):
        await Counter.at(name).next()
    again = await Counter.start(1, name=name)
    assert registry.whereis("counter") == again.pid


async def test_update_value_is_allowed_to_the_owner_only() -> None:
    registry = await Registry("names").start_link()
    other = holder(registry, "theirs", value=1)
    await asyncio.sleep(0)
    registry.register("mine", 1)
    assert registry.update_value("mine", lambda value: value + 1) == (2, 1)
    assert registry.lookup("mine") == [Entry(self(), 2)]
    for key in ("theirs", "nobody's"):
        with pytest.raises(NotRegistered):
            registry.update_value(key, lambda value: value + 1)
    registry.unregister("theirs")  # no error, and no effect
    assert registry.lookup("theirs") == [Entry(other, 1)]


async def test_listeners_get_every_change() -> None:
    register("listener")
    registry = await Registry("names", listeners=["listener", "nobody"]).start_link()
    me = self()
    registry.register("k", 1)
    registry.unregister("k")
    registry.unregister("k")
    assert await arriving() == [Registered("names", "k", me, 1), Unregistered("names", "k", me)]
    pid, monitor_ref = spawn_monitor(lambda: registry.register(1.5, 2))
    messages = await arriving()
    assert messages[0] == Registered("names", 1.5, pid, 2)
    assert Unregistered("names", 1.5, pid) in messages[1:]
    assert any(getattr(message, "ref", None) == monitor_ref for message in messages)


async def test_meta_is_stored_with_the_registry() -> None:
    registry = await Registry("names", meta={"limit": 3, 1: "int"}).start_link()
    assert (registry.meta("limit"), registry.meta(1), registry.meta(1.0, "default")) == (3, "int", "default")
    registry.put_meta("limit", 4)
    assert registry.meta("limit") == 4
    registry.delete_meta("limit")
    with pytest.raises(NotRegistered):
        registry.meta("limit")


async def test_stopped_registry_ends_its_processes_and_raises_usage_error() -> None:
    trap_exits()
    registry = Registry("names")
    tree = await Supervisor.start_link([registry])
    pid = holder(registry, "k")
    await asyncio.sleep(0)
    exit(tree.pid, "stop")
    await receive()
    assert not is_alive(pid)
    with pytest.raises(UsageError, match="no registry 'names' runs on"):
        registry.lookup("k")
