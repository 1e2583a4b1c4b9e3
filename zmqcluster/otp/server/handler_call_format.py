"""``HandlerCall``: the record of a call that a Bus makes to a server's method, and the form in which the call travels.

Neither a ``Message`` nor a ``Lagged`` can be encoded, so each travels as a tuple of its attributes. Only this module
knows the positions in these tuples. handler_calls.py describes the calls themselves.
"""

from typing import Any, NamedTuple

from zmqcluster.bus.message import HANDLED_MESSAGE, Message
from zmqcluster.core import HANDLER_PREFIX, Call, Gap
from zmqcluster.runtime.subscribers import Lagged, lagged_of

type Ticket = tuple[float, str, int, int]  # the timeout in seconds; the holder, token and number of the lease


class HandlerCall(NamedTuple):
    """A call that ``on``, ``serve`` or ``consume`` has sent.

    Attributes:
        message: The publication or stored message. Only a stored message has an ``id``. None for a request.
        ticket: Identifies the call of a consumer with ``timeout_s``: see handler_calls.py.
    """

    method: str
    message: Message[Any] | None
    ticket: Ticket | None = None


def handler_call_of(call: object) -> HandlerCall | None:
    """Return None for anything else in a mailbox, including the calls of ``on_lagged`` and ``watch_programs``."""
    if not isinstance(call, Call) or call.method is None or type(call.request) is not tuple:
        return None
    name, arguments = call.method, call.request
    if call._was_direct:
        return HandlerCall(name, arguments[0] if arguments and isinstance(arguments[0], Message) else None)
    if name == "@once":
        name, arguments = arguments[0], arguments[2:]
    if not (name.startswith(HANDLER_PREFIX) and arguments):
        return None
    message, ticket = unpacked(arguments[0])
    return HandlerCall(name.removeprefix(HANDLER_PREFIX), message, ticket) if isinstance(message, Message) else None


def packed_message(message: Message[Any]) -> tuple[Any, ...]:
    return (
        "message",
        message.topic,
        message.value,
        message.publisher,
        message.retained,
        message.number,
        message.time_s,
        message.headers,
        message.id,
        message.tries,
    )


def packed_stored_message(message: Message[Any], ticket: Ticket | None) -> tuple[Any, ...]:
    return (*packed_message(message), ticket, message._queue)


def packed_gap(gap: Lagged) -> tuple[Any, ...]:
    return ("gap", gap.scope, gap.topic, gap.count, gap.cause, gap.publisher)


def unpacked(argument: Any) -> tuple[Any, Ticket | None]:
    """Return the first argument of a hidden call as the method takes it, and the ticket of the call."""
    match argument:
        case ("message", topic, value, publisher, retained, number, time_s, headers, message_id, tries, *stored):
            message = Message(topic, value, publisher, retained)
            message._set_stamps(number, time_s, headers, message_id, tries, stored[1] if len(stored) > 1 else "")
            return message, stored[0] if stored else None
        case ("gap", scope, topic, count, cause, publisher, *_):
            return lagged_of("pubsub", scope, topic, Gap(count, cause, publisher)), None
    return argument, None


def note_handled(argument: object) -> None:
    """Tell ``enqueue`` which stored message an async method handles. Call it in the coroutine, which has a context."""
    if isinstance(argument, Message) and argument.id:
        HANDLED_MESSAGE.set((argument, {}))
