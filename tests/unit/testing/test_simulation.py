"""Simulation: starting, calling and stopping nodes, invalid arguments, and the notes of failures."""

import asyncio
from collections.abc import Iterator
from contextvars import ContextVar

import pytest

from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.errors import ConfigError, ServerExited, StartFailed, UsageError
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.current_node import joined
from zmqcluster.runtime.process import exit as exit_process
from zmqcluster.runtime.process import forever, receive, trap_exits
from zmqcluster.runtime.process import self as this_process
from zmqcluster.testing import Simulation, note
from zmqcluster.testing.simulation import Main


@pytest.fixture
def pair() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=["left", "right"]) as simulation:
        yield simulation


class Worker(GenServer):
    """A child of a cluster supervisor."""


async def own_pid() -> Pid:
    return this_process()


async def waiting() -> None:
    await receive()


def test_run_on_returns_the_result_of_the_process(pair: Simulation) -> None:
    pair.start("left")
    assert pair.run_on("left", own_pid).node == pair.full_name("left") == "left@10.0.0.1:7100"
    assert pair.run_on("left", this_process).node == pair.full_name("left")  # a plain function


def test_run_on_a_node_that_does_not_run_then_usage_error(pair: Simulation) -> None:
    with pytest.raises(UsageError, match="no node runs at 'left'"):
        pair.run_on("left", own_pid)


def test_run_on_raises_the_exception_of_the_process(pair: Simulation) -> None:
    async def failing() -> None:
        raise LookupError("no such thing")

    pair.start("left")
    with pytest.raises(LookupError, match="no such thing"):
        pair.run_on("left", failing)


def test_run_on_when_it_exceeds_the_time_limit_then_assertion_error(pair: Simulation) -> None:
    pair.start("left")
    with pytest.raises(AssertionError, match="within 50 virtual ms"):
        pair.run_on("left", waiting, within_ms=50)


def test_restart_runs_main_again_in_a_new_incarnation(pair: Simulation) -> None:
    seen: list[int] = []

    async def main() -> None:
        seen.append(this_process().incarnation)

    pair.start("left", main)
    pair.run_ms(1)
    pair.crash("left")
    assert pair.running == ()
    pair.restart("left")
    pair.run_ms(1)
    assert (seen, pair.running) == ([1, 2], ("left",))


def test_crash_then_no_code_of_the_node_runs_again(pair: Simulation) -> None:
    seen: list[str] = []

    async def main() -> None:
        try:
            await receive(timeout_s=0.1)
        finally:
            seen.append("ran after the crash")

    pair.start("left", main)
    pair.run_ms(10)
    pair.crash("left")
    pair.run_ms(1000)
    assert seen == []
    assert [entry.event for entry in pair.trace.of("left")] == ["start", "crash"]


class Saver(GenServer):
    """Needs a while to end, as to write a file."""

    def init(self) -> None:
        trap_exits()

    async def terminate(self, reason: object) -> None:
        await asyncio.sleep(0.5)
        note("saved")


class Savers(Supervisor):
    children = (Saver,)


async def tree() -> None:
    await Savers.start_link()
    await receive()


@pytest.mark.parametrize("main", [Savers, tree])
def test_stop_then_servers_terminate_before_the_node_leaves(pair: Simulation, main: Main) -> None:
    async def forgotten() -> None:
        await forever()

    pair.start("left", main)
    pair.start("right")
    pair.spawn("left", forgotten)
    pair.run_ms(1_000)
    scheduler = pair.node("left").scheduler
    pair.stop("left")
    assert [entry.event for entry in pair.trace.of("left")][-2:] == ["saved", "stop"]
    assert scheduler.process_count == 0
    assert pair.node("right").nodes() == []


class Broken(GenServer):
    def init(self) -> None:
        raise OSError("no database")


class BrokenTree(Supervisor):
    children = (Broken,)


def test_tree_that_cannot_start_then_the_with_block_raises_at_its_end() -> None:
    with pytest.raises(StartFailed, match="no database") as failed, Simulation() as simulation:
        simulation.start("b", BrokenTree)
        simulation.run_ms(10)
    assert failed.value.__notes__[0] == "BrokenTree could not start on b"
    assert simulation.loop.is_closed()


def test_tree_that_cannot_start_then_a_later_failure_names_it() -> None:
    with pytest.raises(AssertionError) as failed, Simulation() as simulation:
        simulation.start("b", BrokenTree)
        simulation.eventually(lambda: False, within_ms=10)
    assert failed.value.__notes__[-1].startswith("BrokenTree could not start on b: ")


def test_tree_that_cannot_start_when_the_test_expects_it_then_it_passes(pair: Simulation) -> None:
    pair.start("left", BrokenTree)
    pair.run_ms(10)
    with pytest.raises(StartFailed):
        pair.check_starts()


def test_function_that_crashes_and_tree_that_is_killed_fail_no_test(pair: Simulation) -> None:
    node = pair.start("left", BrokenTree.start_link)
    program = pair.spawn("left", Savers)
    pair.run_ms(10)
    (supervisor,) = node.scheduler.children_of(program)
    pair.run_on("left", lambda: exit_process(supervisor, Kill()))
    pair.run_ms(1_000)
    assert not pair.has_program("left")


def test_run_on_when_an_exit_signal_ends_the_process_then_server_exited(pair: Simulation) -> None:
    async def ends() -> None:
        exit_process("bang")

    pair.start("left")
    with pytest.raises(ServerExited, match="bang"):
        pair.run_on("left", ends)


def test_note_of_a_process_is_in_the_trace(pair: Simulation) -> None:
    async def main() -> None:
        note("here I am")

    pair.start("left", main)
    pair.run_ms(1)
    assert [(entry.node, entry.event) for entry in pair.trace.entries][1:] == [("left", "here I am")]


@pytest.mark.parametrize("method", ["node", "crash", "stop"])
def test_method_for_a_node_that_does_not_run_then_usage_error(pair: Simulation, method: str) -> None:
    with pytest.raises(UsageError, match="no node runs at 'left'"):
        getattr(pair, method)("left")


def test_start_of_an_unknown_or_running_node_then_usage_error(pair: Simulation) -> None:
    with pytest.raises(UsageError, match="there are left, right"):
        pair.start("middle")
    pair.start("left")
    with pytest.raises(UsageError, match="already"):
        pair.start("left")


def test_children_lists_a_child_on_each_node_that_runs_it() -> None:
    workers = ClusterSupervisor("workers")

    async def main() -> None:
        await Supervisor.start_link([workers])
        await joined(1, timeout_s=1.0)
        await workers.ensure("w1", Worker)
        await receive()

    with Simulation(nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.eventually(lambda: len(simulation.children().get("workers/w1", ())) == 1, within_ms=1_000)
        simulation.cut("a", "b")
        simulation.eventually(lambda: len(simulation.children()["workers/w1"]) == 2, within_ms=2_000)
        assert [pid.node[0] for pid in simulation.children()["workers/w1"]] == ["a", "b"]


@pytest.mark.parametrize("count", [0, 27])
def test_number_of_nodes_out_of_range_then_config_error(count: int) -> None:
    with pytest.raises(ConfigError, match="1 to 26 nodes"):
        Simulation(nodes=count)


def test_failure_has_the_last_value_the_trace_and_the_replay_command() -> None:
    with pytest.raises(AssertionError, match=r"within 100 virtual ms; last value: 0") as failed:  # noqa: SIM117
        with Simulation(seed=42) as simulation:
            simulation.start("a")
            simulation.eventually(lambda: len(simulation.node("a").nodes()), within_ms=100)
    note = failed.value.__notes__[-1]
    assert "a            start" in note
    assert note.endswith(
        "replay: ZMQCLUSTER_SEED=42 python -m pytest tests/unit/testing/test_simulation.py"
        " -k test_failure_has_the_last_value_the_trace_and_the_replay_command"
    )


def test_holds_when_violations_remain_then_they_are_listed(pair: Simulation) -> None:
    with pytest.raises(AssertionError, match="1 violations after 20 virtual ms:\nw1: lost"):
        pair.holds(lambda: ["w1: lost"], within_ms=20)


def test_full_name_of_a_node_is_accepted(pair: Simulation) -> None:
    node = pair.start("left@10.0.0.1:7100")
    assert pair.node("left") is node
    with pytest.raises(UsageError, match="there are left, right"):
        pair.node("left@10.0.0.2:7100")


def test_async_function_given_to_at_then_an_error_names_run_on(pair: Simulation) -> None:
    async def answer() -> int:
        return 42

    pair.start("left")
    with pytest.raises(UsageError, match=r"there is run_on\(\)"):
        pair.at("left", answer)
    assert pair.run_on("left", answer) == 42


def test_close_logs_nothing_for_an_await_in_a_finally_block(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def clean_up_slowly() -> None:
        try:
            await forever()
        finally:
            await asyncio.sleep(1)

    with Simulation(seed=1) as simulation:
        simulation.start("a", clean_up_slowly)
        simulation.run_ms(10)
    assert caplog.records == []


def test_close_runs_the_finally_of_a_task_in_its_context() -> None:
    current, seen = ContextVar("current", default="outside"), []

    async def part() -> None:
        token = current.set("inside")
        try:
            await asyncio.sleep(100)
        finally:
            seen.append(current.get())
            current.reset(token)

    async def main() -> None:
        await asyncio.create_task(part())

    with Simulation(seed=1, nodes=1) as simulation:
        simulation.start("a", main)
        simulation.run_ms(1_000)
        simulation.crash("a")
    assert seen == ["inside"]
