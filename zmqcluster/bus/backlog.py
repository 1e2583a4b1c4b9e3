# cython: language_level=3, annotation_typing=False
"""``Backlog``: the messages that wait for the reader of one subscription. It is safe in any thread.

    the node's loop ──put──> m4 m5 Lagged m9 m10 ──take──> a reader, which decodes the bytes
                             └─ when it is full, the oldest are dropped, and one Lagged counts them

Its newest *huge* message does not count towards the bound in bytes, because one legal message may exceed that.

Invariant: the messages and the counts of ``Lagged`` add up to what was put, unless it keeps only the latest.
Rule: the usual ``take`` calls no interpreted code under the lock. A signal handler could run there, and close the Bus.

Compiled as a part of the path of a published message: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

from zmqcluster.cluster.pubsub.sinks import Delivery
from zmqcluster.constants import HUGE_BROADCAST_BYTES
from zmqcluster.native.reentrant_lock import ReentrantLock
from zmqcluster.runtime.subscribers import Lagged

__all__ = ["BACKLOG_MAX", "Backlog", "BacklogObserver", "Delivery"]

BACKLOG_MAX = 250_000  # messages, by default
BACKLOG_BYTES_MAX = 64 * 1024 * 1024
ENTRY_BYTES = 120  # the memory of a message, without its payload


class BacklogObserver(Protocol):
    """Called in the reader's thread. The backlog is locked, except in ``on_reader_ready``."""

    def on_reader_ready(self) -> None:
        """A reader asks for a message, so it has handled the last one. Only for a queue."""

    def on_taken(self, delivery: Delivery) -> None: ...

    def on_gap_read(self) -> None: ...


class Backlog:
    """The backlog of a subscription to ``topic``.

    Attributes:
        error: why it was closed, unless that was the end of the subscription.
        in_hand: for a queue, the publishers of the messages that readers are handling.
        lock: hold it to combine several calls.
        is_observed: whether the observer needs to see each message. It always learns of gaps.
        dropped_count: the messages for which it had no room. Those of ``missed_count`` were lost on their way.
    """

    def __init__(
        self,
        scope: str,
        topic: str,
        *,
        is_pattern: bool,
        latest: bool = False,
        queue: str | None = None,
        backlog_max: int = BACKLOG_MAX,
    ) -> None:
        self.scope = scope
        self.topic = topic
        self.is_pattern = is_pattern
        self.latest = latest
        self.queue = queue
        self.is_closed = False
        self.error: Exception | None = None
        self.size_bytes = 0
        self.put_count = 0
        self.dropped_count = 0
        self.missed_count = 0
        self.rejected_count = 0
        self._rejection: tuple[str, str, str, float] | None = None
        self.lock = ReentrantLock()
        self.is_observed = queue is None
        self.in_hand: deque[str] = deque()
        self._finished: list[str] = []
        self._backlog_max = backlog_max
        self._bytes_max = BACKLOG_BYTES_MAX
        self._items: deque[Delivery | int] = deque()  # a number is a gap of that many messages
        self._append = self._items.append
        self._popleft = self._items.popleft
        self._newest: dict[str, Delivery] = {}  # with ``latest``: what stands for the item of each topic
        self._huge_bytes_min = HUGE_BROADCAST_BYTES
        self._huge: Delivery | None = None  # the newest huge message, while it waits
        self._live_count = 0  # retained values do not count, or one subscription could never get them all
        self._wakes: list[Callable[[], None]] = []
        self._observer: BacklogObserver | None = None

    def __len__(self) -> int:
        return len(self._items)

    def __bool__(self) -> bool:
        return True

    # --- for readers

    def take(self, wake: Callable[[], None] | None = None) -> Delivery | Lagged | None:
        """Return the oldest item. Without one, any thread calls ``wake`` at the next arrival, or at the end."""
        if self.queue is not None:
            with self.lock:  # without the GIL, ``observe`` could free it during the read
                observer = self._observer
            if observer is not None:
                observer.on_reader_ready()
        self.lock.acquire()
        try:
            return self._take(wake)
        finally:
            self.lock.release()

    def _take(self, wake: Callable[[], None] | None) -> Delivery | Lagged | None:
        observer = self._observer
        if not self._items:
            if wake is not None and not self.is_closed:
                self._wakes.append(wake)
            return None
        item = self._pop()
        if isinstance(item, int):
            if observer is not None:
                observer.on_gap_read()
            return Lagged("pubsub", self.scope, self.topic, item)
        if self.queue is not None:
            self.in_hand.append(item[2])
        if self.is_observed and observer is not None:
            observer.on_taken(item)
        return item

    def on_rejected(self, topic: str, publisher: str, problem: str) -> None:
        """A reader cannot decode a message."""
        with self.lock:
            self.rejected_count += 1
            self._rejection = (topic, publisher, problem, time.monotonic())

    def last_rejection(self) -> tuple[str, str, str, float] | None:
        """Return the topic, the publisher, the problem and the monotonic time of the latest ``on_rejected``."""
        with self.lock:
            return self._rejection

    def finish(self) -> bool:
        """Count the oldest message in hand as handled. Return whether any waits for ``take_finished``."""
        with self.lock:
            if self.in_hand:
                self._finished.append(self.in_hand.popleft())
            return bool(self._finished)

    def forget(self, wake: Callable[[], None]) -> None:
        with self.lock:
            if wake in self._wakes:
                self._wakes.remove(wake)

    def close(self, error: Exception | None = None) -> None:
        """End all waits. What is queued can still be taken."""
        with self.lock:
            if not self.is_closed:
                self.error = error
                self.is_closed = True
            self._wake_readers()

    # --- for the node

    def observe(self, observer: BacklogObserver | None) -> None:
        with self.lock:
            self._observer = observer

    def put(self, delivery: Delivery) -> Sequence[Delivery]:
        """Add a message, and return those that were dropped to make room. The caller holds the lock."""
        topic, _, _, is_retained = delivery
        if self.latest and topic in self._newest:
            self._subtract(self._newest[topic])
            self._newest[topic] = delivery
        elif self.latest:
            self._newest[topic] = delivery
            self._append((topic, b"", "", False))
        else:
            self._append(delivery)
        size_bytes = self.bytes_of(delivery)
        self.size_bytes += size_bytes
        if size_bytes > self._huge_bytes_min:
            self._huge = delivery
        self.put_count += 1
        self._live_count += not is_retained
        if self._wakes:
            self._wake_readers()
        if self._live_count > self._backlog_max or self.size_bytes > self._bytes_max:
            return self.shrink(self._bytes_max, id(self._huge))
        return ()

    def bytes_of(self, delivery: Delivery) -> int:
        return ENTRY_BYTES + len(delivery[1])

    def bytes_without(self, huge_id: int) -> int:
        """Return its size, without its newest huge message if that has this ``id``."""
        with self.lock:
            if self._huge is None or id(self._huge) != huge_id:
                return self.size_bytes
            return self.size_bytes - self.bytes_of(self._huge)

    def put_gap(self, count: int) -> None:
        with self.lock:
            self.missed_count += count
            last = self._items[-1] if self._items else None
            if isinstance(last, int):
                self._items[-1] = last + count
            else:
                self._append(count)
            self._wake_readers()

    def shrink(self, bytes_max: int, huge_id: int) -> list[Delivery]:
        """Replace the oldest messages by a gap until it is within its bounds, and return them.

        Args:
            huge_id: the ``id`` of the huge message that does not count for ``bytes_max``.
        """
        dropped = []
        gaps = []
        with self.lock:
            while self._live_count > self._backlog_max or self.bytes_without(huge_id) > bytes_max:
                item = self._pop()
                if isinstance(item, int):
                    gaps.append(item)
                else:
                    dropped.append(item)
            self.dropped_count += len(dropped)
            if dropped or gaps:
                self._items.appendleft(len(dropped) + sum(gaps))
        return dropped

    def deliveries(self) -> list[Delivery]:
        """Return the messages that wait."""
        with self.lock:
            if self.latest:
                return list(self._newest.values())
            return [item for item in self._items if not isinstance(item, int)]

    def take_finished(self) -> list[str]:
        """Return the publisher of each message that was handled since the last call."""
        with self.lock:
            finished = self._finished
            self._finished = []
        return finished

    def take_all(self) -> list[Delivery | int]:
        with self.lock:
            return [self._pop() for _ in range(len(self._items))]

    def _pop(self) -> Delivery | int:
        item = self._popleft()
        if isinstance(item, int):
            return item
        if self.latest:
            item = self._newest.pop(item[0])
        self._subtract(item)
        return item

    def _subtract(self, delivery: Delivery) -> None:
        self.size_bytes -= self.bytes_of(delivery)
        self._live_count -= not delivery[3]
        if delivery is self._huge:
            self._huge = None

    def _wake_readers(self) -> None:
        wakes = self._wakes
        self._wakes = []
        for wake in wakes:
            wake()
