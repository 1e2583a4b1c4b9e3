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
    """The sender has a receiver for broadcasts. Sent once in a session: at the first delivery, or by a hidden node."""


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
    """Begins a session after a lost one. The receiver has missed broadcasts, unless it has counted as many."""

    scope: str
    count: int
