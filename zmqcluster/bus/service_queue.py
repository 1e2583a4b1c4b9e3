# cython: language_level=3, annotation_typing=False
"""The requests of one member of a service. The node's loop adds them, and its tasks and threads take them.

    add ──> waiting ──release──> may be taken ──take──> running ──finish──> gone

Invariants: a request leaves the waiting ones exactly once. At most ``concurrency`` are running.

Compiled: with this and pending_request.py as plain Python, a request within a node takes 20 % more CPU time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING

from zmqcluster.core import Call
from zmqcluster.native.reentrant_lock import ReentrantLock

__all__ = ["Request", "ServiceQueue"]

WAITING_MAX = 10_000
WAITING_BYTES_MAX = 64 * 1024 * 1024
ARGUMENT_OVERHEAD_BYTES = 48  # the memory of an argument beside its content
SMOOTHING = 0.25  # the weight of the latest request in the mean duration


class Request:
    if TYPE_CHECKING:
        caller: Call
        arguments: tuple[bytes, ...]
        number: int
        size_bytes: int
        deadline_s: float
        began_s: float


class ServiceQueue:
    """``take`` skips a request that is late, or has no room for its reply.

    It passes the caller to ``on_late`` or ``on_no_room``, in the thread that takes.
    """

    def __init__(
        self,
        concurrency: int,
        now_s: Callable[[], float],
        on_late: Callable[[Call], None],
        on_no_room: Callable[[Call], None],
    ) -> None:
        self.waiting: deque[Request] = deque()
        self._running: dict[Request, None] = {}  # the oldest first
        self._concurrency = concurrency
        self._now_s = now_s
        self._on_late = on_late
        self._on_no_room = on_no_room
        self._lock = ReentrantLock()
        self._waiting_bytes = 0
        self._added_count = 0
        self._released_count = 0
        self._mean_s = 0.0

    def add(self, caller: Call, arguments: tuple[bytes, ...], deadline_s: float) -> bool:
        """Return False if there is no room. A request that can begin at once does not count for the bounds."""
        request = Request.__new__(Request)
        request.caller = caller
        request.arguments = arguments
        request.deadline_s = deadline_s
        request.size_bytes = 0
        self._lock.acquire()
        try:
            ahead_count = len(self._running) + len(self.waiting) - self._concurrency
            if ahead_count >= WAITING_MAX or self._waiting_bytes >= WAITING_BYTES_MAX:
                return False
            if ahead_count >= 0:
                for argument in arguments:
                    request.size_bytes += len(argument) + ARGUMENT_OVERHEAD_BYTES
            self._waiting_bytes += request.size_bytes
            self._added_count += 1
            request.number = self._added_count
            self.waiting.append(request)
            return True
        finally:
            self._lock.release()

    def release(self) -> None:
        """Let the requests that were added until now be taken."""
        with self._lock:
            self._released_count = self._added_count

    def take(self) -> Request | None:
        """Return the next request that may begin now."""
        self._lock.acquire()
        try:
            while self.waiting and len(self._running) < self._concurrency:
                request = self.waiting[0]
                if request.number > self._released_count:
                    break
                self.waiting.popleft()
                self._waiting_bytes -= request.size_bytes
                request.began_s = self._now_s()
                if request.began_s >= request.deadline_s or request.caller.done():
                    self._on_late(request.caller)
                elif not request.caller.has_room_for_reply:
                    self._on_no_room(request.caller)
                else:
                    self._running[request] = None
                    return request
            return None
        finally:
            self._lock.release()

    def finish(self, request: Request) -> None:
        duration_s = self._now_s() - request.began_s
        self._lock.acquire()
        try:
            del self._running[request]
            self._mean_s += SMOOTHING * (duration_s - self._mean_s)
        finally:
            self._lock.release()

    def remove_due(self, until_s: float) -> list[Call]:
        """Remove the waiting requests whose deadline is at most ``until_s``, and return their callers."""
        callers = []
        with self._lock:
            for _ in range(len(self.waiting)):
                request = self.waiting.popleft()
                if request.deadline_s <= until_s:
                    self._waiting_bytes -= request.size_bytes
                    callers.append(request.caller)
                else:
                    self.waiting.append(request)
        return callers

    def next_deadline_s(self) -> float:
        with self._lock:
            return min([request.deadline_s for request in self.waiting], default=inf)

    def load(self) -> tuple[int, int, float]:
        """Return the fields of a ``Load``."""
        with self._lock:
            duration_s = self._mean_s
            if self._running:  # if even the newest request is old, the function is blocked, however fast it used to be
                newest = next(reversed(self._running))
                duration_s = max(duration_s, self._now_s() - newest.began_s)
            return len(self._running) + len(self.waiting), self._concurrency, duration_s
