"""The requests that wait for a limit, in three Tables.

    waiting    group, priority, ticket -> Request
    ready      priority, group                        the groups that may have a request to grant
    arrivals   ticket                                 for the oldest wait

Within a priority a cursor goes round the groups. They are ordered by a hash, so that new groups with ever higher names
cannot keep it from coming round. ``ready`` may have too many entries, which ``peek`` corrects. So no write needs a
read, and a full group is passed over once, however many requests it has.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from hashlib import blake2b
from typing import Any

from zmqcluster.cluster.limits.cached_table import CachedTable, key_after
from zmqcluster.otp.durable.jobs.permits.node_limits import time_of_ticket
from zmqcluster.otp.durable.jobs.permits.terms import Request
from zmqcluster.otp.durable.rows.table import Table

__all__ = ["PRIORITY_MAX", "Backlog", "request_of"]

PRIORITY_MAX = 1_000_000
RANK_LENGTH = 6
PREFETCHED_GROUPS = 64
CURSORS_MAX = 256  # priorities that remember whose turn it is


def request_of(fields: Any) -> Request:
    return Request(*fields[: len(Request._fields)])


class Backlog:
    """``cursors`` is saved: by priority, the group that had the last turn."""

    def __init__(
        self, waiting: Table[str, Any], ready: Table[str, Any], arrivals: Table[str, Any], cursors: dict[str, str]
    ) -> None:
        self._waiting, self._ready, self._arrivals = map(CachedTable, (waiting, ready, arrivals))
        self._cursors = cursors

    def add(self, request: Request) -> None:
        self._waiting.put(_key_of(request), tuple(request))
        self._ready.put(_rank_of(request.priority) + _hash_of(request.group), True)
        self._arrivals.put(request.ticket, True)

    def reopen(self, group: str) -> None:
        """The group was full, and may not be any more."""
        self._ready.put(_rank_of(PRIORITY_MAX) + _hash_of(group), True)

    async def contains(self, request: Request) -> bool:
        return await self._waiting.first(_key_of(request)) is not None

    async def remove(self, request: Request) -> None:
        rank, group = _rank_of(request.priority), _hash_of(request.group)
        self._waiting.delete(_key_of(request))
        self._arrivals.delete(request.ticket)
        self._correct(rank, group, await self._head_of(group))

    async def take(self, request: Request) -> None:
        """Remove what ``peek`` has returned, and give the turn to the next group."""
        cursors, rank = self._cursors, _rank_of(request.priority)
        cursors.pop(rank, None)
        cursors[rank] = _hash_of(request.group)
        if len(cursors) > CURSORS_MAX:
            del cursors[next(iter(cursors))]
        await self.remove(request)

    async def peek(self, is_full: Callable[[str], bool]) -> Request | None:
        """Return the request whose turn it is."""
        while (first := await self._ready.first()) is not None:
            rank = first[0][:RANK_LENGTH]
            key, _ = await self._ready.first(rank, key_after(rank + self._cursors.get(rank, ""))) or first
            if not self._waiting.has_head(group := key[RANK_LENGTH:]):
                following = self._ready.cached_keys(key, PREFETCHED_GROUPS)
                await self._waiting.prefetch([each[RANK_LENGTH:] for each in following])
            head = await self._head_of(group)
            if not self._correct(rank, group, None if head is None or is_full(head.group) else head):
                return head
        return None

    async def oldest_ms(self) -> int | None:
        first = await self._arrivals.first()
        return None if first is None else time_of_ticket(first[0])

    async def _head_of(self, group: str) -> Request | None:
        first = await self._waiting.first(group)
        return None if first is None else request_of(first[1])

    def _correct(self, rank: str, group: str, head: Request | None) -> bool:
        """Move an entry of ``ready`` to the priority of its group's first request. Return whether it was wrong."""
        if head is not None and _rank_of(head.priority) == rank:
            return False
        self._ready.delete(rank + group)
        if head is not None:
            self._ready.put(_rank_of(head.priority) + group, True)
        return True


def _key_of(request: Request) -> str:
    return _hash_of(request.group) + _rank_of(request.priority) + request.ticket


@lru_cache(maxsize=CURSORS_MAX)
def _rank_of(priority: int) -> str:
    return f"{PRIORITY_MAX - priority:0{RANK_LENGTH}x}"


@lru_cache(maxsize=1024)
def _hash_of(group: str) -> str:
    return blake2b(group.encode(), digest_size=12).hexdigest()
