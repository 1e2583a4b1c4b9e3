"""Hybrid logical clock: close to the wall clock, yet later than every event that its owner knows of.

    time  =  milliseconds (48 bits and more) | count (16 bits)          one integer, compared as such

The times of one clock are distinct and increasing. An event that knew of another one has a greater time, whatever the
skew between the two machines, so all nodes agree which came first. The clock also keeps its offset to the fastest clock
that it has seen, so that times from both sides of a partition can be compared.
Invariant: ``last`` never decreases. Source: Kulkarni et al., "Logical Physical Clocks", 2014.
"""

COUNT_BITS = 16
TIME_BITS = 62
TIME_MAX = 1 << TIME_BITS  # greater times are invalid: an integer on the wire has 64 bits


class HybridClock:
    """The clock of one owner. ``now_ms`` may jump in both directions."""

    __slots__ = ("_behind_ms", "last")

    def __init__(self) -> None:
        self.last = 0
        self._behind_ms = 0  # offset to the fastest clock

    def next(self, now_ms: int) -> int:
        """Return the time of an event that happens now."""
        time = (now_ms + self._behind_ms) << COUNT_BITS
        self.last = time if time > self.last else self.last + 1
        return self.last

    def skip(self, count: int) -> None:
        """Leave the ``count`` times after the last one to events that the caller numbers itself."""
        self.last += count

    def observe(self, time: int, now_ms: int) -> None:
        """Make the next events of this clock later than ``time``, even if that came from a wrong wall clock."""
        if time < TIME_MAX:
            self.last = max(self.last, time)
            self._behind_ms = max(self._behind_ms, (time >> COUNT_BITS) - now_ms)
