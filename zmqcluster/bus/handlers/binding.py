"""``HandlerBinding``: what ties the handler of ``on``, ``serve``, ``consume`` or ``watch_programs`` to a server.

A server's decorated method becomes an ordinary async function, so subscriptions and consumers need not know servers.
Any other handler stays as it is. The binding also tells ownership.py when the registration has to end.
"""

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from contextlib import suppress
from functools import partial
from itertools import count
from types import MethodType
from typing import Any, NamedTuple

from zmqcluster.bus.handlers.background_calls import BackgroundCalls
from zmqcluster.bus.handlers.ownership import (
    Registration,
    drain_at_shutdown,
    end_with_process,
    end_with_server,
    start_worker_again,
    warn_once,
)
from zmqcluster.bus.handlers.runner import HandlerNotStarted, ServerFailure
from zmqcluster.bus.handlers.server_method import CALL_ERRORS, ServerMethod, is_server_state, server_method_of
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.message import Message
from zmqcluster.core import CallMethod, CastMethod, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, ServerExited, UsageError
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.otp.server.handler_calls import TimedCall
from zmqcluster.otp.server.init_origin import current_origin
from zmqcluster.otp.supervision.lineage import Lineage, lineage_of
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import REPEATS_MAX, FailureLimit, RateLimit
from zmqcluster.support.up_channel import LossCause, report_loss

log = logging.getLogger("zmqcluster.bus")


# --- ``BadMessages``: the publications that have crashed servers which subscribe in ``init``.
#
# The restarted server subscribes again, and gets a retained or past message again. It would crash for ever, so a
# message that has crashed four instances is skipped. One crash is not enough, because its cause may be transient, and
# the server may need that retained value as its settings. A success after two crashes clears the count.
#
# A server may also cause a new bad message at each start, because its ``init`` publishes or asks for one. So after a
# *streak* of crashes that follow each other at once, each instance pauses before its first message. Its messages wait
# in the backlog, and it answers its calls. A message that was waiting at the previous crash ends the streak, so a flood
# of bad messages is handled at full speed.

CRASHES_MAX = 4  # as many instances as the default restart limit allows
MESSAGES_MAX = 10_000  # for each node. A message that was forgotten gets its three crashes again
STREAK_MAX = 20  # crashes, before the pauses begin
STREAK_GAP_S = 0.025  # between two crashes of a streak, without the pause
PAUSE_S = 0.1

MessageKey = tuple[str, int | None, str]

BAD_MESSAGES: NodeKey[BadMessages] = NodeKey("bus.bad_messages")


def key_of(message: Message[Any]) -> MessageKey:
    return message.publisher, message.number, message.topic


class Crashes(NamedTuple):
    total: int
    serial: int  # of the last one


class Streak(NamedTuple):
    length: int
    last_s: float

    @property
    def pause_s(self) -> float:
        return PAUSE_S if self.length >= STREAK_MAX else 0.0

    def continues_at(self, now_s: float) -> bool:
        return now_s < self.last_s + self.pause_s + STREAK_GAP_S


class BadMessages:
    """An ``identity`` stands for one method of a server and of its restarted instances.

    Servers of one class without names have the same identity. So a crash counts only if its instance has subscribed
    after the previous crash, which is told by *serials*: registrations and crashes draw them from one sequence.
    """

    def __init__(self) -> None:
        self.log_limit = FailureLimit("restarted servers", REPEATS_MAX, current_scheduler().loop, "skipped messages")
        self._serials = count(1)
        self._crashes: dict[tuple[Hashable, MessageKey], Crashes] = {}  # the least recent first
        self._repeated: dict[Hashable, set[MessageKey]] = {}  # those with more than one crash
        self._streaks: dict[Hashable, Streak] = {}  # the least recent first
        self._clock = current_scheduler().loop.time

    def next_serial(self) -> int:
        return next(self._serials)

    def skipped_by(self, identity: Hashable) -> set[MessageKey]:
        return {key for key in self._repeated.get(identity, ()) if self._crashes[identity, key].total >= CRASHES_MAX}

    def has_repeated_crashes(self, identity: Hashable) -> bool:
        """Only then does a handler leave the core's fast path, to skip messages and to report its successes."""
        return identity in self._repeated

    def pause_s(self, identity: Hashable) -> float:
        """Return how long an instance that subscribes now waits before its first message."""
        streak = self._streaks.get(identity)
        return streak.pause_s if streak is not None and streak.continues_at(self._clock()) else 0.0

    def end_streak(self, identity: Hashable) -> None:
        self._streaks.pop(identity, None)

    def on_success(self, identity: Hashable, message: Message[Any]) -> None:
        if (identity, key := key_of(message)) in self._crashes:
            self._forget(identity, key)

    def on_crash(self, identity: Hashable, registration_serial: int, message: Message[Any]) -> None:
        self._extend_streak(identity)
        if message.number is None:  # it is neither retained nor in a history
            return
        key = key_of(message)
        crashes = self._crashes.pop((identity, key), Crashes(0, 0))
        if registration_serial > crashes.serial:
            crashes = Crashes(crashes.total + 1, self.next_serial())
        self._crashes[identity, key] = crashes
        if crashes.total > 1:
            self._repeated.setdefault(identity, set()).add(key)
        if len(self._crashes) > MESSAGES_MAX:
            self._forget(*next(iter(self._crashes)))

    def _extend_streak(self, identity: Hashable) -> None:
        now_s = self._clock()
        streak = self._streaks.pop(identity, None)
        length = streak.length if streak is not None and streak.continues_at(now_s) else 0
        self._streaks[identity] = Streak(length + 1, now_s)
        if len(self._streaks) > MESSAGES_MAX:
            del self._streaks[next(iter(self._streaks))]

    def _forget(self, identity: Hashable, key: MessageKey) -> None:
        if self._crashes.pop((identity, key)).total > 1:
            self._repeated[identity].remove(key)
            if not self._repeated[identity]:
                del self._repeated[identity]


def bad_messages() -> BadMessages:
    """Return those of the current node."""
    node_local = current_scheduler().node_local
    if BAD_MESSAGES not in node_local:
        node_local[BAD_MESSAGES] = BadMessages()
    return node_local[BAD_MESSAGES]


# --- The binding

type Start[R: Registration] = Callable[[BusAttachment, asyncio.AbstractEventLoop | None], Coroutine[Any, Any, R]]

QUICK_RETRIES_COUNT = 8  # without a pause, because a supervisor restarts a server within a few turns of the loop
RETRY_S_MIN = 0.002  # between two further calls to a server that is not running. The pause doubles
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
    "%s is a handler of a Bus, but has no decorator. It therefore runs concurrently with the server's calls. "
    "Add @zc.call to the method"
)
NOT_COMMITTED = (
    "{use} cannot take {name} without a decorator, because the durable server would not commit the method's changes. "
    "Write `@zc.{kind}` above `def {method}`"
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
        process: That of the server whose ``init`` makes the registration, itself or in a task.
        server: From the start on: the server that owns the registration, if it runs on the node of the Bus.
        lineage: From the start on: that of ``server``.
        identity: From the start on: for a method of ``self``, a value that is the same for the restarted server.
        is_kept: From the start on: whether the next instance of ``server`` continues the subscription.
    Raises:
        ConfigError: The handler is a server's method that does not suit ``verb``.
    """

    def __init__(self, verb: str, function: Callable[..., Any]) -> None:
        self._verb = verb
        self._function = function
        self._methods: list[ServerMethod] = []
        self.method = self._add_method(verb, function)
        self.server: Pid | None = None
        self.lineage: Lineage | None = None
        self.identity: Hashable | None = None
        self.is_kept = False
        self._calls: BackgroundCalls | None = None
        self._serial = 0  # of this registration: see ``BadMessages``
        self._has_repeated_crashes = False
        self._warnings = RateLimit()
        self._pid: Pid | None = None
        self._caller_loop: asyncio.AbstractEventLoop | None = None  # if the caller has a node
        with suppress(UsageError):  # the caller has no node, or is no process
            self._caller_loop = current_scheduler().loop
            self._pid = current_pid()
        self._origin = current_origin()
        self.process = None if self._origin is None else self._origin.process
        inner = _without_partials(function)
        self.name = self.method.name if self.method else str(getattr(inner, "__qualname__", type(inner).__qualname__))
        self._is_undecorated = _is_undecorated(inner)

    def _add_method(self, use: str, function: Callable[..., Any]) -> ServerMethod | None:
        inner = _without_partials(function)
        if isinstance(inner, CallMethod | CastMethod):
            raise ConfigError(f"{inner.function.__qualname__} needs a server: pass the method of self or of a handle")
        if _is_undecorated(inner) and getattr(inner.__self__, "_durable", None) is not None:
            method_name = getattr(inner, "__name__", "method")
            name = f"{type(inner.__self__).__qualname__}.{method_name}"
            kind = "stream" if inspect.isasyncgenfunction(inner) or inspect.isgeneratorfunction(inner) else "call"
            raise ConfigError(NOT_COMMITTED.format(use=use, name=name, kind=kind, method=method_name))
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
        if self._origin is None or not method.is_process(self._origin.pid):
            names = {"name": method.name, "method": method.name.rpartition(".")[2], "server": method.dest.key}
            raise ConfigError(COPY_FOR_EACH_NODE.format(topic=topic, **names))

    def starting[R: Registration](self, start: Start[R]) -> Start[R]:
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
        is_own_method = self.method is not None and self.method.owner is not None
        if self._origin is not None and self._origin.pid.node == scheduler.node:
            self.server = self._origin.pid
            self.is_kept = all(each.owner is None or each.dest == self.server for each in self._methods)
        if self.method is not None and is_own_method:
            self.server = self.method.dest
        if self.server is not None and self._verb in ("on", "consume"):
            self.lineage = lineage_of(self.server)
            if is_own_method:
                self._serial = bad_messages().next_serial()
                self.identity = (self.lineage.path, self.name)

    def check_repeated_crashes(self) -> bool:
        """Before its first message: return whether a message has crashed its server more than once."""
        self._has_repeated_crashes = bad_messages().has_repeated_crashes(self.identity)
        return self._has_repeated_crashes

    def _check_not_stopping(self, attachment: BusAttachment) -> None:
        """A server may be started or restarted during a shutdown, and its ``init`` must not fail for that reason."""
        is_allowed = self._verb == "serve" or self._origin is not None or self.server is not None
        if attachment.endpoint.is_node_draining and not is_allowed:
            raise UsageError(STOPPING.format(attachment.scope))

    def on_created(self, calls: BackgroundCalls) -> None:
        """Call this before the first call of the function, which may precede the end of the start."""
        self._calls = calls

    def _on_started(self, registration: Registration, attachment: BusAttachment) -> None:
        portal = attachment.portal
        if isinstance(registration, BackgroundCalls):
            registration.set_targets([method.is_running_process for method in self._methods])
        owners = {method.dest: None for method in self._methods if method.owner is not None}
        if self._origin is not None and self._origin.pid.node == current_scheduler().node:
            owners[self._origin.pid] = None
            start_worker_again(*self._origin)
        elif self._origin is not None:
            end_with_process(self._origin.process, registration, portal)
        for owner in owners:
            end_with_server(owner, registration, portal)
        if self.server is not None:
            drain_at_shutdown(self.server, registration, portal, attachment.endpoint.stop_s)
        if self._is_undecorated:
            warn_once(UNDECORATED, self.name)

    # --- the function that stands for the handler

    def for_consumer(self, scope: str, queue: str) -> Callable[..., Any]:
        method = self.method
        if method is None:
            return self._function

        async def consume(message: Message[Any], timed: TimedCall | None = None) -> None:
            await method.consume(message, scope, queue, timed)

        return _named(consume, method)

    def for_service(self) -> Callable[..., Any]:
        """For a ``@call`` method, the result takes the request too: see bus/services/function.py."""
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
            """``sent`` is the first call, if a chain has made that already: see native/bus/handler_calls.pxi."""
            for retries_count in count():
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
                doublings_count = min(retries_count - QUICK_RETRIES_COUNT, 16)
                pause_s = 0.0 if doublings_count < 0 else min(RETRY_S_MIN * 2**doublings_count, RETRY_S_MAX)
                if self._has_owner_exited(method, arguments[0], problem):
                    return
                if not self._should_retry(method, problem, is_lasting=pause_s == RETRY_S_MAX):
                    return
                await asyncio.sleep(pause_s)

        return _named(notify, method)

    def _has_owner_exited(self, method: ServerMethod, message: object, problem: Exception) -> bool:
        """Note an exit during the call of a method of ``self``. A crash has its own report."""
        cause = problem.__cause__
        if method.owner is None or not (isinstance(problem, ServerFailure) and isinstance(cause, ServerExited)):
            return False
        assert self._calls is not None
        if not (isinstance(cause.reason, Crashed) and cause.reason.bus_handler == method.name):  # as of a linked server
            if type(message) is Message:
                self._calls.on_interrupted()
            return True
        report_loss(LossCause.RAISED)
        if self.identity is not None and type(message) is Message:
            if self._calls.was_waiting_at_last_crash():
                bad_messages().end_streak(self.identity)
            bad_messages().on_crash(self.identity, self._serial, message)
        return True

    def _should_retry(self, method: ServerMethod, problem: Exception, *, is_lasting: bool) -> bool:
        """Decide what follows a failed call of ``on`` or ``watch_programs``. Raises a problem that is to be logged."""
        if not isinstance(problem, HandlerNotStarted):
            raise problem
        calls = self._calls
        assert calls is not None
        if calls.has_stopped_calling or (calls.is_ending and is_lasting):
            if (dropped_count := calls.give_up()) and method.owner is None:
                log.warning(DROPPED, dropped_count, problem)
            return False
        if (is_lasting or method.has_wrong_node) and self._warnings.allows(WAITING, _now_ms()):
            log.warning(WAITING, problem)
        return True


def _now_ms() -> int:
    return int(asyncio.get_running_loop().time() * 1000)


def _is_undecorated(function: object) -> bool:
    return isinstance(function, MethodType) and is_server_state(function.__self__)


def _without_partials(function: Any) -> Any:
    while type(function) is partial:
        function = function.func
    return function


def _named(function: Callable[..., Any], method: ServerMethod) -> Callable[..., Any]:
    """A notebook's cell replaces the earlier handler of this name: see bus/reruns.py."""
    function.__qualname__ = f"<{method.name}>"
    return function
