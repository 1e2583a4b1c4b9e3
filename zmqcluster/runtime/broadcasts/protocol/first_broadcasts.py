"""The first broadcasts of a node, which it keeps for the peers that it has yet to meet.

A program usually broadcasts before its first connection is up. So that it need not wait, the histories of a starting
node keep each broadcast as it was encoded: see native/bus/history.pxi. It sends them when a first session begins.

Invariant: what is kept of a scope has no gap. Once a broadcast cannot be kept, its scope is *incomplete*, and no later
broadcast of that scope is kept.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

from zmqcluster.core import Delivery, Histories, encode

SCOPE_BYTES_MAX = 4 * 1024 * 1024
BYTES_MAX = 2 * SCOPE_BYTES_MAX  # of all scopes, so that a flood in one leaves room for the others


class KeptBroadcast(NamedTuple):
    number: int  # gives its place among the direct messages that wait for a session
    time_s: float
    sender: int
    scope: str
    key: object
    head: bytes
    payload: bytes
    only_to: str | None = None  # the node of a direct broadcast
    wall_clock_ns: int | None = None  # only of a Bus's message

    @property
    def message(self) -> Delivery:
        topic = str.__str__(self.key) if isinstance(self.key, str) else ""
        if self.wall_clock_ns is None:
            return Delivery(topic, self.payload)
        return Delivery(topic, self.payload, number=self.number, time_ns=self.wall_clock_ns)


class FirstBroadcasts:
    """The kept broadcasts of one node, from its start until ``close``."""

    def __init__(self, histories: Histories) -> None:
        self._histories = histories
        self._is_assigned: dict[tuple[int, str], bool] = {}  # by number and queue, if that was deferred or claimed

    @property
    def is_open(self) -> bool:
        return self._histories.is_starting

    def is_complete(self, scope: str) -> bool:
        """Return whether all broadcasts that this node has made in ``scope`` are kept."""
        history = self._histories.by_scope.get(scope)
        return self.is_open and (history is None or history.is_complete)

    def has_any(self, scope: str) -> bool:
        history = self._histories.by_scope.get(scope)
        return self.is_open and history is not None and history.first_bytes > 0

    def meant_for(self, node: str) -> list[KeptBroadcast]:
        return [each for each in self._in_order() if each.only_to in (None, node)]

    def meant_for_all(self) -> list[KeptBroadcast]:
        return [each for each in self._in_order() if each.only_to is None]

    def _in_order(self) -> list[KeptBroadcast]:
        kept = [
            _kept_broadcast(scope, entry, self._histories.slept_s)
            for scope, history in self._histories.by_scope.items()
            for entry in history.first_entries()
        ]
        return sorted(kept, key=lambda each: each.number)

    def defer(self, number: int, queues: Iterable[str]) -> None:
        """These queues were known at the time of a broadcast, but have yet to get it."""
        for queue in queues:
            self._is_assigned[number, queue] = False

    def claim(self, number: int, queue: str, *, had_member: bool) -> bool:
        """Return whether a kept broadcast is due to a queue. That is true at most once."""
        if queue in self._histories.assigned_queues.get(number, ()):
            return False
        if self._is_assigned.get((number, queue), not had_member):
            return False
        self._is_assigned[number, queue] = True
        return True

    def close(self) -> None:
        self._histories.end_start()
        self._is_assigned.clear()


def _kept_broadcast(scope: str, entry: Delivery | tuple[Any, ...], slept_s: float) -> KeptBroadcast:
    if isinstance(entry, Delivery):  # of a Bus, whose outbox is no process
        head = encode((scope, entry.topic, None))
        payload = bytes(entry.payload)
        time_s = entry.routed_s - slept_s  # by the node's clock
        return KeptBroadcast(entry.number, time_s, 0, scope, entry.topic, head, payload, None, entry.time_ns)
    number, time_s, sender, key, content, head_bytes, only_to = entry
    return KeptBroadcast(number, time_s, sender, scope, key, content[:head_bytes], content[head_bytes:], only_to)
