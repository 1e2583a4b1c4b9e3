"""Children of supervisors on another node. Source: supervisor:start_child({Name, Node}, Spec)."""

from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from zmqcluster.core import Ignore, Stop, call
from zmqcluster.errors import (
    AlreadyStarted,
    ChildPresent,
    ConfigError,
    EncodeError,
    MaxChildren,
    NotRegistered,
    ServerExited,
    StartFailed,
)
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.otp import child_spec
from zmqcluster.otp.agent import Agent
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.dynamic_supervisor import DynamicSupervisor
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.otp.task_supervisor import TaskSupervisor
from zmqcluster.runtime.process import forever
from zmqcluster.runtime.process import self as this_process
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.testing.simulation import Simulation

CHILDREN_MAX = 3


class Worker(GenServer):
    def init(self, how: str = "well", *, number: int = 0) -> Any:
        self.number = number
        match how:
            case "raises":
                raise ValueError("not today")
            case "stops":
                return Stop(object())  # a reason that cannot be sent
            case "ignores":
                return Ignore()
        return None

    @call
    def double(self) -> int:
        return 2 * self.number


@remote
async def where(number: int) -> tuple[int, str]:
    if number < 0:
        raise ValueError(number)
    return number, this_process().node


def private() -> None:
    """Not exported."""


async def serve() -> None:
    fixed = ChildSpec("fixed", Supervisor, ([],), name="fixed")
    dynamic = ChildSpec("dynamic", DynamicSupervisor, kwargs={"max_children": CHILDREN_MAX}, name="dynamic")
    tasks = ChildSpec("tasks", TaskSupervisor, name="tasks")
    await Supervisor.start_link([fixed, dynamic, tasks, ChildSpec("agent", Agent, (dict,), name="agent")])
    await forever()


@pytest.fixture
def pair() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=2) as simulation:
        simulation.start("a")
        simulation.start("b", serve)
        simulation.run_ms(1_000)
        yield simulation


def from_a(pair: Simulation, main: Callable[[str], Awaitable[Any]]) -> Any:
    """Run ``main`` in a process of node a, with the name of node b."""

    async def program() -> Any:
        return await main(pair.full_name("b"))

    return pair.run_on("a", program)


def test_start_child_on_another_node(pair: Simulation) -> None:
    async def main(b: str) -> None:
        supervisor = Supervisor.at(("fixed", b))
        spec = ChildSpec("w", Worker, kwargs={"number": 21}, name="worker", restart="transient", shutdown_s=1.5)
        pid = await supervisor.start_child(spec)
        assert pid is not None and pid.node == b
        assert await Worker.at(("worker", b)).double() == 42
        with pytest.raises(AlreadyStarted) as started:
            await supervisor.start_child(spec)
        assert started.value.pid == pid
        await supervisor.terminate_child("w")
        with pytest.raises(ChildPresent):
            await supervisor.start_child(spec)
        await supervisor.delete_child("w")
        with pytest.raises(NotRegistered):
            await supervisor.restart_child("w")

    from_a(pair, main)


@pytest.mark.parametrize("name", ["fixed", "dynamic"])
def test_start_child_on_another_node_raises_as_on_this_node(name: str, pair: Simulation) -> None:
    async def main(b: str) -> None:
        supervisor = (Supervisor if name == "fixed" else DynamicSupervisor).at((name, b))
        with pytest.raises(StartFailed) as failed:
            await supervisor.start_child((Worker, "raises"))
        assert (failed.value.reason.kind, failed.value.reason.text) == ("ValueError", "not today")
        with pytest.raises(StartFailed, match="<object object at"):
            await supervisor.start_child((Worker, "stops"))
        assert await supervisor.start_child((Worker, "ignores")) is None
        with pytest.raises(EncodeError, match="type function"):
            await supervisor.start_child((Worker, lambda: None))

    from_a(pair, main)


@pytest.mark.parametrize("name", ["fixed", "dynamic"])
def test_start_child_of_a_class_that_the_other_node_has_not_imported(
    name: str, pair: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    def resolve(server: str) -> type[Any]:
        raise ConfigError(f"no server class {server!r}")

    async def main(b: str) -> None:
        supervisor = (Supervisor if name == "fixed" else DynamicSupervisor).at((name, b))
        with pytest.raises(ConfigError, match=r"no server class '.*:Worker'"):
            await supervisor.start_child(Worker)

    monkeypatch.setattr(child_spec, "resolve_server", resolve)  # the nodes of a simulation share one interpreter
    from_a(pair, main)


def test_start_children_on_another_node_returns_the_result_of_each(pair: Simulation) -> None:
    async def main(b: str) -> list[Any]:
        supervisor = DynamicSupervisor.at(("dynamic", b))
        return await supervisor.start_children([Worker, (Worker, "raises"), (Worker, "stops"), Worker])

    started, raised, stopped, refused = from_a(pair, main)
    assert isinstance(started, Pid)
    assert isinstance(raised, StartFailed) and isinstance(raised.reason, Crashed)
    assert isinstance(stopped, StartFailed) and stopped.reason.startswith("<object object at")
    assert isinstance(refused, MaxChildren) and refused.limit == CHILDREN_MAX


def test_task_on_another_node_returns_its_result_or_exit_reason(pair: Simulation) -> None:
    """Source: Task.Supervisor.async({name, node}, module, function, arguments), "distributed tasks"."""

    async def main(b: str) -> None:
        tasks = TaskSupervisor.at(("tasks", b))
        task = await tasks.spawn(where, 7)
        assert await task.result() == (7, b) and task.pid.node == b
        crashing = await tasks.spawn_nolink(where, -1)
        with pytest.raises(ServerExited) as ended:
            await crashing.result()
        assert ended.value.reason.kind == "ValueError"
        assert [outcome.value async for outcome in tasks.stream_nolink(where, [1, 2])] == [(1, b), (2, b)]  # type: ignore[union-attr]
        with pytest.raises(StartFailed) as refused:
            await tasks.start_child(private)
        assert refused.value.reason.kind == "NotExported"
        with pytest.raises(ConfigError, match="only the name of a function is sent"):
            await tasks.start_child(lambda: None)

    from_a(pair, main)


def test_agent_on_another_node_raises_encode_error_for_a_function(pair: Simulation) -> None:
    async def main(b: str) -> None:
        with pytest.raises(EncodeError, match=r"message\.function: a value of type function"):
            await Agent.at(("agent", b)).get(len)

    from_a(pair, main)
