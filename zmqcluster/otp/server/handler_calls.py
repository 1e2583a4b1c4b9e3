"""The server's side of a method that is a handler of a Bus. The Bus's side is in bus/handlers/server_method.py.

Every ``@call`` and ``@cast`` has a hidden call, whose name begins with ``HANDLER_PREFIX``. The hidden call:

- takes a ``Message`` or a ``Lagged`` as a tuple of its attributes, because neither can be encoded;
- replies None, also for a cast, so that the Bus knows when to send the next message;
- fails with NoProcessError if the server exits before the method has started.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from types import CoroutineType
from typing import Any, NamedTuple

from zmqcluster.bus.message import Message
from zmqcluster.core import HANDLER_PREFIX, BoundCall, Continue, Gap, NoReply, Reply, ServerAction, Stop
from zmqcluster.runtime.subscribers import Lagged, lagged_of

__all__ = [
    "OWNS_HANDLERS",
    "STORED_KEY",
    "CallNotSent",
    "MethodTarget",
    "hidden_calls",
    "packed_gap",
    "packed_message",
    "unpacked_arguments",
    "with_reply",
]

OWNS_HANDLERS = "bus.owned_handlers"  # a server has this ``at_end`` key while it owns a registration
STORED_KEY = "@stored "  # begins the idempotency key of a stored message

Functions = Mapping[str, Callable[..., Any]]


class MethodTarget(NamedTuple):
    """A decorated method of one server or worker, as a Bus needs to know it.

    Attributes:
        kind: The decorator: "call", "cast" or "stream".
        call: Has the destination, the timeout and the idempotency key.
        call_worker: Only for a worker. It makes a call with a tuple of arguments, and starts the worker if necessary.
    """

    kind: str
    server_class: Any
    name: str
    call: BoundCall[..., Any]
    call_worker: Callable[[BoundCall[..., Any], tuple[Any, ...]], Awaitable[Any]] | None = None


class CallNotSent(Exception):
    """Raised by ``MethodTarget.call_worker`` if the method certainly did not run. The cause says why."""


def packed_message(message: Message[Any]) -> tuple[Any, ...]:
    fields = (message.topic, message.value, message.publisher, message.retained)
    return ("message", *fields, message.number, message.time_s, message.headers, message.id, message.tries)


def packed_gap(gap: Lagged) -> tuple[Any, ...]:
    return ("gap", gap.scope, gap.topic, gap.count, gap.cause, gap.publisher)


def unpacked_arguments(arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the method's arguments for those of its hidden call."""
    packed = arguments[0]
    if type(packed) is not tuple:
        return arguments
    if packed[0] == "gap":
        return (lagged_of("pubsub", packed[1], packed[2], Gap(*packed[3:6])),)
    message = Message(*packed[1:5])
    message._set_stamps(*packed[5:10])
    return (message,)


def hidden_calls(calls: Functions, casts: Functions) -> dict[str, Callable[..., Any]]:
    """Return the hidden calls for the methods of a server class."""
    return {
        HANDLER_PREFIX + name: _hidden_call(function, is_cast=name in casts)
        for name, function in {**calls, **casts}.items()
        if not name.startswith("@")
    }


def _hidden_call(function: Callable[..., Any], *, is_cast: bool) -> Callable[..., Any]:
    def handle(server: Any, *arguments: Any) -> Any:
        result = function(server, *unpacked_arguments(arguments))
        if result is None:
            return None
        return _reply_later(result, is_cast) if type(result) is CoroutineType else _reply_for(result, is_cast)

    for name in ("__module__", "__qualname__"):  # traces show these
        setattr(handle, name, getattr(function, name, ""))
    return handle


async def _reply_later(handling: Coroutine[Any, Any, Any], is_cast: bool) -> Any:
    return _reply_for(await handling, is_cast)


def _reply_for(result: object, is_cast: bool) -> object:
    """Drop a method's result, which nobody reads and which may not be encodable. A call may still defer its reply."""
    if isinstance(result, ServerAction):
        return with_reply(result) if is_cast or isinstance(result, Stop) else result
    is_bad_return = isinstance(result, type) and issubclass(result, ServerAction)  # the server reports this mistake
    return result if is_bad_return else None


def with_reply(action: ServerAction) -> ServerAction:
    """Return the action of a cast with the reply None added."""
    if isinstance(action, Stop):
        return Stop(action.reason, reply=None)
    if isinstance(action, Continue):
        return Continue(action.value, reply=None)
    return Reply(None, timeout_s=action.timeout_s) if isinstance(action, NoReply) else action
