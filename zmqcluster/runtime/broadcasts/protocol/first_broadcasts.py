"""The first broadcasts of a node, which it keeps for the peers that it has yet to meet.

A program usually broadcasts before its first connection is up. So that the program need not wait, a starting node keeps
each encoded broadcast in the *history* of its scope, the buffer of recent messages: see native/bus/history.pxi.
``FirstBroadcasts`` reads the histories. When the node connects to a peer for the first time, in their *first session*,
``plan_first_session`` decides which kept broadcasts the peer gets, and which *gaps* (missed broadcasts) it reports.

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
    sender: int  # the id of the process, or 0 for a Bus
    scope: str
    key: object  # the topic or the group
    head: bytes  # the encoded scope and key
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
        # By the number of a broadcast and a queue group: False after ``defer``, and True after ``claim``.
        self._is_assigned: dict[tuple[int, str], bool] = {}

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
        """Note the queue groups that were known at the time of the broadcast ``number``, but have yet to get it."""
        for queue in queues:
            self._is_assigned[number, queue] = False

    def claim(self, number: int, queue: str, *, had_member: bool) -> bool:
        """Return whether the caller must give a kept broadcast to a queue group. The result is True at most once.

        The group gets the broadcast after ``defer``, or if the group ``had_member`` at the time of the broadcast.
        """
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
# These rules are for subscribers that are processes, as those of PubSub. They get no replay, and the publisher does not
# know since when they have subscribed. So each broadcast and each gap comes with a minimum uptime, and the peer ignores
# those for which it has not run long enough. For example, a peer that has run for 2 s ignores a broadcast of 3 s ago.
#
# The first ``STARTING_S`` of a node are a grace period. A node that meets an older publisher in that period reports no
# gap for the publisher's earlier broadcasts. The subscriptions of a Bus need no grace period: see broadcasts/replay/.

STARTING_S = 10.0


class FirstSend(NamedTuple):
    broadcast: KeptBroadcast
    uptime_s: float  # a peer with less uptime ignores the broadcast


class FirstSession(NamedTuple):
    """What a new peer gets. The gaps are by scope, each with the minimum uptime at which the peer reports it."""

    sends: list[FirstSend]
    gaps_before_s: dict[str, float]  # of scopes without any of the ``sends``
    gaps_after_s: dict[str, float]  # of the other scopes, in which the gap follows the broadcasts that are sent


def uptime_to_report_s(publisher_uptime_s: float, missed_ago_s: float) -> float:
    """Return the minimum uptime at which a node reports a gap for a broadcast of a publisher that it had not met."""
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
    """Return the broadcasts and gaps for a new peer. Only an incomplete scope has a gap.

    Args:
        kept: the kept broadcasts that are meant for the peer.
        missed_s: by scope, the time of this node's latest broadcast, or ``-inf``.
        uptime_s: for how long this node has run.
        peer_uptime_s: an estimate of the same for the peer.
    """
    gaps_s = {
        scope: uptime_to_report_s(uptime_s, now_s - time_s)
        for scope, time_s in missed_s.items()
        if time_s > -inf and not first.is_complete(scope)
    }
    sends = []
    for each in kept:
        # A peer that is too young to report the gap of a scope also ignores the broadcasts before that gap.
        needed_s = max(now_s - each.time_s, gaps_s.get(each.scope, 0.0))
        # An incomplete scope may have megabytes, so they are not sent to a peer that seems too young for them. If the
        # estimate is wrong, that peer still reports the gap. For a complete scope, the peer alone decides.
        is_left_to_peer = each.scope not in gaps_s
        if is_left_to_peer or peer_uptime_s >= needed_s:
            sends.append(FirstSend(each, needed_s))
    sent_scopes = {each.broadcast.scope for each in sends}
    gaps_after_s = {scope: gap_s for scope, gap_s in gaps_s.items() if scope in sent_scopes}
    gaps_before_s = {scope: gap_s for scope, gap_s in gaps_s.items() if scope not in sent_scopes}
    return FirstSession(sends, gaps_before_s, gaps_after_s)
