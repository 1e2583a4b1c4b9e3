"""Suspects: jobs that are lost again and again without finishing a step, and may be what kills their nodes.

A job that kills its node is given up like a letter, after the ``max_delivery_attempts`` of its class and two more
losses, but not before LOSSES_MIN. The other jobs of the node are lost with it, and must not fail. Two things tell them
apart:

- Their pauses differ. A job with short steps finishes one before the killer resumes, which ends its count.
- Near the end of their counts, ever fewer suspects run on a node at once. The last three attempts run without others.

    losses left    more than 7    7     6    5    4    3 to 1
    run at once    all            256   64   16   4    1

So the first failovers delay nobody, and a killer is found among a thousand long steps in a few rounds.

A step ends the count only if no older one is unfinished. Else a loop that reports progress would protect a killer.

A suspect keeps others waiting only for its *turn*, which is somewhat more than twice as long as its last attempt has
lived: its step may never end, or may wait for another suspect. A loss after the turn does not count.

The nodes may also die of something that is no job: a bad release, an alarm, a machine. So the last attempt, the
*trial*, waits until the cluster is *calm*: it has lost no node without the job for much longer than it lasted with it.
While no calm comes, the job makes further attempts that cannot fail it. Their pauses double, because several killers
would otherwise keep each other from their trials.
"""

from __future__ import annotations

from typing import NamedTuple

from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.record import JobRecord, RepeatedLosses, record_of
from zmqcluster.durable.state.agenda import BACKOFF_MS_MAX, SKEW_MS, spread_backoff_ms

__all__ = ["LENDING_LOSSES", "Suspects", "is_killer", "is_suspicious", "is_trial", "queue_delay_ms"]

LOSSES_MIN = 12  # with fewer, some failovers in a row would make all jobs of a class resume one by one
LENDING_LOSSES = 5  # from so many on, a job gives its permits back during its pauses, which are then long
ALONE_COUNT = 3  # the last attempts, which run without other suspects
NARROWING = 4  # with each loss, so many times fewer suspects run at once
LEFT_MAX = 7  # a job with more losses left is no suspect
# A machine that is lost now and then interrupts long attempts, so of their losses only each fourth counts.
LONG_MS = 45 * 60_000
LONG_COUNTS_EVERY = 4
QUEUE_BACKOFF = 6  # a suspect without room asks again after 16 to 32 s
CALM_MS_MIN = 2 * BACKOFF_MS_MAX  # well above the pauses of an alarm that kills its node
CALM_MS_MAX = 3_600_000


def losses_max_of(cls: type) -> int:
    """Return the number of counted losses with which a job of this class is given up."""
    attempts_max: int = cls.max_delivery_attempts  # type: ignore[attr-defined]
    return max(attempts_max + 2, LOSSES_MIN)  # the first two attempts or so of a letter are not counted either


def is_suspicious(job: JobRecord, now_ms: int) -> bool:
    """Return whether the loss of a running job, which is noticed now, counts against it."""
    lived_ms = now_ms - job.wake_ms
    earlier = job.repeated_losses
    if earlier is not None and lived_ms > _turn_ms(earlier):
        return False
    return lived_ms < LONG_MS or job.attempt % LONG_COUNTS_EVERY == 0


def is_trial(job: JobRecord, cls: type, calm_ms: int) -> bool:
    """Return whether an attempt that begins now, after a calm of this length, is the job's trial."""
    losses = job.repeated_losses
    return losses is not None and _left_count(job, cls) <= 1 and calm_ms >= _needed_calm_ms(losses)


def is_killer(job: JobRecord, cls: type, now_ms: int, calm_ms: int) -> bool:
    """Return whether a suspicious loss, which is not counted yet, gives the job up."""
    has_lost_node = calm_ms <= now_ms - job.wake_ms + SKEW_MS  # else only its worker was lost
    return job.is_on_trial and _left_count(job, cls) <= 1 and has_lost_node


def queue_delay_ms(job_id: str, now_ms: int) -> int:
    return spread_backoff_ms(QUEUE_BACKOFF, (job_id, now_ms))


def _left_count(job: JobRecord, cls: type) -> int:
    """Return how many losses a job has left. It is below 1 after attempts that were made for lack of a calm."""
    return losses_max_of(cls) - job.losses


def _turn_ms(losses: RepeatedLosses) -> int:
    return 2 * losses.lived_ms + BACKOFF_MS_MAX


def _needed_calm_ms(losses: RepeatedLosses) -> int:
    return min(2 * losses.longest_ms + CALM_MS_MIN, CALM_MS_MAX)


def _awaits_calm(job: JobRecord, cls: type, now_ms: int, calm_ms: int) -> bool:
    losses = job.repeated_losses
    left_count = _left_count(job, cls)
    if losses is None or left_count > 1 or is_trial(job, cls, calm_ms):
        return False
    patience_ms = _needed_calm_ms(losses) << (2 - left_count)
    return now_ms < losses.last_ms + patience_ms


def _room_of(job: JobRecord, cls: type) -> int | None:
    """Return how many suspects may run on a node while this job does, itself included; None if it is no suspect."""
    left_count = _left_count(job, cls)
    if job.repeated_losses is None or left_count > LEFT_MAX:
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

    def may_resume(self, job: JobRecord, cls: type, now_ms: int, calm_ms: int) -> bool:
        """Return whether a job may resume now."""
        room = _room_of(job, cls)
        if room is None:
            return True
        if _awaits_calm(job, cls, now_ms, calm_ms):
            return False
        self._turns = {each: turn for each, turn in self._turns.items() if now_ms < turn.until_ms and _is_suspect(each)}
        return len(self._turns) < min([room, *(turn.room for turn in self._turns.values())])

    def on_resumed(self, job: JobRecord, attempt: Attempt, now_ms: int) -> None:
        """Begin the turn of a job, if it is a suspect."""
        room = _room_of(job, attempt.cls)
        losses = job.repeated_losses
        if room is not None and losses is not None:
            self._turns[attempt] = Turn(room, now_ms + _turn_ms(losses))


def _is_suspect(attempt: Attempt) -> bool:
    """Return whether an attempt still runs, and its job still has its count."""
    if attempt.is_over:
        return False
    if attempt.state is None:  # its server restarts
        return True
    job = record_of(attempt.state.extra_fields, attempt.id)
    return job is not None and job.losses > 0
