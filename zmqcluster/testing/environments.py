"""Environments of the pytest plugin: a virtual loop with a node or a cluster, on which a test runs as a process.

Environment.run(test) ──> the test's process ── its result, its exception, or the exit reason that ended it
                                            └─> it exits with Shutdown, which ends linked processes
Environment.leaks()   ──> processes, timers and tasks that still exist ``GRACE_S`` later
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from zmqcluster.core import Down, Scheduler
from zmqcluster.durable.jobs.pool import NODE_JOBS
from zmqcluster.errors import ProcessExit, ServerExited
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.lifecycle.shutdown import SHUTDOWN_S
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import exit, monitor, receive
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing.async_fixtures import AsyncFixture
from zmqcluster.testing.leak_check import LeakCheck
from zmqcluster.testing.simulation import Simulation
from zmqcluster.testing.virtual_loop import VirtualLoop

FIXTURE_S_MAX = 600.0  # virtual seconds for a fixture's setup, and for its teardown
GRACE_S = 2.0  # virtual seconds in which linked processes may end
FORMED_MS_MAX = 30_000.0
MORE_TIME = ". If it needs more time, add @pytest.mark.zmqcluster(within_s=...)"

Test = Callable[[], Coroutine[Any, Any, Any]]


class Environment:
    """A loop and the node that runs the test. Processes that the test leaves on any of ``nodes`` are leaks."""

    def __init__(self, loop: VirtualLoop, node: Node, nodes: list[Node]) -> None:
        self.loop = loop
        self.node = node
        self.has_run = False
        self._fixtures: list[tuple[AsyncFixture, Pid]] = []
        self.leak_check = LeakCheck(loop)
        for each in nodes:
            self.leak_check.observe(each.scheduler)

    def run(self, test: Test, within_s: float) -> None:
        """Run ``test`` as a process of the node, and end the async fixtures. Its exception is raised here.

        Raises:
            ServerExited: an exit signal ended the test, such as that of a linked process that crashed.
            AssertionError: the test takes longer than ``within_s``; the message says where it waits.
        """
        self.has_run = True
        try:
            self.run_example(test, within_s)
        finally:
            self.end_fixtures()

    def run_example(self, test: Test, within_s: float) -> None:
        """As ``run``, but keep the async fixtures for the next example."""
        outcome: asyncio.Future[Any] = self.loop.create_future()

        def fail(error: BaseException) -> None:
            if not outcome.done():
                outcome.set_exception(error)

        pid = self._spawn("the test", _test(test, outcome), fail)
        self._wait("the test", pid, outcome, within_s, MORE_TIME)

    def start_fixture(self, name: str, function: Callable[[], Any]) -> Any:
        """Start an async fixture, and return its value. Raises as ``run``."""
        fixture = AsyncFixture(name, function, self.loop)
        pid = self._spawn(f"the fixture {name}", fixture.run(), fixture.fail)
        value = self._wait(f"the fixture {name}", pid, fixture.value, FIXTURE_S_MAX)
        self._fixtures.append((fixture, pid))
        return value

    def end_fixtures(self) -> None:
        """End the async fixtures, the latest first. Raises as ``run``, for the first that fails."""
        while self._fixtures:
            fixture, pid = self._fixtures.pop()
            if not fixture.is_over.done():  # cancelled if an exit signal has ended the fixture
                fixture.is_over.set_result(None)
            try:
                self._wait(f"the fixture {fixture.name}", pid, fixture.outcome, FIXTURE_S_MAX)
            except BaseException:
                self.end_fixtures()
                raise

    def _spawn(self, name: str, coroutine: Coroutine[Any, Any, None], fail: Callable[[BaseException], object]) -> Pid:
        """Start a process that is never a leak; ``fail`` is called if an exit signal ends it."""
        scheduler = self.node.scheduler
        pid: Pid = scheduler.context.copy().run(scheduler.spawn, coroutine)
        monitor = scheduler.context.copy().run(scheduler.spawn, _fail_on_exit(name, pid, fail))
        self.leak_check.ignore(pid)
        self.leak_check.ignore(monitor)
        return pid

    def _wait(self, name: str, pid: Pid, outcome: asyncio.Future[Any], within_s: float, advice: str = "") -> Any:
        if not self.loop.run_for(outcome, within_s * 1000):
            place = (self.node.scheduler.describe(pid) or {}).get("current")
            raise AssertionError(f"{name} is not done after {within_s:g} virtual seconds; it waits in {place}{advice}")
        return outcome.result()

    def leaks(self) -> list[str]:
        """Return a line for each process, timer and task that the test has started and not ended."""
        self._wait_for_processes()
        if self.leak_check.leaks() and self._close_shared():  # otherwise a plain fixture may still use them
            self._wait_for_processes()
        return self.leak_check.leaks()

    def _close_shared(self) -> bool:
        """Close the resources of ``@shared``, which may own processes and tasks. Return whether there were any."""
        schedulers = [each.scheduler for each in self._running_nodes() if shutdown_plan(each.scheduler).resources]
        for scheduler in schedulers:
            keepers = shutdown_plan(scheduler).resources
            while keepers:
                self._shut_down(scheduler, keepers.pop())
        return bool(schedulers)

    def _shut_down(self, scheduler: Scheduler, pid: Pid) -> None:
        scheduler.context.copy().run(scheduler.exit, pid, pid, Shutdown("the test has ended"))
        self.loop.run_until(lambda: not scheduler.is_alive(pid), SHUTDOWN_S * 1000, step_ms=20.0)

    def _wait_for_processes(self) -> bool:
        """Wait until all processes of the test have ended; return whether they have."""
        if not (have_ended := self._wait_for_grace()) and self._is_draining():  # steps get their ``shutdown_s`` first
            self.loop.run_until(lambda: not self._is_draining(), FIXTURE_S_MAX * 1000, step_ms=20.0)
            return self._wait_for_grace()
        return have_ended

    def _wait_for_grace(self) -> bool:
        return self.loop.run_until(lambda: not self.leak_check.has_process(), GRACE_S * 1000, step_ms=20.0)

    def _is_draining(self) -> bool:
        found = [each.scheduler.node_local.get(NODE_JOBS) for each in self._running_nodes()]
        return any(jobs is not None and jobs.drain.attempts_count for jobs in found)

    def _running_nodes(self) -> list[Node]:
        return [self.node]

    def close(self) -> None:
        """Stop the nodes and close the loop."""
        raise NotImplementedError

    def failure_note(self) -> str:
        """Return text to add to the failure of a test."""
        return ""


async def _test(test: Test, outcome: asyncio.Future[Any]) -> None:
    try:
        result = await test()
    except ProcessExit:
        raise
    except BaseException as error:
        outcome.set_exception(error)
    else:
        outcome.set_result(result)
    exit(Shutdown("the test has ended"))


async def _fail_on_exit(name: str, pid: Pid, fail: Callable[[BaseException], object]) -> None:
    monitor(pid)
    down = await receive(Down)
    fail(ServerExited(name, down.reason))


class NodeEnvironment(Environment):
    """One node without a name."""

    def __init__(self, *, copy_messages: bool = True) -> None:
        loop = VirtualLoop()
        node = Node(copy_messages=copy_messages, store=MemoryStore())
        loop.run(node.start())
        super().__init__(loop, node, [node])

    def close(self) -> None:
        with self.loop.closing_generators():
            self.loop.run(self._stop())
        self.loop.run(self.loop.shutdown_asyncgens())
        self.loop.close()

    async def _stop(self) -> None:
        """End what the test has left. The cleanup code of processes needs a running loop."""
        self.node.scheduler.close()
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await self.node.stop()


class ClusterEnvironment(Environment):
    """The connected nodes of a Simulation; the test runs on the first."""

    def __init__(self, nodes: int = 3, *, seed: int = 0, copy_messages: bool = True) -> None:
        self.simulation = simulation = Simulation(seed, nodes, copy_messages=copy_messages)
        started = [simulation.start(name) for name in simulation.names]
        simulation.eventually(lambda: all(len(node.nodes()) == nodes - 1 for node in started), FORMED_MS_MAX)
        super().__init__(simulation.loop, started[0], started)
        simulation._watch_starts(lambda node: self.leak_check.observe(node.scheduler))

    def _running_nodes(self) -> list[Node]:
        return [self.simulation.node(name) for name in self.simulation.running]

    def leaks(self) -> list[str]:
        self.leak_check.keep([each.scheduler for each in self._running_nodes()])
        if not self._wait_for_processes():
            self.simulation.end_programs()
        self.simulation.check_starts()  # now: a tree that the test has spawned last had not begun at its end
        return super().leaks()

    def close(self) -> None:
        self.simulation.close()

    def failure_note(self) -> str:
        return self.simulation.failure_note()
