"""The server's side of a method that is a handler of a Bus. The Bus's side is in bus/handlers/server_method.py.

The Bus sends *hidden calls*, whose names begin with ``HANDLER_PREFIX``. By that name the server knows who has called. A
hidden call fails with NoProcessError if the server exits before the method has started. There are two kinds:

- The *direct* call of a ``@call`` is the method itself. It takes a request, or a ``Message`` from the same node.
  On its arrival, the core replaces the prefix by the flag ``_was_direct``, so the server sees an ordinary call.
- The other call exists for every ``@call`` and ``@cast``. It also takes a ``Message`` or a ``Lagged`` in the form of
  handler_call_format.py. It replies None, so that the Bus knows when to send the next message.
"""

import traceback
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from types import CoroutineType
from typing import Any, NamedTuple

from zmqcluster.core import HANDLER_PREFIX, BoundCall, Call, Continue, NoReply, Reply, ServerAction, Stop, caller
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ProcessExit, Refusal, ServerExited
from zmqcluster.exits import Shutdown
from zmqcluster.otp.server.handler_call_format import Ticket, note_handled, unpacked
from zmqcluster.otp.server.timed_calls import begin_timed_call

OWNS_HANDLERS = "bus.owned_handlers"  # a server has this ``at_end`` key while it owns a registration
STORED_KEY = "@stored "  # begins the idempotency key of a stored message
TRACE_ATTRIBUTE = "_zmqcluster_trace"  # of a declared exception: see ``attach_traceback``

Functions = Mapping[str, Callable[..., Any]]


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
    """The progress of a call for a consumer with ``timeout_s``: see timed_calls.py.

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
