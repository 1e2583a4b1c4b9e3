# cython: language_level=3, annotation_typing=False
"""Numbered changes of a map with one writer, and the copies on other nodes, which apply them in sequence.

    ChangeStream   entries  {key: entry}     log   ... [41: drop k] [42: put j] [43: put k]     sequence 43
    StreamCopy     entries  {key: entry}     sequence 41, ahead {43: [put k]}    -> its node fetches 42 from the writer

A stream is named by the pid of its writing replica. A node or replica that restarts has another pid and begins another
stream, so late messages of the old one are recognised. Incarnations need not be ordered.
Invariant: a copy at sequence n equals the writer's map at n. The checksums verify it.
Source: Syn, where one node has the authority over a process. The shared map of Horde needs a version vector of all
nodes that ever wrote to it.

Compiled, with the registry's registrar.py: as plain Python, ``names.register`` loses 30 %.
"""

from __future__ import annotations

from collections import deque
from itertools import islice

from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.checksummed_entries import ChecksummedEntries, gc_untrack
from zmqcluster.network.protocol.replication.entries import KEY, PID, Change, Entry
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.network.protocol.replication.parts import Parts
from zmqcluster.network.protocol.replication.replication_messages import StreamDelta, StreamDigest, StreamSnapshot

__all__ = ["ChangeStream"]

LOG_CHANGES_MIN = 4_096
FLUSH_CHANGES_MAX = 2_000  # published per flush; encoding that many takes 2 ms


class ChangeStream:
    """The writer's side: the entries of this node, the processes that hold them, and a log of the latest changes.

    The log keeps ``LOG_CHANGES_MIN`` changes, or one per entry if that is more. Beyond that a snapshot is shorter.
    """

    def __init__(self, pid: Pid) -> None:
        self.entries = ChecksummedEntries()
        self.held: dict[Pid, dict[Key, None]] = {}
        self.changed_holders: dict[Pid, None] = {}  # processes that got their first key, or lost their last one
        self.changes: deque[Change] = deque()
        self._changes_min = LOG_CHANGES_MIN
        self.follow(pid)

    def follow(self, pid: Pid) -> None:
        """Begin the stream of the replica ``pid``, with the same entries and an empty log."""
        self.pid = pid
        self.changes.clear()
        self.sequence = 0  # the number of the last change
        self.unsent_count = 0

    def put(self, entry: Entry) -> None:
        """Put or replace an entry of ``entry[PID]``."""
        pid = entry[PID]
        self.append(entry)
        keys = self.held.get(pid)
        if keys is None:
            keys = self.held[pid] = {}
            gc_untrack(keys)
            self.changed_holders[pid] = None
        keys[entry[KEY]] = None

    def drop(self, key: Key) -> bool:
        """Drop the entry of ``key``; return whether that was the last one of its holder."""
        pid = self.entries.by_key[key][PID]
        self.append((key,))
        keys = self.held[pid]
        del keys[key]
        if keys:
            return False
        del self.held[pid]
        self.changed_holders[pid] = None
        return True

    def append(self, change: Change) -> None:
        """Apply and log a change. The caller updates ``held``."""
        self.entries.apply_one(change)
        self.changes.append(change)
        count = len(self.changes)
        if count > self._changes_min and count > len(self.entries.by_key):
            self.changes.popleft()
            if count > self._changes_min + 1:  # shrink gradually: after many drops the log is much too long
                self.changes.popleft()
        self.sequence += 1
        self.unsent_count += 1

    def unsent(self) -> list[StreamDelta]:
        """Return the next unpublished changes, in parts. ``unsent_count`` is the number that remain.

        Those that have left the log are omitted; the copies fetch them.
        """
        count = min(self.unsent_count, len(self.changes))
        self.unsent_count = max(0, count - FLUSH_CHANGES_MAX)
        if self.unsent_count == 0:
            return [*self._deltas(self._last(count), self.sequence - count)] if count else []
        begin = len(self.changes) - count
        changes = [*islice(self.changes, begin, begin + FLUSH_CHANGES_MAX)]
        return [*self._deltas(changes, self.sequence - count)]

    def since(self, after: int) -> Parts | None:
        """Return the changes after the number ``after``, or None if the log no longer has all of them."""
        missed = self.sequence - after
        return self._deltas(self._last(missed), after) if 0 <= missed <= len(self.changes) else None

    def _last(self, count: int) -> list[Change]:
        return [*islice(reversed(self.changes), count)][::-1]

    def _deltas(self, changes: list[Change], after: int) -> Parts:
        pid = self.pid
        return Parts(changes, lambda some, cut, *_: StreamDelta(pid, after + 1 + cut, some))

    def snapshot(self) -> Parts:
        """Return the current entries, in parts."""
        pid, sequence, entries = self.pid, self.sequence, list[Change](self.entries.by_key.values())
        return Parts(entries, lambda some, _, part, parts: StreamSnapshot(pid, sequence, part, parts, some))

    def digest(self) -> StreamDigest:
        return StreamDigest(self.pid, self.sequence, self.entries.checksum)
