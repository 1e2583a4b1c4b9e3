"""``Sharing``: the shared memory of one session. The core calls it: see native/connection/shared_memory.pxi."""

import asyncio
import itertools
import logging
import os
import threading
from contextvars import Context
from typing import Any
from weakref import ref

from zmqcluster.native.long_payload import LongPayload, ReadLock, Segment
from zmqcluster.network.transport.shared_memory.arena import LOCKS_PER_SLOT, Arena, first_lock_of
from zmqcluster.network.transport.shared_memory.segments import open_segment
from zmqcluster.support.forks import reset_in_child

log = logging.getLogger("zmqcluster.node")

IDLE_MS = 5_000  # a free slot is returned to the system after once or twice this time
# Slots of peers in which messages wait for their readers. Further messages are copied when they arrive.
KEPT_PER_PEER_MAX = 4
KEPT_MAX = 16  # of all peers: each may keep the segment of a publisher that has ended


class ProcessMemory:
    """What all nodes of this process share. It has an arena from the first offer, while local sessions last.

    One timer returns idle memory, and pauses the arena when none is left. The next long message resumes it.
    """

    def __init__(self) -> None:
        self._session_locks = itertools.count()
        self.reset()

    def reset(self) -> None:
        self.arena: Arena | None = None
        self.slot_locks: set[ref[ReadLock]] = set()
        self._sessions: set[Sharing] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_loop: asyncio.AbstractEventLoop | None = None
        self._lock = threading.RLock()

    def open_arena(self) -> Arena:
        """Raises OSError."""
        with self._lock:
            if self.arena is None:
                self.arena = Arena()
            return self.arena

    def keep_trimming(self, loop: asyncio.AbstractEventLoop) -> None:
        """On ``loop``: resume the arena, and have that loop return its idle memory."""
        with self._lock:
            if self.arena is not None and loop is not self._timer_loop:
                self._stop_trimming()
                self.arena.resume()
                self._timer_loop = loop
                self._timer = loop.call_later(IDLE_MS / 1000, self._trim, self.arena, loop, context=Context())

    def _trim(self, arena: Arena, loop: asyncio.AbstractEventLoop) -> None:
        with self._lock:
            self._stop_trimming()
            arena.trim(keep_recent=True)
            arena.pause_if_empty()
            if not arena.is_paused:
                self.keep_trimming(loop)

    def _stop_trimming(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._timer_loop = None

    def join(self, session: Sharing) -> int:
        """Return the position of the session's lock."""
        with self._lock:
            self._sessions.add(session)
            return next(self._session_locks)

    def leave(self, session: Sharing) -> None:
        with self._lock:
            self._sessions.discard(session)
            if self.arena is not None and not self._sessions:
                self._stop_trimming()
                self.arena.trim(keep_recent=False)
                self.arena = None  # its slots are never reused, so peers can still read what they were sent


PROCESS = ProcessMemory()
reset_in_child(PROCESS.reset)


class Sharing:
    """Lends the slots of this process to a peer, and borrows those of the peer. Only the node's loop uses it.

    Args:
        is_local: the session runs over ipc. Otherwise nothing is offered or accepted.
    """

    def __init__(self, peer: str, loop: asyncio.AbstractEventLoop, *, is_local: bool) -> None:
        self.has_offered = False
        self.accepted_segment: Segment | None = None  # our own, once the peer has mapped it
        self.lent_slots: list[tuple[int, LongPayload]] = []  # each until the peer has acknowledged so many bytes
        self._peer = peer
        self._loop = loop
        self._is_local = is_local
        self._arena: Arena | None = None
        self._offered_lock = 0
        self._peer_segment: Segment | None = None
        self._session_lock: ReadLock | None = None
        self._slot_locks: set[ref[ReadLock]] = set()
        self._lock_numbers = itertools.count()
        if is_local:
            self._offered_lock = PROCESS.join(self)

    def close(self) -> None:
        self._peer_segment = self._session_lock = self.accepted_segment = None
        if self._arena is not None:
            self._arena.keep_unacked(self._offered_lock, [slot for _, slot in self.lent_slots])
            self._arena = None
        PROCESS.leave(self)

    # --- lending

    def offer(self) -> list[object] | None:
        """Return what the peer needs for ``accept``, or None if there is no memory to share."""
        self.has_offered = True
        if not self._is_local:
            return None
        try:
            arena = PROCESS.open_arena()
        except OSError as error:
            log.info("long messages to %s use the socket, without shared memory: %s", self._peer, error)
            return None
        self._arena = arena
        PROCESS.keep_trimming(self._loop)
        return [os.getpid(), arena.segment.fileno(), arena.token, self._offered_lock]

    def on_accepted(self) -> None:
        # A sandbox may grant locks that other processes do not see.
        if self._arena is not None and self._arena.segment.is_locked(self._offered_lock, 1):
            self.accepted_segment = self._arena.segment

    def allocate(self, size_bytes: int) -> LongPayload | None:
        assert self._arena is not None
        PROCESS.keep_trimming(self._loop)
        return self._arena.allocate(size_bytes)

    # --- borrowing

    def accept(self, offer: Any) -> bool:
        """Return whether the peer's segment could be mapped. A malformed offer raises, which ends the session."""
        pid, fd, token, session_lock = offer[:4]
        if not self._is_local or self._peer_segment is not None:
            return False
        try:
            segment = open_segment(pid, fd, token)
            self._session_lock = ReadLock(segment, session_lock)
        except OSError as error:
            log.info("long messages from %s use the socket, without shared memory: %s", self._peer, error)
            return False
        self._peer_segment = segment
        return True

    def borrow(self, offset: int, size_bytes: int) -> LongPayload:
        """Return the bytes of a slot, which the peer does not reuse while they exist."""
        if self._peer_segment is None:
            raise ValueError("a reference to shared memory that was not accepted")
        lock = ReadLock(self._peer_segment, first_lock_of(offset) + next(self._lock_numbers) % LOCKS_PER_SLOT)
        for locks in (self._slot_locks, PROCESS.slot_locks):
            locks.add(ref(lock, locks.discard))  # the callback of a WeakSet is Python code, where Ctrl-C would be lost
        return self._peer_segment.payload(offset, size_bytes, lock)

    def may_keep(self) -> bool:
        """Return whether the latest message may wait in its slot."""
        return len(self._slot_locks) <= KEPT_PER_PEER_MAX and len(PROCESS.slot_locks) <= KEPT_MAX
