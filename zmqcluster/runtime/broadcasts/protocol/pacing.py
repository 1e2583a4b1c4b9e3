"""Back pressure on publishers: which of the nodes that are behind may slow them down.

A node that is behind *paces* the publishers, so that a burst loses nothing. It is *excused*, and paces nobody:

    stalled     while it has acknowledged nothing for STALL_MS
    outpaced    once it has kept publishers paused for DELAY_MS_MAX in all, while another receiver had nothing to do

If all receivers on other nodes are outpaced, and there is none on this node, the fastest paces again.
The delay that a node has caused is forgotten when it has not been behind for CALM_MS, and not at a reconnect.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from zmqcluster.frozen import mutable

__all__ = ["REVIEW_MS", "ConnectionSample", "Pacing"]

REVIEW_MS = 50  # between two reviews, while any node is behind or excused
STALL_MS = 900  # with a review before and after it, a stalled node delays publishers by at most a second
DELAY_MS_MAX = 800
CALM_MS = 10_000
STEP_MS_MAX = 5 * REVIEW_MS  # a review that is later blames this node's own loop, which has read no acknowledgement


class ConnectionSample(NamedTuple):
    """The state of the connection to one node at a review."""

    acked_bytes: int
    is_behind: bool  # broadcasts wait for it
    has_paused_publishers: bool
    is_receiver: bool  # a recent broadcast had a subscriber or a member there
    is_idle: bool  # it could take more than it gets


NOT_CONNECTED = ConnectionSample(0, is_behind=False, has_paused_publishers=False, is_receiver=False, is_idle=False)


@mutable
class Record:
    """What is known of a node that is behind, or was so within CALM_MS."""

    acked_bytes: int
    silent_ms: int = 0
    delay_ms: int = 0
    calm_ms: int = 0
    is_outpaced: bool = False

    @property
    def is_excused(self) -> bool:
        return self.is_outpaced or self.silent_ms >= STALL_MS

    def update(self, sample: ConnectionSample, elapsed_ms: int, *, is_other_idle: bool) -> None:
        has_progress = sample.acked_bytes != self.acked_bytes  # it begins at 0 in each session
        self.acked_bytes = sample.acked_bytes
        if not sample.is_behind:
            self.silent_ms = 0
            self.calm_ms += elapsed_ms
            return
        self.silent_ms = 0 if has_progress else self.silent_ms + elapsed_ms
        self.calm_ms = 0
        if is_other_idle and sample.has_paused_publishers:
            self.delay_ms += elapsed_ms
        if is_other_idle and self.delay_ms >= DELAY_MS_MAX:
            self.is_outpaced = True


class Pacing:
    """The decisions of one node about its peers."""

    def __init__(self) -> None:
        self._records: dict[str, Record] = {}

    @property
    def is_watching(self) -> bool:
        """Whether another review is needed, even if no node is behind."""
        return bool(self._records)

    @property
    def has_excused(self) -> bool:
        return any(record.is_excused for record in self._records.values())

    @property
    def calm_left_ms(self) -> int:
        """While it is watching: the time after which a review forgets the delay of a node."""
        return CALM_MS - max(record.calm_ms for record in self._records.values())

    def on_calm(self, elapsed_ms: int) -> None:
        """No node has been behind for ``elapsed_ms``, which no review counts."""
        for record in self._records.values():
            record.calm_ms += elapsed_ms

    def paces(self, node: str) -> bool:
        """Return whether publishers are paused when ``node`` is behind."""
        record = self._records.get(node)
        return record is None or not record.is_excused

    def is_stalled(self, node: str) -> bool:
        record = self._records.get(node)
        return record is not None and record.silent_ms >= STALL_MS

    def review(self, samples: Mapping[str, ConnectionSample], has_local_receiver: bool, elapsed_ms: int) -> None:
        """Update the decisions, ``elapsed_ms`` after the last review. ``samples`` has all connected nodes."""
        elapsed_ms = min(elapsed_ms, STEP_MS_MAX)
        for node, sample in samples.items():
            if sample.is_behind and node not in self._records:
                self._records[node] = Record(sample.acked_bytes)
        receivers = [node for node, sample in samples.items() if sample.is_receiver]
        idle = [node for node in receivers if samples[node].is_idle]
        for node, record in list(self._records.items()):
            record.update(samples.get(node, NOT_CONNECTED), elapsed_ms, is_other_idle=has_local_receiver or bool(idle))
            if record.calm_ms >= CALM_MS:
                del self._records[node]
        if not has_local_receiver and not any(map(self.paces, receivers)):
            for node in idle or receivers:
                self._records[node].is_outpaced = False
