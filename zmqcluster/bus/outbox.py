"""The queue from the callers of a Bus, in any thread, to its node's loop.

    publish, request, subscribe ──> deque ──one wake-up for a batch──> the loop runs them in order

A step that raises LinkBusy stays first, and is retried. The queue is bounded because a caller who finds it full gets a
future, and waits for it.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from copy import copy
from typing import Any

from zmqcluster.core import Scheduler
from zmqcluster.errors import LinkBusy

__all__ = ["OUTBOX_BYTES_MAX", "OUTBOX_MAX", "Outbox", "settle"]

log = logging.getLogger("zmqcluster.bus")

OUTBOX_MAX = 1024
OUTBOX_BYTES_MAX = 4 * 2**20
RETRY_S = 0.002

Step = Callable[[], object]


def settle(future: Future[Any], result: object = None, error: BaseException | None = None) -> None:
    """Give the future its outcome, unless it has one or is cancelled."""
    with suppress(InvalidStateError):
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)


class Outbox:
    def __init__(self, scheduler: Scheduler) -> None:
        self.steps: deque[tuple[Step, int, Future[None] | None]] = deque()
        self._scheduler = scheduler
        self._lock = threading.RLock()  # a signal handler may publish while its thread holds this
        self._added_bytes = 0
        self._removed_bytes = 0  # only the loop changes this
        self._is_scheduled = False
        self._refusal: Exception | None = None

    def put(self, step: Step, size_bytes: int = 0, *, confirm: bool = False) -> Future[None] | None:
        """Add a step. If it returns a future, the caller must wait for it, or cancel it to withdraw the step."""
        future: Future[None] | None = None
        with self._lock:
            if self._refusal is not None:
                raise copy(self._refusal)
            self._added_bytes += size_bytes
            is_full = len(self.steps) >= OUTBOX_MAX or self._added_bytes - self._removed_bytes > OUTBOX_BYTES_MAX
            if confirm or is_full:
                future = Future()
            self.steps.append((step, size_bytes, future))
            if not self._is_scheduled:
                self._scheduler.loop.call_soon_threadsafe(self._run, context=self._scheduler.context.copy())
                self._is_scheduled = True
        return future

    def refuse(self, error: Exception) -> None:
        """Let ``put`` raise from now on."""
        with self._lock:
            self._refusal = error

    def abandon(self, error: Exception) -> int:
        """Drop what waits. Return the number of messages whose publishers cannot be told."""
        lost_count = 0
        with self._lock:
            self._refusal = error
            while self.steps:
                _, size_bytes, future = self.steps.popleft()
                if future is not None:
                    settle(future, error=copy(error))
                elif size_bytes:
                    lost_count += 1
        return lost_count

    def flush(self) -> bool:
        """On the loop: run the steps that wait now. Return False if a link is busy."""
        for _ in range(len(self.steps)):
            step, size_bytes, future = self.steps[0]
            failure = None
            try:
                if future is None or not future.cancelled():
                    step()
            except LinkBusy:
                return False
            except Exception as error:
                failure = error
            self.steps.popleft()
            self._removed_bytes += size_bytes
            if future is not None:
                settle(future, error=failure)
            elif failure is not None:
                log.error("a message of a Bus was not published", exc_info=failure)
        return True

    def _run(self) -> None:
        if not self.flush():
            self._drop_withdrawn()
            self._scheduler.loop.call_later(RETRY_S, self._run)
            return
        with self._lock:
            self._is_scheduled = bool(self.steps)
            if self._is_scheduled:
                self._scheduler.loop.call_soon(self._run)

    def _drop_withdrawn(self) -> None:
        """Callers that give up and try again must not fill the queue."""
        with self._lock:
            for _ in range(len(self.steps)):
                step, size_bytes, future = self.steps.popleft()
                if future is not None and future.cancelled():
                    self._removed_bytes += size_bytes
                else:
                    self.steps.append((step, size_bytes, future))
