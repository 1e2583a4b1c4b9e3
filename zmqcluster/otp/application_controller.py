"""Application controller: the process of a node that starts and stops its applications.

    Applications ── links ──> Ledger's Supervisor, Finance's Supervisor, ..     in the order of their start

It stops all of them in reverse order when the program of the node exits, or when a permanent application exits.
Source: application_controller.
"""

import logging
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, ClassVar, Protocol

from zmqcluster import telemetry
from zmqcluster.core import Call, Exit, LocalMessage, Stop, call, current_scheduler, is_exiting, parent
from zmqcluster.core import self as current_pid
from zmqcluster.errors import AlreadyStarted, ClusterError, NotRegistered, ProcessExit, Refusal, StartFailed
from zmqcluster.exits import Normal, Shutdown, is_expected
from zmqcluster.ids import Pid
from zmqcluster.otp.backoff import Backoff
from zmqcluster.otp.child_spec import Child, ChildSpec, Restart
from zmqcluster.otp.server.maybe_await import maybe_await
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.otp.supervision.child_table import Strategy
from zmqcluster.otp.supervision.start_child import NotStarted, Started, is_stop_request, start_child
from zmqcluster.otp.supervision.stop_child import stop_child
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.lifecycle.first_process import first_pid
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.process import exit, trap_exits
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.support.node_local import NodeKey

_log = logging.getLogger("zmqcluster.application")

# Name -> Pid of its supervisor, read without a message to the controller.
APPLICATIONS: NodeKey[dict[str, Pid]] = NodeKey("otp.applications")


class Startable(Protocol):
    """The attributes of an Application that the controller uses."""

    depends_on: ClassVar[Any]
    strategy: ClassVar[Strategy]
    max_restarts: ClassVar[int]
    max_seconds: ClassVar[float]
    backoff: ClassVar[Backoff | None]

    def tree(self) -> Iterable[Child]: ...
    def stopping(self) -> Any: ...
    def stopped(self) -> Any: ...


@dataclass(frozen=True, slots=True)
class StartApplications(LocalMessage):
    """A request to start applications, in this order. If one fails, those started before it are stopped again.

    Args:
        skip_running: do not treat an application that is already running as an error.
    """

    starts: tuple[tuple[str, Startable], ...]
    restart: Restart
    skip_running: bool


@dataclass(slots=True)
class RunningApplication:
    application: Startable
    pid: Pid
    restart: Restart


class Applications(SystemServer):
    """The running applications of a node, in the order of their start."""

    def init(self) -> None:
        trap_exits(True)
        self._running: dict[str, RunningApplication] = {}
        self._node_end_reason: Any = None
        current_scheduler().node_local[APPLICATIONS] = {}
        if parent() is None:
            shutdown_plan().late_processes.append(current_pid())

    # --- start
    async def handle_call(self, request: Any, caller: Call) -> Any:
        """Start applications; reply with the names of those that were started."""
        if not isinstance(request, StartApplications):
            return super().handle_call(request, caller)
        started: list[str] = []
        for name, application in request.starts:
            if name in self._running and request.skip_running:
                continue
            try:
                await self._start(name, application, request.restart)
            except ClusterError as failed:
                for each in reversed(started):
                    await self._stop(each)
                raise Refusal(failed) from failed
            started.append(name)
        return started

    async def _start(self, name: str, application: Startable, restart: Restart) -> None:
        if name in self._running:
            raise AlreadyStarted.under(name, self._running[name].pid)
        supervisors = running_applications()
        for dependency in application.depends_on:
            if dependency.name_of() not in supervisors:
                raise StartFailed(name, ("not_started", dependency.name_of()))
        limits = {
            "strategy": application.strategy,
            "max_restarts": application.max_restarts,
            "max_seconds": application.max_seconds,
            "backoff": application.backoff,
        }
        try:
            children = list(application.tree())
        except (Exception, ProcessExit) as error:  # user code must not stop the other applications
            raise StartFailed(name, reason_of(error)) from error
        try:
            pid = await start_child(ChildSpec(name, Supervisor, (children,), limits), self._is_stop)
        except StartFailed as failed:
            raise StartFailed(name, failed.reason) from failed
        supervisors[name] = pid
        self._running[name] = RunningApplication(application, pid, restart)

    def _is_stop(self, message: Any) -> bool:
        """Whether ``message`` stops the controller and all applications."""
        if type(message) is not Exit:
            return is_stop_request(message)
        return isinstance(message.reason, Shutdown) and all(each.pid != message.pid for each in self._running.values())

    # --- stop
    @call
    async def stop_one(self, name: str) -> None:
        """Stop one application. Raises NotRegistered when it is not running."""
        if name not in self._running:
            raise Refusal(NotRegistered(name))
        await self._stop(name)

    async def _stop(self, name: str) -> None:
        running = self._running[name]
        await self._run_callback(name, running.application.stopping)
        await stop_child(running.pid, None)
        await self._remove(name)

    async def _remove(self, name: str) -> None:
        running = self._running.pop(name)
        running_applications().pop(name, None)
        await self._run_callback(name, running.application.stopped)

    async def _run_callback(self, name: str, callback: Any) -> None:
        """Call ``stopping`` or ``stopped``. An error is logged and does not keep the application from stopping."""
        try:
            await maybe_await(callback())
        except (Exception, ProcessExit):
            if is_exiting():
                raise
            _log.exception("application %s: %s raised", name, callback.__name__)

    async def handle_info(self, message: Any) -> Stop | None:
        """Handle the exit of an application's tree, or the shutdown of the node."""
        if isinstance(message, Started | NotStarted):  # from a tree that was stopped during its init
            return None
        if not isinstance(message, Exit):
            return super().handle_info(message)  # type: ignore[no-any-return]
        for name, running in self._running.items():
            if running.pid == message.pid:
                return await self._application_ended(name, running.restart, message.reason)
        return Stop(Shutdown("node stopped")) if self._is_stop(message) else None

    async def _application_ended(self, name: str, restart: Restart, reason: Any) -> Stop | None:
        ends_node = restart == "permanent" or (restart == "transient" and reason != Normal())
        fields = {"application": name, "restart": restart, "reason": reason, "ends_node": ends_node}
        level = logging.INFO if is_expected(reason) and not ends_node else logging.ERROR
        text = "application %(application)s (%(restart)s) ended: %(reason)r"
        _log.log(level, text, fields, extra={"zmqcluster": fields})
        telemetry.emit("zmqcluster.application.ended", **fields)
        await self._remove(name)
        if not ends_node:
            return None
        self._node_end_reason = ("application_ended", name, reason)
        return Stop(self._node_end_reason)

    async def terminate(self, reason: Any) -> None:
        """Stop all applications in reverse start order. Then stop the program, if an application's exit requires it."""
        for name in reversed(list(self._running)):
            await self._stop(name)
        first = first_pid()
        if self._node_end_reason is not None and parent() is None and first is not None:
            exit(first, self._node_end_reason)

    def format_status(self) -> Any:
        return {name: running.pid for name, running in self._running.items()}


def running_applications() -> dict[str, Pid]:
    """The supervisors of the applications that run on this node, by name, in the order of their start."""
    return current_scheduler().node_local.setdefault(APPLICATIONS, {})
