# cython: language_level=3, annotation_typing=False
"""The slots in which this process shares long payloads. They are reused, because new pages cost several copies.

A slot is written only while it is free, and it is free when nobody can read it any more:

    in this process    its LongPayload is gone. A connection holds that until the peer acknowledges the reference
    in a peer          no lock of the slot is left. The peer takes one before it acknowledges
    on the way         the peer has given up the lock of a session that ended without the acknowledgement

The kernel keeps the locks, so they outlast a session, and end with a process that is killed.

Compiled, because the encoder calls ``allocate`` in the middle of a value. It must keep the GIL and call no interpreted
code, or other threads and signal handlers could change that value. So it reads no clock: libraries such as freezegun
replace those with interpreted code.
"""

from __future__ import annotations

import secrets
import threading
import weakref

from zmqcluster.native.long_payload import LongPayload
from zmqcluster.network.transport.shared_memory.segments import SEGMENT_BYTES, create_segment

__all__ = ["LOCKS_PER_SLOT", "Arena", "first_lock_of"]

SLOT_BYTES_MIN = 256 * 1024  # sizes are this times a power of two
SLOT_BYTES_MAX = 32 * 1024 * 1024  # to fill a longer one would block the loop, while parts let other messages pass
SLOTS_MAX = 64
LOCKS_PER_SLOT = 2**48  # each use of a slot locks another position, because the kernel does not count locks


def first_lock_of(offset: int) -> int:
    """Return where the locks of a slot begin. The positions before those of all slots are for sessions."""
    return (1 + offset // SLOT_BYTES_MIN) * LOCKS_PER_SLOT


class Slot:
    def __init__(self, offset: int, size_bytes: int) -> None:
        self.offset = offset
        self.size_bytes = size_bytes
        self.payload: weakref.ref[LongPayload] | None = None
        self.is_recent = False  # allocated since the last ``trim``


class Arena:
    """One segment and its slots. Any thread may use it, and none waits for another.

    Attributes:
        is_paused: it is empty, and allocates nothing until ``resume``. So it needs no ``trim``.

    Raises:
        OSError: the system provides no segment.
    """

    def __init__(self) -> None:
        self.token = secrets.token_hex(16)
        self.segment = create_segment(self.token)
        self.is_paused = False
        self._slots: list[Slot] = []  # by offset
        self._unacked: dict[int, list[LongPayload]] = {}  # by the lock of a session that has ended
        self._lock = threading.Lock()

    def allocate(self, size_bytes: int) -> LongPayload | None:
        """Return a free slot of at least this size, or None."""
        if size_bytes > SLOT_BYTES_MAX or not self._lock.acquire(blocking=False):
            return None
        try:
            slot = None if self.is_paused else self._find_slot(size_bytes)
            if slot is None:
                return None
            payload = self.segment.payload(slot.offset, slot.size_bytes)
            slot.payload = weakref.ref(payload)
            slot.is_recent = True
            return payload
        finally:
            self._lock.release()

    def keep_unacked(self, session_lock: int, payloads: list[LongPayload]) -> None:
        """Keep these slots until the peer, too, has ended the session."""
        if payloads:
            self._unacked[session_lock] = payloads

    def trim(self, *, keep_recent: bool) -> None:
        """Return the memory of the free slots. ``keep_recent`` spares those allocated since the previous call."""
        if self._lock.acquire(blocking=False):
            try:
                self._trim(keep_recent=keep_recent)
                for slot in self._slots:
                    slot.is_recent = False
            finally:
                self._lock.release()

    def pause_if_empty(self) -> None:
        if self._lock.acquire(blocking=False):
            self.is_paused = not self._slots
            self._lock.release()

    def resume(self) -> None:
        self.is_paused = False

    def _trim(self, *, keep_recent: bool) -> None:
        for session_lock in list(self._unacked):
            if not self.segment.is_locked(session_lock, 1):
                del self._unacked[session_lock]
        for slot in list(self._slots):
            if keep_recent and slot.is_recent:
                continue
            if self._is_free(slot) and self.segment.discard(slot.offset, slot.size_bytes):
                self._slots.remove(slot)

    def _is_free(self, slot: Slot) -> bool:
        if slot.payload is not None and slot.payload() is not None:
            return False
        return not self.segment.is_locked(first_lock_of(slot.offset), LOCKS_PER_SLOT)

    def _find_slot(self, needed_bytes: int) -> Slot | None:
        size_bytes = max(SLOT_BYTES_MIN, 1 << (needed_bytes - 1).bit_length())
        for slot in self._slots:
            if slot.size_bytes == size_bytes and self._is_free(slot):
                return slot
        if self._find_gap(size_bytes) is None:
            self._trim(keep_recent=False)
        offset = self._find_gap(size_bytes)
        if offset is None or not self.segment.reserve(offset, size_bytes):
            return None
        self.segment.prefault(offset, needed_bytes)
        slot = Slot(offset, size_bytes)
        self._slots = sorted([*self._slots, slot], key=lambda each: each.offset)
        return slot

    def _find_gap(self, size_bytes: int) -> int | None:
        offset = 0
        for slot in self._slots:
            if slot.offset - offset >= size_bytes:
                break
            offset = slot.offset + slot.size_bytes
        if len(self._slots) >= SLOTS_MAX or offset + size_bytes > SEGMENT_BYTES:
            return None
        return offset
