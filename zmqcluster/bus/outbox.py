# cython: language_level=3, annotation_typing=False
"""The queue from the callers of a Bus, in any thread, to its node's loop.

    publish, request, subscribe ──> deque ──one wake-up for a batch──> the loop runs them in order

A step that raises LinkBusy stays first, and is retried. The queue is bounded because a caller who finds it full gets a
future, and waits for it. A caller who cannot wait uses a reserve. Beyond that its messages are dropped, until the loop
has reached the step that reports the gap.
Rule: ``put`` calls no interpreted code under the lock. A signal handler could run there, and wait for the loop.

Compiled as a part of the path of a published message: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

import logging
import time
from asyncio import _get_running_loop
from collections import Counter, deque
from collections.abc import Callable
from concurrent.futures import Future
from copy import copy
from typing import TYPE_CHECKING, Any

from zmqcluster.core import Scheduler, running_sender
from zmqcluster.errors import LinkBusy
from zmqcluster.native.reentrant_lock import ReentrantLock, yield_thread
from zmqcluster.node_log import RateLimit
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.runtime.overload import report_overload

__all__ = ["OUTBOX_BYTES_MAX", "OUTBOX_MAX", "Outbox", "Unsent"]

log = logging.getLogger("zmqcluster.bus")

OUTBOX_MAX = 1024
OUTBOX_BYTES_MAX = 4 * 2**20
RESERVE_MAX = 65_536  # with those above
RESERVE_BYTES_MAX = 16 * 2**20
GAP_TOPICS_MAX = 1_000  # the messages to further topics are counted under None
RETRY_S = 0.002
YIELDS_MAX = 16

Function = Callable[..., object]
Unsent = Counter[str | None]  # numbers of messages, by topic


class Entry:
    """One step: the loop calls ``function(*arguments)``, and settles ``future`` if the caller waits.

    Only a message has ``size_bytes``. Its first argument is its topic.
    """

    if TYPE_CHECKING:
        function: Function
        arguments: tuple[Any, ...]
        size_bytes: int
        future: Future[None] | None
        has_waited: bool


def _new_entry(function: Function, arguments: tuple[Any, ...], size_bytes: int) -> Entry:
    entry = Entry.__new__(Entry)
    entry.function = function
    entry.arguments = arguments
    entry.size_bytes = size_bytes
    entry.future = None
    entry.has_waited = False
    return entry


class Outbox:
    def __init__(self) -> None:
        self.steps: deque[Entry] = deque()
        self._scheduler: Any = None
        self._loop: Any = None
        self._context: Any = None
        self._lock = ReentrantLock()
        self._added_bytes = 0
        self._removed_bytes = 0  # only the loop changes this
        self._is_scheduled = True  # so nobody wakes the loop before ``open``
        self._is_waking = False
        self._runs_count = 0
        self._refusal: Exception | None = None
        self._dropped: dict[str | None, int] = {}  # by topic
        self._failures = RateLimit()

    def open(self, scheduler: Scheduler) -> None:
        """On the loop: run the steps that wait, and all later ones."""
        self._scheduler = scheduler
        self._context = scheduler.context
        self._loop = scheduler.loop
        self._loop.call_soon(self._run, context=self._context.copy())

    def is_accepting(self) -> bool:
        return self._refusal is None

    def may_be_skipped(self) -> bool:
        """Return whether the caller may send by itself: a plain task on the loop, if nothing waits here."""
        return _get_running_loop() is self._loop and running_sender() == 0 and not self.steps and self._refusal is None

    def put(
        self, function: Function, arguments: tuple[object, ...] = (), size_bytes: int = 0, confirm: bool = False
    ) -> Future[None] | None:
        """Add a step. If it returns a future, the caller must wait for it, or cancel it to withdraw the step."""
        entry = _new_entry(function, arguments, size_bytes)
        if confirm or self._is_full(size_bytes, OUTBOX_MAX, OUTBOX_BYTES_MAX):
            entry.future = SharedFuture()
        if not self._append(entry):
            raise copy(self._refusal)  # type: ignore[misc]
        return entry.future

    def offer(self, function: Function, arguments: tuple[object, ...], size_bytes: int) -> bool:
        """``put``, if that would neither make the caller wait nor raise. Return whether the step was added."""
        if self._is_full(size_bytes, OUTBOX_MAX, OUTBOX_BYTES_MAX):
            return False
        return self._append(_new_entry(function, arguments, size_bytes))

    def put_or_drop(
        self, function: Function, arguments: tuple[Any, ...], size_bytes: int, report_gap: Callable[[Unsent], None]
    ) -> None:
        """``put`` for the message of a caller who cannot wait. ``report_gap`` gets those that were dropped."""
        topic = arguments[0]
        entry = _new_entry(function, arguments, size_bytes)
        with self._lock:
            is_in_gap = len(self._dropped) > 0 and self._refusal is None
            is_full = len(self.steps) > 0 and self._is_full(size_bytes, RESERVE_MAX, RESERVE_BYTES_MAX)
            if is_in_gap or (is_full and self._refusal is None):
                if len(self._dropped) >= GAP_TOPICS_MAX and topic not in self._dropped:
                    topic = None
                self._dropped[topic] = self._dropped.get(topic, 0) + 1
                if is_in_gap:
                    return
                entry = _new_entry(self._end_gap, (report_gap,), 0)
        if not self._append(entry):
            raise copy(self._refusal)  # type: ignore[misc]

    def _end_gap(self, report_gap: Callable[[Unsent], None]) -> None:
        with self._lock:
            dropped = self._dropped
            self._dropped = {}
        report_gap(Counter(dropped))

    def _is_full(self, size_bytes: int, count_max: int, bytes_max: int) -> bool:
        return len(self.steps) >= count_max or self._added_bytes - self._removed_bytes + size_bytes > bytes_max

    def _append(self, entry: Entry) -> bool:
        """Return False if the outbox refuses it."""
        self._lock.acquire()
        try:
            if self._refusal is not None:
                return False
            self._added_bytes += entry.size_bytes
            self.steps.append(entry)
        finally:
            self._lock.release()
        if not self._is_scheduled:
            self._schedule()
        return True

    def _schedule(self) -> None:
        """Until the loop is surely woken, other callers wake it too. A surplus run is harmless."""
        runs_count = self._runs_count
        self._is_waking = True
        try:
            self._wake_loop()
        except BaseException:  # such as Ctrl-C. The step is queued, and the end of the Bus would wait for it.
            self._wake_loop()
            raise
        finally:
            self._is_waking = False
        with self._lock:
            if self._runs_count == runs_count:
                self._is_scheduled = True

    def _wake_loop(self) -> None:
        try:
            self._loop.call_soon_threadsafe(self._run, context=self._context.copy())
        except RuntimeError:
            if self._refusal is None:  # otherwise the Bus has ended meanwhile, and has run or abandoned the step
                raise

    def refuse(self, error: Exception) -> None:
        """Let ``put`` raise from now on."""
        with self._lock:
            self._refusal = error
        if self.steps:  # a signal handler may have interrupted ``put`` before its wake-up
            self._wake_loop()

    def abandon(self, error: Exception) -> Unsent:
        """Drop what waits. Return the messages whose publishers cannot be told."""
        with self._lock:
            self._refusal = error
            entries = list(self.steps)
            self.steps.clear()
            dropped = self._dropped
            self._dropped = {}
        unsent = Counter(dropped)
        for entry in entries:
            if entry.future is not None:
                settle(entry.future, error=copy(error))
            elif entry.size_bytes:
                topic = entry.arguments[0]
                unsent[topic if topic in unsent or len(unsent) < GAP_TOPICS_MAX else None] += 1
        return unsent

    def flush(self) -> bool:
        """On the loop: run the steps that wait now. Return False if a link is busy."""
        for _ in range(len(self.steps)):
            entry = self.steps[0]
            failure = None
            try:
                if entry.future is None or not entry.future.cancelled():
                    entry.function(*entry.arguments)
            except LinkBusy as busy:
                if not entry.has_waited:
                    entry.has_waited = True
                    report_overload(self._scheduler, "sender_paused", busy.node)
                return False
            except Exception as error:
                failure = error
            if not self.steps:  # another thread has given up on this loop, and abandoned the steps
                break
            self.steps.popleft()
            self._removed_bytes += entry.size_bytes
            if entry.future is not None:
                settle(entry.future, error=failure)
            elif failure is not None:
                self._log_failure(failure)
        return True

    def _log_failure(self, failure: Exception) -> None:
        """The rate is limited, because a handler of logging may publish this record, and fail in the same way."""
        if self._failures.allows(type(failure).__name__, int(time.monotonic() * 1000)):
            log.error("a message of a Bus was not published", exc_info=failure)

    def _run(self) -> None:
        if not self.flush():
            self._drop_withdrawn()
            self._loop.call_later(RETRY_S, self._run)
            return
        self._yield_to_waker()
        with self._lock:
            self._runs_count += 1
            self._is_scheduled = bool(self.steps)
            if self._is_scheduled:
                self._loop.call_soon(self._run)

    def _yield_to_waker(self) -> None:
        """The wake-up has taken the GIL from its caller. In a burst, that would need another for each few messages."""
        for _ in range(YIELDS_MAX):
            if not self._is_waking:
                return
            yield_thread()

    def _drop_withdrawn(self) -> None:
        """Callers that give up and try again must not fill the queue."""
        with self._lock:
            for _ in range(len(self.steps)):
                entry = self.steps.popleft()
                if entry.future is not None and entry.future.cancelled():
                    self._removed_bytes += entry.size_bytes
                else:
                    self.steps.append(entry)
