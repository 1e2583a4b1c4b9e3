"""Application: a supervision tree with a name, and the applications that must run before it starts.

    class Ledger(Application):
        children = [Journal, Accounts]

    class Finance(Application):
        depends_on = [Ledger]                    # Ledger first; they stop in the reverse order
        children = [DonationRouter]

    zc.run(Finance, name="finance@10.0.0.5")     # both, until a signal comes; or: await Finance.ensure_started()

``restart`` decides what happens when the tree exits: ``permanent`` stops the node; ``transient`` does too, unless the
reason is Normal; ``temporary`` only logs it. ``stop`` never stops the node. Source: OTP application.

One process of each node, the *controller*, starts and stops its applications:

    Applications ── links ──> Ledger's Supervisor, Finance's Supervisor, ..     in the order of their start

The controller stops all of them in reverse order when the program of the node exits, or when a permanent application
exits. Source: OTP application_controller.
"""

import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, ClassVar, get_args

from zmqcluster import telemetry
from zmqcluster.core import Call, Exit, LocalMessage, Stop, call, current_scheduler, is_exiting, parent
from zmqcluster.core import self as current_pid
from zmqcluster.errors import (
    AlreadyStarted,
    ClusterError,
    ConfigError,
    NotRegistered,
    ProcessExit,
    Refusal,
    StartFailed,
)
from zmqcluster.exits import Normal, Shutdown, is_expected
from zmqcluster.ids import Pid
from zmqcluster.otp.backoff import Backoff
from zmqcluster.otp.child_spec import Child, ChildSpec, Restart
from zmqcluster.otp.server.callbacks import maybe_await
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.otp.supervision.child_processes import NotStarted, Started, is_stop_request, start_child, stop_child
from zmqcluster.otp.supervision.child_table import Strategy
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.lifecycle.first_process import first_pid
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.process import exit, trap_exits
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.support.node_local import NodeKey

CONTROLLER = "zmqcluster.applications"

_log = logging.getLogger("zmqcluster.application")

# Name -> Pid of its supervisor, read without a message to the controller.
APPLICATIONS: NodeKey[dict[str, Pid]] = NodeKey("otp.applications")


class Application:
    """The base class of applications: supervision trees that are started and stopped as a unit, and can depend on each
    other.

    Subclass it, and pass the subclass to ``zc.run``, or call its ``start``.

    Args:
        *arguments: The arguments of ``start``, which the instance keeps in ``self.arguments``.
    Attributes:
        children: The children of the application's supervisor. Override ``tree`` if they depend on the arguments.
        depends_on: The application classes that must be running first.
        strategy, max_restarts, max_seconds, backoff: The options of the application's supervisor, as for
            ``Supervisor``.
    """

    is_supervisor: ClassVar[bool] = True  # so ``zc.run`` starts it with ``start_link``
    children: ClassVar[Sequence[Child]] = ()
    depends_on: ClassVar[Sequence[type[Application]]] = ()
    strategy: ClassVar[Strategy] = "one_for_one"
    max_restarts: ClassVar[int] = 3
    max_seconds: ClassVar[float] = 5.0
    backoff: ClassVar[Backoff | None] = None

    def __init__(self, *arguments: Any) -> None:
        self.arguments = arguments

    # --- callbacks
    def tree(self) -> Iterable[Child]:
        """Return the children of the application's supervisor. Override this method if they depend on
        ``self.arguments``.
        """
        return self.children

    def stopping(self) -> Any:
        """Override this method to act before ``stop`` or the node's shutdown stops the application's children. It may
        be async.
        """

    def stopped(self) -> Any:
        """Override this method to clean up after the application's supervisor has exited, for any reason. It may be
        async.
        """

    # --- start and stop
    @classmethod
    async def start(cls, *arguments: Any, restart: Restart = "temporary") -> Pid:
        """Start the application. The applications in ``depends_on`` must already be running.

        Args:
            *arguments: The values for ``self.arguments``.
            restart: What happens when the application exits. With ``"temporary"``, the default, the node keeps running.
                With ``"permanent"`` the node stops, and with ``"transient"`` it stops after an abnormal exit.
        Returns:
            The pid of the application's supervisor.
        Raises:
            StartFailed: A child did not start, or a dependency is not running. In that case the reason is
                ``("not_started", name)``.
            AlreadyStarted: The application is already running.

        Source: application:start/2.
        """
        await _start(await _controller(), [cls(*arguments)], restart, skip_running=False)
        return running_applications()[cls.name_of()]

    @classmethod
    async def ensure_started(cls, *arguments: Any, restart: Restart = "temporary") -> list[type[Application]]:
        """Start the application's dependencies and then the application itself, skipping those that are already
        running.

        Args:
            *arguments: The values for ``self.arguments``.
            restart: What happens when the application exits. With ``"temporary"``, the default, the node keeps running.
                With ``"permanent"`` the node stops, and with ``"transient"`` it stops after an abnormal exit.
        Returns:
            The application classes that this call has started, in start order.
        Raises:
            StartFailed: One application did not start. Those that this call had started are stopped again.
            ConfigError: The dependencies form a cycle.

        Source: application:ensure_all_started/2.
        """
        return await _ensure_started(await _controller(), cls, arguments, restart)

    @classmethod
    def name_of(cls) -> str:
        """Return the application's name in reports and errors, which is the qualified name of its class."""
        return cls.__qualname__

    @classmethod
    async def stop(cls) -> None:
        """Stop the application, within the shutdown timeouts of its children. Applications that depend on it keep
        running.

        Raises:
            NotRegistered: The application is not running.

        Source: application:stop/1.
        """
        await (await _controller()).stop_one.within(None)(cls.name_of())

    @classmethod
    def whereis(cls) -> Pid | None:
        """Return the pid of the application's supervisor on this node, or None if the application is not running."""
        return running_applications().get(cls.name_of())

    @classmethod
    async def start_link(cls, *arguments: Any) -> Applications:
        """Start the application and its dependencies as the node's main program, with ``restart="permanent"``.
        ``zc.run`` calls this method.

        Args:
            *arguments: The values for ``self.arguments``.
        """
        controller = await Applications.start_link(name=CONTROLLER)
        await _ensure_started(controller, cls, arguments, "permanent")
        return controller


async def _controller() -> Applications:
    """Return the controller of this node, starting it for the first application."""
    with suppress(AlreadyStarted):
        await Applications.start(name=CONTROLLER)
    return Applications.at(CONTROLLER)


async def _ensure_started(
    controller: Applications, application: type[Application], arguments: tuple[Any, ...], restart: Restart
) -> list[type[Application]]:
    order = start_order(application)
    starts = [each(*arguments) if each is application else each() for each in order]
    started = await _start(controller, starts, restart, skip_running=True)
    return [each for each in order if each.name_of() in started]


async def _start(
    controller: Applications, applications: list[Application], restart: Restart, *, skip_running: bool
) -> list[str]:
    if restart not in get_args(Restart):
        raise ConfigError(f"restart is one of {get_args(Restart)}, not {restart!r}")
    starts = tuple([(application.name_of(), application) for application in applications])
    request = StartApplications(starts, restart, skip_running)
    started: list[str] = await current_scheduler().call(controller.dest, request, None)
    return started


def start_order(application: type[Application]) -> list[type[Application]]:
    """Return the dependencies of ``application``, then itself, each once. Raises ConfigError for a cycle."""
    order: list[type[Application]] = []

    def visit(each: type[Application], path: tuple[type[Application], ...]) -> None:
        if not (isinstance(each, type) and issubclass(each, Application)):
            raise ConfigError(f"{path[-1].__qualname__} depends on {each!r}, which is not an Application class")
        if each in path:
            cycle = " -> ".join(part.__qualname__ for part in (*path[path.index(each) :], each))
            raise ConfigError(f"applications depend on each other: {cycle}")
        if each in order:
            return
        if not isinstance(each.depends_on, Iterable):
            raise ConfigError(f"{each.__qualname__}.depends_on is a list of applications, not {each.depends_on!r}")
        for dependency in each.depends_on:
            visit(dependency, (*path, each))
        order.append(each)

    visit(application, ())
    return order


# --- the controller


@dataclass(frozen=True, slots=True)
class StartApplications(LocalMessage):
    """A request to start applications, in this order. If one fails, those started before it are stopped again.

    Args:
        skip_running: do not treat an application that is already running as an error.
    """

    starts: tuple[tuple[str, Application], ...]
    restart: Restart
    skip_running: bool


@dataclass(slots=True)
class RunningApplication:
    application: Application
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

    async def _start(self, name: str, application: Application, restart: Restart) -> None:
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
