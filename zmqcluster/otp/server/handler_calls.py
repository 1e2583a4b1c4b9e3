"""The server's side of a method that is a handler of a Bus. The Bus's side is in bus/handlers/server_method.py.

The Bus sends *hidden calls*, whose names begin with ``HANDLER_PREFIX``. By that name the server knows who has called. A
hidden call fails with NoProcessError if the server exits before the method has started. There are two kinds:

- The *direct* call of a ``@call`` is the method itself. It takes a request, or a ``Message`` from the same node.
  On its arrival, the core replaces the prefix by the flag ``_was_direct``, so the server sees an ordinary call.
- The other call exists for every ``@call`` and ``@cast``. It also takes a ``Message`` or a ``Lagged`` in the form of
  handler_call_format.py. It replies None, so that the Bus knows when to send the next message.

The call for a consumer with ``timeout_s`` is a *timed call*. The consumer's side is in bus/stored_queues/attempts.py.
An ordinary timeout drops a late reply, and does not tell whether the method has started. So the call for a stored
message has no timeout, and carries a *ticket* instead. When the time is over, the consumer asks the server's node:

    the call is still in the mailbox ──> it is *withdrawn*: the server refuses it in its turn, without the method
    the method has started           ──> the answer is the time since that start, and the reply comes as usual
    it has deferred its reply        ──> likewise, but the consumer gives up, because that reply may never come

A withdrawn call stays in the mailbox, and keeps its place in the consumer, so a hung server gets no further calls.

A crash in a method that ``on``, ``serve`` or ``consume`` has called is the fault of one message, and any publisher can
send any number of them. So the restart counts towards no limit, and the log of these crashes is bounded.

A publication is *late* if the server handles it after step 1 of a graceful shutdown.
A server that moves keeps its subscriptions until its turn: see bus/handlers/handler.py. Its method may then fail
because ``main`` has closed a resource. A crash would keep ``terminate`` from getting ``Shutdown`` and the server's
state. So the subscriptions end, and the server does not crash.

A durable server still crashes, because that undoes the method's change, and its state is in the store. Any server
still crashes on a stored message, because a reply would acknowledge that message.
"""

import logging
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from math import inf
from types import CoroutineType
from typing import Any, NamedTuple

from zmqcluster import core
from zmqcluster.core import (
    HANDLER_PREFIX,
    STATE_WRITER,
    BoundCall,
    Call,
    Continue,
    NoReply,
    Reply,
    Scheduler,
    ServerAction,
    Stop,
    at_end,
    caller,
    current_scheduler,
    deferred_calls,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ProcessExit, Refusal, ServerExited, UsageError
from zmqcluster.exits import Crashed, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.native.error_copies import CallWithdrawn
from zmqcluster.otp.server.handler_call_format import Ticket, handler_call_of, note_handled, unpacked
from zmqcluster.otp.server.init_origin import record_origins
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import REPEATS_MAX, FailureLimit

log = logging.getLogger("zmqcluster.bus")

OWNS_HANDLERS = "bus.owned_handlers"  # a server has this ``at_end`` key while it owns a registration
STORED_KEY = "@stored "  # begins the idempotency key of a stored message
TRACE_ATTRIBUTE = "_zmqcluster_trace"  # an attribute of a declared exception: see ``attach_traceback``

Functions = Mapping[str, Callable[..., Any]]

# Unlike other ``at_end`` keys, this one does not keep a worker from expiring.
TIMED_CALLS_END_KEY = f"{STATE_WRITER}.timed_calls"

BY_SERVER: NodeKey[dict[Pid, TimedCalls]] = NodeKey("bus.timed_calls")

USE_RAISES = "To reject a message without a crash, declare the exception with @zc.call(raises=...)"

LOG_LIMITS: NodeKey[dict[str, FailureLimit]] = NodeKey("otp.crash_log_limits")  # by the server's class name

# A function for each Bus that has finished step 1. It ends the subscriptions of a server, and says whether it had any.
LATE_SUBSCRIPTIONS: NodeKey[list[Callable[[Pid], bool]]] = NodeKey("otp.late_subscriptions")

LATE_FAILURE = (
    "%s.%s has failed on a message to %r late in a shutdown, perhaps because main has closed a resource. The server "
    "keeps running until its turn to stop, and leaves all further publications to its next instance"
)


class MethodTarget(NamedTuple):
    """A decorated method of one server or worker, as a Bus needs to know it.

    Attributes:
        kind: The decorator: "call", "cast" or "stream".
        call: Has the destination, the timeout and the idempotency key.
        call_worker: Only for a worker. It makes a call with a tuple of arguments, and starts the worker if necessary.
            Its optional third argument is a ``TimedCall``, and ``keywords=`` takes the keyword arguments.
    """

    kind: str
    server_class: Any
    name: str
    call: BoundCall[..., Any]
    call_worker: Callable[..., Awaitable[Any]] | None = None


class TimedCall:
    """The progress of a call for a consumer with ``timeout_s``.

    Attributes:
        sent: The last call that was sent. None while a worker has to be started first.
        interruptions: The errors of the earlier calls to a worker, which may have run.
        is_over: Whether the attempt has ended for the queue, so a failed call to a worker must not be repeated.
    """

    __slots__ = ("interruptions", "is_over", "sent", "ticket")

    def __init__(self, ticket: Ticket) -> None:
        self.ticket = ticket
        self.sent: Call | None = None
        self.interruptions: list[Exception] = []
        self.is_over = False

    def on_sent(self, call: Call) -> None:
        self.sent = call

    def on_failed(self, error: Exception, *, may_have_run: bool) -> None:
        """A call to a worker has failed, and may be sent again."""
        if may_have_run and self.sent is not None:
            self.interruptions.append(error)
        self.sent = None

    def end(self) -> None:
        self.is_over = True


class CallNotSent(Exception):
    """Raised by ``MethodTarget.call_worker`` if the method certainly did not run. The cause says why."""


def unpacked_arguments(arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the method's arguments for those of its hidden call. Call it just before the method."""
    if type(arguments[0]) is not tuple:
        return arguments
    argument, ticket = unpacked(arguments[0])
    if ticket is not None:
        begin_timed_call(ticket)
    return (argument,)


def hidden_calls(calls: Functions, casts: Functions) -> dict[str, Callable[..., Any]]:
    """Return the hidden calls for the methods of a server class."""
    return {
        HANDLER_PREFIX + name: _hidden_call(function, is_cast=name in casts)
        for name, function in {**calls, **casts}.items()
        if not name.startswith("@")
    }


def _hidden_call(function: Callable[..., Any], *, is_cast: bool) -> Callable[..., Any]:
    def handle(server: Any, *arguments: Any) -> Any:
        try:
            arguments = unpacked_arguments(arguments)
            result = function(server, *arguments)
        except Refusal as refusal:
            attach_traceback(refusal)
            raise
        if result is None:
            return None
        if type(result) is CoroutineType:
            return _reply_later(result, is_cast, arguments[0])
        return _reply_for(result, is_cast)

    for name in ("__module__", "__qualname__"):  # traces show these
        setattr(handle, name, getattr(function, name, ""))
    return handle


async def _reply_later(handling: Coroutine[Any, Any, Any], is_cast: bool, argument: object) -> Any:
    note_handled(argument)
    try:
        return _reply_for(await handling, is_cast)
    except Refusal as refusal:
        attach_traceback(refusal)
        raise


def attach_traceback(refusal: Refusal) -> None:
    """Let a Bus on another node show where the method has raised. It gets the error's attributes, but no frames."""
    if refusal.is_declared and isinstance(caller().client, str):
        vars(refusal.error)[TRACE_ATTRIBUTE] = "".join(traceback.format_exception(refusal.error))


def _reply_for(result: object, is_cast: bool) -> object:
    """Drop a method's result, which nobody reads and which may not be encodable. A call may still defer its reply."""
    if isinstance(result, ServerAction):
        return with_reply(result) if is_cast or isinstance(result, Stop) else result
    is_bad_return = isinstance(result, type) and issubclass(result, ServerAction)  # the server reports this mistake
    return result if is_bad_return else None


def report_own_exit(message: object, error: BaseException) -> None:
    """Tell a Bus that its method has called ``exit(Shutdown())``, which would look like a stop by the supervisor."""
    if isinstance(error, ProcessExit) and error.reason == Shutdown() and isinstance(message, Call):
        name = message.request[0] if message.method == "@once" else message.method or ""
        if name.startswith(HANDLER_PREFIX) and not message.done():
            message.fail(ServerExited(current_pid(), Shutdown("by its own method")))


def with_reply(action: ServerAction) -> ServerAction:
    """Return the action of a cast with the reply None added."""
    if isinstance(action, Stop):
        return Stop(action.reason, reply=None)
    if isinstance(action, Continue):
        return Continue(action.value, reply=None)
    return Reply(None, timeout_s=action.timeout_s) if isinstance(action, NoReply) else action


# --- timed calls


class StartedCall(NamedTuple):
    """The fields of an answer of ``withdraw_call``. By default, nothing is known.

    Attributes:
        ran_s: The time since the server last started a timed call, which is this call or a later one.
        is_deferred: Whether the method has returned without a reply.
    """

    ran_s: float = inf
    is_deferred: bool = False


class TimedCalls:
    """What a node knows about the timed calls of one server."""

    __slots__ = ("last_start_s", "withdrawn")

    def __init__(self) -> None:
        self.last_start_s = -inf
        self.withdrawn: set[Ticket] = set()


def _timed_calls_of(scheduler: Scheduler, pid: Pid) -> TimedCalls:
    try:
        return scheduler.node_local[BY_SERVER][pid]
    except KeyError:
        by_server = scheduler.node_local.setdefault(BY_SERVER, {})
    calls = TimedCalls()
    if at_end(pid, TIMED_CALLS_END_KEY, by_server.pop):
        by_server[pid] = calls
    return calls


def begin_timed_call(ticket: Ticket) -> None:
    """In the server, before the method. Raises a Refusal if the call was withdrawn, or its consumer has stopped."""
    scheduler = current_scheduler()
    calls = _timed_calls_of(scheduler, core.self())
    if (calls.withdrawn and ticket in calls.withdrawn) or caller().done():
        calls.withdrawn.discard(ticket)
        raise Refusal(CallWithdrawn(f"its server was busy for more than {ticket[0]:g} s"))
    calls.last_start_s = scheduler.loop.time()


@remote(name="zmqcluster.bus:withdraw_call")
async def withdraw_call(server: Pid | str, ticket: Ticket) -> tuple[float, bool] | None:
    """Withdraw a call unless it has started. ``server`` is a pid, a name or the address of a worker in a shard.

    Returns:
        None if the call is withdrawn, and otherwise the fields of a ``StartedCall``.
    """
    scheduler = current_scheduler()
    pid = server if isinstance(server, Pid) else scheduler.whereis(server)
    if pid is None and scheduler.addresses is not None:
        pid = scheduler.addresses.running(server)
    if pid is None:
        return inf, False
    calls = _timed_calls_of(scheduler, pid)
    if any(_ticket_of(each) == ticket for each in scheduler.messages_at(pid)):
        calls.withdrawn.add(ticket)
        return None
    is_deferred = any(each.put_off_by is not None and _ticket_of(each) == ticket for each in deferred_calls(pid))
    return scheduler.loop.time() - calls.last_start_s, is_deferred


def _ticket_of(message: object) -> Ticket | None:
    call = handler_call_of(message)
    return None if call is None else call.ticket


def time_left_s() -> float | None:
    """Return the time until the caller of the current handler times out, in seconds. After the timeout, return 0.0.

    The result is None if there is no deadline: outside the handler of a call, for a call whose timeout is None or 0,
    and for a call from a node whose release sends no deadline. Calls that the handler makes have their own timeouts. To
    pass the deadline on, use ``server.method.within(zc.time_left_s())``.
    """
    if (left_s := core.time_left_s()) is not None:
        return left_s
    try:
        ticket = _ticket_of(caller())
    except UsageError:
        return None
    if ticket is None:
        return None
    scheduler = current_scheduler()
    return max(0.0, _timed_calls_of(scheduler, core.self()).last_start_s + ticket[0] - scheduler.loop.time())


# --- crashes that a message has caused


def blamed_on_message(server: Any, message: object, reason: Any) -> Any:
    """Return the exit reason of the running server, whose handler of ``message`` has raised an exception."""
    handled = handler_call_of(message)
    if handled is None or type(reason) is not Crashed:
        return reason
    record_origins()  # the Bus may have a node of its own
    return reason._in_bus_handler(f"{type(server).__qualname__}.{handled.method}")


def may_log_crash(server: Any, reason: Crashed) -> bool:
    """Return whether to log a crash by a message. If not, it is counted in a later line."""
    frames = traceback.walk_tb(None if reason.exception is None else reason.exception.__traceback__)
    places = [(frame.f_code.co_filename, line) for frame, line in frames]
    scheduler = current_scheduler()
    limits = scheduler.node_local.setdefault(LOG_LIMITS, {})
    name = type(server).__qualname__
    if name not in limits:
        limits[name] = FailureLimit(name, REPEATS_MAX, scheduler.loop, noun="crashes by messages")
    return limits[name].allows((reason.kind, *places[-1:]))


# --- failures on late publications


def survives_late_failure(server: Any, message: object, error: BaseException) -> bool:
    """If the running server has failed on a late publication, end its subscriptions, reply, and return True."""
    of_buses = current_scheduler().node_local.get(LATE_SUBSCRIPTIONS)
    if not of_buses or server._durable is not None or not isinstance(message, Call) or core.is_exiting():
        return False
    handled = handler_call_of(message)
    if handled is None or handled.message is None or handled.message.id or type(reason_of(error)) is not Crashed:
        return False
    had_subscriptions = [end_subscriptions(core.self()) for end_subscriptions in of_buses]
    if not any(had_subscriptions):
        return False
    log.warning(LATE_FAILURE, type(server).__qualname__, handled.method, handled.message.topic, exc_info=error)
    if not message.done():
        message.reply(None)
    return True
