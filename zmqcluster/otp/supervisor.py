"""Supervisor: starts its children in order, restarts them when they exit, and stops them in reverse order.

    strategy        when a child is restarted
    one_for_one     only that child is started
    one_for_all     the others are stopped, in reverse order; then all are started in order
    rest_for_one    the children after it are stopped, in reverse order; then it and they are started in order

A group restart also starts children that had exited normally; temporary ones are removed. After more than
``max_restarts`` restarts in ``max_seconds``, the supervisor stops all children and exits with Shutdown.

A failed restart counts as a restart. The supervisor retries it by a message to itself, so that it answers other
requests between attempts: at once, or with a ``backoff`` after a growing wait. Source: OTP supervisor, without backoff.
"""

import logging
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any, ClassVar, Literal, get_args

from zmqcluster.core import Call, Exit, LocalMessage, Stop, call, cast, current_scheduler, message
from zmqcluster.core import self as current_pid
from zmqcluster.errors import (
    AlreadyStarted,
    ChildPresent,
    ConfigError,
    NoChild,
    Refusal,
    StartFailed,
)
from zmqcluster.exits import Shutdown, is_expected
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.restart_policy import GAVE_UP, IGNORED
from zmqcluster.otp.backoff import Backoff, check_backoff
from zmqcluster.otp.child_spec import Child, ChildSpec, RemoteChildSpec, child_spec, child_specs, is_restarted
from zmqcluster.otp.server.server_classes import alike
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.otp.supervision.child_processes import NotStarted, Started, is_stop_request, start_child, stop_child
from zmqcluster.otp.supervision.child_table import (
    ChildEntry,
    ChildInfo,
    ChildTable,
    Strategy,
    list_in_steps,
    report_error,
    report_progress,
    report_stop,
)
from zmqcluster.otp.supervision.restart_intensity import RestartIntensity
from zmqcluster.runtime.fairness import end_long_turn
from zmqcluster.runtime.process import TimerFired, now_s, trap_exits
from zmqcluster.support.frozen import frozen

_log = logging.getLogger("zmqcluster.supervisor")

SETTINGS = ("children", "strategy", "max_restarts", "max_seconds", "auto_shutdown", "backoff")
AutoShutdown = Literal["never", "any_significant", "all_significant"]


@message(tag="supervisor.start_child")
@frozen
class StartChild(LocalMessage):
    """A request to add a child; from another node, with a RemoteChildSpec."""

    spec: ChildSpec | RemoteChildSpec


class Supervisor(SystemServer):
    """A process that starts a list of children, and restarts them when they crash.

    Pass the children and options to ``start`` or ``start_link``, or set them as class attributes of a subclass.
    ``init`` describes them. When the supervisor stops, it stops its children in reverse order.

    Example::

        supervisor = await zc.Supervisor.start_link([Cache, (Counter, 10)], strategy="rest_for_one")
    """

    is_supervisor: ClassVar[bool] = True
    children: ClassVar[Sequence[Child]] = ()
    strategy: ClassVar[Strategy] = "one_for_one"
    max_restarts: ClassVar[int] = 3
    max_seconds: ClassVar[float] = 5.0
    auto_shutdown: ClassVar[AutoShutdown] = "never"
    backoff: ClassVar[Backoff | None] = None

    async def init(
        self,
        children: Iterable[Child] | None = None,
        *,
        strategy: Strategy | None = None,
        max_restarts: int | None = None,
        max_seconds: float | None = None,
        auto_shutdown: AutoShutdown | None = None,
        backoff: Backoff | None = None,
    ) -> Stop | None:
        """Start the children in order. If one fails to start, the earlier children are stopped, and the supervisor's
        start fails with that child's id and reason.

        ``start`` and ``start_link`` pass their arguments to this method. An argument that is None takes the value of
        the class attribute with the same name.

        Args:
            children: The children. Each is a server class, a tuple of a class and its arguments, a ``ChildSpec``, or an
                object with a ``child_spec`` method.
            strategy: Which children are restarted when one exits: only that child (``"one_for_one"``, the default), all
                children (``"one_for_all"``), or that child and those after it (``"rest_for_one"``).
            max_restarts: The number of restarts allowed within ``max_seconds``. One more stops the supervisor and all
                its children. Defaults to 3.
            max_seconds: The period in which restarts are counted, in seconds. Defaults to 5.
            auto_shutdown: Stop the supervisor when ``"any_significant"`` child or ``"all_significant"`` children have
                exited on their own. Defaults to ``"never"``.
            backoff: A ``Backoff`` that delays restarts. When several children restart together, the others are stopped
                immediately, and started after the delay. The restarts still count towards ``max_restarts``. By default
                children restart immediately.
        """
        _warn_of_misspelt_settings(type(self).__qualname__, tuple(vars(type(self))))
        self._strategy: Strategy = strategy or self.strategy
        self._auto_shutdown: AutoShutdown = auto_shutdown or self.auto_shutdown
        self._backoff = self.backoff if backoff is None else backoff
        self._intensity = RestartIntensity(
            self.max_restarts if max_restarts is None else max_restarts,
            self.max_seconds if max_seconds is None else max_seconds,
        )
        _check_choices(self._strategy, self._auto_shutdown)
        check_backoff(self._backoff)
        self._expects_restart = False  # of the children that it is stopping. The Bus then keeps their messages
        self._children = ChildTable()
        for spec in child_specs(self.children if children is None else children):
            self._children.add(self._checked(spec))
            await end_long_turn(current_scheduler())
        trap_exits(True)
        for entry in self._children:
            try:
                await self._start(entry)
            except StartFailed as failed:
                report_error("start_error", entry, None, failed.reason)
                self._expects_restart = True
                await self._stop_children()
                return Stop(Shutdown(("failed_to_start_child", entry.spec.id, failed.reason)))
        return None

    # --- clients
    async def start_child(self, child: Child) -> Pid | None:
        """Add a child to the running supervisor, and start it.

        Args:
            child: The child: a server class, a tuple of a class and its arguments, a ``ChildSpec``, or an object with a
                ``child_spec`` method.
        Returns:
            The child's pid. None if its ``init`` returned ``Ignore``, in which case the child is added but stays
            stopped.
        Raises:
            ConfigError: ``child`` is not a valid child of this supervisor.
            AlreadyStarted: A child with this id is running.
            ChildPresent: A child with this id is stopped or restarting.
            StartFailed: The child's ``init`` failed. Nothing was added.
        """
        pid: Pid | None = await current_scheduler().call(self.dest, StartChild(child_spec(child)), None)
        return pid

    async def handle_call(self, request: Any, caller: Call) -> Any:
        """Handle the request of ``start_child``."""
        if isinstance(request, StartChild):
            return await self._add(request.spec)
        return super().handle_call(request, caller)

    async def _add(self, received: ChildSpec | RemoteChildSpec) -> Pid | None:
        try:
            spec = self._checked(child_spec(received))
        except ConfigError as error:
            raise Refusal(error) from error
        present = self._children.find(spec.id)
        if present is not None:
            is_running = present.pid is not None
            raise Refusal(
                AlreadyStarted.under(spec.id, present.pid) if is_running else ChildPresent(spec.id, present.state)
            )
        entry = self._children.add(spec)
        try:
            await self._start(entry)
        except StartFailed as failed:
            self._children.remove(entry)
            raise Refusal(failed) from failed
        return entry.pid

    @call
    async def terminate_child(self, id: str) -> None:
        """Stop a child without restarting it. The supervisor keeps the child's specification for ``restart_child``,
        unless the child is temporary.

        If the child is waiting for its backoff, the children that were stopped together with it are started
        immediately.

        Args:
            id: The id of the child, as listed by ``which_children``.
        Raises:
            NoChild: No child has this id.
        """
        entry = self._entry(id)
        is_in_backoff = entry.timer is not None
        await self._stop(entry, leaves_exit=True)
        entry.cancel_restart()
        entry.reset_backoff()
        if is_in_backoff:
            await self._start_group(entry, except_for=entry)  # without a backoff they would run by now
        if entry.spec.restart == "temporary":
            self._children.remove(entry)

    @call
    async def restart_child(self, id: str) -> Pid | None:
        """Start a child that is stopped.

        Args:
            id: The id of the child, as listed by ``which_children``.
        Returns:
            The child's pid, or None if its ``init`` returned ``Ignore``.
        Raises:
            NoChild: No child has this id.
            ChildPresent: The child is running or restarting.
            StartFailed: The child's ``init`` failed.
        """
        entry = self._stopped_entry(id)
        try:
            await self._start(entry)
        except StartFailed as failed:
            raise Refusal(failed) from failed
        return entry.pid

    @call
    def delete_child(self, id: str) -> None:
        """Remove a stopped child from the supervisor.

        Args:
            id: The id of the child, as listed by ``which_children``.
        Raises:
            NoChild: No child has this id.
            ChildPresent: The child is running or restarting.
        """
        self._children.remove(self._stopped_entry(id))

    @call
    async def which_children(self) -> list[ChildInfo]:
        """Return the id, pid, state and kind of each of the supervisor's children, in start order."""
        return await list_in_steps(self.listed())

    def listed(self) -> Iterator[ChildInfo]:
        """Return the current children, for ``which_children`` and for inspection."""
        return (entry.info() for entry in self._children)

    def size(self) -> int:
        """Return the number of ``listed`` children."""
        return len(self._children)

    @call
    def count_children(self) -> dict[str, int]:
        """Return a dict that counts the supervisor's children: all of them (``specs``), those that are alive
        (``active``), ``supervisors`` and ``workers``.
        """
        return self._children.counts()

    # --- restarts
    async def handle_info(self, message: Any) -> Stop | None:
        """Handle the exit of a child, or the end of its backoff."""
        match message:
            case Exit(pid, reason):
                entry = self._children.find_pid(pid)
                return None if entry is None else await self._child_exited(entry, reason)
            case Started() | NotStarted():
                pass  # from a child that was stopped during its init
            case TimerFired(ref, str() as id):
                entry = self._children.find(id)
                if entry is not None and entry.timer == ref:
                    await self._stop_group(entry)  # restart_child may have started one of them meanwhile
                    await self._start_group(entry)
            case _:
                super().handle_info(message)
        return None

    @cast
    async def _retry(self, id: str) -> Stop | None:
        """Retry a failed restart, unless the child was stopped or deleted in the meantime."""
        entry = self._children.find(id)
        is_due = entry is not None and entry.restarting and entry.timer is None
        return await self._restart(entry) if entry is not None and is_due else None

    async def terminate(self, reason: Any) -> None:
        """Stop the children in reverse order."""
        self._expects_restart |= not is_expected(reason)
        await self._stop_children()

    async def _child_exited(self, entry: ChildEntry, reason: Any) -> Stop | None:
        pid = self._children.set_ended(entry)
        if self._backoff is not None and self._backoff.is_over(now_s() - entry.started_s):
            entry.reset_backoff()
        if not is_expected(reason):
            report_error("child_terminated", entry, pid, reason)
        if is_restarted(entry.spec.restart, reason):
            return await self._restart(entry, reason)
        if entry.spec.restart == "temporary":
            self._children.remove(entry)
        if entry.spec.significant and self._is_auto_shutdown():
            await self._stop_children()
            return Stop(Shutdown("auto_shutdown"))
        return None

    def _is_auto_shutdown(self) -> bool:
        """Whether the supervisor stops now that a significant child has exited. A restarting child does not count."""
        others = any(entry.spec.significant and entry.state != "stopped" for entry in self._children)
        return self._auto_shutdown == "any_significant" or (self._auto_shutdown == "all_significant" and not others)

    async def _restart(self, entry: ChildEntry, reason: Any = None) -> Stop | None:
        self._expects_restart = True  # by its own supervisor, if this one gives up
        if not self._intensity.add_restart(reason):
            report_error("shutdown", entry, None, "reached_max_restart_intensity")
            await self._stop_children()
            return Stop(GAVE_UP)
        await self._stop_group(entry)
        self._expects_restart = False
        if self._backoff is None:
            await self._start_group(entry)
        else:
            entry.start_backoff(self._backoff.after_s(entry.delay_s), entry.spec.id)
        return None

    async def _stop_group(self, entry: ChildEntry) -> None:
        for member in reversed(self._children.restart_group(entry, self._strategy)):
            if member.pid is not None and getattr(member.spec.server, "outlasts_siblings", False):  # an AsyncBus
                continue
            await self._stop(member)
            member.cancel_restart()

    async def _start_group(self, entry: ChildEntry, except_for: ChildEntry | None = None) -> None:
        for member in self._children.restart_group(entry, self._strategy):
            if member is except_for or member.state != "stopped":  # restart_child may have started it meanwhile
                continue
            if member.spec.restart == "temporary":
                self._children.remove(member)
                continue
            member.cancel_restart()
            try:
                await self._start(member)
            except StartFailed as failed:
                report_error("start_error", member, None, failed.reason)
                member.expect_restart()
                type(self).at(current_pid())._retry(member.spec.id)
                break

    # --- one child
    def _checked(self, spec: ChildSpec) -> ChildSpec:
        if spec.significant and self._auto_shutdown == "never":
            raise ConfigError(f"child {spec.id!r}: significant has no effect while auto_shutdown is 'never'")
        return spec

    def _id_of_supervised_child(self, pid: Pid) -> str:
        """Return the id of a child, also during its ``init``."""
        entry = self._children.find_pid(pid)
        return self._starting_id if entry is None else entry.spec.id

    def _restart_type_of(self, pid: Pid) -> str | None:
        """Return None unless the child has started, and this supervisor is not stopping it."""
        entry = self._children.find_pid(pid)
        return None if entry is None else entry.spec.restart

    def _entry(self, id: str) -> ChildEntry:
        entry = self._children.find(id) if isinstance(id, str) else None
        if entry is None:
            raise Refusal(NoChild(id))
        return entry

    def _stopped_entry(self, id: str) -> ChildEntry:
        entry = self._entry(id)
        if entry.pid is not None or entry.restarting:
            raise Refusal(ChildPresent(id, entry.state))
        return entry

    async def _start(self, entry: ChildEntry) -> None:
        """Start the child. If its init returns Ignore, it has no pid; a temporary one is removed."""
        self._starting_id = entry.spec.id
        try:
            pid = await start_child(entry.spec, is_stop_request)
        except StartFailed as failed:
            if failed.reason != IGNORED:
                raise
            if entry.spec.restart == "temporary":
                self._children.remove(entry)
        else:
            self._children.set_running(entry, pid, now_s())
            report_progress(entry)

    async def _stop(self, entry: ChildEntry, *, leaves_exit: bool = False) -> None:
        entry.cancel_backoff()
        pid = self._children.set_ended(entry)
        if pid is None:
            return
        reason = await stop_child(pid, entry.spec.shutdown_s, leaves_exit=leaves_exit)
        report_stop(entry.spec, pid, reason)

    async def _stop_children(self) -> None:
        """Stop the children in reverse order and forget each, because freeing 100,000 at once blocks the loop."""
        while len(self._children):
            await self._stop(self._children.pop_last())


@cache
def _warn_of_misspelt_settings(cls: str, names: tuple[str, ...]) -> None:
    """Check each class only once, because thousands of supervisors may start."""
    for name in names:
        if not hasattr(Supervisor, name) and not name.startswith("_") and (meant := alike(name, SETTINGS)):
            _log.warning("%s.%s is no setting of a supervisor: is it meant to be %s?", cls, name, meant)


def _check_choices(strategy: str, auto_shutdown: str) -> None:
    if strategy not in get_args(Strategy):
        raise ConfigError(f"strategy is one of {get_args(Strategy)}, not {strategy!r}")
    if auto_shutdown not in get_args(AutoShutdown):
        raise ConfigError(f"auto_shutdown is one of {get_args(AutoShutdown)}, not {auto_shutdown!r}")
