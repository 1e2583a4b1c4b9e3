"""The pace of one link: what a review needs to know of a peer.

At each *review*, protocol/pacing.py decides which peers may slow the publishers down.
A peer is a *receiver* if it has recently said that a broadcast had a subscriber or a member there. It is a *bystander*
for a while after it has said that it only discards the broadcasts.
"""

from __future__ import annotations

from math import inf

from zmqcluster.core import PeerConnection
from zmqcluster.runtime.broadcasts.protocol.pacing import ConnectionSample

__all__ = ["LinkPace"]

BYSTANDER_S = 2.0


class LinkPace:
    def __init__(self, connection: PeerConnection, *, is_hidden: bool) -> None:
        self.can_pace = not is_hidden  # a hidden node is a tool, and never slows a publisher down
        self._connection = connection
        self._has_refused = False  # since the last review
        self._heard_s = -inf
        self._discarded_s = -inf

    def on_listening(self, now_s: float) -> None:
        self._heard_s = now_s
        self._discarded_s = -inf

    def on_discarding(self, now_s: float) -> None:
        self._discarded_s = now_s

    def on_refused(self) -> None:
        """A publisher waits for a queue's member on the peer. That delays its other receivers as a pause does."""
        self._has_refused = True

    def is_bystander(self, now_s: float) -> bool:
        return now_s < self._discarded_s + BYSTANDER_S

    def is_receiver(self, recent_s: float) -> bool:
        """Return whether broadcasts have had a receiver on the peer since ``recent_s``, and it counts for the pace."""
        return self._heard_s >= recent_s and self.can_pace

    def sample(self, recent_s: float, *, is_behind: bool) -> ConnectionSample:
        """Return the state for a review."""
        connection = self._connection
        in_flight_bytes = connection.sent_bytes - connection.acked_bytes
        has_delayed = connection.has_paused_publishers or self._has_refused
        self._has_refused = False
        return ConnectionSample(
            connection.acked_bytes,
            is_behind=is_behind,
            has_paused_publishers=has_delayed,
            is_receiver=self.is_receiver(recent_s),
            is_idle=not is_behind and in_flight_bytes < connection.window_bytes // 2,
        )
