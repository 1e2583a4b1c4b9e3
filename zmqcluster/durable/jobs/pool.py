"""The pool of a node's attempts: which of them may run, and how they drain before a graceful stop.

An *attempt* is one run of a job's function. It needs one of the node's *slots* to begin, and to run a step. It frees
its slot while it only waits. Attempts without a slot queue in the order of their arrival.

A *drain* ends the attempts of the node, or of one kind of server, without losing the work of their running steps:

    begin ──> no step begins ──> the running ones are saved, or their time is over ──> the attempts end as interrupted

The drain precedes the exit signals, so the servers still handle calls as usual, also those of the steps. When the node
stops, the steps get the time that it offers, unless their ``Workers`` have set a shorter ``shutdown_s``.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Collection, Container, Sequence

from zmqcluster.core import current_scheduler
from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.suspects import Suspects
from zmqcluster.durable.state.state_writer import Orphans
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
        self._attempts: dict[Attempt, None] = {}  # all, from their commit to their exit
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
        if attempt.state is None:  # it was stopped meanwhile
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
        self._deadlines_s: dict[Attempt, float] = {}  # of the attempts that are draining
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
