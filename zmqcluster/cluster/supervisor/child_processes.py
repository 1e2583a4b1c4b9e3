"""Child processes of a cluster supervisor on its node: started without waiting for init, stopped within a time limit.

    start(run) ──> a linked process, at once     its pid: its plain init has returned; or a message:
                                             ├─> StatesLoaded              a durable child: call start_loaded()
                                             ├─> Started(pid)              its init has returned
                                             └─> NotStarted(pid, reason)   its init raised, or its name is taken
    stop(run)  ──> exit signal ── shutdown_ms ──> Kill
                   a child that is durable or has a terminate drains its mailbox first: see DRAIN_SHARES
    stop_when_idle(run) ──> see departures.py ──> exit signal, and Departing(run): call stop()
    Exit(pid, reason), NotStarted ──> ended(pid) returns the run

A *run* is the number of one start of a child. Many children start side by side, because none waits for another's init,
and the supervisor answers requests meanwhile.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from zmqcluster.cluster.registry.server import RegistryServer
from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.supervisor.departures import Departures, is_busy, may_delay_stop, stop_before_next_message
from zmqcluster.cluster.supervisor.loading_children import LoadingChildren
from zmqcluster.cluster.supervisor.protocol.child_moves import MOVED
from zmqcluster.cluster.supervisor.protocol.child_requests import StartProcess
from zmqcluster.cluster.supervisor.protocol.staggered_growth import PIDS, SHUTDOWN_TIMERS, START_ORDERS, add_item
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import StopProcess
from zmqcluster.core import (
    LocalMessage,
    UndroppableMessage,
    current_scheduler,
    end_drain,
    hide_from_collector,
    hurry_drain,
    is_draining_at,
    message,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.exits import Kill, NameConflict
from zmqcluster.ids import Pid, Ref
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.server.durability import LoadedState
from zmqcluster.otp.server.server_classes import resolve_server
from zmqcluster.otp.supervision.child_processes import start_child_nowait
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARES, drain_children
from zmqcluster.runtime.process import cancel_timer, exit, send
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.support.node_local import ScopedKeys

PROCESSES: ScopedKeys[ChildProcesses] = ScopedKeys("zmqcluster.processes:")  # by the scope of their supervisor

DELAY_STOP_S = 0.1  # interval between two checks of a child that may finish its handler after that time


@dataclass(frozen=True, slots=True)
class SpawnFailed(LocalMessage):
    """No process was started for ``run``."""

    run: int
    reason: Any


@dataclass(frozen=True, slots=True)
class Departing(UndroppableMessage):
    """The child of ``run`` has finished its work, and has the exit signal for its move."""

    run: int


@message(tag="children.process.overdue")
@dataclass(frozen=True, slots=True)
class ShutdownTimeout:
    """The child of ``run`` did not stop within its shutdown time."""

    run: int


class ChildProcesses:
    """The children of one supervisor process, which calls these methods from its plain handlers.

    Args:
        name: of the supervisor, for the log.
        is_to_move: whether a run that has finished its work still has to leave this node.
    """

    def __init__(self, name: str, is_to_move: Callable[[int], bool]) -> None:
        self._supervisor = current_pid()
        self._is_to_move = is_to_move
        self._departures = Departures(name, self._depart)
        self._departing: set[int] = set()  # runs that got their exit signal before ``stop``
        self._pids: dict[int, Pid] = {}  # by run
        self._started: dict[Pid, StartProcess] = {}
        self._timers: dict[int, Ref] = {}  # shutdown timers, by run
        self._draining: dict[int, int] = {}  # those of them that drain: the index of their share of the time
        self._loading = LoadingChildren()
        self._registries: dict[str, RegistryServer] = {}  # by scope, those with new names of children

    def __len__(self) -> int:
        return len(self._pids) + len(self._loading)

    def start(self, child: StartProcess, is_repeated: bool) -> Pid | None:
        """Start a child. Return its pid if it runs.

        Otherwise the supervisor receives Started, NotStarted, SpawnFailed, or StatesLoaded if the child is durable.
        ``is_repeated`` says that earlier starts may have failed or been lost.
        """
        try:
            server, args, kwargs, name = child.spec.start_arguments()
            if type(args) is not tuple or not (kwargs is None or type(kwargs) is dict):
                raise ConfigError(f"child {child.id!r}: args is a tuple and kwargs a dict, not {args!r} and {kwargs!r}")
            cls = resolve_server(server)
            if is_repeated and cls._durable is not None:
                cls._durable.on_repeated_start(child.id)
            if cls._durable is None or cls.hibernate_after_s is not None:
                return self._begin(child, cls, args, kwargs, name, None)
            self._loading.add(child.run, child.id, cls._durable, partial(self._begin, child, cls, args, kwargs, name))
        except (ConfigError, DecodeError) as problem:  # a class is not imported here, or is invalid
            send(self._supervisor, SpawnFailed(child.run, reason_of(problem)))
        return None

    def start_loaded(self) -> Iterator[tuple[int, Pid | None]]:
        """Start the durable children whose states are loaded. Yield each run, with its pid as ``start`` returns it."""
        return self._loading.start_next()

    def _begin(
        self,
        child: StartProcess,
        cls: type[GenServer],
        args: tuple[Any, ...],
        kwargs: dict[str, Any] | None,
        name: Any,
        loaded: LoadedState | None,
    ) -> Pid | None:
        """Start the process of a child. ``loaded`` is the state of a durable one, unless it loads it by itself."""
        register = None
        if isinstance(name, RegistryVia):
            name = RegistryVia(name.scope, name.key, child.rank)
            register = self._registration(name)
        pid, has_started = start_child_nowait(
            cls, args, kwargs, name, child_id=child.id, register=register, loaded=loaded
        )
        add_item(self._pids, child.run, pid, PIDS)
        add_item(self._started, pid, child, START_ORDERS)
        return pid if has_started else None

    def _registration(self, name: RegistryVia) -> Callable[[Pid], None] | None:
        """Return a function that registers a child of this node without a message; None while the registry restarts."""
        registry = self._registries.get(name.scope) or name.registry()
        if registry is None:
            return None
        self._registries[name.scope] = registry
        return partial(registry.register_child, name.key, name.rank)

    def flush_names(self) -> None:
        """Let the registries send the names of the children that have started."""
        for registry in self._registries.values():
            registry.flush_now()
        self._registries.clear()

    def stop(self, order: StopProcess) -> None:
        """Send the exit signal to the child. ShutdownTimeout follows when its shutdown time is over.

        SpawnFailed follows if it has no process yet. In a graceful shutdown, the signal waits for the drain of the
        child's own handlers on a Bus.
        """
        if self._loading.drop(order.run):
            send(self._supervisor, SpawnFailed(order.run, order.reason))
        pid = self._pids.get(order.run)
        if pid is None:
            return
        self._departures.discard(pid)
        if (drained := drain_children([pid])) is None:
            self._signal(order)
        else:
            drained.add_done_callback(lambda _: self._signal(order), context=current_scheduler().context)

    def _signal(self, order: StopProcess) -> None:
        pid = self._pids.get(order.run)
        if pid is not None:
            if order.run not in self._departing:
                current_scheduler().exit(self._supervisor, pid, order.reason)
            shutdown_s = self._started[pid].spec.shutdown_ms / 1000
            if is_draining_at(pid):
                self._draining[order.run] = 0
                shutdown_s *= DRAIN_SHARES[0]
            self._set_timeout(order.run, shutdown_s)

    def is_busy(self, run: int) -> bool:
        """Whether an exit signal would interrupt a child that has started."""
        return is_busy(self._pids[run])

    def stop_when_idle(self, run: int) -> None:
        pid = self._pids[run]
        if run not in self._departing:
            self._departures.add(pid, self._started[pid].id)

    def _depart(self, pid: Pid) -> bool:
        """The signal cannot wait for the supervisor's turn: the child would begin its next handler."""
        run = self._started[pid].run
        if not self._is_to_move(run):
            return False
        self._departing.add(run)
        current_scheduler().deliver_unpaused(self._supervisor, Departing(run))
        stop_before_next_message(self._supervisor, pid, MOVED)
        return True

    def _set_timeout(self, run: int, after_s: float) -> None:
        timeout = ShutdownTimeout(run)
        hide_from_collector(timeout)
        timer = current_scheduler().send_after(after_s, self._supervisor, timeout)
        add_item(self._timers, run, timer, SHUTDOWN_TIMERS)

    def on_timeout(self, run: int) -> None:
        """Kill a child whose shutdown time is over, or begin the next share of the time of one that drains."""
        pid, share = self._pids.get(run), self._draining.get(run, len(DRAIN_SHARES)) + 1
        if pid is None:
            return
        if share > 1 and may_delay_stop(pid):
            self._set_timeout(run, DELAY_STOP_S)
            return
        if share >= len(DRAIN_SHARES):
            exit(pid, Kill())
            return
        self._draining[run] = share
        (hurry_drain if share == 1 else end_drain)(pid)
        self._set_timeout(run, DRAIN_SHARES[share] * self._started[pid].spec.shutdown_ms / 1000)

    def kill_all(self) -> None:
        """Kill the children of a supervisor process that has crashed."""
        for pid in self._started:
            self._departures.discard(pid)
            exit(pid, Kill())

    def run_of(self, pid: Pid) -> int | None:
        """Return the run whose process is ``pid``; None if it is not a child."""
        child = self._started.get(pid)
        return None if child is None else child.run

    def restart_type_of(self, pid: Pid) -> str | None:
        """Return None unless ``pid`` is a child that has not been told to stop."""
        child = self._started.get(pid)
        return None if child is None or child.run in self._timers else child.spec.restart

    def id_of(self, pid: Pid) -> str | None:
        """Return the id of the child whose process is ``pid``."""
        child = self._started.get(pid)
        return None if child is None else child.id

    def ended(self, pid: Pid) -> int | None:
        """Forget ``pid`` and return its run; None if it is not a child, or was forgotten before."""
        child = self._started.pop(pid, None)
        if child is None:
            return None
        del self._pids[child.run]
        self._departures.discard(pid)
        self._departing.discard(child.run)
        self._draining.pop(child.run, None)
        timer = self._timers.pop(child.run, None)
        if timer is not None:
            cancel_timer(timer)
        return child.run

    def not_started(self, pid: Pid, reason: Any) -> tuple[int | None, Any]:
        """As ``ended``; also return ``reason``, with NameConflict in place of ("already_started", holder)."""
        started = self._started.get(pid)
        match reason:
            case ("already_started", Pid() as holder) if started is not None:
                name = started.spec.name
                scope, key = (name.scope, name.key) if isinstance(name, RegistryVia) else ("", name)
                reason = NameConflict(key, None, scope, holder)
        return self.ended(pid), reason
