"""DynamicSupervisor: children that are started on request.

    start_child ──> a linked process at once ──init──> Started ──────> its pid to the caller
                                              └──────> NotStarted ──> StartFailed to the caller; in a restart: again
    Exit(child) ──> restart as its spec says, within the limit that all children share; with a backoff, after a wait

Children are independent: the exit of one stops no other, and they have neither an order nor ids. The supervisor does
not wait for an ``init``, so a slow one delays no other request, and many run concurrently. A child that is starting or
restarting counts toward ``max_children``. All children are stopped concurrently, each within its own time limit. The
arguments of temporary children are not kept.

    StartChildren(specs) ──> StartRequest: the results by position ──> one reply, when the last result is known
                                  └── StartingChild: a child whose init has not returned, with its position

Invariant: a request is replied to exactly once, when ``finished_count`` has reached the number of its children.
Source: Elixir DynamicSupervisor, which runs the inits one at a time.
"""

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any, ClassVar, Literal, NamedTuple

from zmqcluster.core import (
    Call,
    Exit,
    LocalMessage,
    NoReply,
    Stop,
    call,
    cast,
    current_scheduler,
    hide_from_collector,
    message,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import (
    AlreadyStarted,
    ConfigError,
    MaxChildren,
    NoProcessError,
    Refusal,
    StartFailed,
    SupervisionError,
)
from zmqcluster.exits import Shutdown, is_expected
from zmqcluster.ids import Pid
from zmqcluster.native.message_types import register_stand_in
from zmqcluster.network.protocol import restart_policy
from zmqcluster.network.protocol.restart_policy import GAVE_UP
from zmqcluster.otp.backoff import Backoff, check_backoff
from zmqcluster.otp.child_spec import Child, ChildSpec, RemoteChildSpec, child_spec, is_restarted
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.otp.supervision.child_processes import (
    STEP_CHILDREN_MAX,
    NotStarted,
    Started,
    start_child_nowait,
    stop_child,
    stop_children,
)
from zmqcluster.otp.supervision.child_table import ChildEntry, ChildInfo, list_in_steps, report_error, report_stop
from zmqcluster.otp.supervision.restart_intensity import RestartIntensity
from zmqcluster.runtime.fairness import let_others_run
from zmqcluster.runtime.process import TimerFired, now_s, trap_exits
from zmqcluster.runtime.remote.service import portable_reason

UNDEFINED = "undefined"  # the id of every child. Source: DynamicSupervisor.which_children/1
NO_REPLY = NoReply()
STARTS_MAX = 64  # children of one request that are started before the next message is handled
AT_ONCE_MAX = 500  # children that are checked in one step, which takes some milliseconds

StartResult = Pid | None | SupervisionError  # None: init returned Ignore

ERRORS = {cls.__name__: cls for cls in (AlreadyStarted, MaxChildren, StartFailed)}


class DynamicSupervisor(SystemServer):
    """A supervisor whose children are started on demand, and are restarted independently of each other.

    Pass its options to ``start`` or ``start_link``, or set them as class attributes of a subclass. ``init`` describes
    them. When the supervisor stops, it stops all children at the same time.

    Example::

        counters = await zc.DynamicSupervisor.start_link(max_children=1000)
        pid = await counters.start_child((Counter, 10))
    """

    is_supervisor: ClassVar[bool] = True
    max_children: ClassVar[int | None] = None
    max_restarts: ClassVar[int] = 3
    max_seconds: ClassVar[float] = 5.0
    extra_arguments: ClassVar[tuple[Any, ...]] = ()
    backoff: ClassVar[Backoff | None] = None

    def init(
        self,
        *,
        max_children: int | None = None,
        max_restarts: int | None = None,
        max_seconds: float | None = None,
        extra_arguments: tuple[Any, ...] | None = None,
        backoff: Backoff | None = None,
    ) -> None:
        """Start the supervisor without children.

        ``start`` and ``start_link`` pass their arguments to this method. An argument that is None takes the value of
        the class attribute with the same name.

        Args:
            max_children: Maximum number of children, beyond which starts are refused. By default there is no limit.
            max_restarts: The number of restarts allowed within ``max_seconds``. One more stops the supervisor and all
                its children. Defaults to 3.
            max_seconds: The period in which restarts are counted, in seconds. Defaults to 5.
            extra_arguments: Arguments that are put before each child's own arguments, at each of its starts. Defaults
                to none.
            backoff: A ``Backoff`` that delays restarts, separately for each child. By default children restart
                immediately.
        """
        self._children_max = self.max_children if max_children is None else max_children
        self._intensity = RestartIntensity(
            self.max_restarts if max_restarts is None else max_restarts,
            self.max_seconds if max_seconds is None else max_seconds,
        )
        self._extra = tuple(self.extra_arguments if extra_arguments is None else extra_arguments)
        self._backoff = self.backoff if backoff is None else backoff
        if self._children_max is not None and not (type(self._children_max) is int and self._children_max >= 0):
            raise ConfigError(f"max_children is None or an int of at least 0, not {self._children_max!r}")
        check_backoff(self._backoff)
        self._running: dict[Pid, ChildSpec] = {}
        self._starting: dict[Pid, StartingChild] = {}
        self._waiting: dict[Pid, StartingChild] = {}  # children between two attempts to restart, by previous_pid
        self._backoffs: dict[Pid, LastBackoff] = {}  # for running children that were restarted after a backoff
        self._first_pids: dict[Pid, Pid] = {}  # for restarted children, by their pid or previous_pid
        self._specs_without_arguments: dict[tuple[Any, ...], ChildSpec] = {}
        trap_exits(True)

    # --- clients
    async def start_child(self, child: Child) -> Pid | None:
        """Start a child, and wait until its ``init`` has returned.

        Args:
            child: The child: a server class, a tuple of a class and its arguments, a ``ChildSpec``, or an object with a
                ``child_spec`` method.
        Returns:
            The child's pid, or None if its ``init`` returned ``Ignore``.
        Raises:
            ConfigError: ``child`` is not a valid child. Nothing was sent to the supervisor.
            MaxChildren: The supervisor is full.
            AlreadyStarted: The child's name is taken.
            StartFailed: The child's ``init`` failed. Its process has exited.
        """
        spec = child_spec(child)
        try:
            result: Pid | None = await self._request_start((spec,), is_batch=False)
        except AlreadyStarted as taken:
            taken.with_details(name=spec.name)  # the supervisor keeps no name of a temporary child
            raise
        return result

    async def start_children(self, children: Iterable[Child]) -> list[Pid | SupervisionError | None]:
        """Start many children with one request, and wait until each has started or failed.

        Args:
            children: The children, each as for ``start_child``.
        Returns:
            A list with one result for each child: its pid, None if its ``init`` returned ``Ignore``, or the error that
            ``start_child`` would have raised.
        """
        specs: list[ChildSpec] = []
        rest = iter(children)
        while some := [one if isinstance(one, ChildSpec) else child_spec(one) for one in islice(rest, AT_ONCE_MAX)]:
            specs += some
            if len(some) == AT_ONCE_MAX:
                await asyncio.sleep(0)
        if not specs:
            await let_others_run(current_scheduler())
        results: list[StartResult] = (await self._request_start(tuple(specs), is_batch=True)).results if specs else []
        for spec, result in zip(specs, results, strict=True):
            if type(result) is AlreadyStarted:
                result.with_details(name=spec.name)
        return results

    def _request_start(self, specs: tuple[ChildSpec, ...], *, is_batch: bool) -> Any:
        return current_scheduler().call(self.dest, StartChildren(specs, is_batch), None)

    @call
    async def terminate_child(self, pid: Pid) -> None:
        """Stop a child, and remove it from the supervisor.

        Args:
            pid: The child's pid. For a child that is restarting, pass its previous pid.
        Raises:
            NoProcessError: The supervisor has no such child.
        """
        if not isinstance(pid, Pid):
            raise Refusal(ConfigError(f"a dynamic supervisor knows its children by their pids, not by {pid!r}"))
        self._first_pids.pop(pid, None)
        if (spec := self._running.pop(pid, None)) is not None:
            self._backoffs.pop(pid, None)
            report_stop(spec, pid, await stop_child(pid, _shutdown_s(spec), leaves_exit=True))
            return
        waiting = self._waiting.pop(pid, None)
        if waiting is not None:
            waiting.cancel_backoff()
            return
        restarting = [key for key, entry in self._starting.items() if entry.previous_pid == pid]
        if not restarting and pid not in self._starting:
            raise Refusal(NoProcessError(pid))
        await self._stop(restarting or [pid])

    @call
    async def which_children(self) -> list[ChildInfo]:
        """Return the pid, state and kind of each of the supervisor's children, in no particular order. Each id is
        ``"undefined"``.
        """
        return await list_in_steps(self.listed())

    def listed(self) -> Iterator[ChildInfo]:
        """Return the current children, for ``which_children`` and for inspection."""
        pids, specs = list(self._running), list(self._running.values())
        others = [*self._starting.values(), *self._waiting.values()]
        infos = [ChildInfo(UNDEFINED, entry.pid, _state(entry), entry.spec.kind) for entry in others]
        running = map(lambda pid, spec: ChildInfo(UNDEFINED, pid, "running", spec.kind), pids, specs, strict=True)
        return chain(running, infos)

    def size(self) -> int:
        """Return the number of ``listed`` children."""
        return len(self._running) + len(self._starting) + len(self._waiting)

    @call
    def count_children(self) -> dict[str, int]:
        """Return a dict that counts the supervisor's children: all of them (``specs``), those that are alive
        (``active``), ``supervisors`` and ``workers``.
        """
        others = [*self._starting.values(), *self._waiting.values()]
        specs = [*self._running.values(), *[entry.spec for entry in others]]
        supervisors = [spec.kind for spec in specs].count("supervisor")
        restarting = sum(entry.restarting for entry in others)
        return {
            "specs": len(specs),
            "active": len(specs) - restarting,
            "supervisors": supervisors,
            "workers": len(specs) - supervisors,
        }

    # --- starts
    def handle_call(self, request: Any, caller: Call) -> Any:
        """Start children; the reply follows when all have started or failed."""
        if not isinstance(request, StartChildren):
            return super().handle_call(request, caller)
        if request.specs and isinstance(request.specs[0], RemoteChildSpec):
            try:
                request = StartChildren(tuple(map(child_spec, request.specs)), request.is_batch)
            except ConfigError as error:  # the class is not imported here
                raise Refusal(error) from error
        self._start_some(StartRequest(caller, request.specs, request.is_batch, [None] * len(request.specs)))
        return NO_REPLY

    def handle_cast(self, request: Any) -> None:
        """Start the next children of a request."""
        if isinstance(request, StartRequest):
            self._start_some(request)
        else:
            super().handle_cast(request)

    def _start_some(self, request: StartRequest) -> None:
        """Start up to STARTS_MAX children of a request, and the rest after the queued messages."""
        specs = request.specs
        for position in request.launch(STARTS_MAX):
            spec = specs[position]
            if self._children_max is not None and self.size() >= self._children_max:
                request.finish(position, MaxChildren(self._children_max))
                continue
            pid, has_started = self._start_nowait(spec)
            kept = spec if spec.restart != "temporary" else self._without_arguments(spec)
            hide_from_collector(kept)
            if not kept.kwargs:
                hide_from_collector(kept.kwargs)
            if has_started:
                self._running[pid] = kept
                request.finish(position, pid)
            else:
                self._starting[pid] = StartingChild(kept, pid, request=request, position=position)
        if request.launched_count < len(specs):
            current_scheduler().cast(current_pid(), request)

    def _start_nowait(self, spec: ChildSpec) -> tuple[Pid, bool]:
        args = self._extra + spec.args
        return start_child_nowait(spec.server, args, spec.kwargs, spec.name, spec.start_timeout_s)

    def _without_arguments(self, spec: ChildSpec) -> ChildSpec:
        """The specification to keep for a temporary child, which is never restarted; shared by all of its kind."""
        key = spec.server, spec.shutdown_s, spec.kind
        if key not in self._specs_without_arguments:
            self._specs_without_arguments[key] = ChildSpec(
                UNDEFINED, spec.server, restart="temporary", shutdown_s=spec.shutdown_s, kind=spec.kind
            )
        return self._specs_without_arguments[key]

    def handle_info(self, message: Any) -> Stop | None:
        """Handle a child's start, failed start or exit, or the end of a backoff."""
        match message:
            case Started(pid) if pid in self._starting:
                entry = self._starting.pop(pid)
                self._set_running(entry.spec, pid, entry.previous_pid, entry.delay_s)
                entry.finish(pid)
                return None if entry.exited is None else self.handle_info(entry.exited)
            case NotStarted(pid, reason) if pid in self._starting:
                self._child_not_started(self._starting.pop(pid), reason)
            case Exit(pid, reason) if pid in self._running:
                return self._child_exited(self._running.pop(pid), pid, reason)
            case TimerFired(ref, Pid() as previous_pid):
                waiting = self._waiting.get(previous_pid)
                if waiting is not None and waiting.timer == ref:
                    del self._waiting[previous_pid]
                    self._start_again(waiting.spec, previous_pid, waiting.delay_s)
            case Exit(pid) if pid in self._starting:
                self._starting[pid].on_exited(message)
            case Started() | NotStarted() | Exit():
                pass  # the message is from a child that was stopped in the meantime
            case _:
                super().handle_info(message)
        return None

    def _child_not_started(self, entry: StartingChild, reason: Any) -> None:
        if entry.previous_pid is not None and reason != restart_policy.IGNORED:
            report_error("start_error", entry, None, reason)
            entry.on_restart_failed()
            self._waiting[entry.previous_pid] = entry
            type(self).at(current_pid())._retry(entry.previous_pid)
            return
        self._forget_restarts(entry)
        match reason:
            case restart_policy.IGNORED:
                entry.finish(None)
            case ("already_started", Pid() as pid):
                entry.finish(AlreadyStarted(pid))
            case _:
                entry.finish(StartFailed(entry.spec.server.__name__, reason))

    # --- ends
    def _child_exited(self, spec: ChildSpec, pid: Pid, reason: Any) -> Stop | None:
        if not is_expected(reason):
            report_error("child_terminated", ChildEntry(spec, pid), pid, reason)
        last = self._backoffs.pop(pid, None)
        if not is_restarted(spec.restart, reason):
            self._first_pids.pop(pid, None)
            return None
        if last is None or self._backoff is None or self._backoff.is_over(now_s() - last.started_s):
            return self._restart(spec, pid, None, reason)
        return self._restart(spec, pid, last.delay_s, reason)

    @cast
    def _retry(self, previous_pid: Pid) -> Stop | None:
        """Retry a failed restart, unless the child was stopped in the meantime."""
        entry = self._waiting.pop(previous_pid, None)
        return None if entry is None else self._restart(entry.spec, previous_pid, entry.delay_s)

    def _restart(
        self, spec: ChildSpec, previous_pid: Pid, last_delay_s: float | None, reason: Any = None
    ) -> Stop | None:
        if not self._intensity.add_restart(reason):
            report_error("shutdown", ChildEntry(spec), None, "reached_max_restart_intensity")
            return Stop(GAVE_UP)
        if self._backoff is None:
            self._start_again(spec, previous_pid, None)
        else:
            waiting = self._waiting[previous_pid] = StartingChild(spec, previous_pid=previous_pid)
            waiting.start_backoff(self._backoff.after_s(last_delay_s), previous_pid)
        return None

    def _start_again(self, spec: ChildSpec, previous_pid: Pid, delay_s: float | None) -> None:
        pid, has_started = self._start_nowait(spec)
        if has_started:
            self._set_running(spec, pid, previous_pid, delay_s)
        else:
            self._starting[pid] = StartingChild(spec, pid, restarting=True, previous_pid=previous_pid, delay_s=delay_s)

    def _set_running(self, spec: ChildSpec, pid: Pid, previous_pid: Pid | None, delay_s: float | None) -> None:
        self._running[pid] = spec
        if previous_pid is not None:
            self._first_pids[pid] = self._first_pids.pop(previous_pid, previous_pid)
        if delay_s is not None:
            self._backoffs[pid] = LastBackoff(delay_s, now_s())

    def _forget_restarts(self, entry: StartingChild) -> None:
        if entry.previous_pid is not None:
            self._first_pids.pop(entry.previous_pid, None)

    def _first_pid_of(self, pid: Pid) -> Pid:
        """Return the pid of a child's first instance, by which the Bus tells children of one class apart."""
        entry = self._starting.get(pid)
        known_pid = pid if entry is None or entry.previous_pid is None else entry.previous_pid
        return self._first_pids.get(known_pid, known_pid)

    def _restart_type_of(self, pid: Pid) -> str | None:
        """Return None unless the child has started, and this supervisor is not stopping it."""
        spec = self._running.get(pid)
        return None if spec is None else spec.restart

    async def terminate(self, reason: Any) -> None:
        """Stop all children at the same time."""
        for waiting in self._waiting.values():
            waiting.cancel_backoff()
        self._waiting.clear()
        await self._stop([*self._running, *self._starting])

    async def _stop(self, pids: list[Pid]) -> None:
        specs: dict[Pid, ChildSpec] = {}
        times_s: dict[Pid, float | None] = {}
        for number, pid in enumerate(pids, 1):
            entry = self._starting.pop(pid, None)
            self._backoffs.pop(pid, None)
            if entry is None or entry.exited is None:
                specs[pid] = spec = self._running.pop(pid) if entry is None else entry.spec
                times_s[pid] = _shutdown_s(spec)
            if entry is not None:
                self._forget_restarts(entry)
                entry.finish(StartFailed(entry.spec.server.__name__, Shutdown()))
            if number % STEP_CHILDREN_MAX == 0:
                await asyncio.sleep(0)
        reasons = await stop_children(times_s)
        for number, pid in enumerate(pids, 1):
            if number % STEP_CHILDREN_MAX == 0:
                await asyncio.sleep(0)
            if pid not in reasons:
                continue
            del times_s[pid]  # incrementally, because freeing 100,000 at once blocks the loop
            report_stop(specs.pop(pid), pid, reasons.pop(pid))


class LastBackoff(NamedTuple):
    """The wait before the last restart of a running child, and the time of that restart."""

    delay_s: float
    started_s: float


def _state(entry: StartingChild) -> Literal["running", "restarting"]:
    return "restarting" if entry.restarting else "running"


def _shutdown_s(spec: ChildSpec) -> float | None:
    return None if isinstance(spec.shutdown_s, str) else spec.shutdown_s


# --- requests to start children


@message(tag="dynamic_supervisor.order")
@dataclass(frozen=True, slots=True)
class StartChildren(LocalMessage):
    """A request to start children; from another node, with a RemoteChildSpec for each."""

    specs: tuple[ChildSpec, ...]
    is_batch: bool


@dataclass(slots=True)
class StartRequest(LocalMessage):
    """The state of one ``StartChildren``.

    ``launched_count`` children were started or refused, and the results of ``finished_count`` are known.
    """

    caller: Call
    specs: tuple[ChildSpec, ...]
    is_batch: bool
    results: list[StartResult]
    launched_count: int = 0
    finished_count: int = 0

    def launch(self, count_max: int) -> range:
        """Count the next children as launched, and return their positions."""
        first = self.launched_count
        self.launched_count = min(first + count_max, len(self.specs))
        return range(first, self.launched_count)

    def finish(self, position: int, result: StartResult) -> None:
        """Note the result of one child; the last one sends the reply."""
        self.results[position] = result
        self.finished_count += 1
        if self.finished_count < len(self.results):
            return
        if self.is_batch:
            self.caller.reply(StartResults(self.results))
        elif isinstance(result, SupervisionError):
            self.caller.fail(result)
        else:
            self.caller.reply(result)


@dataclass(slots=True, eq=False)
class StartingChild(ChildEntry):
    """A child whose init has not returned, or whose restart is to be retried.

    Attributes:
        request: waits for the result of the first start; None in a restart.
        previous_pid: in a restart, the pid with which the child last ran. Its clients know the child by it.
        exited: its Exit, if that arrived before Started.
    """

    request: StartRequest | None = None
    position: int = 0
    previous_pid: Pid | None = None
    exited: Exit | None = None

    def on_exited(self, message: Exit) -> None:
        """Keep an Exit until Started or NotStarted follows."""
        self.exited = message

    def on_restart_failed(self) -> None:
        """The child has no process until the retry."""
        self.pid = None

    def finish(self, result: StartResult) -> None:
        if self.request is not None:
            self.request.finish(self.position, result)


# --- the reply to a batch


@dataclass(frozen=True, slots=True)
class StartResults(LocalMessage):
    """The result of each child of a batch."""

    results: list[StartResult]

    @property
    def rows(self) -> list[Any]:
        """The results as they are sent to another node."""
        return [
            RemoteSupervisionError.of(each) if isinstance(each, SupervisionError) else each for each in self.results
        ]


@message(tag="dynamic_supervisor.results")
@dataclass(frozen=True, slots=True)
class RemoteStartResults:
    """``StartResults`` as another node receives them."""

    rows: list[Any]

    @property
    def results(self) -> list[StartResult]:
        return [each.error() if isinstance(each, RemoteSupervisionError) else each for each in self.rows]


register_stand_in(StartResults, RemoteStartResults)


@message(tag="child_spec.failure")
@dataclass(frozen=True, slots=True)
class RemoteSupervisionError:
    """A SupervisionError as a value that can be sent: the name of its class, and its fields."""

    kind: str
    fields: tuple[Any, ...]

    @classmethod
    def of(cls, error: SupervisionError) -> RemoteSupervisionError:
        return cls(type(error).__name__, tuple(map(portable_reason, error.args)))

    def error(self) -> SupervisionError:
        """The error. Raises KeyError if ``kind`` is not the name of a known one."""
        return ERRORS[self.kind](*self.fields)
