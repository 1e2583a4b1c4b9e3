"""``Message``: what a subscription of a Bus yields."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Generic, Self, TypeVar

__all__ = ["Message"]

T = TypeVar("T")


class Stamped:
    """The attributes of a ``Message`` that are no fields, so that they change neither its construction nor equality."""

    __slots__ = ("_headers", "_id", "_tries", "number", "time_s")

    number: int | None
    time_s: float | None
    _headers: dict[str, str]  # unset until it is needed, so a message without headers pays nothing
    _id: str
    _tries: int

    def __new__(cls, *_: Any, **__: Any) -> Self:
        message = super().__new__(cls)
        for name in ("number", "time_s"):  # a subclass may have its own attribute of that name
            vars(Stamped)[name].__set__(message, None)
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
        return getattr(self, "_id", "")

    @id.setter
    def id(self, text: str) -> None:
        self._id = text

    @property
    def tries(self) -> int:
        return getattr(self, "_tries", 1)

    @tries.setter
    def tries(self, count: int) -> None:
        self._tries = count

    def _set_stored(self, message_id: str, tries: int, time_s: float, headers: dict[str, str]) -> None:
        self._id = message_id
        self._tries = tries
        self.time_s = time_s
        self._headers = headers


@dataclass(slots=True)
class Message(Stamped, Generic[T]):
    """One published value, as a subscription of a ``Bus`` yields it.

    Attributes:
        topic: the topic to which it was published, without wildcards.
        value: this subscription's own copy of the value.
        publisher: the name of the publisher's node, or of a member of the queue that has passed it on when it left.
        retained: it was published earlier with ``retain=True``, and is the topic's current value.
        number: it rises with each message of that publisher, also across its restarts, and may skip.
        time_s: the publisher's ``time.time()`` at ``publish``. It is None, and so is ``number``, for a broadcast of a
            PubSub, and for a message that a member of a queue has passed on.
        headers: this subscription's own copy of the headers that it was published with; empty without any.
        id: in the function of ``consume``, what ``enqueue`` has returned; elsewhere it is empty. There ``time_s`` is
            that of the commit by the store's clock, and ``number`` is None.
        tries: in the function of ``consume``, the number of this try, from 1.
    """

    topic: str
    value: T
    publisher: str = ""
    retained: bool = False
