"""``BrokenPools``: decides whom to blame for a ``BrokenExecutor``. It has no I/O and no clock.

When one child of a process pool dies, all work in that pool fails, and the pool refuses all further work.

    the pool broke during the attempt    a failed attempt, but only a message that ran alone can become a dead letter
    the pool refused the work            no attempt is counted, and the consumer backs off
    ... of the message that broke it     a dead letter, because its retry would break the pool of the restarted program
"""

from collections import deque
from concurrent.futures import BrokenExecutor, Executor
from traceback import walk_tb
from typing import Literal
from weakref import WeakSet

from zmqcluster.runtime.introspection import variable_in
from zmqcluster.stores.queues.records import TaskLease

Blame = Literal["pool", "any running message", "message", "poison"]

MESSAGES_MAX = 1_000


def broken_pool_error(error: BaseException) -> BrokenExecutor | None:
    """Return the error if it is a BrokenExecutor, or the first such error of a TaskGroup that has no others."""
    if isinstance(error, BaseExceptionGroup):
        errors = list(map(broken_pool_error, error.exceptions))
        return None if None in errors else errors[0]
    return error if isinstance(error, BrokenExecutor) else None


def _refusing_pool(error: BrokenExecutor) -> Executor | None:
    """Return the pool whose ``submit`` has raised the error. A future raises the same class."""
    for frame, _ in list(walk_tb(error.__traceback__))[-1:]:
        if frame.f_code.co_name == "submit" and isinstance(pool := variable_in(frame, "self"), Executor):
            return pool
    return None


class BrokenPools:
    """Those that one consumer's handler has met."""

    def __init__(self, concurrency: int) -> None:
        self._concurrency = concurrency
        self._refusing: WeakSet[Executor] = WeakSet()
        self._first_refused: deque[tuple[str, str]] = deque(maxlen=MESSAGES_MAX)  # the first message of each pool
        self._last_breaker: tuple[str, str] | None = None

    @property
    def has_refusing_pool(self) -> bool:
        return bool(self._refusing)

    def blame(self, lease: TaskLease, error: BrokenExecutor) -> Blame:
        message = (lease.id, lease.topic)
        pool = _refusing_pool(error)
        if pool is not None and pool in self._refusing:
            return "poison" if message == self._last_breaker else "pool"
        if pool is not None:
            self._refusing.add(pool)
            # A message that finds one new pool after another broken has broken them itself, with its earlier parts.
            if message not in self._first_refused:
                self._first_refused.append(message)
                return "pool"
        if self._concurrency > 1 and not lease.is_suspect:
            return "any running message"
        self._last_breaker = message
        return "message"
