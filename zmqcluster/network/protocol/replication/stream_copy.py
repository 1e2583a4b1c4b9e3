"""A reader's copy of the ``ChangeStream`` of another node: it applies the changes in sequence."""

from zmqcluster.errors import RemoteProtocolError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.checksummed_entries import ChecksummedEntries
from zmqcluster.network.protocol.replication.entries import Change, Entry
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.network.protocol.replication.replication_messages import StreamDelta, StreamSnapshot

AHEAD_CHANGES_MAX = 1_024  # buffered while earlier changes are missing, and then applied in one step


class StreamCopy:
    """A reader's side. ``sequence`` is -1 until the first snapshot of the stream is complete.

    ``announced`` is the last number that its writer is known to have reached.
    """

    __slots__ = ("_ahead", "_ahead_count", "_received", "announced", "entries", "pid", "sequence")

    def __init__(self, pid: Pid) -> None:
        self.entries = ChecksummedEntries()
        self.follow(pid)

    def follow(self, pid: Pid) -> None:
        """Switch to the stream of the replica ``pid``. The entries stay until its snapshot is complete.

        Raises:
            RemoteProtocolError: ``pid`` came from a peer and is not a pid.
        """
        if not isinstance(pid, Pid):
            raise RemoteProtocolError(f"{pid!r} is not the pid of a replica")
        self.pid = pid
        self.sequence = self.announced = -1
        self._ahead: dict[int, list[Change]] = {}
        self._ahead_count = 0
        self._received = ChecksummedEntries()  # of an incomplete snapshot

    @property
    def is_receiving(self) -> bool:
        """Whether more parts of a snapshot will come."""
        return bool(self._received.by_key)

    @property
    def missing_count(self) -> int:
        """The number of the writer's changes that have not arrived."""
        return max(0, self.announced - self.sequence)

    def apply(self, delta: StreamDelta) -> list[Change] | None:
        """Apply ``delta`` and buffered later ones. Return the changes, or None if an earlier delta is missing."""
        if self.sequence < 0 or delta.first > self.sequence + 1:
            self.announced = max(self.announced, delta.first + len(delta.changes) - 1)
            if self._ahead_count + len(delta.changes) <= AHEAD_CHANGES_MAX and delta.first not in self._ahead:
                self._ahead[delta.first] = delta.changes
                self._ahead_count += len(delta.changes)
            return None
        return self._apply(delta.first, delta.changes) + self._apply_ahead()

    def install(self, snapshot: StreamSnapshot) -> dict[Key, Entry] | None:
        """Collect a part of a snapshot. The last part replaces the entries, unless they are newer.

        Returns:
            The entries that were replaced; None if the snapshot is incomplete or stale.
        """
        if snapshot.part == 0:
            self._received = ChecksummedEntries()
        self._received.apply(snapshot.entries)
        if snapshot.part + 1 < snapshot.parts:
            return None
        received, self._received = self._received, ChecksummedEntries()
        if snapshot.sequence < self.sequence:
            return None
        before, self.entries, self.sequence = self.entries.by_key, received, snapshot.sequence
        self._apply_ahead()
        return before

    def clear(self) -> dict[Key, Entry]:
        """Drop all entries; return them."""
        before, self.entries = self.entries.by_key, ChecksummedEntries()
        return before

    def _apply_ahead(self) -> list[Change]:
        applied: list[Change] = []
        for first in sorted(self._ahead):
            if first > self.sequence + 1:
                break
            changes = self._ahead.pop(first)
            self._ahead_count -= len(changes)
            applied += self._apply(first, changes)
        return applied

    def _apply(self, first: int, changes: list[Change]) -> list[Change]:
        fresh = changes[self.sequence + 1 - first :]
        self.entries.apply(fresh)
        self.sequence += len(fresh)
        return fresh
