"""First sessions: the broadcasts and gaps that a publisher gives a node that it has not met before.

These rules serve mailboxes, which get no replay, and cannot say how old they are. So the publisher says for how long
their node must have run to be concerned, and the node compares that with its own uptime.

The first ``STARTING_S`` of a node are a grace period. If it meets an older publisher within them, it reports no gap for
that publisher's earlier broadcasts. The subscriptions of a Bus need no grace period: see replay/.
"""

from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import FirstBroadcasts, KeptBroadcast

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
