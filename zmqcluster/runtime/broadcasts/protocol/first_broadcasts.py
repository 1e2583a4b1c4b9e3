# cython: language_level=3, annotation_typing=False
"""The first broadcasts of a node, which it keeps for the peers that it has yet to meet.

A program usually broadcasts before its first connection is up. So that it need not wait, a starting node keeps each
broadcast as it was encoded, and sends it at the start of each first session.

Invariant: what is kept of a scope has no gap. Once a broadcast cannot be kept, its scope is *incomplete*, and no later
broadcast of that scope is kept.

Compiled as a part of the path of a published message: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

__all__ = ["FirstBroadcasts", "KeptBroadcast"]

SCOPE_BYTES_MAX = 4 * 1024 * 1024
BYTES_MAX = 2 * SCOPE_BYTES_MAX  # of all scopes, so that a flood in one leaves room for the others
ENTRY_BYTES = 200  # the memory of a kept broadcast, without its content


class KeptBroadcast(NamedTuple):
    number: int  # gives its place among the direct messages that wait for a session
    time_s: float
    sender: int
    scope: str
    key: object
    content: bytes  # its head and its payload
    head_bytes: int
    only_to: str | None  # the node of a direct broadcast


# Most are never needed, and a plain tuple costs a fraction of the time, also that of the garbage collector.
Fields = tuple[int, float, int, str, object, bytes, int, str | None]


class FirstBroadcasts:
    """The kept broadcasts of one node, from its start until ``close``."""

    def __init__(self) -> None:
        self.is_open = True
        self.incomplete_scopes: set[str] = set()
        self._kept: list[Fields] = []
        self._bytes_by_scope: dict[str, int] = {}
        self._size_bytes = 0
        self._is_assigned: dict[tuple[int, str], bool] = {}  # by number, and by queue that was known at the time

    def keep(self, broadcast: Fields) -> None:
        """Keep a broadcast of a scope that is complete, if there is room."""
        _, _, _, scope, _, content, _, _ = broadcast
        size_bytes = ENTRY_BYTES + len(content)
        scope_bytes = self._bytes_by_scope.get(scope, 0) + size_bytes
        if scope_bytes > SCOPE_BYTES_MAX or self._size_bytes + size_bytes > BYTES_MAX:
            self.incomplete_scopes.add(scope)
            return
        self._kept.append(broadcast)
        self._bytes_by_scope[scope] = scope_bytes
        self._size_bytes += size_bytes

    def is_complete(self, scope: str) -> bool:
        """Return whether all broadcasts that this node has made in ``scope`` are kept."""
        return self.is_open and scope not in self.incomplete_scopes

    def meant_for(self, node: str) -> list[KeptBroadcast]:
        return [each for each in map(KeptBroadcast._make, self._kept) if each.only_to in (None, node)]

    def has_any(self, scope: str) -> bool:
        return self.is_open and scope in self._bytes_by_scope

    def meant_for_all(self) -> list[KeptBroadcast]:
        return [each for each in map(KeptBroadcast._make, self._kept) if each.only_to is None]

    def note_queues(self, number: int, queues: Iterable[str], *, is_assigned: bool) -> None:
        for queue in queues:
            self._is_assigned[number, queue] = is_assigned

    def claim(self, number: int, queue: str, *, had_member: bool) -> bool:
        """Return whether a kept broadcast is due to a queue. That is true at most once."""
        if self._is_assigned.get((number, queue), not had_member):
            return False
        self._is_assigned[number, queue] = True
        return True

    def close(self) -> None:
        self.is_open = False
        self._kept.clear()
        self._is_assigned.clear()
