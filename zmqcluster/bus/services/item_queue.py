"""``ItemQueue``: carries the items of a stream from its generator's thread or task to the node's loop.

    the node's loop ── starts a run ──> the generator takes step after step
           ^                                         │
           └───────────── each item, at once ────────┘

Waking a thread costs a hundred times as much as a quick step, so the generator does not wait for the loop after each
item. A *run* is a series of steps without such a wait. It ends:

- when the source would be full, so the queue adds nothing to the number of items that a generator may be ahead;
- after an item that the reader is waiting for, because the next step could keep the GIL while the loop has to send it;
- after the length of a task's turn, so that slow steps keep neither the GIL nor an event loop from other work.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future

from zmqcluster.core import Turns, current_scheduler
from zmqcluster.otp.streams.source import Source
from zmqcluster.program.host.futures import SharedFuture, settle

__all__ = ["ItemQueue"]


class ItemQueue:
    """The queue in front of ``source``."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._loop = current_scheduler().loop
        self._lock = threading.Lock()  # either ``put`` sees the future, or ``expect_item`` sees the item
        self._items: deque[tuple[bytes | None, bool]] = deque()  # each with whether its run continues
        self._arrival: Future[None] | None = None
        self._is_running = False  # as of the last item that the loop has taken
        # During a run, only the generator's side uses these three.
        self._room_count = 0
        self._room_bytes = 0
        self._turns = Turns(self._loop)

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: bytes | None) -> bool:
        """In the generator's thread or task: add an item, or None for the end. Return whether the run continues."""
        continues = item is not None and self._has_room_after(item)
        continues = continues and not self._source.is_reader_waiting and not self._turns.is_over()
        with self._lock:
            self._items.append((item, continues))
            arrival, self._arrival = self._arrival, None
        if arrival is not None:
            settle(arrival)
        return continues

    def _has_room_after(self, item: bytes) -> bool:
        self._room_count -= 1
        self._room_bytes -= len(item)
        return self._room_count > 0 and self._room_bytes > 0

    # --- on the node's loop

    def expect_item(self, start_run: Callable[[], object]) -> Future[None] | None:
        """Return a future for the arrival of the next item, or None if that item is already here.

        Args:
            start_run: makes the generator ``put`` items until ``put`` returns False.
        """
        with self._lock:
            if self._items:
                return None
            arrival: Future[None] = SharedFuture()
            self._arrival = arrival
        if not self._is_running:
            self._is_running = True
            self._room_count, self._room_bytes = self._source.room()
            self._turns = Turns(self._loop)
            start_run()
        return arrival

    def take(self) -> bytes | None:
        item, self._is_running = self._items.popleft()
        return item
