# cython: language_level=3, annotation_typing=False
"""Table of the copies that one node holds: the last row of each server, its alarms, and tombstones.

As in every store, a change is accepted if its process wrote the row last, or if nobody has written since that process
loaded the row. It is also accepted if this node has an older row or none: then the row was on other nodes, or all its
copies are lost and the running server restores it. A deletion is always accepted.

A deleted server leaves a tombstone, a row without a state, which is dropped after ``TOMBSTONE_MS``. A node that was
partitioned for longer may bring the server back.

Compiled: as plain Python, ``copies.change`` loses 23 %.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from zmqcluster.network.protocol.replication.checksummed_entries import gc_untrack
from zmqcluster.network.protocol.replication.hybrid_clock import COUNT_BITS
from zmqcluster.stores.copies.protocol.revisions import HISTORY_MASK, TERM_SHIFT, begin_history, has_seen, time_of
from zmqcluster.stores.copies.protocol.rows import (
    KIND,
    NAME,
    REVISION,
    ROWS_MAX,
    STATE,
    WAKE_MS,
    WRITER,
    Change,
    Key,
    Row,
    count_for_message,
    is_later,
)
from zmqcluster.stores.copies.protocol.sorted_tuples import SortedTuples

__all__ = ["TOMBSTONE_MS", "CopyTable"]

TOMBSTONE_MS = 3_600_000
DROPPED_MAX = 1_000  # tombstones dropped per step


class CopyTable:
    """The rows of one node, by key."""

    def __init__(self) -> None:
        self.rows: dict[Key, Row] = {}
        self.revision_max = 0  # of all rows that the table has ever held
        self._keys = SortedTuples()
        self._alarms = SortedTuples()  # (kind, wake_ms, name)
        self._tombstones = SortedTuples()  # (time, kind, name)

    def accepts(self, key: Key, writer: str, loaded: int) -> bool:
        """Whether ``writer``, which has loaded the revision ``loaded``, may write the row."""
        held = self.rows.get(key)
        return held is None or writer == held[WRITER] or has_seen(loaded, held[REVISION])

    def write(self, changes: list[Change], term: int = 0) -> tuple[list[bool], list[Row]]:
        """Apply changes that were made in ``term``. Return whether each was accepted, and the accepted rows."""
        term_start = term << TERM_SHIFT
        rows = [self._write_one(change, term_start) for change in changes]
        return [row is not None for row in rows], [row for row in rows if row is not None]

    def _write_one(self, change: Change, term_start: int) -> Row | None:
        kind, name, time, writer, version, state, wake_ms, before = change
        key = (kind, name)
        held = self.rows.get(key)
        if held is not None:
            if writer == held[WRITER]:
                before = held[REVISION]
            elif state is None:
                before = held[REVISION]
                time = max(time, time_of(before) + 1)  # the clock of the last writer may be ahead
            elif not has_seen(before, held[REVISION]):
                return None
        revision = (before or begin_history(time)) & HISTORY_MASK | time
        if revision < term_start and (held is None or revision >= held[REVISION]):
            revision = term_start | revision % (1 << TERM_SHIFT)
        row = (kind, name, revision, writer, version, state, wake_ms)
        if held is None or revision > held[REVISION]:  # otherwise it is a retry of an old change
            self._replace(key, held, row)
        return row

    def put(self, rows: Iterable[Row]) -> None:
        """Store each row that is newer than the one in the table."""
        for row in rows:
            key = (row[KIND], row[NAME])
            held = self.rows.get(key)
            if held is None or row[REVISION] > held[REVISION] or is_later(row, held):  # seldom needs the call
                self._replace(key, held, row)

    def _replace(self, key: Key, held: Row | None, row: Row) -> None:
        gc_untrack(key)
        gc_untrack(row)
        if held is None:
            self._keys.add(key)
            self._add_times(row)
        elif held[WAKE_MS] != row[WAKE_MS] or held[STATE] is None or row[STATE] is None:
            self._remove_times(held)
            self._add_times(row)
        self.rows[key] = row
        if row[REVISION] > self.revision_max:
            self.revision_max = row[REVISION]

    def drop(self, key: Key) -> None:
        """Remove a row: others hold it, or nobody needs it."""
        self._keys.remove(key)
        self._remove_times(self.rows.pop(key))

    def _add_times(self, row: Row) -> None:
        if row[WAKE_MS] is not None:
            self._alarms.add((row[KIND], row[WAKE_MS], row[NAME]))
        if row[STATE] is None:
            self._tombstones.add((time_of(row[REVISION]), row[KIND], row[NAME]))

    def _remove_times(self, row: Row) -> None:
        if row[WAKE_MS] is not None:
            self._alarms.remove((row[KIND], row[WAKE_MS], row[NAME]))
        if row[STATE] is None:
            self._tombstones.remove((time_of(row[REVISION]), row[KIND], row[NAME]))

    # --- answers to other nodes, each of which fits into a message

    def find(self, keys: Sequence[Key]) -> tuple[int, list[Row]]:
        """Return the rows of the first keys, and the number of these keys."""
        found = [self.rows.get(key) for key in keys]
        count = count_for_message(found)
        return count, [row for row in found[:count] if row is not None]

    def next_rows(self, kind: str, after: str) -> tuple[list[Row], bool]:
        """Return the next rows of a kind after the name ``after``, and whether these are the last ones."""
        found = self.after((kind, after), ROWS_MAX)
        rows = [row for row in found if row[KIND] == kind]
        count = count_for_message(rows)
        return rows[:count], count == len(rows) and len(rows) < ROWS_MAX

    def due(self, kind: str, until_ms: int, after: tuple[int, str]) -> list[tuple[int, str]]:
        """Return time and name of the next alarms of a kind up to ``until_ms``, the earliest first."""
        alarms = self._alarms.after((kind, *after), ROWS_MAX)
        return [(wake_ms, name) for each, wake_ms, name in alarms if each == kind and wake_ms <= until_ms]

    def lacks(self, versions: Sequence[tuple[str, str, int, str]]) -> list[int]:
        """Return the positions of the versions that are later than those of this table."""
        rows = self.rows
        return [
            position
            for position, (kind, name, revision, writer) in enumerate(versions)
            if (held := rows.get((kind, name))) is None or (revision, writer) > (held[REVISION], held[WRITER])
        ]

    # --- in steps

    def after(self, key: Key | tuple[()], count: int) -> list[Row]:
        """Return the next ``count`` rows after ``key``, by kind and name."""
        return [self.rows[each] for each in self._keys.after(key, count)]

    def next_drop_ms(self) -> int | None:
        """Return when the next tombstone expires, or None if there is none."""
        for time, _, _ in self._tombstones.after((), 1):
            return int(time >> COUNT_BITS) + TOMBSTONE_MS
        return None

    def drop_tombstones(self, now_ms: int) -> None:
        """Drop expired tombstones, at most ``DROPPED_MAX``."""
        for time, kind, name in self._tombstones.after((), DROPPED_MAX):
            if (time >> COUNT_BITS) + TOMBSTONE_MS > now_ms:
                return
            self.drop((kind, name))
