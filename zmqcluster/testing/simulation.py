"""Simulation of a cluster: complete nodes on one virtual loop and a simulated network, with faults from a seed.

    with Simulation(seed=17, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name, main)                       # ``main`` runs as a process of each node
        simulation.cut({"a"}, {"b", "c"})
        simulation.run_ms(5_000)
        simulation.heal()
        simulation.eventually(lambda: len(simulation.node("a").nodes()) == 2, within_ms=10_000)

The nodes run the production code; the simulation replaces only the clock, the network and the random seeds.
A *program* is a process that the simulation has started on a node: ``main``, and those of ``spawn``. The node keeps
running when they have ended. ``stop`` shuts them down gracefully, as SIGTERM does, with all that they have started.
All methods work in an async test too. The process that calls them is blocked, and all others run.
Invariant: equal seeds and equal calls give an equal ``trace``.
An exception in the ``with`` block gets a note with the end of the trace and the command that replays the seed.
"""

import asyncio
import contextlib
import inspect
import math
import os
import random
import shlex
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextvars import Context
from dataclasses import dataclass, field, replace
from functools import partial
from types import TracebackType
from typing import Any, overload

from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.core import call_outside, coroutine_of
from zmqcluster.errors import ConfigError, ProcessExit, ServerExited, UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import NodeName, Pid
from zmqcluster.network.discovery.static import Static
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.lifecycle.first_process import run_tree, stop_remaining, wait_for_children
from zmqcluster.runtime.lifecycle.run_node import stop_node
from zmqcluster.runtime.lifecycle.shutdown import SHUTDOWN_S, ShutdownTime, drain
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import receive, scheduler
from zmqcluster.runtime.process import self as this_process
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Store
from zmqcluster.support.node_local import NodeKey
from zmqcluster.testing.simulated_network import Conditions, SimulatedNetwork, short_name
from zmqcluster.testing.simulated_store import SimulatedStore
from zmqcluster.testing.trace import Trace
from zmqcluster.testing.virtual_loop import CELL, VirtualLoop

Main = Callable[[], object]

START_MS_MAX = 10_000.0  # virtual time limit for the start of a node, and for ``run_on``
STOP_MS_MAX = 130_000.0  # programs have a minute to end, and their children too
STOP_STEP_S = 0.001  # between two checks whether a program has ended
NOTE: NodeKey[partial[None]] = NodeKey("zmqcluster.testing.note")  # the function that adds to the trace
LETTERS = "abcdefghijklmnopqrstuvwxyz"


@dataclass(slots=True)
class Machine:
    """A machine of the simulation, on which one node after another can run."""

    full_name: str
    is_client: bool = False
    is_paused: bool = False
    clock_offset_s: float = 0.0
    incarnation: int = 0
    node: Node | None = None  # None: no node runs
    main: Main | None = None
    context: Context | None = None
    programs: list[Pid] = field(default_factory=list)
    stopped: asyncio.Future[None] | None = None  # during a graceful shutdown

    @property
    def cell(self) -> str:
        """The cell of the current node. Each start has a new one, so that a killed node never runs again."""
        return f"{self.full_name}#{self.incarnation}"

    def on_exit(self) -> None:
        if self.stopped is not None:
            self.stopped.set_result(None)
        self.node = self.stopped = None
        self.is_paused = False


def note(event: str) -> None:
    """Add an event to the trace of the current simulation. Outside a simulation, do nothing.

    Args:
        event: The text of the event.
    """
    add = scheduler().node_local.get(NOTE)
    if add is not None:
        add(event)


def replay_line(seed: int) -> str:
    """Return the command that runs the current test, or the script, with this seed."""
    file, _, test = os.environ.get("PYTEST_CURRENT_TEST", "").partition("::")
    name = test.split("[")[0].split(" ")[0].split("::")[-1]
    what = f"python -m pytest {file} -k {name}" if test else shlex.join(sys.orig_argv)
    return f"replay: ZMQCLUSTER_SEED={seed} {what}"


class Simulation:
    """A deterministic cluster of real nodes on a simulated network, in virtual time. The same seed always gives the
    same run.

    No node runs until you call ``start``. Methods accept a node's short name, or its full name as in ``zc.nodes()`` and
    pids, such as ``b@10.0.0.2:7100``.

    Example::

        with Simulation(seed=1, nodes=2) as cluster:
            cluster.start("a")
            cluster.start("b")
            assert cluster.run_on("a", lambda: zc.connect(cluster.full_name("b")))
            cluster.crash("b")
            cluster.eventually(lambda: cluster.node("a").nodes() == [], within_ms=5000)

    Args:
        seed: Seeds all random choices, such as latencies and lost packets. Defaults to 0.
        nodes: The number of nodes, which are then named a, b, c and so on, or a list of short names. Defaults to 5.
        clients: The short names of further nodes that behave like those of ``zc.client``: they call workers, and run
            none.
        hosts: Groups of short names. The nodes of a group share one address. By default each node has its own.
        conditions: The latencies and faults of the network. Defaults to ``Conditions()``.
        timing: The ``Timing`` of all nodes. Defaults to ``Timing.local()``.
        cookie: The cookie of all nodes.
        copy_messages: If True, also encode and decode the messages within a node, as for ``Node``. Defaults to False.
        store: The store that all nodes share. Pass a ``SimulatedStore`` to inject faults into it.
    """

    def __init__(
        self,
        seed: int = 0,
        nodes: int | Sequence[str] = 5,
        *,
        clients: Sequence[str] = (),
        hosts: Sequence[Sequence[str]] = (),
        conditions: Conditions | None = None,
        timing: Timing | None = None,
        cookie: bytes = b"simulated",
        copy_messages: bool = False,
        store: Store | str | None = None,
    ) -> None:
        self._machines = _machines(nodes, clients)
        for names in hosts:
            self._share_address(names)
        self.seed = seed
        self.loop = VirtualLoop()
        self.trace = Trace(lambda: self.loop.now_ms)
        self.chance = random.Random(seed)
        self.timing = timing or Timing.local()
        self.on_start: Callable[[Node], object] = lambda _: None  # called with each node, before its programs start
        self._cookie = cookie
        self.store: Store | str = MemoryStore() if store is None else store  # outside of all nodes, as a database is
        if isinstance(store, SimulatedStore):
            store.attach(self.trace, lambda name: self.crash(name) if name in self.running else None)
        self._copy_messages = copy_messages
        self._nodes: list[Node] = []  # all that were started, for ``close``
        self._start_errors: list[Exception] = []  # of trees, until ``check_starts`` raises them
        # A generator of its own, so that a test can use ``chance`` without changing the faults.
        chance = random.Random(f"weather {seed}")
        self.network = SimulatedNetwork(
            self.loop, chance, self.trace, conditions, unacked_ms_max=self.timing.unacked_ms
        )

    @property
    def names(self) -> tuple[str, ...]:
        """The short names of all nodes, started or not."""
        return tuple(self._machines)

    @property
    def running(self) -> tuple[str, ...]:
        """The short names of the running nodes."""
        return tuple(name for name, machine in self._machines.items() if machine.node is not None)

    @property
    def responsive(self) -> tuple[str, ...]:
        """The short names of the running nodes that are not stalled, blocked or stopping."""
        machines = self._machines.items()
        return tuple(name for name, each in machines if each.node and not each.is_paused and each.stopped is None)

    @property
    def clocks(self) -> dict[str, float]:
        """How far each node's wall clock is ahead of virtual time, in seconds. ``set_clock`` changes it."""
        return {name: machine.clock_offset_s for name, machine in self._machines.items()}

    def node(self, name: str) -> Node:
        """Return the ``Node`` object of a running node.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
        Raises:
            UsageError: The node is not running.
        """
        node = self._machine(name).node
        if node is None:
            raise UsageError(f"no node runs at {name!r}")
        return node

    def peers(self) -> dict[str, list[str]]:
        """Return the connected peers of each running node, by full names, for ``checkers.full_mesh``."""
        return {self.full_name(name): self.node(name).nodes() for name in self.running}

    def pids_by_id[S](self, server: type[S], id_of: Callable[[S], str]) -> dict[str, list[Pid]]:
        """Return the pids of the live servers of one class on all nodes, by id, for ``checkers.one_process_per_id``.

        Args:
            server: The ``GenServer`` class.
            id_of: A function that gets a server's state, and returns its id.
        """
        found: dict[str, list[Pid]] = {}
        for name in self.running:
            scheduler = self.node(name).scheduler
            for pid in scheduler.pids():
                if isinstance(one := scheduler.server_of(pid), server):
                    found.setdefault(id_of(one), []).append(pid)
        return found

    def children(self) -> dict[str, list[Pid]]:
        """Return the live children of cluster supervisors on all nodes, by ``scope/id``, for ``one_process_per_id``."""
        found: dict[str, list[Pid]] = {}
        for name in self.running:
            scheduler = self.node(name).scheduler
            for scope, supervisor in SUPERVISORS.items(scheduler.node_local):
                for child_id, run in supervisor.reconciler.runs.by_id.items():
                    if (pid := run.record.pid) is not None and scheduler.is_alive(pid):
                        found.setdefault(f"{scope}/{child_id}", []).append(pid)
        return found

    def full_name(self, name: str) -> str:
        """Return the full name of a node, as it appears in the node's pids.

        Args:
            name: The node's short name.
        """
        return self._machine(name).full_name

    # --- nodes

    def start(self, name: str, main: Main | None = None) -> Node:
        """Start a node and its main program, and return the ``Node`` once both have started.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
            main: A function, or a ``Supervisor`` or ``Application`` class, as for ``zc.run``. On a client, each
                ``Workers`` is replaced by its ``client_spec()``. Defaults to the node's previous program, if it had
                one.
        Raises:
            UsageError: The node is already running.
        """
        machine = self._machine(name)
        if machine.node is not None:
            raise UsageError(f"a node runs at {name!r} already")
        machine.incarnation += 1
        machine.main = main or machine.main
        machine.context = self.loop.cell(machine.cell)
        machine.programs = []
        self.trace.add(short_name(name), "start")
        node = machine.node = machine.context.copy().run(self._make, machine)
        self._nodes.append(node)
        self._finish(machine, machine.context.copy().run(self.loop.create_task, node.start()), START_MS_MAX)
        if machine.clock_offset_s:
            self.at(name, wall_clock).set_ahead(machine.clock_offset_s)
        node.scheduler.node_local[NOTE] = partial(self.trace.add, short_name(name))
        self._spawn(machine, self._trace_node_events(short_name(name), node))
        self.on_start(node)
        if machine.main is not None:
            self.spawn(name, machine.main)
        return node

    def _watch_starts(self, on_start: Callable[[Node], object]) -> None:
        """Call ``on_start`` with each node that starts from now on, instead of the function before."""
        self.on_start = on_start

    def _change_timing(self, **changes: Any) -> None:
        """Replace fields of the ``Timing`` of the nodes that start from now on."""
        self.timing = replace(self.timing, **changes)

    def restart(self, name: str) -> Node:
        """Start a stopped or crashed node again with its previous program, as a new incarnation, and return the
        ``Node``.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
        """
        return self.start(name)

    def stop(self, name: str, *, wait: bool = True) -> None:
        """Shut a node down gracefully, as SIGTERM does: its programs stop, its servers run ``terminate``, and its peers
        are notified.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
            wait: If False, return immediately. The node then stays in ``running`` until it has stopped. Defaults to
                True.
        Raises:
            UsageError: The node is not running, or the calling test itself runs on that node.
        """
        machine = self._machine(name)
        node = self.node(name)
        self._check_caller(machine, "stop")
        if machine.stopped is None:
            assert machine.context is not None
            machine.stopped = self.loop.create_future()
            task = machine.context.copy().run(self.loop.create_task, _stop(node, machine.programs))
            task.add_done_callback(partial(self._on_stopped, machine), context=machine.context.copy())
        if wait:
            self._finish(machine, machine.stopped, STOP_MS_MAX)

    def has_program(self, name: str) -> bool:
        """Return whether any program that ``start`` or ``spawn`` has started on a node is still running.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
        """
        return any(map(self.node(name).scheduler.is_alive, self._machine(name).programs))

    def end_programs(self) -> None:
        """Tell the programs of all running nodes to stop, beginning with the most recently started. The call returns
        immediately.
        """
        for name in reversed(self.running):
            for pid in reversed(self._machine(name).programs):
                _tell_to_end(self.node(name), pid)

    def crash(self, name: str) -> None:
        """Kill a node without any cleanup, as ``kill -9`` does.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
        Raises:
            UsageError: The node is not running, or the calling test itself runs on that node.
        """
        self.node(name)
        machine = self._machine(name)
        self._check_caller(machine, "crash")
        self.network.crash(machine.full_name, machine.cell)
        machine.on_exit()

    def stall(self, name: str) -> None:
        """Freeze a node completely until ``resume``, as SIGSTOP does. Its heartbeats stop too.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
        """
        machine = self._machine(name)
        machine.is_paused = machine.node is not None
        self.network.stall(machine.full_name, machine.cell)

    def block(self, name: str) -> None:
        """Block a node's event loop until ``resume``. Its heartbeats continue.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
        """
        machine = self._machine(name)
        machine.is_paused = machine.node is not None
        self.network.block(machine.full_name, machine.cell)

    def resume(self, name: str) -> None:
        """Let a node continue after ``stall`` or ``block``.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
        """
        machine = self._machine(name)
        machine.is_paused = False
        self.network.resume(machine.full_name, machine.cell)

    # --- network

    def cut(self, one: Iterable[str], other: Iterable[str], *, one_way: bool = False) -> None:
        """Partition the network between two groups of nodes, until ``heal``.

        Args:
            one: The names of the nodes on one side.
            other: The names of the nodes on the other side.
            one_way: If True, only drop the traffic from ``one`` to ``other``. Defaults to False.
        """
        self.network.cut(map(self.full_name, one), map(self.full_name, other), one_way=one_way)

    def reset(self, dialler: str, acceptor: str) -> None:
        """Break the connections that one node has opened to another. Each node of a pair opens its own connections.

        Args:
            dialler: The name of the node that opened the connections.
            acceptor: The name of the node that accepted them.
        """
        self.network.reset(self.full_name(dialler), self.full_name(acceptor))

    def weather(self, **changes: Any) -> None:
        """Change the latencies and fault rates of the network. ``heal`` does not undo this.

        Args:
            **changes: New values for fields of ``Conditions``, such as ``gossip_loss=0.5``.
        """
        self.network.change_conditions(**changes)

    def heal(self) -> None:
        """End all network partitions that ``cut`` has created."""
        self.network.heal()

    # --- time

    def set_clock(self, name: str, offset_s: float) -> None:
        """Set a node's wall clock ahead of virtual time. The node need not be running, and the offset survives
        restarts.

        ``zc.now()``, alarms, delayed messages and the sleeps of jobs use this clock. Timeouts do not.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
            offset_s: How far the clock is ahead, in seconds. A negative value sets it back.
        Raises:
            ConfigError: The clock would be before 1970, when virtual time begins.
        """
        machine = self._machine(name)
        if not isinstance(offset_s, int | float) or not math.isfinite(offset_s):
            raise ConfigError(f"offset_s is a number of seconds, not {offset_s!r}")
        if self.loop.time() + offset_s < 0:
            raise ConfigError("the clock would be before 1970, when virtual time begins: set the other clocks ahead")
        machine.clock_offset_s = offset_s
        self.trace.add(short_name(name), f"clock {offset_s:+g} s")
        if machine.node is not None:
            self.at(name, wall_clock).set_ahead(offset_s)

    def run_ms(self, ms: float) -> None:
        """Run the cluster for a period of virtual time.

        Args:
            ms: The period, in milliseconds.
        """
        self.loop.run_ms(ms)

    def eventually(self, predicate: Callable[[], object], within_ms: float, *, step_ms: float = 50.0) -> None:
        """Run the cluster until a condition is true.

        Args:
            predicate: A function without arguments that checks the condition.
            within_ms: Maximum virtual time to run, in milliseconds.
            step_ms: Virtual time between two checks, in milliseconds. Defaults to 50.
        Raises:
            AssertionError: The condition did not become true in time. The message shows the predicate's last value.
        """
        if not self.loop.run_until(predicate, within_ms, step_ms=step_ms):
            raise AssertionError(f"not true within {within_ms} virtual ms; last value: {predicate()!r}")

    def holds(self, violations: Callable[[], list[str]], within_ms: float, *, step_ms: float = 50.0) -> None:
        """Run the cluster until a checker reports no violations.

        Args:
            violations: A function without arguments that returns a list of violations, as the functions in ``checkers``
                do.
            within_ms: Maximum virtual time to run, in milliseconds.
            step_ms: Virtual time between two checks, in milliseconds. Defaults to 50.
        Raises:
            AssertionError: There were still violations after ``within_ms``. The message lists them.
        """
        if not self.loop.run_until(lambda: not violations(), within_ms, step_ms=step_ms):
            found = violations()
            raise AssertionError(f"{len(found)} violations after {within_ms} virtual ms:\n" + "\n".join(found[:20]))

    @overload
    def run_on[T](self, name: str, work: Callable[[], Awaitable[T]], within_ms: float = START_MS_MAX) -> T: ...
    @overload
    def run_on[T](self, name: str, work: Callable[[], T], within_ms: float = START_MS_MAX) -> T: ...
    def run_on(self, name: str, work: Callable[[], Any], within_ms: float = START_MS_MAX) -> Any:
        """Run a function as a process of a node, and run the cluster until the function returns. Its result is
        returned, and its exception is raised in the caller.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
            work: A plain or async function without arguments.
            within_ms: Maximum virtual time to run, in milliseconds. Defaults to 10,000.
        Raises:
            UsageError: The node is not running.
            ServerExited: An exit signal ended the process.
            AssertionError: The function did not return in time.
        """
        self.node(name)
        outcome: asyncio.Future[Any] = self.loop.create_future()
        what = getattr(work, "__qualname__", repr(work))

        async def process() -> None:
            try:
                outcome.set_result(await coroutine_of(work, ()))
            except ProcessExit as end:
                outcome.set_exception(ServerExited(what, end.reason))
                raise
            except Exception as error:
                outcome.set_exception(error)

        self._spawn(self._machine(name), process())
        if not self.loop.run_for(outcome, within_ms):
            raise AssertionError(f"not done within {within_ms} virtual ms: {what}")
        return outcome.result()

    def spawn(self, name: str, function: Callable[..., object], *arguments: Any) -> Pid:
        """Start a process on a node, and return its pid immediately.

        If a supervision tree fails to start, the test fails at its end.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
            function: A function, or a ``Supervisor`` or ``Application`` class, as for ``zc.run``.
            *arguments: The arguments for the function or class.
        """
        machine = self._machine(name)
        self.node(name)
        is_tree = getattr(function, "is_supervisor", False)
        program = self._run_tree(machine, function, arguments) if is_tree else coroutine_of(function, arguments)
        pid = self._spawn(machine, program)
        machine.programs.append(pid)
        return pid

    def check_starts(self) -> None:
        """Raise the error of the first supervision tree that ``start`` or ``spawn`` has failed to start since the last
        check.

        The simulation calls this method itself at the end of its ``with`` block, and so does the fixture ``cluster``.
        """
        errors, self._start_errors = self._start_errors, []
        if errors:
            raise errors[0]

    def at[T](self, name: str, function: Callable[[], T]) -> T:
        """Call a plain function as if it ran on a node, so that lookups return that node's view, and return its result.
        Virtual time does not advance.

        Args:
            name: The node's short name, such as ``"a"``, or its full name.
            function: A plain function without arguments. For an async function, use ``run_on``.
        Raises:
            UsageError: The node is not running, or the function is async.
        """
        result = call_outside(partial(self.node(name).scheduler.context.copy().run, function))
        if inspect.iscoroutine(result):
            result.close()
            raise UsageError("at() calls a plain function; for an async one there is run_on()")
        return result

    # --- replay and close

    @property
    def replay(self) -> str:
        """The shell command that runs the current test or script again with this simulation's seed."""
        return replay_line(self.seed)

    def failure_note(self) -> str:
        """Return a text that helps to debug a failed test: the supervision trees that failed to start, the end of the
        trace, and the command that replays the run.
        """
        errors = [f"{error.__notes__[-1]}: {error}" for error in self._start_errors]
        return "\n".join([*errors, self.trace.tail(), self.replay])

    def close(self) -> None:
        """Close the simulation's event loop and all coroutines, including those of killed nodes. The nodes do not shut
        down gracefully.
        """
        tasks = [] if self.loop.is_closed() else asyncio.all_tasks(self.loop)
        self.loop.close()
        with self.loop.closing_generators():
            for node in self._nodes:
                with contextlib.suppress(UsageError):  # its start failed before it had a scheduler
                    node.scheduler.close()
            for task in tasks:
                self.loop.close_task(task)
        self._nodes.clear()

    def __enter__(self) -> Simulation:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if error is None:
                self.check_starts()
        except Exception as start_error:
            error = start_error
            raise
        finally:
            if error is not None:
                error.add_note(self.failure_note())
            self.close()

    # --- internal

    def _machine(self, name: str) -> Machine:
        for short, machine in self._machines.items():
            if name in (short, machine.full_name):
                return machine
        raise UsageError(f"no node {name!r} in this simulation; there are {', '.join(self._machines)}")

    def _share_address(self, names: Sequence[str]) -> None:
        """Give the nodes the address of the first one, with consecutive ports."""
        for port, name in enumerate(names, 7100):
            address = NodeName(self.full_name(names[0])).host
            self._machine(name).full_name = f"{short_name(name)}@{address}:{port}"

    def _make(self, machine: Machine) -> Node:
        node = Node(
            machine.full_name,
            cookie=self._cookie,
            timing=self.timing,
            topologies=[Static(each.full_name for each in self._machines.values())],
            transport=self.network.memory.transport(machine.full_name, cookie=self._cookie),
            copy_messages=self._copy_messages,
            incarnation=machine.incarnation,
            store=self.store,
            seed=random.Random(f"{machine.cell} {self.seed}").getrandbits(32),
        )
        if machine.is_client:
            node._become_client()
        return node

    def _on_stopped(self, machine: Machine, task: asyncio.Task[None]) -> None:
        machine.on_exit()
        self.trace.add(short_name(machine.full_name), "stop")
        task.result()

    def _finish(self, machine: Machine, task: asyncio.Future[Any], within_ms: float) -> None:
        if not self.loop.run_for(task, within_ms):
            raise AssertionError(f"{machine.full_name} did not start or stop within {within_ms} virtual ms")
        task.result()

    def _spawn(self, machine: Machine, coroutine: Coroutine[Any, Any, object]) -> Pid:
        assert machine.node is not None and machine.context is not None
        context, scheduler = machine.context.copy(), machine.node.scheduler
        pid: Pid = call_outside(lambda: context.run(scheduler.spawn, coroutine))
        return pid

    async def _run_tree(self, machine: Machine, tree: Any, arguments: tuple[Any, ...]) -> None:
        started = asyncio.Event()
        try:
            await run_tree(tree, arguments, started.set)
        except Exception as error:
            if not started.is_set():
                error.add_note(f"{tree.__name__} could not start on {short_name(machine.full_name)}")
                self._start_errors.append(error)
            raise

    def _check_caller(self, machine: Machine, what: str) -> None:
        if self.loop.is_running() and CELL.get() == machine.cell:
            raise UsageError(f"{what}({short_name(machine.full_name)!r}) would end the test, which runs there")

    async def _trace_node_events(self, name: str, node: Node) -> None:
        node.monitor_sessions(this_process())
        while True:
            match await receive():
                case NodeUp(peer):
                    self.trace.add(name, f"node_up {short_name(peer)}")
                case NodeDown(peer):
                    self.trace.add(name, f"node_down {short_name(peer)}")


async def _stop(node: Node, programs: Sequence[Pid]) -> None:
    """End the programs and all that they have started, as ``zc.run`` does after SIGTERM, then leave the cluster."""
    time = ShutdownTime(SHUTDOWN_S)
    await drain(node.scheduler, time)
    for pid in reversed(programs):
        _tell_to_end(node, pid)
        while node.scheduler.is_alive(pid) and time.left_s:
            await asyncio.sleep(STOP_STEP_S)
        await (stop_remaining if pid == programs[0] else wait_for_children)(node, pid, time)
    await stop_node(node, time)


def _tell_to_end(node: Node, pid: Pid) -> None:
    scheduler = node.scheduler
    scheduler.exit(Pid(scheduler.node, scheduler.incarnation, 0), pid, Shutdown("node stopped"))


def _machines(nodes: int | Sequence[str], clients: Sequence[str]) -> dict[str, Machine]:
    hosts = list(LETTERS[:nodes] if isinstance(nodes, int) else nodes)
    if isinstance(nodes, int) and not 1 <= nodes <= len(LETTERS):
        raise ConfigError(f"a simulation has 1 to {len(LETTERS)} nodes, or give their names; not {nodes}")
    if isinstance(clients, str | int) or set(clients) & set(hosts):
        raise ConfigError(f'clients is a list of names that no other node has, such as ["web"], not {clients!r}')
    return {
        name: Machine(f"{name}@10.0.{index // 256}.{index % 256}:7100", name in clients)
        for index, name in enumerate([*hosts, *clients], 1)
    }
