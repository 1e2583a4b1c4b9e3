"""Delay-based congestion control: how much a replay sends in one *round*, before it waits for the subscriber.

Live messages queue behind a round, and so wait until it ends. The size begins small, and is scaled so that a round
takes twice as long as the fastest one, plus JITTER_S. Source: Vegas, LEDBAT.

A round of the smallest size replaces the fastest one. If that is slow too, the cause is not the replay, but a busy
subscriber or a link that live messages fill. The size then grows again, so that these do not starve the replay.
"""

from math import inf

SIZE_BYTES_MIN = 8 * 1024  # 65 ms at 1 Mbit/s
JITTER_S = 0.05


class RoundSize:
    def __init__(self) -> None:
        self.size_bytes = SIZE_BYTES_MIN
        self._fastest_s = inf

    def on_round(self, round_s: float, size_bytes_max: int) -> None:
        """Adapt the size, by a factor of at most two: a short burst or a single pause says little about a link."""
        if round_s < self._fastest_s or self.size_bytes == SIZE_BYTES_MIN:
            self._fastest_s = round_s
        target_s = 2 * self._fastest_s + JITTER_S
        bounded_s = min(max(round_s, target_s / 2), target_s * 2)
        fitting_bytes = round(self.size_bytes * target_s / bounded_s)
        self.size_bytes = max(SIZE_BYTES_MIN, min(fitting_bytes, size_bytes_max))
