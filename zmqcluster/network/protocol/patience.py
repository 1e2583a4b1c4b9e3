"""Patience with a slow node: the rule for when it stops slowing down those who write to it.

A node is *behind* while what was written waits for it. Its writers then wait too, so that a burst loses nothing.
It is *excused*, and nobody waits for it, when it is either of these:

    stalled     it is behind, and has made no progress for ``stall_ms``
    outpaced    writers have waited for it for ``delay_ms_max`` in all, while another receiver could have taken more

It is *forgiven*, and that delay no longer counts, when it has not been behind for ``calm_ms``. A ``Patience`` outlasts
a session, because a node may reconnect in a loop.

Broadcasts and replicated maps follow this rule. Each has its own limits, and its own measure of "behind" and
"progress": see runtime/broadcasts/protocol/pacing.py and replication/reader_window.py.
"""

from typing import NamedTuple


class PatienceLimits(NamedTuple):
    stall_ms: int
    delay_ms_max: int
    calm_ms: int
    stall_lasts_until_forgiven: bool  # otherwise writers wait for the node again as soon as it makes progress


class Patience:
    """The patience of the writers on this node with one other node, from ``now_ms`` on."""

    def __init__(self, limits: PatienceLimits, now_ms: int = 0) -> None:
        self.behind_ms = now_ms  # when the node was last seen to be behind
        self._limits = limits
        self._progress_ms = now_ms
        self._delay_ms = 0
        self._is_outpaced = False
        self._has_stalled = False

    @property
    def is_excused(self) -> bool:
        return self._is_outpaced or self._has_stalled

    def is_stalled(self, now_ms: int) -> bool:
        """Return whether the node, which is behind, has made no progress for too long."""
        return now_ms - self._progress_ms >= self._limits.stall_ms

    def is_forgiven(self, now_ms: int) -> bool:
        return now_ms - self.behind_ms >= self._limits.calm_ms

    def wait_left_ms(self, now_ms: int) -> int:
        """Return how soon the node, for which writers wait, may be excused."""
        return min(self._limits.delay_ms_max - self._delay_ms, self._progress_ms + self._limits.stall_ms - now_ms)

    def on_progress(self, now_ms: int) -> None:
        """The node has read something, or has had nothing to read until now."""
        self._progress_ms = now_ms
        if not self._limits.stall_lasts_until_forgiven:
            self._has_stalled = False

    def on_behind(self, now_ms: int) -> None:
        self.behind_ms = now_ms
        if self.is_stalled(now_ms):
            self._has_stalled = True

    def on_slower_than_others(self, waited_ms: int) -> None:
        """Another receiver could have taken more, while writers have waited ``waited_ms`` for this node."""
        self._delay_ms += waited_ms
        if self._delay_ms >= self._limits.delay_ms_max:
            self._is_outpaced = True

    def on_fastest(self) -> None:
        """No receiver is faster, so the node is not outpaced. Its delay still counts when one is faster again."""
        self._is_outpaced = False

    def forgive(self) -> None:
        self._delay_ms = 0
        self._is_outpaced = self._has_stalled = False
