"""``ServerMethod``: calls a server's decorated method for a Bus, and finds out what became of a call that failed.

    the method raised a declared exception ──> that exception
    the method raised a Refusal            ──> its error; for a service, a Refusal again
    the method certainly did not start     ──> HandlerNotStarted
    the server exited, or was unreachable  ──> ServerFailure

For ``consume``, two further outcomes cost the message no attempt: HandlerStopped and NoRoom.

The server's side is in otp/server/handler_calls.py. For ``on`` and ``serve``, native/bus/handler_calls.pxi sends most
calls, and passes only those that fail to this module.
"""

import hashlib
import inspect
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import lru_cache
from math import inf
from typing import Any, cast

from zmqcluster.bus.handlers.ownership import MOVES
from zmqcluster.bus.handlers.runner import HandlerNotStarted, HandlerStopped, RequestExpired, ServerFailure
from zmqcluster.bus.message import Message
from zmqcluster.core import (
    DEFAULT_TIMEOUT_S,
    DIRECT_PREFIX,
    HANDLER_PREFIX,
    Addressed,
    BoundCall,
    BoundCast,
    Call,
    CallMethod,
    QueuedRequest,
    Scheduler,
    current_scheduler,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import (
    CallRefused,
    CallTimeout,
    ClusterError,
    ConfigError,
    LinkBusy,
    MailboxFull,
    NoConnectionError,
    NoProcessError,
    NoSuchMethod,
    NotSaved,
    Overloaded,
    Refusal,
    ServerExited,
    StartFailed,
    UsageError,
)
from zmqcluster.exits import Crashed, NameConflict, Shutdown, is_expected
from zmqcluster.ids import Pid
from zmqcluster.native.annotations import signature
from zmqcluster.native.error_copies import REFUSAL_LABELS, CallWithdrawn, NoRoom
from zmqcluster.network.node_identity import NAME_THE_NODE
from zmqcluster.network.protocol.restart_policy import is_crash_by_message
from zmqcluster.otp import erpc
from zmqcluster.otp.server.handler_call_format import packed_gap, packed_message, packed_stored_message
from zmqcluster.otp.server.handler_calls import (
    STORED_KEY,
    USE_RAISES,
    CallNotSent,
    MethodTarget,
    StartedCall,
    TimedCall,
    withdraw_call,
)
from zmqcluster.runtime.subscribers import Lagged

CRASH_PAUSE_S = 2.0  # after a crash that counts: a supervisor allows three restarts in 5 s by default
CALL_ERRORS = (ClusterError, CallNotSent)
NOT_SENT = (NoProcessError, NoConnectionError, LinkBusy, MailboxFull, Overloaded, UsageError)
NOT_TAKEN = (LinkBusy, MailboxFull, NotSaved)
STOPS = [Shutdown(), Shutdown("terminated"), Shutdown("node stopped"), *MOVES]  # by a supervisor, or by its node
CACHED_METHODS_MAX = 256
WITHDRAWAL_S_MAX = 2.0  # for the answer of the server's node

OWN_NODE = (
    "The Bus runs on a node of its own, {}, which does not have this program's servers. Use the Bus inside zc.run, and "
    f"pass settings such as store= to zc.run instead of the Bus. {NAME_THE_NODE}"
)


def is_server_state(value: object) -> bool:
    """Return whether ``value`` is the ``self`` of a server, as opposed to a handle."""
    return isinstance(value, Addressed) and not hasattr(value, "_dest")


def server_method_of(function: Any) -> ServerMethod | None:
    """Return None unless ``function`` is a decorated method of ``self``, of a handle or of a worker."""
    if type(function) is BoundCall:
        target = MethodTarget("call", function.server_class, function.name, function)
    elif type(function) is BoundCast and function.server_class is not None:
        as_call = _as_call(getattr(function.server_class, function.name))
        target = MethodTarget("cast", function.server_class, function.name, as_call.bind(function.dest))
    elif hasattr(type(function), "_bus_target"):
        target = cast(Any, function)._bus_target()
    else:
        return None
    return None if target.server_class is None else ServerMethod(function, target)


class ServerMethod:
    """One method of one server. Create it in any thread, and call ``attach`` on the node's loop before any other use.

    Attributes:
        name: For errors and the log, as in "Ledger.book".
        owner: The server's state if this is a method of ``self``, otherwise None.
        raises: The exceptions that the method has declared.
        has_wrong_node: Whether the Bus has a node of its own, on which the server's name means nothing.
        send_notice: Sends the arguments of ``on`` or ``watch_programs``. Its errors are for ``explained``.
    """

    def __init__(self, bound: Any, target: MethodTarget) -> None:
        declared = getattr(target.server_class, target.name)
        self.kind = target.kind
        self.name = f"{target.server_class.__qualname__}.{target.name}"
        self.owner = target.call.dest if is_server_state(target.call.dest) else None
        self.is_worker = target.call_worker is not None
        self.has_wrong_node = False
        self.send_notice: Callable[[tuple[Any, ...]], Awaitable[Any]] = self._send_packed
        self._class_name = target.server_class.__name__
        self._bound = bound
        self._declared = declared
        self.raises = getattr(declared, "raises", ())
        self._durable = target.server_class._durable
        self._call = target.call
        self._send = target.call_worker or BoundCall._send_for_bus
        self._has_own_timeout = target.call.timeout_s is not DEFAULT_TIMEOUT_S  # ``within(5.0)`` is another object
        self._hidden_name = HANDLER_PREFIX + target.name
        self._direct_name = DIRECT_PREFIX + target.name

    @property
    def dest(self) -> Any:
        return self._call.dest

    @property
    def own_timeout_s(self) -> float:
        """The timeout that the handler has from ``within``, or infinity."""
        return (self._has_own_timeout and self._call.timeout_s) or inf

    def attach(self, scheduler: Scheduler, registering_pid: Pid | None, *, is_for_messages: bool) -> None:
        """Find the pid of ``self``, and choose how to send. Raises ConfigError if ``self`` is not on this node.

        ``is_for_messages`` is False for ``watch_programs`` and ``on_lagged``, whose crashes count as those of any call.
        """
        call = self._call
        dest = call.dest if self.owner is None else self._pid_of_owner(scheduler, registering_pid)
        timeout_s = call.timeout_s if self._has_own_timeout else None
        self._call = call._with(dest, call.name, timeout_s, call.once_key)
        self._hidden_call = call._with(dest, self._hidden_name, timeout_s, call.once_key)
        self._stored_call = self._hidden_call.within(None)  # the consumer keeps the time
        self._plain_call = self._call if self.kind == "call" else self._hidden_call
        self._direct_call = self._plain_call
        if is_for_messages and self.kind == "call" and call.once_key is None:
            self._direct_call = call._with(dest, self._direct_name, timeout_s, None)
        self.has_wrong_node = _is_of_bus(scheduler) and not isinstance(dest, Pid | tuple)
        self._is_local = type(dest) is str or (type(dest) is Pid and dest.node == scheduler.node)
        if self._is_local and self._durable is None and not scheduler.copy_messages:  # nothing will encode a Message
            is_direct = self._direct_call is not self._plain_call
            self.send_notice = self._call._send_directly if is_direct else self._plain_call._send_for_bus
        if self.kind == "stream" and self.owner is not None:
            self._bound = self._bound._with_opener(self._call)
        elif self.kind == "stream" and not self._has_own_timeout:  # the stream ends when its reader gives up
            self._bound = self._bound.within(None)

    def _pid_of_owner(self, scheduler: Scheduler, registering_pid: Pid | None) -> Pid:
        if registering_pid is not None and scheduler.server_of(registering_pid) is self.owner:
            return registering_pid
        for pid in scheduler.pids():  # a task or thread of the server registers the method
            if scheduler.server_of(pid) is self.owner:
                return pid
        problem = f"{self.name} cannot be a handler, because its server does not run on the node of this Bus"
        raise ConfigError(f"{problem}. {OWN_NODE.format(scheduler.node)}" if _is_of_bus(scheduler) else problem)

    def accepts(self, arguments_count: int) -> bool:
        return _accepts(self._declared, arguments_count)

    def lend_annotations(self, function: Any) -> None:
        """Let a service decode the arguments of ``function`` as those of the method."""
        lent = _signature_without_self(self._declared)
        if self.is_worker and self.kind == "call":  # 0.7 passed these arguments on unchecked, as a direct call does
            lent = lent.replace(parameters=[each.replace(annotation=each.empty) for each in lent.parameters.values()])
        function.__signature__ = lent
        function.__wrapped__ = self._declared.function

    def is_running_process(self) -> bool:
        """In any thread: return whether the caller is the server, which must not wait for its own mailbox."""
        try:
            return self.is_process(current_pid())
        except UsageError:  # the caller is no process
            return False

    def is_process(self, pid: Pid) -> bool:
        """Return whether a process of the caller's node is the server."""
        if not self.is_worker:
            try:
                return bool(_local_pid(self.dest) == pid)
            except UsageError:  # the registry of the name is not running
                return False
        state = getattr(current_scheduler().server_of(pid), "_saved", None)
        return state is not None and tuple(state.store_key) == (self.dest.scope, self.dest.key)

    # --- calls

    def _send_packed(self, arguments: tuple[Any, ...]) -> Awaitable[Any]:
        if type(arguments[0]) is Message:
            return self._send(self._hidden_call, (packed_message(arguments[0]),))
        if type(arguments[0]) is Lagged:
            return self._send(self._hidden_call, (packed_gap(arguments[0]),))
        return self._send(self._plain_call, arguments)

    def chained(self) -> tuple[BoundCall[..., Any], bool] | None:
        """Return the arguments of a RequestChain. A worker has none, because a call may first have to start it."""
        return None if self.is_worker else (self._direct_call, self._has_own_timeout)

    async def answer(self, request: QueuedRequest, arguments: tuple[Any, ...], keywords: dict[str, Any] | None) -> Any:
        """Call the method for a service's request, within the time that the request has left."""
        call = self._direct_call if self._has_own_timeout else self._direct_call.within(request.time_left_s)
        try:
            sent = self._send(call, arguments, keywords=keywords)
        except CALL_ERRORS as error:
            raise self.explained(error, None)  # noqa: B904 - the result has its cause
        return await self.reply_of(request, sent)

    async def reply_of(self, request: QueuedRequest, sent: Any) -> Any:
        try:
            return await sent
        except Exception as error:
            self._raise_if_refusal(error)
            if type(error) is CallTimeout and not self._has_own_timeout and error.timeout_s == request.time_left_s:
                raise RequestExpired from error
            raise self.explained(error, sent)  # noqa: B904 - the result has its cause

    async def items(self, /, *arguments: Any, **keywords: Any) -> AsyncIterator[Any]:
        """Yield the items of a ``@stream`` method."""
        async with aclosing(self._bound(*arguments, **keywords)) as items:
            try:
                async for item in items:
                    yield item
                    for arrived in items._take_arrived():
                        yield arrived
            except Exception as error:
                self._raise_if_refusal(error)
                raise

    def _raise_if_refusal(self, error: Exception) -> None:
        """A server passes on the program's own error only if its method has declared that, or has raised a Refusal."""
        is_foreign = isinstance(error, CallRefused) or not isinstance(error, CALL_ERRORS)
        if is_foreign and not isinstance(error, self.raises):
            raise Refusal(error) from None

    async def consume(self, message: Message[Any], scope: str, queue: str, timed: TimedCall | None) -> None:
        """Return when the method has handled a stored message, and a durable server has committed the change."""
        call = self._stored_call
        if self._durable is not None and call.once_key is None and not call.read_only:
            call = call.once(_idempotency_key(scope, queue, message))
        send: Callable[..., Any] = self._send
        arguments = (packed_stored_message(message, None if timed is None else timed.ticket),)
        sent = None
        try:
            if timed is None:
                sent = send(call, arguments)
            elif self.is_worker:
                sent = send(call, arguments, timed)
            else:
                sent = send(call, arguments)
                timed.on_sent(sent)
            await sent
        except CALL_ERRORS as error:
            raise self._uncounted(error) or self.explained(error, sent)  # noqa: B904 - the result has its cause

    async def withdraw(self, timed: TimedCall) -> StartedCall | None:
        """As ``withdraw_call``, on the server's node. A call that has not been sent yet is for the caller to cancel."""
        if not all(map(_is_stop, timed.interruptions)):
            return StartedCall()
        if timed.sent is None:
            return None
        place = timed.sent.destination()
        own_node = current_scheduler().node
        server, node = place if type(place) is tuple else (place, place.node if type(place) is Pid else own_node)
        if server is None:
            return StartedCall()
        try:
            if node == own_node:
                answer = await withdraw_call(server, timed.ticket)
            else:
                answer = await erpc.call(node, withdraw_call, server, timed.ticket, timeout_s=WITHDRAWAL_S_MAX)
        except ClusterError:  # that node does not answer
            return StartedCall()
        return None if answer is None else StartedCall(*answer)

    # --- errors

    def _uncounted(self, error: Exception) -> Exception | None:
        """Return the exception for a call of ``consume`` that was stopped, withdrawn or undone for lack of room."""
        if isinstance(error, CallWithdrawn):
            return HandlerNotStarted(f"{self.name} has not started, because {error}")
        reason = error.reason if isinstance(error, ServerExited) else None
        if isinstance(reason, Crashed) and reason.kind == REFUSAL_LABELS[NoRoom]:  # the restart undoes its change
            return NoRoom(reason.text)
        return HandlerStopped(f"its server was stopped during {self.name}") if _is_stop(error) else None

    def explained(self, error: Exception, sent: object) -> Exception:
        """Return the exception to raise for the error of a call. ``sent`` is None if the sending itself has failed."""
        cause = error.__cause__ if isinstance(error, CallNotSent) else error
        explained: Exception
        if type(sent) is Call and sent.is_refused:
            return error
        if self._has_not_started(error, sent):
            explained = HandlerNotStarted(f"{self.name} could not be called: {cause}{self._advice(cause)}")
        elif isinstance(error, ServerExited) and not is_expected(error.reason):
            is_worker = self.is_worker or (self._durable is not None and self._durable.has_workers())
            text = f"the server has crashed during {self.name}: {error} {USE_RAISES}"
            explained = ServerFailure(text, 0.0 if is_worker or is_crash_by_message(error.reason) else CRASH_PAUSE_S)
        elif isinstance(error, ServerExited | NoConnectionError | CallTimeout):
            explained = ServerFailure(f"{self.name} has not replied: {error}")
        else:
            return error
        explained.__cause__ = cause
        return explained

    def _has_not_started(self, error: Exception, sent: object) -> bool:
        """A method may pass on the error of a call that it has made itself, so the class of the error is not enough."""
        if sent is None:
            return isinstance(error, NOT_SENT)
        if isinstance(error, CallNotSent | Overloaded):
            return True
        if isinstance(error, NoProcessError):
            return type(sent) is Call and error.dest in (self.dest, sent.destination())
        if isinstance(error, NoSuchMethod):  # during a deploy, the server's node may still run another version
            return error.method in (self._call.name, self._hidden_name, self._direct_name)
        if isinstance(error, StartFailed) and self._is_local:  # only then is a refusal of the method marked as such
            return bool(error.server == self._class_name)  # the call has waited in the mailbox during a failed ``init``
        return isinstance(error, NOT_TAKEN) and not isinstance(error, self.raises)

    def _advice(self, cause: object) -> str:
        scheduler = current_scheduler()
        if self.has_wrong_node or (_is_of_bus(scheduler) and isinstance(cause, NoConnectionError)):
            return f". {OWN_NODE.format(scheduler.node)}"
        if isinstance(cause, NoSuchMethod):
            return ". The server's program must have this method"
        return ""


# Each restart of a server registers the same methods again. The key of these caches is the method's descriptor, because
# the function may be a decorator's object that cannot be hashed.


@lru_cache(CACHED_METHODS_MAX)
def _as_call(declared: Any) -> CallMethod[..., Any]:
    return CallMethod(declared.function)


@lru_cache(CACHED_METHODS_MAX)
def _signature_without_self(declared: Any) -> inspect.Signature:
    whole = signature(declared.function)
    parameters = list(whole.parameters.values())
    has_self = bool(parameters) and parameters[0].kind is not inspect.Parameter.VAR_POSITIONAL
    return whole.replace(parameters=parameters[has_self:])


@lru_cache(CACHED_METHODS_MAX)
def _accepts(declared: Any, arguments_count: int) -> bool:
    try:
        signature(declared.function, follow_wrapped=False).bind(None, *range(arguments_count))
    except TypeError:
        return False
    return True


def _is_stop(error: Exception) -> bool:
    return isinstance(error, ServerExited) and (error.reason in STOPS or isinstance(error.reason, NameConflict))


def _is_of_bus(scheduler: Scheduler) -> bool:
    return bool(getattr(scheduler.owner, "is_of_bus", False))


def _local_pid(dest: Any) -> Any:
    scheduler = current_scheduler()
    if type(dest) is tuple:
        return scheduler.whereis(dest[0]) if dest[1] == scheduler.node else None
    if isinstance(dest, str):
        return scheduler.whereis(dest)
    return dest.whereis() if hasattr(dest, "whereis") else dest


def _idempotency_key(scope: str, queue: str, message: Message[Any]) -> str:
    """The result is a stored format. The time distinguishes a later message that reuses an expired id."""
    identity = json.dumps([scope, queue, message.topic, message.id, round((message.time_s or 0) * 1000)])
    return STORED_KEY + hashlib.sha256(identity.encode()).hexdigest()[:32]
