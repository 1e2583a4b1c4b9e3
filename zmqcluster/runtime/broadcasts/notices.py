"""Notices about broadcasts. Each is the head of a BROADCAST envelope that has no payload.

The head of a broadcast itself is the tuple (name of the scope, key, skipped pid or None).
"""

from __future__ import annotations

from dataclasses import dataclass

from zmqcluster.core import message
from zmqcluster.protocol.replication.keys import Key

__all__ = ["Dropped", "Listening", "Total"]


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
    """Begins a session after a lost one. The receiver has missed broadcasts, unless it has counted as many.

    A client also begins a first session with it, and then gives an ``uptime_ms``: a node that has run for less has only
    just joined, and reports no gap.
    """

    scope: str
    count: int
    uptime_ms: int
