"""Poison messages: those that kill the program that runs them, or a child of its process pool. No I/O and no clock.

When a consumer dies, all its messages lose their leases, and at most one of them was the cause.

    first lost lease             the message runs again like any other, so one kill slows nothing down
    second lost lease in a row   it becomes a *suspect*, which runs alone in its consumer
    lease lost by a suspect      only this can make the message a dead letter

Each lost lease counts as a failed attempt. An exception clears the suspicion, unless it is that of a broken pool.

A consumer's only message becomes a suspect at once if its next attempt is its last, so that it gets no extra attempt.
"""

import re
from collections import deque
from collections.abc import Collection
from concurrent.futures import BrokenExecutor, Executor
from math import inf
from traceback import walk_tb
from typing import Literal
from weakref import WeakSet

from zmqcluster.bus.stored_queues.leases import LEASE_S
from zmqcluster.runtime.backoff import backoff_ms
from zmqcluster.runtime.introspection import variable_in
from zmqcluster.stores.queues.records import FAILED, PAUSED, TaskLease, TaskOutcome

PATIENCE_S = 10.0

# The stored errors. Their beginnings are part of the stored format: they show that the last attempt lost its lease.
DIED = "%s has ended while it was running this message"
SILENT = (
    f"%s has not renewed its lease for {LEASE_S:g} s: it was killed, paused or cut off, or its event loop was blocked"
)
LOST_LEASE = re.compile(r"\S+ has (ended while it was running|not renewed its lease)")

Blame = Literal["pool", "any running message", "message", "poison"]

MESSAGES_MAX = 1_000


def outcomes_of_lost_leases(
    leases: dict[TaskLease, str], last_heartbeat: int, error: str, retries: int
) -> list[TaskOutcome]:
    """``leases`` are all that one consumer held, each with the error of the attempt before."""
    outcomes = []
    for lease, earlier_error in leases.items():
        has_run_alone = lease.is_suspect and len(leases) == 1
        state = FAILED if has_run_alone and lease.failed_count >= retries else PAUSED
        pause_ms = backoff_ms(lease.failed_count + 1) if lease.is_suspect else 0
        needs_verdict = len(leases) == 1 and lease.failed_count + 1 >= retries
        is_suspect = bool(lease.is_suspect or needs_verdict or LOST_LEASE.match(earlier_error))
        outcomes.append(TaskOutcome(lease, state, pause_ms, error, is_suspect, last_heartbeat))
    return outcomes


class SuspectIsolation:
    """Makes room for a suspect: when it is next, the consumer fetches nothing until its other messages have ended.

    If those messages outlast the consumer's patience, it ignores suspects until they end. It then tries again with
    twice the patience.
    """

    def __init__(self) -> None:
        self._patience_s = PATIENCE_S
        self._patient_until_s = inf
        self._long_running: set[TaskLease] = set()

    @property
    def is_making_room(self) -> bool:
        return self._patient_until_s < inf

    @property
    def ignores_suspects(self) -> bool:
        return bool(self._long_running)

    def on_attempt_ended(self, lease: TaskLease) -> bool:
        """Return whether that was the last of the messages which have outlasted its patience."""
        if lease not in self._long_running:
            return False
        self._long_running.remove(lease)
        return not self._long_running

    def make_room(self, running: Collection[TaskLease], now_s: float) -> bool:
        """A suspect is next, and has to wait for ``running``. Return False if the consumer gives up for now."""
        if now_s < self._patient_until_s:
            self._patient_until_s = min(self._patient_until_s, now_s + self._patience_s)
            return True
        self._long_running = set(running)
        self._patience_s *= 2
        self._patient_until_s = inf
        return False

    def need_no_room(self) -> None:
        self._patient_until_s = inf
        if not self._long_running:
            self._patience_s = PATIENCE_S


# --- messages that break a process pool
#
# When one child of a process pool dies, all work in that pool fails, and the pool refuses all further work.
#
#     the pool broke during the attempt    a failed attempt, but only a message that ran alone can become a dead letter
#     the pool refused the work            no attempt is counted, and the consumer backs off
#     ... of the message that broke it     a dead letter, because its retry would break the restarted program's pool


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
    """Remembers the broken pools that one consumer's handler has met, and decides whom to blame for each error."""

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
