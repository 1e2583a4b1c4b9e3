"""Generations of the replies that a server stores as rows: which rows are kept, and which are being deleted.

    number - 2: expired        number - 1: previous        number: current
    deleted in slices          kept                        kept, and gets the new replies

A new generation begins when the current one has REPLIES_MAX replies and is as old as the window. Each reply of the
previous one is then both outside the window and not among the last REPLIES_MAX, so that generation expires.

Age is measured with the monotonic clock of a node, never with the wall clock, which may jump. The time between two
replies on different nodes is not counted, so an age is never too high. The sweep ends the generations of a server that
moves often or is not called any more: see expiry/rules.py.

A row's key begins with the number of its generation and a hash. A range of hashes thus holds a known share of the
rows, and expiry needs no query.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from zmqcluster.otp.durable.kept_replies import REPLIES_MAX

__all__ = ["GENERATIONS", "Generations", "prefix_of"]

GENERATIONS = "zc.once.rows"  # entry of the state: the fields of Generations, as a list
SLICE_ROWS = 16  # expired rows that each new one deletes, on average


def prefix_of(number: int) -> bytes:
    """Return the first bytes of the row keys of a generation."""
    return number.to_bytes(4)


@dataclass
class Generations:
    """The generations of one server. A stamp is the highest one of its generation: see kept_replies.py."""

    number: int = 0
    count: int = 0
    stamp: int = 0
    previous_count: int = 0
    previous_stamp: int = 0
    expired_count: int = 0
    deleted_count: int = 0  # of the expired rows
    age_ms: int = 0  # of the current generation
    clock: int = 0  # identifies the clock that showed ``clock_ms`` at the last reply
    clock_ms: int = 0

    @classmethod
    def of(cls, entries: dict[str, Any]) -> Generations:
        """Return the generations in the extra fields of a server."""
        return cls(*entries.get(GENERATIONS, ()))

    def save(self, entries: dict[str, Any]) -> None:
        entries[GENERATIONS] = [*vars(self).values()]

    @property
    def kept_count(self) -> int:
        return self.count + self.previous_count

    def kept_numbers(self) -> list[int]:
        """Return the generations whose rows are valid, the oldest first."""
        return [self.number - 1, self.number] if self.previous_count else [self.number]

    def add(self, stamp: int) -> None:
        """Count a new row of the current generation."""
        self.count += 1
        self.stamp = max(self.stamp, stamp)

    def advance(self, clock: int, now_ms: int, window_s: float) -> int:
        """Begin a new generation if that is due. Return the highest stamp that has expired by this, or 0."""
        if clock == self.clock:
            self.age_ms += max(0, now_ms - self.clock_ms)
        self.clock, self.clock_ms = clock, now_ms
        if self.count < REPLIES_MAX or self.age_ms <= window_s * 1000 or self.deleted_count < self.expired_count:
            return 0
        return self.begin_next()

    def begin_next(self) -> int:
        """Let the previous generation expire, and return its stamp."""
        expired_stamp = self.previous_stamp
        self.expired_count, self.previous_count, self.previous_stamp = self.previous_count, self.count, self.stamp
        self.number += 1
        self.count = self.stamp = self.deleted_count = self.age_ms = 0
        return expired_stamp

    def take_slice(self) -> tuple[bytes, bytes] | None:
        """Return the next range of expired row keys to delete, if there is one."""
        if self.deleted_count >= self.expired_count:
            return None
        start = self._first_undeleted()
        self.deleted_count = min(self.deleted_count + SLICE_ROWS, self.expired_count)
        return start, self._first_undeleted()

    def _first_undeleted(self) -> bytes:
        share = (self.deleted_count << 64) // self.expired_count
        return (((self.number - 2) << 64) + share).to_bytes(12)
