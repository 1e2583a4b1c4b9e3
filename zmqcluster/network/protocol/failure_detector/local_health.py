"""Local health of Lifeguard: a node that was paused itself suspects others later.

    a tick late by more than a heartbeat interval:   score + 1 for each silence_ms that it was late, at least 1
    a heartbeat interval without such a tick:        score - 1
    score 0: healthy       score 7: eight times the timeouts

A process that was paused by the system (a stop, swapping, a busy machine) has missed messages of the others, and would
mistake that for their silence.
Source: Lifeguard, where failed probes count too. Here only pauses count: heartbeats that the network lost must not make
every node slower.
"""

SCORE_MAX = 7  # Source: AwarenessMaxMultiplier - 1 of memberlist


class LocalHealth:
    """The health score of one node.

    Args:
        tick_ms: the interval at which ``on_tick`` should be called.
        beat_ms: a tick that is late by more than this is a pause. After this long without one, the score falls by one.
        silence_ms: the score rises by one for each ``silence_ms`` of a pause.
    """

    def __init__(self, *, tick_ms: int, beat_ms: int, silence_ms: int) -> None:
        self.score = 0
        self.ticked_ms: int | None = None
        self._resumed_ms: int | None = None  # after the last long pause
        self._changed_ms = 0
        self._rest_ms = 0  # by which the next tick is postponed
        self._tick_ms, self._beat_ms, self._silence_ms = tick_ms, beat_ms, silence_ms

    @property
    def multiplier(self) -> int:
        """The factor for all timeouts."""
        return self.score + 1

    def was_paused(self, now_ms: int) -> bool:
        """Return whether a pause of more than half of ``silence_ms`` is ending, or has ended less than that ago."""
        is_ending = self._is_long(self._late_ms(now_ms))
        return is_ending or (self._resumed_ms is not None and now_ms - self._resumed_ms < self._silence_ms // 2)

    def _late_ms(self, now_ms: int) -> int:
        return 0 if self.ticked_ms is None else now_ms - self.ticked_ms - self._tick_ms - self._rest_ms

    def _is_long(self, late_ms: int) -> bool:
        """A pause may have begun at any time during a rest, so after one a shorter delay of the tick is enough."""
        return late_ms > self._silence_ms // (4 if self._rest_ms else 2)

    def rest(self, rest_ms: int) -> None:
        """Record that the next tick is postponed by ``rest_ms``. It may also come earlier."""
        self._rest_ms = rest_ms

    def on_tick(self, now_ms: int) -> int:
        """Record a tick; return by how much it was late."""
        late_ms = self._late_ms(now_ms)
        self.ticked_ms = now_ms
        if late_ms > self._beat_ms:
            self.score = min(SCORE_MAX, self.score + max(1, late_ms // self._silence_ms))
            self._changed_ms = now_ms
            if self._is_long(late_ms):
                self._resumed_ms = now_ms
        elif self.score and now_ms - self._changed_ms >= self._beat_ms:
            self.score -= 1
            self._changed_ms = now_ms
        self._rest_ms = 0
        return late_ms if late_ms > 0 else 0
