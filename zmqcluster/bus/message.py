"""``Message``: what a subscription of a Bus yields. ``ServiceReply``: what ``request_all`` returns."""

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Generic, Self, TypeVar

from zmqcluster.core import with_quick_destructor
from zmqcluster.support.frozen import frozen

T = TypeVar("T")

# By scope and topic, the encoded value that an attempt has enqueued with the id of its message; None if it had several.
type Results = dict[tuple[str, str], bytes | None]

# In a handler of a stored queue, and in the tasks that it starts: see stored_queues/message_ids.py.
HANDLED_MESSAGE: ContextVar[tuple[Message[Any], Results] | None] = ContextVar("zmqcluster.handled", default=None)

NOT_STORED = ("", 1, "")


class Stamped:
    """The attributes of a ``Message`` that are no fields, so that they change neither its construction nor equality."""

    __slots__ = ("_headers", "_stored", "number", "time_s")

    number: int | None
    time_s: float | None
    _headers: dict[str, str]  # unset until it is needed, so a message without headers pays nothing
    _stored: tuple[str, int, str]  # its id, its tries and the name of its stored queue

    def __new__(cls, *_: Any, **__: Any) -> Self:
        message = super().__new__(cls)
        _set_number(message, None)
        _set_time_s(message, None)
        return message

    @property
    def headers(self) -> dict[str, str]:
        if not hasattr(self, "_headers"):
            self._headers = {}
        return self._headers

    @headers.setter
    def headers(self, headers: dict[str, str]) -> None:
        self._headers = headers

    @property
    def id(self) -> str:
        return getattr(self, "_stored", NOT_STORED)[0]

    @id.setter
    def id(self, text: str) -> None:
        self._stored = (text, self.tries, self._queue)

    @property
    def tries(self) -> int:
        return getattr(self, "_stored", NOT_STORED)[1]

    @tries.setter
    def tries(self, count: int) -> None:
        self._stored = (self.id, count, self._queue)

    @property
    def _queue(self) -> str:
        return getattr(self, "_stored", NOT_STORED)[2]

    def _set_stamps(self, number: int | None, time_s: float | None, headers: dict[str, str], *stored: Any) -> None:
        """Restore the attributes of a stored or sent message. ``stored`` is its id, its tries and its queue."""
        self.number = number
        self.time_s = time_s
        self._headers = headers
        self._stored = stored


# They write to the slots, even if a subclass has its own attribute of that name.
_set_number = vars(Stamped)["number"].__set__
_set_time_s = vars(Stamped)["time_s"].__set__


@with_quick_destructor
@dataclass(slots=True)
class Message(Stamped, Generic[T]):
    """A message that a subscription yields or a handler receives. In ``Message[T]``, ``T`` is the type of the value.

    Attributes:
        topic: The topic to which the message was published, never a pattern.
        value: The payload. Each subscription gets its own copy.
        publisher: The name of the publisher's node. If a consumer handed the message over when it left its queue group,
            this is the name of that consumer's node.
        retained: True if this is the topic's current value, published earlier with ``retain=True``.
        number: A sequence number that increases with each message of the publisher, also across restarts, and may skip
            values. None in a stored queue, and whenever ``time_s`` is None.
        time_s: When the message was published, as the publisher's ``time.time()``. In a stored queue, the commit time
            by the store's clock. None for a ``PubSub`` broadcast, and for a message that was handed over in a queue
            group.
        headers: The headers as a dict of strings, empty if there are none. Each subscription gets its own copy.
        id: In a stored queue, the id that ``enqueue`` returned. Otherwise an empty string.
        tries: In a stored queue, the number of the current attempt, starting at 1. Otherwise 1.
    """

    topic: str
    value: T
    publisher: str = ""
    retained: bool = False


@frozen
class ServiceReply:
    """The outcome of ``request_all`` at one instance of a service.

    Attributes:
        program: The name of the program that runs the instance, as in ``Bus.subscribers``.
        value: The result of the service's function, or None if the request has failed.
        error: The exception that ``request`` would have raised, or None if the request has succeeded.
    """

    program: str
    value: Any
    error: Exception | None
