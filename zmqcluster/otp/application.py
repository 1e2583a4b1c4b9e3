"""Application: a supervision tree with a name, and the applications that must run before it starts.

    class Ledger(Application):
        children = [Journal, Accounts]

    class Finance(Application):
        depends_on = [Ledger]                    # Ledger first; they stop in the reverse order
        children = [DonationRouter]

    zc.run(Finance, name="finance@10.0.0.5")     # both, until a signal comes; or: await Finance.ensure_started()

``restart`` decides what happens when the tree exits: ``permanent`` stops the node; ``transient`` does too, unless the
reason is Normal; ``temporary`` only logs it. ``stop`` never stops the node. Source: OTP application.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, ClassVar, get_args

from zmqcluster.core import current_scheduler
from zmqcluster.errors import AlreadyStarted, ConfigError
from zmqcluster.ids import Pid
from zmqcluster.otp.application_controller import Applications, StartApplications, running_applications
from zmqcluster.otp.backoff import Backoff
from zmqcluster.otp.child_spec import Child, Restart
from zmqcluster.otp.supervision.child_table import Strategy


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


CONTROLLER = "zmqcluster.applications"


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
