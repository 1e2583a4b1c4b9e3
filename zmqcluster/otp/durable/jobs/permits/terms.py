"""The terms of a permit, and the messages between job and limit. Letters and calls carry them as plain tuples."""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from zmqcluster.errors import ConfigError
from zmqcluster.stores.store import Key

__all__ = ["GRANT", "KIND_PREFIX", "HasTerms", "Pace", "Request", "Terms", "key_of_limit", "terms_of"]

KIND_PREFIX = "zmqcluster.limit:"
GRANT = "@job grant"  # the call with which a limit delivers a grant


class Terms(NamedTuple):
    """What ``limit(group=..., priority=..., cost=...)`` returns."""

    limit: str
    group: str = ""
    priority: int = 0
    cost: float = 1


class HasTerms:
    """Base class of ``Limit``."""

    name: str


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


def terms_of(limit: object) -> Terms:
    """Return the terms of the argument ``limit=``. Raises ConfigError."""
    if isinstance(limit, HasTerms):
        return Terms(limit.name)
    if not isinstance(limit, Terms):
        raise ConfigError(f"limit= is a zc.Limit, or the result of calling one with group=..., not {limit!r:.80}")
    return limit
