"""Pacing of the garbage collector, for ``zc.run(pace_collector=True)``: a busy node collects when its memory grows.

Python starts a young collection every few thousand objects, which takes up to a quarter of a busy node's time and frees
nothing. A higher threshold alone multiplies the memory, because it counts objects and one cycle may hold megabytes.

    idle ──> Python's threshold                             the event loop reads the resident memory now and then
    busy ──> a high threshold                               it does so every few milliseconds
    the memory has grown, or the node falls idle ──> the loop collects young objects, and all if the memory stays high
    it has grown during a long handler ──> a thread restores Python's threshold, until the loop has collected
    garbage was freed, and its memory stays resident ──> Python's threshold, until the memory grows again

It is off by default, because it bounds only memory: a cycle that holds a connection or a file is small, and hundreds of
them would stay open.

The thread alone would not do: a loop with short turns releases the GIL so briefly that a thread may wait for seconds.
Source: Go's GOGC, which also starts a collection when the heap has grown by a share.
"""

import asyncio
import contextlib
import gc
import sys
import threading
import time
from collections.abc import Iterator

from zmqcluster.core import release_freed_memory
from zmqcluster.support.forks import on_fork
from zmqcluster.support.system.memory import ResidentMemory, resident_bytes
from zmqcluster.support.system.threads import Thread

DEFAULT_THRESHOLD = 2_000  # of Python's garbage collector
YOUNG_OBJECTS_MAX = 75_000  # more than a thousand jobs and their commit hold at once: collecting those frees nothing
GROWTH_MAX = 1.2  # of the memory that is known to be in use
GROWTH_LEFT_MAX = 1.1  # after a young collection; more needs a full one
BUSY_POLL_S = 0.005  # Python's switch interval
PERIOD_S = 0.25  # over which the load is measured; also the interval of an idle node's polls
BUSY_SHARE_MIN = 0.05  # of a core
DECAY = 0.995  # in a period. A peak is forgotten slowly, so that a load that swings starts no collection at each rise


@contextlib.contextmanager
def frozen_objects() -> Iterator[None]:
    """Hide all objects that exist from the garbage collector, which blocks the event loop while it scans them.

    If the program has hidden some itself, they all stay hidden afterwards.
    """
    has_frozen = gc.get_freeze_count() > 0
    gc.freeze()
    try:
        yield
    finally:
        if not has_frozen:
            gc.unfreeze()


@contextlib.contextmanager
def paced_collections(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Pace the collector during the block, unless the program has set a threshold, or the memory cannot be read."""
    if gc.get_threshold()[0] != DEFAULT_THRESHOLD or resident_bytes() is None:
        yield
        return
    with contextlib.closing(Pacer(loop)):
        yield


class Pacer:
    """Owns the collector's first threshold until it is closed, or the program sets another one."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._default = gc.get_threshold()[0]
        self._threshold: int | None = self._default  # the last one set here; None once the program has set its own
        self._memory = ResidentMemory()
        self._used_bytes: float = self._resident_bytes()  # after the last full collection, or less since
        self._peak_blocks_count = 0  # when the thread restored Python's threshold, which frees garbage at once
        self._hides_garbage = False  # freed memory is still resident, so new garbage would show no growth
        self._is_busy = self._was_busy = True  # by the thread, and at the last poll
        self._setting = threading.Lock()  # of the threshold
        self._running = threading.Lock()  # held until ``close``
        self._running.acquire()
        self._poll()
        self._forget_fork = on_fork(self._stop_in_child)
        self._thread = Thread(target=self._run, name="zmqcluster-collector", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._running.release()
        self._thread.join()
        self._timer.cancel()
        self._forget_fork()
        self._set_threshold(self._default)
        self._memory.close()

    def _stop_in_child(self) -> None:
        self._setting = threading.Lock()  # the parent's thread may have held it
        self._set_threshold(self._default)

    def _resident_bytes(self) -> int:
        return self._memory.read_bytes()

    def _has_grown(self) -> bool:
        return self._resident_bytes() > GROWTH_MAX * self._used_bytes

    def _set_threshold(self, threshold: int) -> None:
        """Set it, unless the program has set one of its own, which stays."""
        with self._setting:
            if gc.get_threshold()[0] != self._threshold:
                self._threshold = None
            elif threshold != self._threshold:
                self._threshold = threshold
                gc.set_threshold(threshold)

    # --- on the event loop

    def _poll(self) -> None:
        was_busy, self._was_busy = self._was_busy, self._is_busy
        may_collect = gc.isenabled() and gc.get_threshold()[0] == self._threshold
        if self._has_grown() and may_collect:
            self._collect()
        elif was_busy and not self._was_busy and may_collect and not self._hides_garbage:
            self._catch_up()
        self._polled_s, self._peak_blocks_count = time.monotonic(), 0
        self._set_threshold(YOUNG_OBJECTS_MAX if self._was_busy and not self._hides_garbage else self._default)
        if self._threshold is not None:
            self._timer = self._loop.call_later(BUSY_POLL_S if self._was_busy else PERIOD_S, self._poll)

    def _catch_up(self) -> None:
        """Run the collections that would otherwise interrupt the next burst of work, such as a failover."""
        if self._resident_bytes() > GROWTH_LEFT_MAX * self._used_bytes:
            self._collect()
        else:
            gc.collect(1)

    def _collect(self) -> None:
        """What a full collection leaves is in use."""
        blocks_count = max(sys.getallocatedblocks(), self._peak_blocks_count)
        left_max = GROWTH_LEFT_MAX * self._used_bytes
        if self._after_collection(1) > left_max:
            self._used_bytes = self._after_collection(2)
        has_freed = blocks_count > GROWTH_MAX * sys.getallocatedblocks()
        self._hides_garbage = has_freed and self._used_bytes > left_max

    def _after_collection(self, generation: int) -> int:
        gc.collect(generation)
        release_freed_memory()
        return self._resident_bytes()

    # --- in the thread

    def _pause_s(self) -> float:
        return BUSY_POLL_S if self._is_busy or self._threshold == YOUNG_OBJECTS_MAX else PERIOD_S

    def _run(self) -> None:
        began_s, cpu_s = time.monotonic(), time.process_time()
        while self._threshold and not self._running.acquire(timeout=self._pause_s()):
            now_s = time.monotonic()
            if now_s - began_s >= PERIOD_S:
                self._is_busy = time.process_time() - cpu_s > BUSY_SHARE_MIN * (now_s - began_s)
                began_s, cpu_s = now_s, time.process_time()
                if self._resident_bytes() < DECAY * self._used_bytes:
                    self._used_bytes *= DECAY
            is_loop_late = now_s - self._polled_s > BUSY_POLL_S
            is_loop_blocked = not self._is_busy and now_s - self._polled_s > PERIOD_S
            if self._threshold == YOUNG_OBJECTS_MAX and is_loop_late and (is_loop_blocked or self._has_grown()):
                self._peak_blocks_count = sys.getallocatedblocks()
                self._set_threshold(self._default)
