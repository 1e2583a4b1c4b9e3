"""Back pressure on publishers: which of the nodes that are behind may slow them down.

A node that is behind *paces* the publishers, until it is excused: network/protocol/patience.py has that rule and its
terms. Here a node is behind while broadcasts wait in its queues, and makes progress when it acknowledges bytes.
If all receivers on other nodes are outpaced, and there is none on this node, the fastest paces again.
"""

from collections.abc import Mapping
from typing import NamedTuple

from zmqcluster.network.protocol.patience import Patience, PatienceLimits
from zmqcluster.support.frozen import mutable

REVIEW_MS = 50  # between two reviews, while any node is behind or excused
STALL_MS = 900  # with a review before and after it, a stalled node delays publishers by at most a second
DELAY_MS_MAX = 800
CALM_MS = 10_000
LIMITS = PatienceLimits(STALL_MS, DELAY_MS_MAX, CALM_MS, stall_lasts_until_forgiven=False)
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

    patience: Patience
    acked_bytes: int

    def update(self, sample: ConnectionSample, now_ms: int, elapsed_ms: int, *, is_other_idle: bool) -> None:
        if sample.acked_bytes != self.acked_bytes or not sample.is_behind:  # the count begins at 0 in each session
            self.patience.on_progress(now_ms)
        self.acked_bytes = sample.acked_bytes
        if sample.is_behind:
            self.patience.on_behind(now_ms)
            if is_other_idle:
                self.patience.on_slower_than_others(elapsed_ms if sample.has_paused_publishers else 0)


class Pacing:
    """The decisions of one node about its peers."""

    def __init__(self) -> None:
        self._records: dict[str, Record] = {}
        self._now_ms = 0  # the sum of the times that have counted

    @property
    def is_watching(self) -> bool:
        """Whether another review is needed, even if no node is behind."""
        return bool(self._records)

    @property
    def has_excused(self) -> bool:
        return any(record.patience.is_excused for record in self._records.values())

    @property
    def calm_left_ms(self) -> int:
        """While it is watching: the time after which a review forgets the delay of a node."""
        return min(record.patience.behind_ms for record in self._records.values()) + CALM_MS - self._now_ms

    def on_calm(self, elapsed_ms: int) -> None:
        """No node has been behind for ``elapsed_ms``, which no review counts."""
        self._now_ms += elapsed_ms
        for record in self._records.values():
            record.patience.on_progress(self._now_ms)

    def paces(self, node: str) -> bool:
        """Return whether publishers are paused when ``node`` is behind."""
        record = self._records.get(node)
        return record is None or not record.patience.is_excused

    def is_stalled(self, node: str) -> bool:
        record = self._records.get(node)
        return record is not None and record.patience.is_stalled(self._now_ms)

    def review(self, samples: Mapping[str, ConnectionSample], has_local_receiver: bool, elapsed_ms: int) -> None:
        """Update the decisions, ``elapsed_ms`` after the last review. ``samples`` has all connected nodes."""
        for node, sample in samples.items():
            if sample.is_behind and node not in self._records:
                self._records[node] = Record(Patience(LIMITS, self._now_ms), sample.acked_bytes)
        elapsed_ms = min(elapsed_ms, STEP_MS_MAX)
        self._now_ms += elapsed_ms
        receivers = [node for node, sample in samples.items() if sample.is_receiver]
        idle = [node for node in receivers if samples[node].is_idle]
        is_other_idle = has_local_receiver or bool(idle)
        for node, record in list(self._records.items()):
            record.update(samples.get(node, NOT_CONNECTED), self._now_ms, elapsed_ms, is_other_idle=is_other_idle)
            if record.patience.is_forgiven(self._now_ms):
                del self._records[node]
        if not has_local_receiver and not any(map(self.paces, receivers)):
            for node in idle or receivers:
                self._records[node].patience.on_fastest()
