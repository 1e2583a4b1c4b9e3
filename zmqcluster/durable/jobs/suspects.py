"""Suspects: jobs that are lost again and again without finishing a step, and may be what kills their nodes.

A job that kills its node is given up like a letter, after the ``max_delivery_attempts`` of its class and two more
losses. But the other jobs of the node are lost with it, and must not fail. Two things tell them apart:

- Their pauses differ. A job with short steps finishes one before the killer resumes, which ends its count.
- Near the end of their counts, ever fewer suspects run on a node at once. The last three attempts run without others.

    losses left    more than 7    7     6    5    4    3 to 1
    run at once    all            256   64   16   4    1

So the first failovers delay nobody, and a killer is found among a thousand long steps in a few rounds.

A suspect keeps others waiting only for its *turn*, which is somewhat more than twice as long as its last attempt has
lived: its step may never end, or may wait for another suspect. A loss after the turn does not count.
"""

from __future__ import annotations

from typing import NamedTuple

from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.record import JobRecord, record_of
from zmqcluster.durable.state.agenda import BACKOFF_MS_MAX, spread_backoff_ms

__all__ = ["Suspects", "is_suspicious", "losses_max_of", "queue_delay_ms"]

LOSSES_MIN = 5  # a class with few attempts for its letters still gets through some failovers
ALONE_COUNT = 3  # the last attempts, which run without other suspects
NARROWING = 4  # with each loss, so many times fewer suspects run at once
LEFT_MAX = 7  # a job with more losses left is no suspect
# A machine that is lost now and then interrupts long attempts, so of their losses only each fourth counts.
LONG_MS = 45 * 60_000
LONG_COUNTS_EVERY = 4
QUEUE_BACKOFF = 6  # a suspect without room asks again after 16 to 32 s


def losses_max_of(cls: type) -> int:
    """Return the number of counted losses with which a job of this class is given up."""
    attempts_max: int = cls.max_delivery_attempts  # type: ignore[attr-defined]
    return max(attempts_max + 2, LOSSES_MIN)  # the first two attempts or so of a letter are not counted either


def is_suspicious(job: JobRecord, now_ms: int) -> bool:
    """Return whether the loss of a running job, which is noticed now, counts against it."""
    lived_ms = now_ms - job.wake_ms
    if job.lived_ms is not None and lived_ms > _turn_ms(job.lived_ms):
        return False
    return lived_ms < LONG_MS or job.attempt % LONG_COUNTS_EVERY == 0


def queue_delay_ms(job_id: str, now_ms: int) -> int:
    return spread_backoff_ms(QUEUE_BACKOFF, (job_id, now_ms))


def _turn_ms(lived_ms: int) -> int:
    return 2 * lived_ms + BACKOFF_MS_MAX


def _room_of(job: JobRecord, cls: type) -> int | None:
    """Return how many suspects may run on a node while this job does, itself included; None if it is no suspect."""
    left_count = losses_max_of(cls) - job.losses
    if job.lived_ms is None or left_count > LEFT_MAX:
        return None
    room: int = NARROWING ** max(0, left_count - ALONE_COUNT)
    return room


class Turn(NamedTuple):
    room: int
    until_ms: int


class Suspects:
    """The attempts of suspects that have their turn on one node."""

    def __init__(self) -> None:
        self._turns: dict[Attempt, Turn] = {}

    def has_room_for(self, job: JobRecord, cls: type, now_ms: int) -> bool:
        """Return whether a job may resume now."""
        room = _room_of(job, cls)
        if room is None:
            return True
        self._turns = {each: turn for each, turn in self._turns.items() if now_ms < turn.until_ms and _is_suspect(each)}
        return len(self._turns) < min([room, *(turn.room for turn in self._turns.values())])

    def on_resumed(self, job: JobRecord, attempt: Attempt, now_ms: int) -> None:
        """Begin the turn of a job, if it is a suspect."""
        room = _room_of(job, attempt.cls)
        if room is not None:
            self._turns[attempt] = Turn(room, now_ms + _turn_ms(job.lived_ms or 0))


def _is_suspect(attempt: Attempt) -> bool:
    """Return whether an attempt still runs, and has finished no step."""
    if attempt.is_over:
        return False
    if attempt.state is None:  # its server restarts
        return True
    job = record_of(attempt.state.extra_fields, attempt.id)
    return job is not None and job.losses > 0
