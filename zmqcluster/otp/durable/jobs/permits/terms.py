"""The messages between job and limit. Letters and calls carry them as plain tuples."""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from zmqcluster.stores.store import Key

__all__ = ["GRANT", "KIND_PREFIX", "Pace", "Request", "key_of_limit"]

KIND_PREFIX = "zmqcluster.limit:"
GRANT = "@job grant"  # the call with which a limit delivers a grant


class Request(NamedTuple):
    """A job's request for a permit.

    ``ticket`` is unique, and sorts by the time of arrival. ``number`` grows when the holder of a permit needs another
    grant for it, because its try was lost.
    """

    ticket: str
    number: int
    kind: str
    key: str
    job_id: str
    step: str
    group: str
    priority: int
    cost: float

    @property
    def worker(self) -> Key:
        return Key(self.kind, self.key)


class Pace(NamedTuple):
    """The share of a rate's period that a grant takes, and how far grants may be ahead of an even pace."""

    interval_ms: float = 0.0
    burst_ms: float = 0.0


@lru_cache(maxsize=1024)
def key_of_limit(name: str) -> Key:
    """Workers are placed by their keys, so with one key all limits would run on one node."""
    return Key(KIND_PREFIX + name, name)
