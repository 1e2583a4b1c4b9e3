"""The first broadcasts of a node, which it keeps for the peers that it has yet to meet.

A program usually broadcasts before its first connection is up. So that it need not wait, the histories of a starting
node keep each broadcast as it was encoded: see native/bus/history.pxi. It sends them when a first session begins.

Invariant: what is kept of a scope has no gap. Once a broadcast cannot be kept, its scope is *incomplete*, and no later
broadcast of that scope is kept.
"""

from collections.abc import Iterable, Mapping
from math import inf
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


# --- First sessions: the broadcasts and gaps that a publisher gives a node that it has not met before.
#
# These rules serve mailboxes, which get no replay, and cannot say how old they are. So the publisher says for how long
# their node must have run to be concerned, and the node compares that with its own uptime.
#
# The first ``STARTING_S`` of a node are a grace period. If it meets an older publisher within them, it reports no gap
# for that publisher's earlier broadcasts. The subscriptions of a Bus need no grace period: see replay/.

STARTING_S = 10.0


class FirstSend(NamedTuple):
    broadcast: KeptBroadcast
    uptime_s: float


class FirstSession(NamedTuple):
    """Each time is the uptime from which the peer takes a broadcast, or reports a gap in a scope."""

    sends: list[FirstSend]
    gaps_before_s: dict[str, float]
    gaps_after_s: dict[str, float]  # after the broadcasts that are sent


def uptime_to_report_s(publisher_uptime_s: float, missed_ago_s: float) -> float:
    """Return for how long a node must have run, to report a broadcast of a publisher that it had not met."""
    return max(missed_ago_s, min(publisher_uptime_s, STARTING_S))


def plan_first_session(
    first: FirstBroadcasts,
    kept: list[KeptBroadcast],
    missed_s: Mapping[str, float],
    now_s: float,
    *,
    uptime_s: float,
    peer_uptime_s: float,
) -> FirstSession:
    """``missed_s`` has the latest broadcast of each scope. ``peer_uptime_s`` is an estimate."""
    gaps_s = {
        scope: uptime_to_report_s(uptime_s, now_s - time_s)
        for scope, time_s in missed_s.items()
        if time_s > -inf and not first.is_complete(scope)
    }
    sends = []
    for each in kept:
        # A node that will not report the gap gets nothing from before it.
        needed_s = max(now_s - each.time_s, gaps_s.get(each.scope, 0.0))
        # A flood is not sent in vain to a node that seems too young. If it is not, it reports the gap anyway.
        is_left_to_peer = each.scope not in gaps_s
        if is_left_to_peer or peer_uptime_s >= needed_s:
            sends.append(FirstSend(each, needed_s))
    sent_scopes = {each.broadcast.scope for each in sends}
    gaps_after_s = {scope: gap_s for scope, gap_s in gaps_s.items() if scope in sent_scopes}
    gaps_before_s = {scope: gap_s for scope, gap_s in gaps_s.items() if scope not in sent_scopes}
    return FirstSession(sends, gaps_before_s, gaps_after_s)
