"""Registry: checks, handles, partitions."""

import asyncio
from typing import Any

import pytest

from tests.support.running import arriving, end_of, run
from zmqcluster.errors import (
    AlreadyStarted,
    ConfigError,
    EncodeError,
    NoMeta,
    NotHeld,
    NotInProcess,
    NotRegistered,
    StartFailed,
    UsageError,
)
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid, Via
from zmqcluster.otp.agent import Agent
from zmqcluster.otp.child_spec import child_spec
from zmqcluster.otp.registry import Entry, Registry
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.otp.task import Task
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import exit, forever, is_alive, register, scheduler, self, spawn

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


@pytest.mark.parametrize(
    ("arguments", "options"),
    [
        (("",), {}),
        ((7,), {}),
        (("names", "uniqe"), {}),
        (("names",), {"partitions": 0}),
        (("names",), {"partitions": True}),
        (("names",), {"partitions": "2"}),
    ],
)
def test_invalid_arguments_raise_config_error(arguments: tuple[Any, ...], options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        Registry(*arguments, **options)


def test_handles_of_one_name_are_equal() -> None:
    assert Registry("a") == Registry("a", "duplicate")
    assert Registry("a") != Registry("b")
    assert len({Registry("a"), Registry("a"), Registry("b")}) == 2
    assert Registry("a") != "a"
    assert repr(Registry("a")) == "Registry('a')"
    assert Registry("a").via("k") == Registry("a").via("k") != Registry("a").via("l")
    assert isinstance(Registry("a").via("k"), Via)
    assert child_spec(Registry("a")).kind == "supervisor"


async def test_methods_raise_usage_error_if_the_registry_does_not_run() -> None:
    registry = Registry("names")
    for use in (registry.lookup, registry.register, registry.unregister, registry.whereis, registry.lock):
        with pytest.raises(UsageError, match="no registry 'names' runs on"):
            use("k")
    with pytest.raises(UsageError):
        registry.count()


async def test_register_outside_of_a_process_raises_not_in_process() -> None:
    registry = await Registry("names").start_link()

    async def plain_task() -> list[Entry]:
        with pytest.raises(NotInProcess):
            registry.register("k")
        return registry.lookup("k")

    assert await asyncio.get_running_loop().create_task(plain_task()) == []


async def test_key_that_cannot_be_sent_raises_encode_error() -> None:
    registry = await Registry("names").start_link()
    for use in (registry.register, registry.lookup, registry.unregister, registry.lock):
        with pytest.raises(EncodeError, match="Cannot send the key:"):
            use(object())
    assert registry.count() == 0
    assert registry._table().single is not None
    assert registry._table().partitions[0].owned == {}


async def test_methods_for_unique_keys_raise_usage_error_for_duplicate_keys() -> None:
    registry = await Registry("topics", "duplicate").start_link()
    with pytest.raises(UsageError, match="whereis needs unique keys"):
        registry.whereis("k")
    with pytest.raises(UsageError, match="whereis needs unique keys"):
        registry.via("k").whereis()
    with pytest.raises(UsageError, match="update_value needs unique keys"):
        registry.update_value("k", str)
    with pytest.raises(StartFailed, match="via needs unique keys"):
        await Agent.start(int, name=registry.via("k"))
    assert registry.count() == 0


async def test_missing_key_or_metadata_is_named_in_the_error() -> None:
    registry = await Registry("names").start_link()
    registry.register("k", 1)

    def change_it() -> None:
        with pytest.raises(NotHeld, match="does not hold 'k': only its holder"):
            registry.update_value("k", str)

    await Task.spawn(change_it).result()
    with pytest.raises(NoMeta, match="has no metadata 'since'"):
        registry.meta("since")


def test_full_mailbox_of_a_listener_does_not_fail_the_registration() -> None:
    async def main() -> None:
        register("listener")
        spawn(forever, name="full", bound=1, policy="refuse")
        registry = await Registry("names", listeners=["full", "listener"]).start_link()

        async def hold(key: str) -> None:
            registry.register(key)
            await forever()

        first, second = spawn(hold, "a"), spawn(hold, "b")
        assert [event.key for event in await arriving()] == ["a", "b"]
        exit(first, Kill())
        assert [event.key for event in await arriving()] == ["a"]
        assert registry.whereis("b") == second

    run(main)


def test_via_registers_the_running_process_only() -> None:
    async def main() -> None:
        registry = await Registry("names").start_link()
        other = spawn(forever)
        with pytest.raises(UsageError, match="must register itself"):
            registry.via("k").register(other)
        registry.via("k", 1).register(self())
        assert registry.lookup("k") == [Entry(self(), 1)]
        assert {*registry.lookup("k")} == {Entry(self(), 1)}  # equal entries have equal hashes
        with pytest.raises(UsageError, match="must unregister itself"):
            registry.via("k").unregister(other)
        registry.via("k").unregister(self())
        assert registry.lookup("k") == []

    run(main)


async def test_nodes_in_one_loop_have_separate_registries() -> None:
    registry = Registry("names")
    held: list[Pid] = []

    async def on_other_node() -> None:
        await registry.start_link()
        assert registry.lookup("k") == []
        registry.register("k")
        held.append(self())
        await forever()

    await registry.start_link()
    registry.register("k")
    other = Node(incarnation=2)
    await other.start()
    other.scheduler.spawn(on_other_node())
    await asyncio.sleep(0.01)
    assert registry.lookup("k") == [Entry(self(), None)]
    assert held[0] != self()
    other.scheduler.close()
    await other.stop()


async def test_second_start_raises_already_started() -> None:
    await Registry("names").start_link()
    with pytest.raises(AlreadyStarted):
        await Registry("names").start_link()


async def test_register_during_the_restart_of_the_partition_raises_usage_error() -> None:
    registry = Registry("names")
    await Supervisor.start_link([registry])
    (part,) = registry._table().partitions
    exit(part.pid, Kill())
    assert not is_alive(part.pid)
    with pytest.raises(UsageError, match="is restarting"):
        registry.register("k")
    await end_of(part.pid)
    await asyncio.sleep(0.01)
    registry.register("k")
    assert registry.lookup("k") == [Entry(self(), None)]


async def test_keys_are_distributed_over_the_partitions() -> None:
    unique = await Registry("unique", partitions=4).start_link()
    many = await Registry("many", "duplicate", partitions=4).start_link()
    for number in range(100):
        unique.register(f"key {number}", number)
        many.register("k", number)
    sizes = [len(part.entries) for part in unique._table().partitions]
    assert sum(sizes) == 100 and min(sizes) > 10
    assert [unique.lookup(f"key {number}")[0].value for number in range(100)] == list(range(100))
    assert many.values("k") == list(range(100))  # all in the partition of this process
    assert len(many.keys()) == 100
    with pytest.raises(UsageError):
        many.update_value("k", str)
    for number in range(100):
        unique.unregister(f"key {number}")
    assert [part.owned for part in unique._table().partitions] == [{}, {}, {}, {}]


async def test_killed_partition_restarts_all_partitions_without_keys() -> None:
    registry = Registry("names", partitions=3)
    await Supervisor.start_link([registry])
    pids = []

    async def hold(key: int) -> None:
        registry.register(key)
        await forever()

    pids = [spawn(hold, key) for key in range(30)]
    await asyncio.sleep(0)
    assert registry.count() == 30
    exit(registry._table().partitions[1].pid, Kill())  # one_for_all: all partitions restart
    await asyncio.sleep(0.01)
    assert not any(map(is_alive, pids))
    assert registry.count() == 0
    assert len({part.pid for part in registry._table().partitions if is_alive(part.pid)}) == 3
    assert scheduler().process_count < 10


async def test_update_value_with_an_async_function_or_without_the_key_changes_nothing() -> None:
    registry = await Registry("names").start_link()
    registry.register("k", 1)

    async def later(value: Any) -> Any:
        return value

    for call_function in (registry.update_value, registry.dispatch):
        with pytest.raises(ConfigError, match="is async"):
            call_function("k", later)
    assert registry.lookup("k") == [Entry(self(), 1)]
    with pytest.raises(NotRegistered):
        registry.update_value("k", lambda _: registry.unregister("k"))
    assert (registry.lookup("k"), registry.count()) == ([], 0)
