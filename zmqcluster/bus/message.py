"""``Message``: what a subscription of a Bus yields."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, TypeVar

__all__ = ["Message"]

T = TypeVar("T")


@dataclass(slots=True)
class Message(Generic[T]):
    """One published value, as a subscription of a ``Bus`` yields it.

    Attributes:
        topic: the topic to which it was published, without wildcards.
        value: this subscription's own copy of the value.
        publisher: the name of the publisher's node, or of a member of the queue that has passed it on when it left.
        retained: it was published earlier with ``retain=True``, and is the topic's current value.
    """

    topic: str
    value: T
    publisher: str = ""
    retained: bool = False
