"""Clock offset: how far a publisher's clock is ahead of this node's. Source: Cristian's algorithm.

A new subscription needs it to find its own beginning in the publisher's history. The publisher sends its time in
notices. Each was sent before this node reads it, which gives a lower bound. The one that precedes a replay was sent
after this node asked for that, which gives an upper bound. Only the lower bound is applied, because a replay that began
too late would lose messages silently.
"""

from math import inf

ERROR_S_MAX = 0.25
ATTEMPTS_MAX = 6


class ClockOffset:
    """It is measured anew for each replay, because two clocks drift apart."""

    def __init__(self) -> None:
        self.lower_s = -inf
        self._upper_s = inf
        self._worst_s = inf  # the least of the lower bounds
        self._told_s = inf
        self._asked_s = 0.0
        self._attempts_count = 0

    def on_asked(self, now_s: float) -> None:
        self._asked_s = now_s
        self._attempts_count += 1

    def on_time(self, told_s: float, now_s: float) -> None:
        self._told_s = told_s
        self.lower_s = max(self.lower_s, told_s - now_s)
        self._worst_s = min(self._worst_s, told_s - now_s)

    def on_answer(self) -> None:
        self._upper_s = min(self._upper_s, self._told_s - self._asked_s)

    @property
    def needs_retry(self) -> bool:
        """Whether a busy loop has read all times late. A constant delay is the network's, which no retry shortens."""
        is_inexact = self._upper_s - self.lower_s > ERROR_S_MAX
        has_varying_delay = self.lower_s - self._worst_s > ERROR_S_MAX
        return is_inexact and has_varying_delay and self._attempts_count < ATTEMPTS_MAX
