"""A long list of changes, split into messages that are built on demand."""

from collections import deque
from collections.abc import Callable
from typing import Any

from zmqcluster.core import message_bytes
from zmqcluster.network.protocol.replication.entries import Change
from zmqcluster.network.protocol.replication.replication_messages import StreamDelta
from zmqcluster.network.protocol.transfer import Transfer, count_for_part

PART_ENTRIES_MAX = 100  # changes per delta, and entries per part of a snapshot; the receiver applies a part in one step


class Parts(Transfer):
    """The messages for ``changes``, at least one. Each is built when it is read, because building all is slow.

    Args:
        make: builds a message from its changes, the position of the first of them, the number of its part, and the
            number of all parts. The last is a lower bound until the last part, because large values need more.
    """

    __slots__ = ("_changes", "_make", "_part", "_position")

    def __init__(self, changes: list[Change], make: Callable[[list[Change], int, int, int], Any]) -> None:
        self._changes = changes
        self._make = make
        self._position = 0
        self._part = 0

    def __bool__(self) -> bool:
        return self._part == 0 or self._position < len(self._changes)

    def first_part(self) -> Any:
        """Return the first message: a short one if large values follow, as all replicas of a node send it unpaced."""
        some = self._changes[:PART_ENTRIES_MAX]
        has_large_values = count_for_part(some, message_bytes) < len(some)
        return self.next_part(1 if has_large_values else PART_ENTRIES_MAX)

    def next_part(self, count_max: int = PART_ENTRIES_MAX) -> Any:
        first = self._position
        some = self._changes[first : first + count_max]
        del some[count_for_part(some, message_bytes) :]
        self._position += len(some)
        self._part += 1
        left_count = -(-(len(self._changes) - self._position) // PART_ENTRIES_MAX)
        return self._make(some, first, self._part - 1, self._part + left_count)


class ReaderAnswer(Transfer):
    """A snapshot or a repair for one reader, followed by the deltas that were published while it was sent.

    The reader could not apply those earlier, and by the end of a long snapshot the writer's log may have lost them.
    """

    __slots__ = ("_later", "_later_bytes", "_parts")

    def __init__(self, parts: Parts) -> None:
        self._parts: Parts | None = parts
        self._later: deque[StreamDelta] = deque()
        self._later_bytes = 0  # also of those that were sent or refused, so that every answer ends

    def __bool__(self) -> bool:
        return self._parts is not None or bool(self._later)

    def next_part(self) -> Any:
        if self._parts is None:
            return self._later.popleft()
        part = self._parts.next_part()
        if not self._parts:
            self._parts = None
        return part

    def append(self, delta: StreamDelta, bytes_max: int) -> None:
        """Send ``delta`` at the end. Beyond ``bytes_max`` of them, the reader has to fetch the rest."""
        self._later_bytes += message_bytes(delta)
        if self._later_bytes <= bytes_max:
            self._later.append(delta)

    def cancel(self) -> None:
        """Drop the parts that are left."""
        self._parts = None
        self._later.clear()
