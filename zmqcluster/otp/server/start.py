"""Start of a server: the caller waits until ``init`` has returned, and gets the pid or StartFailed.

    caller    start_server ─────────────────────────────────────> await promise ──> pid, or StartFailed
    server                   register the name ──> init ──> serve ──┘
                                     └────────────────┴──> unlink, end; then the promise fails

On another node: ``start_server_on`` sends the wire name of the class, and ``start_server_here`` starts it there.

Invariant: after a failed start nothing of the server is left: no process, name, exit signal or late message.
Source: proc_lib:start_link, gen:init_it.
"""

import contextlib
from asyncio import CancelledError
from collections.abc import Awaitable
from functools import partial
from inspect import isawaitable
from typing import Any, NoReturn, cast
from uuid import UUID

from zmqcluster.core import (
    Call,
    Continue,
    Ignore,
    NoReply,
    Scheduler,
    Stop,
    at_end,
    current_scheduler,
    end_init,
    hibernate_after,
    is_exiting,
    run_init,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import (
    AlreadyRegistered,
    AlreadyStarted,
    CallTimeout,
    ConfigError,
    NotExported,
    NotInProcess,
    ProcessError,
    ProcessExit,
    RemoteError,
    ServerExited,
    StartFailed,
    UsageError,
)
from zmqcluster.exits import Kill, Normal, TimedOut
from zmqcluster.ids import Pid, Via, check_registrable, is_name
from zmqcluster.native.wire_names import wire_name
from zmqcluster.network.protocol.restart_policy import IGNORED
from zmqcluster.otp.server.callbacks import apply_action, bad_return, maybe_await
from zmqcluster.otp.server.crash_report import report_crash
from zmqcluster.otp.server.durability import Durability
from zmqcluster.otp.server.init_origin import end_origin
from zmqcluster.otp.server.server_classes import resolve_server
from zmqcluster.runtime.forked_child import end_child_of_loop
from zmqcluster.runtime.process import unlink
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.runtime.remote.service import portable_reason
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.support.frozen import mutable
lazy from zmqcluster.otp import erpc

VIA = "otp.via"  # the key of ``_release_name`` for ``at_end``


def _parent() -> Pid:
    try:
        return current_pid()
    except NotInProcess:
        raise NotInProcess("start_link()") from None


async def start_server(
    cls: type[Any],
    arguments: tuple[Any, ...],
    keywords: dict[str, Any],
    *,
    name: str | Via | None = None,
    timeout_s: float | None = None,
    link: bool = False,
) -> Pid:
    """Start a server of ``cls``, wait for its init, return its pid. Raises as ``GenServer.start`` does."""
    if name is not None and not is_name(name):
        advice = ": write name=str(key)" if isinstance(name, int | UUID) else ""
        raise ConfigError(f"name= takes a non-empty string or a Via such as registry.via(key), not {name!r}{advice}")
    if name is not None:
        check_registrable(name)
    scheduler = current_scheduler()
    parent = _parent() if link else None
    promise = scheduler.promise(cls.__name__, timeout_s)
    start = ServerStart(object.__new__(cls), arguments, keywords, name, promise, parent)
    pid: Pid = scheduler.start_server(
        cls._behaviour_table(), start.server, start.run(), promise=promise, link=link, parent=parent
    )
    try:
        return cast(Pid, await promise)
    except ServerExited as ended:
        reason = IGNORED if start.is_ignored else ended.reason
        raise StartFailed(cls.__name__, reason) from getattr(reason, "exception", None)
    except CallTimeout:
        await _kill_during_init(scheduler, pid, parent)
        raise StartFailed(cls.__name__, TimedOut("init")) from None
    except ProcessExit:
        raise  # the caller ends; the link, if there is one, ends the server
    except CancelledError:  # for example by asyncio.timeout: nobody will have a handle to the server
        await _kill_during_init(scheduler, pid, parent)
        raise


async def _kill_during_init(scheduler: Scheduler, pid: Pid, parent: Pid | None) -> None:
    """Kill a server whose init has not returned, and wait until it has ended."""
    if parent is not None:
        unlink(pid)
    with contextlib.suppress(ProcessError):
        ended = scheduler.call(pid, (Normal(),), None, "$stop")  # fails when the server ends
        scheduler.exit(parent or pid, pid, Kill())
        await ended


@mutable
class ServerStart:
    """The start of one server, from the registration of its name until the result of its init is known."""

    server: Any
    arguments: tuple[Any, ...]
    keywords: dict[str, Any]
    name: str | Via | None
    promise: Call | None  # None: nobody waits for the start
    parent: Pid | None
    child_id: str | None = None  # under a cluster supervisor: the name of its saved state
    is_ignored: bool = False

    async def run(self) -> None:
        """Register and initialise the server; runs in the new process."""
        if self.name is not None:
            await self._register(self.name)
        await self.initialise()

    async def initialise(self) -> None:
        """Load the state of a durable server, and call ``init``."""
        if self.server.hibernate_after_s is not None:
            hibernate_after(self.server.hibernate_after_s)
        if self.server._durable is not None:
            try:
                await self._load_state()
            except BaseException as error:
                self._end_without_state(error)
        try:
            result = run_init(self.server, tuple(self.arguments), dict(self.keywords))
        except BaseException as error:
            self._end_with_error(error)
        if result is None:
            self._has_started()
        else:
            await self.finish(result)

    def _load_state(self) -> Awaitable[None]:
        durable: Durability = self.server._durable
        return durable.load_state(self.server, self.name if self.child_id is None else self.child_id)

    def _has_started(self) -> None:
        if self.server._durable is not None:
            try:
                self.server._durable.begin(self.server)
            except Exception as error:
                self._end_with_error(error)
        end_init()
        if self.promise is not None:
            self.promise.reply(current_pid())

    async def finish(self, result: Any, error: BaseException | None = None) -> None:
        """Act on what ``init`` returned or raised."""
        if error is not None:
            durable: Durability | None = self.server._durable
            if durable is not None and durable.is_restoring(self.server):  # a preloaded state, so ``init`` has not run
                self._end_without_state(error)
            self._end_with_error(error)
        try:
            result = await maybe_await(result)
        except BaseException as raised:
            self._end_with_error(raised)
        end_origin()
        match result:
            case None:
                self._has_started()
            case Continue() | NoReply():
                self._has_started()
                await apply_action(self.server, None, result)
            case Stop():
                self._end(result.reason)
            case Ignore():
                self.is_ignored = True
                self._end(Normal())
            case AlreadyRegistered():  # ``init`` was not called, see Scheduler.start_child
                self._end_without_name(result.pid)
            case _:
                self._end(bad_return("init", result))

    async def _register(self, name: str | Via) -> None:
        try:
            if isinstance(name, str):
                current_scheduler().register(name, current_pid())
            else:
                await maybe_await(name.register(current_pid()))
                at_end(current_pid(), VIA, partial(_release_name, name))
        except AlreadyRegistered as taken:
            self._end_without_name(taken.pid)
        except BaseException as error:
            self._end(reason_of(error), error)

    def _end_without_name(self, holder: Pid) -> NoReturn:
        if self.promise is not None:
            self.promise.fail(AlreadyStarted.under(self.name, holder))
        self._end(Normal())

    def _end_without_state(self, error: BaseException) -> NoReturn:
        """End with a report that is logged once a minute: the next start, or the whole class, has the same problem."""
        self._end_with_error(error, cause=f"{self.server._durable.kind}: {type(error).__name__}")

    def _end_with_error(self, error: BaseException, cause: str | None = None) -> NoReturn:
        end_child_of_loop(error)
        if is_exiting():
            raise error
        reason = reason_of(error)
        report_crash(self.server, "init", reason, cause=cause)
        self._end(reason, error)

    def _end(self, reason: Any, cause: BaseException | None = None) -> NoReturn:
        """Exit, after unlinking: the parent gets the reason from the promise, and must not get an exit signal too."""
        if self.parent is not None:
            unlink(self.parent)
        raise ProcessExit(reason) from cause


def _release_name(name: Via, pid: Pid) -> None:
    """Unregister a server that has exited, unless its registry has done so. A custom one need not monitor processes."""
    with contextlib.suppress(UsageError):  # the registry has ended too
        if name.whereis() == pid:
            result = name.unregister(pid)
            if isawaitable(result):
                current_scheduler().spawn(maybe_await(result))


# --- on another node


async def start_server_on(
    node: str,
    cls: type[Any],
    arguments: tuple[Any, ...],
    keywords: dict[str, Any],
    *,
    name: str | Via | None = None,
    timeout_s: float | None = None,
) -> Pid:
    """``start_server`` on ``node``, which must have imported the class.

    Raises:
        NotExported: the node has not imported the class.
        NoConnectionError: the node cannot be reached, or went down; the server may run.
        and what ``start_server`` raises.
    Source: gen_server:start/3 called with erpc.
    """
    try:
        return await erpc.call(
            node, start_server_here, wire_name(cls), arguments, keywords, name, timeout_s, timeout_s=None
        )
    except RemoteError as failed:
        if failed.error is None:
            raise
        if isinstance(failed.error, AlreadyStarted):
            failed.error.with_details(name=name)
        elif isinstance(failed.error, NotExported):
            failed.error.with_details(is_server=True)
        raise failed.error from None


@remote(name="zmqcluster.start")
async def start_server_here(
    server: str, arguments: tuple[Any, ...], keywords: dict[str, Any], name: str | Via | None, timeout_s: float | None
) -> Pid:
    """Start a server of the class with the wire name ``server``, for another node."""
    try:
        cls = resolve_server(server)
    except ConfigError:
        raise NotExported(current_scheduler().node, server) from None
    try:
        return await start_server(cls, arguments, keywords, name=name, timeout_s=timeout_s)
    except StartFailed as failed:
        raise StartFailed(failed.server, portable_reason(failed.reason)) from failed
