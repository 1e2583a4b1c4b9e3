"""Suspects: jobs that are lost again and again without finishing a step, and may be what kills their nodes.

A job that kills its node is given up like a letter, after the ``max_delivery_attempts`` of its class and two more
losses, but not before LOSSES_MIN. The other jobs of the node are lost with it, and must not fail. Two things tell them
apart:

- Their pauses differ. A job with short steps finishes one before the killer resumes, which ends its count.
- Near the end of their counts, ever fewer suspects run on a node at once. The last two attempts run without others.

    losses left    more than 5    5     4    3    2 and 1
    run at once    all            512   64   8    1

So the first failovers delay nobody, and a killer is found among a thousand long steps in a few rounds. Each suspect
that does no harm makes room for several more, until the next node is lost: the killer may be gone or repaired.

A step ends the count only if no older one is unfinished. Else a loop that reports progress would protect a killer.

A suspect keeps others waiting only for its *turn*, which is somewhat more than twice as long as its last attempt has
lived: its step may never end, or may wait for another suspect. A loss after the turn does not count.

The nodes may also die of something that is no job: a bad release, an alarm, a machine. So a suspect waits until the
cluster is *calm*: it has lost no node without the job for longer than it lasted with it. In a crash loop the counts
thus stand still, and after it all jobs resume together. Each loss asks for a longer calm, and the last attempt, the
*trial*, for the longest. While no calm comes, the job makes *excused* attempts, whose loss does not count. Their pauses
double, because several killers would otherwise keep each other from their trials.

Losses under another release say nothing about this one. After a deploy or a rollback a job therefore forgets its
repeated losses, and resumes without a calm or a turn. To notice that, it wakes now and then during a long pause.
"""

from typing import NamedTuple

from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.record import Job, JobRecord, RepeatedLosses, record_of
from zmqcluster.durable.jobs.release import running_release
from zmqcluster.durable.state.agenda import SKEW_MS, spread_backoff_ms
from zmqcluster.runtime.backoff import BACKOFF_MS_MAX

LOSSES_MIN = 12  # with fewer, some failovers in a row would make all jobs of a class resume one by one
LENDING_LOSSES = 5  # from so many on, a job gives its permits back during its pauses, which are then long
ALONE_COUNT = 2  # the last attempts, which run without other suspects
NARROWING = 8  # with each loss, so many times fewer suspects run at once
LEFT_MAX = 7  # a job with more losses left is no suspect
ROOM_MAX = 512  # a suspect with more room takes no turn, so any number of them run at once
# A machine that is lost now and then interrupts long attempts, so of their losses only each fourth counts.
LONG_MS = 45 * 60_000
LONG_COUNTS_EVERY = 4
CHECK_BACKOFF = 5  # a job that waits asks again after 8 to 16 s, or later if its attempts are long
MARGIN_MS_MIN = 16_000  # of a calm: a node also lives during its start, and during the first pauses of a job
TRIAL_MARGIN_MS = 2 * BACKOFF_MS_MAX  # well above the pauses of an alarm that kills its node
CALM_MS_MAX = 3_600_000


def losses_max_of(cls: type) -> int:
    """Return the number of counted losses with which a job of this class is given up."""
    attempts_max: int = cls.max_delivery_attempts  # type: ignore[attr-defined]
    return max(attempts_max + 2, LOSSES_MIN)  # the first two attempts or so of a letter are not counted either


def is_suspicious(job: JobRecord, now_ms: int) -> bool:
    """Return whether the loss of a running job, which is noticed now, counts against it."""
    if job.is_excused:
        return False
    lived_ms = now_ms - job.wake_ms
    earlier = job.repeated_losses
    if earlier is not None and lived_ms > _turn_ms(earlier):
        return False
    return lived_ms < LONG_MS or job.attempt % LONG_COUNTS_EVERY == 0


def mark_attempt(job: Job, cls: type, calm_ms: int) -> None:
    """Note what the loss of the attempt would show, which has just begun after a calm of this length."""
    losses = _losses_of_suspect(job, cls)
    if losses is None:
        return
    if calm_ms < _needed_calm_ms(job, cls, losses):
        job.excuse()
    elif _left_count(job, cls) <= 1:
        job.put_on_trial()


def is_killer(job: JobRecord, cls: type, now_ms: int, calm_ms: int) -> bool:
    """Return whether a suspicious loss, which is not counted yet, gives the job up."""
    has_lost_node = calm_ms <= now_ms - job.wake_ms + SKEW_MS  # else only its worker was lost
    return job.is_on_trial and _left_count(job, cls) <= 1 and has_lost_node


def sleep_ms(job: Job, now_ms: int, delay_ms: int) -> int:
    """Return how much of a delay a job sleeps before it asks again. By then the release may be another."""
    check_ms = spread_backoff_ms(CHECK_BACKOFF, (job.id, now_ms))
    losses = job.repeated_losses
    if losses is not None:
        check_ms = max(check_ms, losses.second_longest_ms // 8)
    return min(delay_ms, check_ms, BACKOFF_MS_MAX)


def _pause_left_ms(job: Job, now_ms: int) -> int:
    """Return the rest of the pause after a loss, if that is too long for one sleep."""
    losses = job.repeated_losses
    if losses is None or job.losses < CHECK_BACKOFF:
        return 0
    return losses.last_ms + spread_backoff_ms(job.losses, job.id) - now_ms


def _losses_of_suspect(job: JobRecord, cls: type) -> RepeatedLosses | None:
    """Return None if the job is no suspect."""
    losses = job.repeated_losses
    if losses is None or _left_count(job, cls) > LEFT_MAX:
        return None
    return losses


def _left_count(job: JobRecord, cls: type) -> int:
    """Return how many losses a job has left. It is below 1 after trials that lost only its worker."""
    return losses_max_of(cls) - job.losses


def _turn_ms(losses: RepeatedLosses) -> int:
    return 2 * losses.lived_ms + BACKOFF_MS_MAX


def _trial_calm_ms(losses: RepeatedLosses) -> int:
    return min(2 * losses.longest_ms + TRIAL_MARGIN_MS, CALM_MS_MAX)


def _needed_calm_ms(job: Job, cls: type, losses: RepeatedLosses) -> int:
    left_count = _left_count(job, cls)
    if left_count <= 1:
        return _trial_calm_ms(losses)
    rounds_count = LEFT_MAX - left_count  # its losses as a suspect
    life_ms = losses.second_longest_ms  # the longest may include an outage, during which nobody noticed the loss
    margin_ms = rounds_count * life_ms // 2 + spread_backoff_ms(job.losses + rounds_count, job.id)
    return min(life_ms + max(margin_ms, MARGIN_MS_MIN), _trial_calm_ms(losses))


def _calm_delay_ms(job: Job, cls: type, losses: RepeatedLosses, now_ms: int, calm_ms: int) -> int:
    """Return the time until a suspect has its calm, if no node is lost, or else until it resumes without one."""
    patience_ms = _trial_calm_ms(losses) << (1 + losses.excused_count)
    return min(_needed_calm_ms(job, cls, losses) - calm_ms, losses.last_ms + patience_ms - now_ms)


def _room_of(job: JobRecord, cls: type) -> int:
    """Return how many suspects may run on a node while this one does, itself included."""
    room: int = NARROWING ** max(0, _left_count(job, cls) - ALONE_COUNT)
    return room


class Turn(NamedTuple):
    room: int
    until_ms: int
    is_last: bool  # it may be a trial, which never shares its node


class Suspects:
    """The attempts of suspects that have their turn on one node."""

    def __init__(self) -> None:
        self._turns: dict[Attempt, Turn] = {}
        self._harmless_count = 0  # the turns that have ended since the last loss of a node
        self._checked_ms = 0
        self._release = running_release()  # before any step has imported further modules

    def check_release(self, job: Job) -> None:
        """Clear a job of the repeated losses that it had under other releases."""
        if job.repeated_losses is not None:
            job.note_release(self._release.digest)

    def delay_ms(self, job: Job, cls: type, now_ms: int, calm_ms: int) -> int:
        """Return 0 if a job may resume now, or else the time after which it asks again."""
        pause_ms = _pause_left_ms(job, now_ms)
        if pause_ms > 0:
            return sleep_ms(job, now_ms, pause_ms)
        losses = _losses_of_suspect(job, cls)
        if losses is None:
            return 0
        delay_ms = _calm_delay_ms(job, cls, losses, now_ms, calm_ms)
        if delay_ms > 0:
            return sleep_ms(job, now_ms, delay_ms)
        self._end_turns(now_ms, calm_ms)
        if self._has_room_for(_turn_of(job, cls, losses, now_ms)):
            return 0
        return sleep_ms(job, now_ms, BACKOFF_MS_MAX)

    def _end_turns(self, now_ms: int, calm_ms: int) -> None:
        turns = {each: turn for each, turn in self._turns.items() if now_ms < turn.until_ms and _is_suspect(each)}
        self._harmless_count += len(self._turns) - len(turns)
        if calm_ms < now_ms - self._checked_ms:
            self._harmless_count = 0
        self._turns = turns
        self._checked_ms = now_ms

    def _has_room_for(self, new: Turn) -> bool:
        turns = [new, *self._turns.values()]
        if any(turn.is_last for turn in turns):
            return len(turns) == 1
        return len(turns) <= min(turn.room for turn in turns) + NARROWING * self._harmless_count

    def on_resumed(self, job: JobRecord, attempt: Attempt, now_ms: int) -> None:
        """Begin the turn of a job, if it is a suspect."""
        losses = _losses_of_suspect(job, attempt.cls)
        if losses is not None and _room_of(job, attempt.cls) <= ROOM_MAX:
            self._turns[attempt] = _turn_of(job, attempt.cls, losses, now_ms)


def _turn_of(job: JobRecord, cls: type, losses: RepeatedLosses, now_ms: int) -> Turn:
    return Turn(_room_of(job, cls), now_ms + _turn_ms(losses), is_last=_left_count(job, cls) <= 1)


def _is_suspect(attempt: Attempt) -> bool:
    """Return whether an attempt still runs, and its job still has its count."""
    if attempt.is_over:
        return False
    if attempt.state is None:  # its server restarts
        return True
    job = record_of(attempt.state.extra_fields, attempt.id)
    return job is not None and job.losses > 0
