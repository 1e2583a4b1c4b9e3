"""PartitionSupervisor: checks, routing, names of the partitions."""

import asyncio
from typing import Any

import pytest

from zmqcluster.core import Ignore, Stop, call
from zmqcluster.errors import AlreadyRegistered, ConfigError, NoProcessError, NotRegistered, StartFailed, UsageError
from zmqcluster.ids import Via
from zmqcluster.otp.child_spec import ChildSpec, child_spec
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.partition_supervisor import PartitionName, PartitionSupervisor
from zmqcluster.runtime.process import self, send, trap_exits

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


class Worker(GenServer):
    def init(self, *arguments: Any) -> Any:
        self.arguments = arguments
        return arguments[-1] if arguments and isinstance(arguments[-1], Stop | Ignore) else None

    @call
    def get_arguments(self) -> tuple[Any, ...]:
        return self.arguments


@pytest.mark.parametrize(
    ("name", "child", "options"),
    [
        ("", Worker, {}),
        (7, Worker, {}),
        ("parts", 7, {}),
        ("parts", Worker, {"partitions": 0}),
        ("parts", Worker, {"partitions": True}),
        ("parts", Worker, {"with_arguments": 7}),
        ("parts", ChildSpec("part", Worker, name="one"), {}),
    ],
)
def test_invalid_arguments_raise_config_error(name: Any, child: Any, options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        PartitionSupervisor(name, child, **options)


def test_handle_without_a_child_cannot_be_started() -> None:
    with pytest.raises(ConfigError, match="say which child it starts"):
        PartitionSupervisor("parts").child_spec()
    assert child_spec(PartitionSupervisor("parts", Worker)).kind == "supervisor"
    assert repr(PartitionSupervisor("parts")) == "PartitionSupervisor('parts')"


async def test_methods_raise_if_it_does_not_run() -> None:
    parts = PartitionSupervisor("parts")
    with pytest.raises(UsageError, match="no partition supervisor 'parts' runs on"):
        parts.partitions()
    with pytest.raises(UsageError):
        send(parts.via(1), "hello")
    with pytest.raises(NoProcessError):
        await parts.which_children()


async def test_start_fails_when_a_partition_does_not_start() -> None:
    refuse = PartitionSupervisor("parts", Worker, partitions=3, with_arguments=lambda _, at: (Stop(f"no {at}"),))
    with pytest.raises(StartFailed) as failure:
        await refuse.start_link()
    assert failure.value.reason.detail == ("failed_to_start_child", "0", "no 0")


async def test_key_of_a_partition_without_a_process() -> None:
    ignoring = PartitionSupervisor("parts", (Worker, Ignore()), partitions=2)
    await ignoring.start_link()
    assert ignoring.via("k").whereis() is None
    with pytest.raises(NotRegistered):
        send(ignoring.via("k"), "hello")


async def test_routes_are_the_same_in_every_run() -> None:
    parts = PartitionSupervisor("parts", Worker, partitions=8, with_arguments=lambda _, at: (at,))
    await parts.start_link()
    found = [(await Worker.at(parts.via(key)).get_arguments())[0] for key in ("DON-1", "DON-2", b"x", 1.5, -3, True)]
    assert found == FOUND


FOUND = [0, 0, 3, 0, 5, 4]  # with another hash function an upgrade would move keys to other partitions


async def test_resize_routes_around_a_partition_that_takes_long_to_stop() -> None:
    class Slow(GenServer):
        def init(self) -> None:
            trap_exits()

        async def terminate(self, reason: Any) -> None:
            await asyncio.sleep(1.0)

    parts = await PartitionSupervisor("parts", Slow, partitions=2).start_link()
    first = parts.via(0).whereis()
    resizing = asyncio.ensure_future(parts.resize(1))
    await asyncio.sleep(0.5)
    assert parts.via(1).whereis() == first
    assert await resizing == 2


async def test_partition_names_can_be_registered_only_by_their_children() -> None:
    parts = await PartitionSupervisor("parts", Worker, partitions=2).start_link()
    assert isinstance(parts.via(1), Via)
    with pytest.raises(UsageError, match="nobody else registers there"):
        parts.via(1).register(self())
    with pytest.raises(AlreadyRegistered):
        PartitionName("parts", 0).register(self())
    before = parts.via(0).whereis()
    assert PartitionName("parts", 0).whereis() == before
