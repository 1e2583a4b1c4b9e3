"""The pool of a node's attempts: which of them may run, and how they drain before a graceful stop.

An *attempt* is one run of a job's function. It needs one of the node's *slots* to begin, and to run a step. It frees
its slot while it only waits. Attempts without a slot queue in the order of their arrival.

A *drain* ends the attempts of the node, or of one kind of server, without losing the work of their running steps:

    begin ──> no step begins ──> the running ones are saved, or their time is over ──> the attempts end as interrupted

The drain precedes the exit signals, so the servers still handle calls as usual, also those of the steps. When the node
stops, the steps get the time that it offers, unless their ``Workers`` have set a shorter ``shutdown_s``.

*Suspects* are jobs that are lost again and again without finishing a step, and may be what kills their nodes.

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

import asyncio
import logging
from collections import Counter
from collections.abc import Collection, Container, Sequence
from typing import NamedTuple

from zmqcluster.core import current_scheduler
from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.fingerprints import running_release
from zmqcluster.durable.jobs.record import Job, JobRecord, RepeatedLosses, record_of
from zmqcluster.durable.state.agenda import SKEW_MS, spread_backoff_ms
from zmqcluster.durable.state.state_writer import Orphans
from zmqcluster.runtime.backoff import BACKOFF_MS_MAX
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.lifecycle.shutdown import DRAINING
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.durable")

RUNNING_MAX = 10_000  # slots of a node
QUEUED_MAX = 100_000  # with so many attempts waiting for a slot, no job is started
LINGERING_MAX = 10_000  # attempts of one kind that stay in memory only for their next signal
SHUTDOWN_S = 5.0  # the default time of a drain for which the node offers none: that of a supervised child
POLL_S = 0.01  # how often a drain looks whether it has ended
NO_SLOT = "%d jobs run on this node, so further ones wait until one of them ends or only waits"
INTERRUPTED = (
    "%s %r: a step of the job %s (%s) has not finished within shutdown_s, and runs again when the job resumes. "
    "Jobs that are affected: %d"
)

NODE_JOBS: NodeKey[NodeJobs] = NodeKey("durable.jobs")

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
MARGIN_MS_MIN = 16_000  # added to a calm: a node also lives during its start, and during the first pauses of a job
TRIAL_MARGIN_MS = 2 * BACKOFF_MS_MAX  # well above the pauses of an alarm that kills its node
CALM_MS_MAX = 3_600_000


def node_jobs() -> NodeJobs:
    """Return the pool of the running node."""
    node_local = current_scheduler().node_local
    pool = node_local.get(NODE_JOBS)
    if pool is None:
        pool = NodeJobs()
        node_local[NODE_JOBS] = pool
        shutdown_plan().drains["jobs"] = pool.drain.begin
        node_local[DRAINING] = pool.drain.times_left_s
    return pool


class NodeJobs:
    """The pool of one node.

    Attributes:
        running_attempts: those that have a slot.
        queued: the attempts that wait for a slot, each with the futures of its steps; none if it has not begun.
        orphans: the attempts whose server has crashed, until its next instance adopts them.
        suspects: the attempts of jobs that may be what kills their nodes.
        events: how often something has happened to a job, by the kind of its server and the event.
    """

    def __init__(self) -> None:
        self._scheduler = current_scheduler()
        self._attempts: dict[Attempt, None] = {}  # all attempts, from their commit to their exit
        self.running_attempts: dict[Attempt, None] = {}
        self.running: Counter[str] = Counter()  # the same, counted by kind
        self.queued: dict[Attempt, list[asyncio.Future[None]]] = {}
        self._lingering: dict[str, dict[Attempt, None]] = {}  # by kind; each keeps its place until it exits
        self._lingering_max: dict[str, int] = {}  # by kind
        self.orphans = Orphans(self._stop_orphans)
        self.suspects = Suspects()
        self.events: Counter[tuple[str, str]] = Counter()
        self.drain = Drain(self._attempts, self.running_attempts)

    @property
    def is_full(self) -> bool:
        return len(self.queued) >= QUEUED_MAX

    def is_closed(self, kind: str) -> bool:
        """Return whether the node stops, or the ``Workers`` of this kind do."""
        return self.drain.is_closed(kind)

    def servers(self) -> set[Key]:
        """Return the servers that have an attempt on this node."""
        return {each.key for each in self._attempts}

    def count(self, kind: str, event: str) -> None:
        self.events[kind, event] += 1

    def on_committed(self, attempt: Attempt) -> None:
        """Begin or queue an attempt whose number is now saved."""
        self.events[attempt.kind, "started" if attempt.number == 1 else "resumed"] += 1
        if attempt.state is None:  # the attempt was stopped meanwhile
            return
        attempt.launch()
        attempt.state.agenda.on_job_attempt()
        self._attempts[attempt] = None
        if attempt.is_draining or (self.drain.is_closed(attempt.kind) and attempt.id not in self.drain.awaited):
            attempt.drain()
        elif len(self.running_attempts) >= RUNNING_MAX:
            attempt.on_rest()
            self._queue(attempt)
        else:
            self._give_slot(attempt, ())

    def take_slot(self, attempt: Attempt) -> asyncio.Future[None]:
        """Return a future of a slot, for an attempt that has freed its slot and now has a step to run."""
        has_slot: asyncio.Future[None] = self._scheduler.loop.create_future()
        if len(self.running_attempts) >= RUNNING_MAX:
            attempt.on_rest()
            self._queue(attempt).append(has_slot)
        else:
            self._give_slot(attempt, [has_slot])
        return has_slot

    def free_slot(self, attempt: Attempt) -> None:
        """Pass the attempt's slot, if it has one, to the first attempt in the queue."""
        if attempt not in self.running_attempts:
            return
        del self.running_attempts[attempt]
        self.running[attempt.kind] -= 1
        if self.queued:
            first = next(iter(self.queued))
            self._give_slot(first, self.queued.pop(first))

    def limit_lingering(self, kind: str, max_awake: int | None) -> None:
        """Let lingering attempts, whose workers cannot sleep, take no more than half of ``max_awake``."""
        self._lingering_max[kind] = LINGERING_MAX if max_awake is None else min(LINGERING_MAX, max_awake // 2)

    def admit_lingering(self, attempt: Attempt) -> bool:
        """Give an attempt a place among those that stay in memory for a signal. Return whether it has one."""
        lingering = self._lingering.setdefault(attempt.kind, {})
        if len(lingering) < self._lingering_max.get(attempt.kind, LINGERING_MAX):
            lingering[attempt] = None
        return attempt in lingering

    def wake_queued(self, attempt: Attempt) -> None:
        """Let the steps of a draining attempt stop waiting for a slot: they will not begin."""
        _complete(self.queued.pop(attempt, ()))

    def on_exit(self, attempt: Attempt) -> None:
        """Forget an attempt that has exited, or that was stopped before it had a process."""
        self._attempts.pop(attempt, None)
        if attempt.kind in self._lingering:
            self._lingering[attempt.kind].pop(attempt, None)
        if attempt in self.running_attempts:
            self.free_slot(attempt)
        else:
            self.queued.pop(attempt, None)

    def _queue(self, attempt: Attempt) -> list[asyncio.Future[None]]:
        if attempt.writer.may_log(NO_SLOT):
            log.warning(NO_SLOT, RUNNING_MAX)
        return self.queued.setdefault(attempt, [])

    def _give_slot(self, attempt: Attempt, steps: Sequence[asyncio.Future[None]]) -> None:
        self.running_attempts[attempt] = None
        self.running[attempt.kind] += 1
        if steps:
            _complete(steps)
        else:
            attempt.spawn()

    def _stop_orphans(self, _: object, orphans: list[Attempt]) -> None:
        if self._scheduler.process_count:  # else they have ended with the node
            for attempt in orphans:
                attempt.stop()


def _complete(futures: Sequence[asyncio.Future[None]]) -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)


class Drain:
    """Drains the attempts of a node. ``attempts`` and ``running`` are live views of the pool.

    Attributes:
        awaited: the ids of the jobs whose results cleanup code awaits after the drain. These jobs run again, because
            the node could not stop otherwise.
    """

    def __init__(self, attempts: Collection[Attempt], running: Container[Attempt]) -> None:
        self._attempts = attempts
        self._running = running
        self._scheduler = current_scheduler()
        self._shutdowns_s: dict[str, float | None] = {}  # by kind; None unless the program has set it
        self._closed: set[str | None] = set()  # kinds; None stands for all
        self._deadlines_s: dict[Attempt, float] = {}  # the deadlines of the attempts that are draining
        self.awaited: set[str] = set()

    @property
    def attempts_count(self) -> int:
        """How many attempts are draining."""
        return len(self._deadlines_s)

    def open(self, kind: str, shutdown_s: float | None) -> None:
        """Let the jobs of a kind run, unless the node stops. ``shutdown_s`` bounds their steps in a drain."""
        self._shutdowns_s[kind] = shutdown_s
        self._closed.discard(kind)

    def has_workers(self, kind: str) -> bool:
        """Return whether ``Workers`` of this kind have started on the node."""
        return kind in self._shutdowns_s

    def is_closed(self, kind: str) -> bool:
        return None in self._closed or kind in self._closed

    def on_awaited(self, job_id: str) -> None:
        """Note that code of a stopping node asks for a job's result. It counts as cleanup code only after the drain."""
        if not self._deadlines_s:
            self.awaited.add(job_id)

    def begin(self, limit_s: float | None = None, kind: str | None = None) -> asyncio.Future[None]:
        """Drain one kind, or all; return a future of the end. Only the node can bring a deadline forward.

        Args:
            limit_s: the time that a stopping node offers. None if only a supervisor stops.
        """
        loop = self._scheduler.loop
        self._closed.add(kind)
        self.awaited.clear()
        attempts = [each for each in self._attempts if kind in (None, each.kind)]
        for attempt in reversed(attempts):  # the queued ones first, or they would get the slots of the others
            if not attempt.is_over:
                deadline_s = loop.time() + self._time_s(attempt.kind, limit_s)
                earlier_s = self._deadlines_s.setdefault(attempt, deadline_s)
                if limit_s is not None:
                    self._deadlines_s[attempt] = min(earlier_s, deadline_s)
                attempt.drain()
        drained: asyncio.Future[None] = loop.create_future()
        self._poll(attempts, drained)
        return drained

    def times_left_s(self) -> dict[str, float]:
        """Return the time that each draining attempt has left, by its name for the log. The oldest is first."""
        now_s = self._scheduler.loop.time()
        return {
            "a step of the job {} ({}) of {} {!r}".format(each.name, each.id, *each.key): deadline_s - now_s
            for each, deadline_s in reversed(self._deadlines_s.items())
        }

    def _time_s(self, kind: str, limit_s: float | None) -> float:
        """Return the time that the steps of a kind get."""
        times_s = [each for each in (limit_s, self._shutdowns_s.get(kind)) if each is not None]
        return min(times_s, default=SHUTDOWN_S)

    def _poll(self, attempts: list[Attempt], drained: asyncio.Future[None]) -> None:
        self._remove_ended()
        left = [each for each in attempts if each in self._deadlines_s]
        if left:
            self._scheduler.loop.call_later(POLL_S, self._poll, left, drained, context=self._scheduler.context.copy())
        elif not drained.done():
            drained.set_result(None)

    def _remove_ended(self) -> None:
        """Forget the attempts that have exited, and interrupt those whose time is over."""
        now_s = self._scheduler.loop.time()
        ended = [each for each, deadline_s in self._deadlines_s.items() if each.has_exited or deadline_s <= now_s]
        late = [each for each in ended if each in self._running and not each.is_over]
        if late:
            log.warning(INTERRUPTED, *late[0].key, late[0].name, late[0].id, len(late))
        for attempt in ended:
            del self._deadlines_s[attempt]
            attempt.drain(at_once=True)


# --- suspects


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
    is_last: bool  # the attempt may be a trial, which never shares its node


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
