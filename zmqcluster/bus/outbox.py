# cython: language_level=3, annotation_typing=False
"""The queue from the callers of a Bus, in any thread, to its node's loop.

    publish, request, subscribe ──> deque ──one wake-up for a batch──> the loop runs them in order

A step that raises LinkBusy stays first, and is retried. The queue is bounded because a caller who finds it full gets a
future, and waits for it.
Rule: ``put`` calls no interpreted code under the lock. A signal handler could run there, and wait for the loop.

Compiled as a part of the path of a published message: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

import logging
from asyncio import _get_running_loop
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from copy import copy
from typing import TYPE_CHECKING, Any

from zmqcluster.bus.futures import SharedFuture
from zmqcluster.core import Scheduler, running_sender
from zmqcluster.errors import LinkBusy
from zmqcluster.native.reentrant_lock import ReentrantLock, yield_thread
from zmqcluster.runtime.overload import report_overload

__all__ = ["OUTBOX_BYTES_MAX", "OUTBOX_MAX", "Outbox", "settle"]

log = logging.getLogger("zmqcluster.bus")

OUTBOX_MAX = 1024
OUTBOX_BYTES_MAX = 4 * 2**20
RETRY_S = 0.002
YIELDS_MAX = 16

Function = Callable[..., object]


def settle(future: Future[Any], result: object = None, error: BaseException | None = None) -> None:
    """Give the future its outcome, unless it has one or is cancelled."""
    with suppress(InvalidStateError):
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)


class Entry:
    """One step: the loop calls ``function(*arguments)``, and settles ``future`` if the caller waits."""

    if TYPE_CHECKING:
        function: Function
        arguments: tuple[object, ...]
        size_bytes: int
        future: Future[None] | None
        has_waited: bool


class Outbox:
    def __init__(self, scheduler: Scheduler) -> None:
        self.steps: deque[Entry] = deque()
        self._scheduler = scheduler
        self._loop = scheduler.loop
        self._context = scheduler.context
        self._lock = ReentrantLock()
        self._added_bytes = 0
        self._removed_bytes = 0  # only the loop changes this
        self._is_scheduled = False
        self._is_waking = False
        self._runs_count = 0
        self._refusal: Exception | None = None

    def is_accepting(self) -> bool:
        return self._refusal is None

    def may_be_skipped(self) -> bool:
        """Return whether the caller may send by itself: a plain task on the loop, if nothing waits here."""
        return _get_running_loop() is self._loop and running_sender() == 0 and not self.steps and self._refusal is None

    def put(
        self, function: Function, arguments: tuple[object, ...] = (), size_bytes: int = 0, confirm: bool = False
    ) -> Future[None] | None:
        """Add a step. If it returns a future, the caller must wait for it, or cancel it to withdraw the step."""
        entry = Entry.__new__(Entry)
        entry.function = function
        entry.arguments = arguments
        entry.size_bytes = size_bytes
        entry.future = None
        entry.has_waited = False
        waiting_bytes = self._added_bytes - self._removed_bytes
        if confirm or len(self.steps) >= OUTBOX_MAX or waiting_bytes + size_bytes > OUTBOX_BYTES_MAX:
            entry.future = SharedFuture()
        self._lock.acquire()
        try:
            refusal = self._refusal
            if refusal is None:
                self._added_bytes += size_bytes
                self.steps.append(entry)
        finally:
            self._lock.release()
        if refusal is not None:
            raise copy(refusal)
        if not self._is_scheduled:
            self._schedule()
        return entry.future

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

    def abandon(self, error: Exception) -> int:
        """Drop what waits. Return the number of messages whose publishers cannot be told."""
        lost_count = 0
        with self._lock:
            self._refusal = error
            while self.steps:
                entry = self.steps.popleft()
                if entry.future is not None:
                    settle(entry.future, error=copy(error))
                elif entry.size_bytes:
                    lost_count += 1
        return lost_count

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
            self.steps.popleft()
            self._removed_bytes += entry.size_bytes
            if entry.future is not None:
                settle(entry.future, error=failure)
            elif failure is not None:
                log.error("a message of a Bus was not published", exc_info=failure)
        return True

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
