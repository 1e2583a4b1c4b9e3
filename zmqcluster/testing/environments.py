"""Environments of the pytest plugin: a virtual loop with a node or a cluster, on which a test runs as a process.

Environment.run(test) ──> the test's process ── its result, its exception, or the exit reason that ended it
                                            └─> it exits with Shutdown, which ends linked processes
Environment.leaks()   ──> processes, timers and tasks that still exist ``GRACE_S`` later
"""

import asyncio
import inspect
import os
import sys
from collections.abc import Callable, Collection, Coroutine, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

from zmqcluster.core import Down, Scheduler
from zmqcluster.durable.jobs.pool import NODE_JOBS
from zmqcluster.errors import ProcessExit, ServerExited
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid, Ref
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.lifecycle.shutdown import SHUTDOWN_S
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import exit, monitor, receive, send_after, start_timer
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing.simulation import Simulation
from zmqcluster.testing.virtual_loop import CELL, VirtualLoop

FIXTURE_S_MAX = 600.0  # virtual seconds for a fixture's setup, and for its teardown
GRACE_S = 2.0  # virtual seconds in which linked processes may end
FORMED_MS_MAX = 30_000.0
MORE_TIME = ". If it needs more time, add @pytest.mark.zmqcluster(within_s=...)"

Test = Callable[[], Coroutine[Any, Any, Any]]

PACKAGE = str(Path(__file__).parents[1]) + os.sep
ASYNCIO = str(Path(asyncio.__file__).parent) + os.sep
LIBRARY_PREFIX = "zmqcluster."  # of the names of processes that belong to the node, such as the inspector
RUN_ONCE = "_run_once"  # one turn of the event loop; its callers have not started anything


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


# --- async fixtures as processes, which start before the test and end after it
#
#     start_fixture ──> the fixture's process ──yield value──> the test runs ──> end_fixtures ──> the code after the
#     yield
#
# As for the process of the test: linked processes end with the fixture, and an exit signal that ends it fails the test.


class AsyncFixture:
    """One fixture. Its futures are set by ``run``, or by ``fail`` if an exit signal ends the process.

    ``value`` is what it yields or returns, ``is_over`` tells it to continue after the yield, ``outcome`` is its result.
    """

    def __init__(self, name: str, function: Callable[[], Any], loop: asyncio.AbstractEventLoop) -> None:
        self.name = name
        self._function = function
        self.value: asyncio.Future[Any] = loop.create_future()
        self.is_over: asyncio.Future[None] = loop.create_future()
        self.outcome: asyncio.Future[None] = loop.create_future()

    async def run(self) -> None:
        """Run the fixture; this is the main function of its process."""
        try:
            result = self._function()
            self.value.set_result(await (anext(result) if inspect.isasyncgen(result) else result))
            await self.is_over
            if inspect.isasyncgen(result) and await anext(result, self) is not self:
                raise RuntimeError(f"the fixture {self.name} yields more than once")
        except ProcessExit:
            raise
        except BaseException as error:
            self.fail(error)
        else:
            self.outcome.set_result(None)
        exit(Shutdown("the fixture has ended"))

    def fail(self, error: BaseException) -> None:
        """Raise ``error`` in the set-up of the fixture, or in its teardown if the test has started."""
        for future in (self.value, self.outcome):
            if not future.done():
                future.set_exception(error)
                break


# --- the leak check: processes, timers and tasks that a test leaves, with the lines that started them
#
#     spawn, send_after, create_task ──> on_start ── innermost frame of user code ──> call site
#     leaks() ──> "process <a 7.0> processor, started in test_x at tests/test_a.py:12"
#
# Rules: a timer or task without user code on its stack belongs to the library, so it is not a leak. A process without
# user code on its stack, such as a child of a supervisor, is shown with its parent instead of a line. A timer
# that the library starts for itself is no leak either, even if it does so in a function that the user has called.


class LeakCheck:
    """Records what is started on the observed schedulers and on their loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._processes: dict[Pid, tuple[Scheduler, str | None]] = {}  # with the call site
        self._timers: dict[Ref, tuple[Scheduler, str]] = {}
        self._tasks: dict[asyncio.Task[Any], str] = {}
        loop.set_task_factory(self._make_task)

    def observe(self, scheduler: Scheduler) -> None:
        """Record the processes and timers that start from now on."""

        def on_start(started: Pid | Ref) -> None:
            site = call_site(sys._getframe(1))
            if isinstance(started, Pid):
                self._processes[started] = (scheduler, site)
            elif site is not None and not is_timer_of_library(sys._getframe(1)):
                self._timers[started] = (scheduler, site)

        scheduler.observe_starts(on_start)

    def ignore(self, pid: Pid) -> None:
        """Do not report ``pid``: it is not part of the test."""
        self._processes.pop(pid, None)

    def keep(self, schedulers: Collection[Scheduler]) -> None:
        """Report only what is left on ``schedulers``; the other nodes have stopped or crashed."""
        self._processes = {pid: start for pid, start in self._processes.items() if start[0] in schedulers}
        self._timers = {ref: start for ref, start in self._timers.items() if start[0] in schedulers}
        cells = {None, *(scheduler.context.get(CELL) for scheduler in schedulers)}
        self._tasks = {task: site for task, site in self._tasks.items() if task.get_context().get(CELL) in cells}

    def _make_task(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        task: asyncio.Task[Any] = asyncio.Task(coroutine, loop=loop, **options)
        site = call_site(sys._getframe(1))
        if site is not None:
            self._tasks[task] = site
        return task

    def has_process(self) -> bool:
        """Whether there is a leaked process."""
        return any(True for _ in self._leaked_processes())

    def leaks(self) -> list[str]:
        """Return a line for each leaked process, timer and task, in the order of their starts."""
        return [*self._leaked_processes(), *self._leaked_timers(), *self._leaked_tasks()]

    def _leaked_processes(self) -> Iterator[str]:
        for pid, (scheduler, site) in self._processes.items():
            info = scheduler.describe(pid)
            if info is not None and not any(name.startswith(LIBRARY_PREFIX) for name in info["names"]):
                name = " ".join(info["names"]) or info["label"]
                origin = f"started in {site}" if site else f"a child of {info['parent']!r}"
                yield f"process {pid!r} {name}, {origin}"

    def _leaked_timers(self) -> Iterator[str]:
        for ref, (scheduler, site) in self._timers.items():
            left_s = scheduler.read_timer(ref)
            if left_s is not None:
                yield f"timer {ref!r} with {left_s:g} s to go, started in {site}"

    def _leaked_tasks(self) -> Iterator[str]:
        for task, site in self._tasks.items():
            if not task.done():
                coroutine = task.get_coro()
                yield f"task {getattr(coroutine, '__qualname__', coroutine)}, started in {site}"


def is_timer_of_library(frame: FrameType) -> bool:
    """Whether the code that starts a timer in ``frame``, directly or by a public function, is in this package."""
    while frame.f_back is not None and frame.f_code in (send_after.__code__, start_timer.__code__):
        frame = frame.f_back
    return frame.f_code.co_filename.startswith(PACKAGE)


def call_site(frame: FrameType | None) -> str | None:
    """Return ``function at file:line`` of the innermost frame outside this package and asyncio; None without one."""
    while frame is not None:
        code = frame.f_code
        if code.co_name == RUN_ONCE and code.co_filename.startswith((PACKAGE, ASYNCIO)):
            return None
        if not code.co_filename.startswith((PACKAGE, ASYNCIO)):
            return f"{code.co_name} at {os.path.relpath(code.co_filename)}:{frame.f_lineno}"
        frame = frame.f_back
    return None
