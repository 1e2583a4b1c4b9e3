"""Notices about broadcasts. Each is the head of a BROADCAST envelope that has no payload.

The head of a broadcast itself is the tuple (name of the scope, key, skipped pid or None).
A node without the capability ``greets``, such as one of 0.4, reads only ``Listening``, ``Dropped`` and ``Total``.
"""

from __future__ import annotations

from dataclasses import dataclass

from zmqcluster.core import message
from zmqcluster.protocol.replication.keys import Key

__all__ = ["FIRST_USE", "Departed", "Dropped", "Greeting", "Listening", "Notice", "Total"]

FIRST_USE = 2**62  # the ``uptime_ms`` of a Total that only names its scope: no node has run that long


@message(tag="broadcast.listening")
@dataclass(frozen=True, slots=True)
class Listening:
    """The sender has a receiver for broadcasts. Repeated while they arrive. A hidden node asks for them with it."""


@message(tag="broadcast.dropped")
@dataclass(frozen=True, slots=True)
class Dropped:
    """The sender has dropped ``count`` broadcasts at this place. The ``key`` None stands for any in the scope."""

    scope: str
    key: Key | None
    count: int


@message(tag="broadcast.total")
@dataclass(frozen=True, slots=True)
class Total:
    """The sender publishes in ``scope``. The receiver has missed broadcasts, unless it has counted as many.

    It is sent at the start of each session, and at the first use of a scope. A node that has run for less than
    ``uptime_ms`` reports no gap.
    """

    scope: str
    count: int
    uptime_ms: int


@message(tag="broadcast.greeting")
@dataclass(frozen=True, slots=True)
class Greeting:
    """The first envelope of a session. The sender has run for ``uptime_ms``."""

    uptime_ms: int


@message(tag="broadcast.departed")
@dataclass(frozen=True, slots=True)
class Departed:
    """A third node that published in ``scopes`` is gone. Unless that ``is_final``, it may only be cut off."""

    node: str
    incarnation: int
    scopes: tuple[str, ...]
    started_ago_ms: int
    ended_ago_ms: int
    is_final: bool


Notice = Listening | Dropped | Total | Greeting | Departed
