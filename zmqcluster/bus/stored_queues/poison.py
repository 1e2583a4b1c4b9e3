"""Poison messages: those that kill the program that runs them. No I/O and no clock.

When a consumer dies, all its messages lose their leases, and at most one of them was the cause.

    first lost lease             the message runs again like any other, so one kill slows nothing down
    second lost lease in a row   it becomes a *suspect*, which runs alone in its consumer
    lease lost by a suspect      only this can make the message a dead letter

Each lost lease counts as a failed attempt. An exception clears the suspicion, unless it is that of a broken pool.

A consumer's only message becomes a suspect at once if its next attempt is its last, so that it gets no extra attempt.
"""

import re
from collections.abc import Collection
from math import inf

from zmqcluster.bus.stored_queues.leases import LEASE_S
from zmqcluster.runtime.backoff import backoff_ms
from zmqcluster.stores.queues.records import FAILED, PAUSED, TaskLease, TaskOutcome

PATIENCE_S = 10.0

# The stored errors. Their beginnings are part of the stored format: they show that the last attempt lost its lease.
DIED = "%s has ended while it was running this message"
SILENT = (
    f"%s has not renewed its lease for {LEASE_S:g} s: it was killed, paused or cut off, or its event loop was blocked"
)
LOST_LEASE = re.compile(r"\S+ has (ended while it was running|not renewed its lease)")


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
