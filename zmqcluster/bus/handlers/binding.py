"""``HandlerBinding``: what ties the handler of ``on``, ``serve``, ``consume`` or ``watch_programs`` to a server.

A server's decorated method becomes an ordinary async function, so subscriptions and consumers need not know servers.
Any other handler stays as it is. The binding also tells ownership.py when the registration has to end.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from contextlib import suppress
from functools import partial
from types import MethodType
from typing import Any, TypeVar

from zmqcluster.bus.handlers.background_calls import BackgroundCalls
from zmqcluster.bus.handlers.bad_messages import bad_messages
from zmqcluster.bus.handlers.missed_publications import warn_at_move, warn_at_restart
from zmqcluster.bus.handlers.ownership import (
    InitRegistration,
    Registration,
    drain_at_shutdown,
    end_with_server,
    restart_identity,
    start_worker_again,
    warn_once,
    watch_registration_of_task,
)
from zmqcluster.bus.handlers.server_errors import HandlerNotStarted, ServerFailure
from zmqcluster.bus.handlers.server_method import CALL_ERRORS, ServerMethod, is_server_state, server_method_of
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.message import Message
from zmqcluster.core import CallMethod, CastMethod, current_scheduler, is_in_init
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, ServerExited, UsageError
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.otp.server.handler_calls import TimedCall
from zmqcluster.otp.server.init_origin import current_origin
from zmqcluster.support.node_log import RateLimit

__all__ = ["HandlerBinding", "Start"]

log = logging.getLogger("zmqcluster.bus")

R = TypeVar("R", bound=Registration)
Start = Callable[[BusAttachment, asyncio.AbstractEventLoop | None], Coroutine[Any, Any, R]]

RETRY_S_MIN = 0.002  # between two calls to a server that is not running. The pause doubles
RETRY_S_MAX = 0.5

# For each use of a method: the decorators that it may have, and its parameters.
USES = {
    "on": (("call", "cast"), ("message",)),
    "on_lagged": (("call", "cast"), ("gap",)),
    "watch_programs": (("call", "cast"), ("name", "is_running")),
    "consume": (("call",), ("message",)),
    "serve": (("call", "stream"), None),
}
UNDECORATED = (
    "%s is a handler of a Bus, but has no decorator. It therefore runs concurrently with the server's calls, and a "
    "durable server does not commit its changes. Add @zc.call to the method, which fixes both"
)
WAITING = "A handler of a Bus is waiting for its server, and keeps trying. %s"
COPY_FOR_EACH_NODE = (
    "on({topic!r}, ...) cannot take {name} of {server!r} without queue=. That server runs once in the cluster, and "
    "each node that runs this line would deliver its own copy of every message to it. Subscribe in the server's init, "
    "with `await bus.on({topic!r}, self.{method})`, and list the key of a worker in start= of its Workers. Or pass "
    'queue="...", so that one node delivers each message; a queue group gets no retained values or replays'
)
STOPPING = "the Bus {!r} is closed, so it cannot start a handler"
DROPPED = "A handler of a Bus stops without delivering its %d remaining messages. %s"


class HandlerBinding:
    """Create it synchronously in the caller of ``verb``, where the running server is known.

    Attributes:
        method: The server's method, or None for any other handler.
        identity: For a method of ``self``, a value that is the same for the restarted server. It is set at the start.
    Raises:
        ConfigError: The handler is a server's method that does not suit ``verb``.
    """

    def __init__(self, verb: str, function: Callable[..., Any]) -> None:
        self._verb = verb
        self._function = function
        self._methods: list[ServerMethod] = []
        self.method = self._add_method(verb, function)
        self.identity: Hashable | None = None
        self._calls: BackgroundCalls | None = None
        self._serial = 0  # see bad_messages.py
        self._has_repeated_crashes = False
        self._server: Pid | None = None  # which registers its own method, on the node of the Bus
        self._warnings = RateLimit()
        self._pid: Pid | None = None
        self._caller_loop: asyncio.AbstractEventLoop | None = None  # if the caller has a node
        with suppress(UsageError):  # the caller has no node, or is no process
            self._caller_loop = current_scheduler().loop
            self._pid = current_pid()
        inner = _without_partials(function)
        bound_to = inner.__self__ if isinstance(inner, MethodType) else None
        own_name = str(getattr(inner, "__qualname__", type(inner).__qualname__))
        self._name = self.method.name if self.method else own_name
        self._is_undecorated = is_server_state(bound_to)
        self._bound_to = bound_to
        # The process of the server whose ``init`` is the caller.
        self._starting = asyncio.current_task() if self._pid is not None and is_in_init() else None
        self._of_init = None
        outlasts_server = self.method is None or self.method.owner is None
        if self._pid is not None and self._starting is not None and outlasts_server:
            self._of_init = InitRegistration(self._pid, self._starting, self._name, bound_to)
        self._origin = current_origin() if outlasts_server and self._of_init is None else None

    @property
    def server(self) -> Pid | None:
        """From the start on: the server that registers its own method, if any."""
        return self._server

    def _add_method(self, use: str, function: Callable[..., Any]) -> ServerMethod | None:
        inner = _without_partials(function)
        if isinstance(inner, CallMethod | CastMethod):
            raise ConfigError(f"{inner.function.__qualname__} needs a server: pass the method of self or of a handle")
        method = server_method_of(inner)
        if method is None or (inner is not function and method.owner is None):
            return None
        if inner is not function:
            raise ConfigError(f"{use} takes {method.name} itself, not a partial. Keep further values in attributes")
        kinds, parameters = USES[use]
        if method.kind not in kinds:
            wanted = " or ".join(f"@zc.{each}" for each in kinds)
            raise ConfigError(f"{use} takes a method with {wanted}, but {method.name} has @zc.{method.kind}")
        if parameters is not None and not method.accepts(len(parameters)):
            example = f"def handle(self, {', '.join(parameters)}):"
            raise ConfigError(f"{use} takes a method such as `{example}`, but {method.name} has other parameters")
        self._methods.append(method)
        return method

    def check_single_delivery(self, topic: str) -> None:
        """For ``on`` without a queue: raise ConfigError if several nodes could each subscribe the same server."""
        method = self.method
        if method is None or not getattr(method.dest, "is_cluster_wide", False):
            return
        is_own_init = self._pid is not None and self._starting is not None and method.is_process(self._pid)
        if not is_own_init:
            names = {"name": method.name, "method": method.name.rpartition(".")[2], "server": method.dest.key}
            raise ConfigError(COPY_FOR_EACH_NODE.format(topic=topic, **names))

    def starting(self, start: Start[R]) -> Start[R]:
        """Wrap the function that starts the registration on the node's loop."""

        async def start_bound(attachment: BusAttachment, loop: asyncio.AbstractEventLoop | None) -> R:
            self._find_server()
            self._check_not_stopping(attachment)
            may_use_loop = self.method is None or loop is self._caller_loop  # only a node's loop can send calls
            registration = await start(attachment, loop if may_use_loop else None)
            try:
                self._check_not_stopping(attachment)
            except UsageError:
                registration.abandon()
                raise
            self._on_started(registration, attachment)
            return registration

        return start_bound

    def _find_server(self) -> None:
        scheduler = current_scheduler()
        for method in self._methods:
            is_for_messages = method is self.method and self._verb != "watch_programs"
            method.attach(scheduler, self._pid, is_for_messages=is_for_messages)
        if self.method is not None and self.method.owner is not None:
            self._server = self.method.dest
            self._serial = bad_messages().next_serial()
            self.identity = (restart_identity(self.method.dest), self._name)
            self._has_repeated_crashes = bad_messages().has_repeated_crashes(self.identity)
        elif self._is_undecorated and self._pid is not None and scheduler.server_of(self._pid) is self._bound_to:
            self._server = self._pid

    def _check_not_stopping(self, attachment: BusAttachment) -> None:
        """A server may be started or restarted during a shutdown, and its ``init`` must not fail for that reason."""
        is_allowed = self._verb == "serve" or self._starting is not None or self._server is not None
        if attachment.endpoint.is_node_draining and not is_allowed:
            raise UsageError(STOPPING.format(attachment.scope))

    def _on_started(self, registration: Registration, attachment: BusAttachment) -> None:
        if isinstance(registration, BackgroundCalls):
            self._calls = registration
            registration.add_targets([method.is_running_process for method in self._methods])
        for method in self._methods:
            if method.owner is not None:
                end_with_server(method.dest, registration, attachment.portal)
        if self._server is not None:
            drain_at_shutdown(self._server, registration, attachment.portal, attachment.endpoint.stop_s)
            if self._starting is not None and self._server == self._pid:
                start_worker_again(self._server, self._starting, after_crash=self.method is not None)
        if self._is_undecorated:
            warn_once(UNDECORATED, self._name)
        if self._of_init is not None:
            self._of_init.on_started(registration, attachment.portal, (attachment.scope, self._verb))
        if self._origin is not None:
            subject = (attachment.scope, self._verb)
            watch_registration_of_task(self._origin, self._name, registration, attachment.portal, subject)

    def warn_of_pauses(self, topic: str) -> None:
        """For a subscription that has started, and that would miss publications while its server moves or restarts."""
        if self._starting is None or self._server is None or self._server != self._pid:
            return
        warn_at_move(self._starting, self._name, topic)
        if self.method is not None:  # an undecorated method keeps running after a crash
            warn_at_restart(self._server, self._starting, self._name, topic)

    # --- the function that stands for the handler

    def for_consumer(self, scope: str, queue: str) -> Callable[..., Any]:
        method = self.method
        if method is None:
            return self._function

        async def consume(message: Message[Any], timed: TimedCall | None = None) -> None:
            await method.consume(message, scope, queue, timed)

        return _named(consume, method)

    def for_service(self) -> Callable[..., Any]:
        """For a ``@call`` method, the result takes the request too: see bus/services/method.py."""
        method = self.method
        if method is None:
            return self._function
        function = partial(method.items if method.kind == "stream" else method.answer)
        method.lend_annotations(function)
        return function

    def for_notices(self) -> Callable[..., Any]:
        """For ``on`` and ``watch_programs``."""
        return self._function if self.method is None else self._notifier(self.method)

    def for_gaps(self, on_lagged: Callable[..., Any]) -> Callable[..., Any]:
        method = self._add_method("on_lagged", on_lagged)
        return on_lagged if method is None else self._notifier(method)

    def _notifier(self, method: ServerMethod) -> Callable[..., Any]:
        async def notify(*arguments: object, sent: Awaitable[Any] | None = None) -> None:
            """``sent`` is the first call, if a chain has made that already: see native/bus/call_chain.pxi."""
            pause_s = RETRY_S_MIN
            while True:
                try:
                    if sent is None:
                        sent = method.send_notice(arguments)
                    await sent
                    if self._has_repeated_crashes and type(arguments[0]) is Message:
                        bad_messages().on_success(self.identity, arguments[0])
                    return
                except CALL_ERRORS as error:
                    problem = method.explained(error, sent)
                sent = None
                self._note_crash(method, arguments[0], problem.__cause__)
                if not self._should_retry(method, problem, is_lasting=pause_s == RETRY_S_MAX):
                    return
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, RETRY_S_MAX)

        return _named(notify, method)

    def _note_crash(self, method: ServerMethod, message: object, error: BaseException | None) -> None:
        reason = error.reason if isinstance(error, ServerExited) else None
        has_crashed = isinstance(reason, Crashed) and reason.bus_handler == method.name  # and not a linked server
        if has_crashed and self.identity is not None and type(message) is Message:
            bad_messages().on_crash(self.identity, self._serial, message)

    def _should_retry(self, method: ServerMethod, problem: Exception, *, is_lasting: bool) -> bool:
        """Decide what follows a failed call of ``on`` or ``watch_programs``. Raises a problem that is to be logged."""
        is_owned = method.owner is not None
        if is_owned and isinstance(problem, ServerFailure) and isinstance(problem.__cause__, ServerExited):
            return False  # the registration ends, and a crash has its own report
        if not isinstance(problem, HandlerNotStarted):
            raise problem
        if self._calls is not None and self._calls.is_ending:
            dropped_count = self._calls.give_up()
            if dropped_count and not is_owned:
                log.warning(DROPPED, dropped_count, problem)
            return False
        if (is_lasting or method.has_wrong_node) and self._warnings.allows(WAITING, _now_ms()):
            log.warning(WAITING, problem)
        return True


def _now_ms() -> int:
    return int(asyncio.get_running_loop().time() * 1000)


def _without_partials(function: Any) -> Any:
    while type(function) is partial:
        function = function.func
    return function


def _named(function: Callable[..., Any], method: ServerMethod) -> Callable[..., Any]:
    """A notebook's cell replaces the earlier handler of this name: see bus/reruns.py."""
    function.__qualname__ = f"<{method.name}>"
    return function
