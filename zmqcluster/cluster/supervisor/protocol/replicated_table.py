# cython: language_level=3, annotation_typing=False
"""Replicated table of child records. Two replicas compare 64 checksums before they send each other records.

    hash64(id) -> bucket 0 .. 63      buckets  [0x3f.., 0, 0x91.., ...]     each the sum of the checksums of its records

Invariant: tables with equal buckets hold equal records of children that have not ended. The record of an ended child is
a tombstone: it is kept for ``TOMBSTONE_MS``, to supersede late records of its life. It is in no bucket, so replicas may
drop it at different times. ``AbsentMembers`` handles the stale records of a member that was unreachable for longer.

Wall clocks differ by seconds, so ``next_created_ms`` and ``next_end_ms`` date a new life or end by the clock, but after
every known event that it must follow. Source: hybrid logical clocks, in whole milliseconds. A time moves ahead of the
clock only when a life follows an end, not with each child, so it stays close to the clock.

Compiled in Cython's pure Python mode, because every replica merges every record. In plain Python, the failover of a
child (``children.failover_5000_ms``) takes 19 % more instructions, and ``children.ensure`` 11 % more.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from itertools import islice

from zmqcluster.cluster.supervisor.protocol.records import ChildRecord, merge
from zmqcluster.cluster.supervisor.protocol.staggered_growth import OWNED_IDS, RECORDS, add_item
from zmqcluster.core import hash64
from zmqcluster.ids import Pid

__all__ = ["BUCKETS_COUNT", "ReplicatedTable"]

BUCKETS_COUNT = 64  # see ChildRecord.bucket
TOMBSTONE_MS = 3_600_000
TOMBSTONES_MAX = 100_000  # the oldest are dropped first
DROPPED_MAX = 10_000  # tombstones per call; dropping this many takes a few milliseconds


class ReplicatedTable:
    """Records by child id, and the ids of each owner's children. ``merge`` is the only way to write."""

    def __init__(self) -> None:
        self.children: dict[str, ChildRecord] = {}  # by id, including ended ones
        self.by_owner: dict[Pid, dict[str, None]] = {}  # the ids of each owner's children that have not ended
        self.tombstones: dict[str, int] = {}  # by ended child, when its end was merged; the earliest first
        self.last_ended: ChildRecord | None = None  # the record with the latest end
        self.created_ms_max = self.end_ms_max = 0  # over all records, including dropped ones
        self._sums = [0 for _ in range(BUCKETS_COUNT)]

    def take_over(self, before: ReplicatedTable) -> None:
        """Adopt all records of ``before``, which is no longer used. This table must be empty."""
        assert not self.children
        self.children, self.by_owner, self.tombstones = before.children, before.by_owner, before.tombstones
        self.last_ended, self._sums = before.last_ended, before._sums
        self.created_ms_max, self.end_ms_max = before.created_ms_max, before.end_ms_max

    def merge(self, received: ChildRecord, now_ms: int) -> ChildRecord | None:
        """Merge a record into the table; return the child's new record, or None if it is unchanged."""
        return self._merge(self.children.get(received.id), received, now_ms)

    def merge_all(
        self, records: list[ChildRecord], now_ms: int
    ) -> tuple[list[str], list[tuple[ChildRecord, ChildRecord, ChildRecord]]]:
        """Merge many records. Return the changed ids, and (before, received, after) for each child that was known."""
        changed, known = [], []
        for received in records:
            before = self.children.get(received.id)
            merged = self._merge(before, received, now_ms)
            if merged is not None:
                changed.append(received.id)
            if before is not None:
                known.append((before, received, before if merged is None else merged))
        return changed, known

    def _merge(self, known: ChildRecord | None, received: ChildRecord, now_ms: int) -> ChildRecord | None:
        record = received
        if received.created_ms > self.created_ms_max:
            self.created_ms_max = received.created_ms
        if received.ended > self.end_ms_max:
            self.end_ms_max = received.ended
        if known is not None:
            record = merge(known, received)
            if record is known:
                return None
            if known.created_ms <= known.ended:
                del self.tombstones[known.id]
            else:
                self._sums[known.bucket()] -= known.checksum()
                owned = self.by_owner[known.owner]
                del owned[known.id]
                if not owned:
                    del self.by_owner[known.owner]
        add_item(self.children, record.id, record, RECORDS)
        if record.created_ms <= record.ended:
            self.tombstones[record.id] = now_ms
            if self.last_ended is None or self.last_ended.ended < record.ended:
                self.last_ended = record
        else:
            self._sums[record.bucket()] += record.checksum()
            add_item(self.by_owner.setdefault(record.owner, {}), record.id, None, OWNED_IDS)
        return record

    @property
    def buckets(self) -> list[int]:
        """The checksums of the buckets."""
        return [total & 0xFFFF_FFFF_FFFF_FFFF for total in self._sums]

    def digest(self) -> int:
        """Return one checksum of all buckets."""
        return hash64(struct.pack(">64Q", *self.buckets))

    def next_created_ms(self, now_ms: int) -> int:
        """Return the time of a life that begins now: after every end that is known here."""
        return max(now_ms, self.created_ms_max, self.end_ms_max + 1)

    def next_end_ms(self, now_ms: int) -> int:
        """Return the time of an end that happens now: no life that is known here began after it."""
        return max(now_ms, self.created_ms_max, self.end_ms_max)

    def differing_records(self, buckets: list[int]) -> Iterable[ChildRecord]:
        """Return the records, tombstones too, in the buckets that differ from ``buckets``: for use before a merge."""
        differs = [mine != theirs for mine, theirs in zip(self.buckets, buckets, strict=True)]
        if all(differs):  # as for a new member
            return self.children.values()
        found = []
        if any(differs):
            for record in self.children.values():
                if differs[record.bucket()]:
                    found.append(record)
        return found

    def limit_tombstones(self) -> None:
        """Drop the oldest if there are far too many: children may end faster than one call at each digest drops."""
        if len(self.tombstones) >= TOMBSTONES_MAX + DROPPED_MAX:
            self.drop_tombstones(0)  # at this time none is old

    def next_drop_ms(self) -> int | None:
        """Return when ``drop_tombstones`` has something to do."""
        if len(self.tombstones) > TOMBSTONES_MAX:
            return 0
        return next((ended_ms + TOMBSTONE_MS for ended_ms in self.tombstones.values()), None)

    def drop_tombstones(self, now_ms: int) -> None:
        """Drop old tombstones, and those beyond ``TOMBSTONES_MAX``; of very many the oldest."""
        excess = len(self.tombstones) - TOMBSTONES_MAX
        oldest = islice(self.tombstones.items(), DROPPED_MAX)
        old = [id for at, (id, ended_ms) in enumerate(oldest) if at < excess or now_ms - ended_ms >= TOMBSTONE_MS]
        for child_id in old:
            del self.tombstones[child_id], self.children[child_id]
