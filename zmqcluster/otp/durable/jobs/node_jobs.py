"""The attempts of one node: its places for running ones, those that have lost their server, and its counts."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Sequence

from zmqcluster.core import current_scheduler
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.jobs.attempt import Attempt
from zmqcluster.otp.durable.jobs.drain import Drain
from zmqcluster.otp.durable.orphans import Orphans
from zmqcluster.runtime.lifecycle.shutdown import DRAINS
from zmqcluster.stores.store import Key

__all__ = ["NODE_JOBS", "NodeJobs", "node_jobs"]

log = logging.getLogger("zmqcluster.durable")

NO_PLACE = "%d jobs run on this node, so further ones wait until one of them ends or only waits"
RUNNING_MAX = 10_000  # further attempts wait for a place
QUEUED_MAX = 100_000  # with so many waiting, no job is started

NODE_JOBS: NodeKey[NodeJobs] = NodeKey("durable.jobs")


def node_jobs() -> NodeJobs:
    node_local = current_scheduler().node_local
    found = node_local.get(NODE_JOBS)
    if found is None:
        found = node_local[NODE_JOBS] = NodeJobs()
        node_local.setdefault(DRAINS, {})["jobs"] = found.drain.begin
    return found


class NodeJobs:
    """The counters are by the kind of the server; ``events`` also by what has happened to a job."""

    def __init__(self) -> None:
        self.running: Counter[str] = Counter()
        self.events: Counter[tuple[str, str]] = Counter()
        self.queued: dict[Attempt, list[asyncio.Future[None]]] = {}  # with their steps, if they have begun
        self._scheduler = current_scheduler()
        self.orphans = Orphans(self._stop_orphans)
        self._running_count = 0
        self._attempts: dict[Attempt, None] = {}  # from their commit to their exit
        self.drain = Drain(self._attempts)

    @property
    def is_full(self) -> bool:
        return len(self.queued) >= QUEUED_MAX

    def servers(self) -> set[Key]:
        """Return those that have an attempt here."""
        return {each.key for each in self._attempts}

    def on_committed(self, attempt: Attempt) -> None:
        """Its number is saved, so it may begin."""
        self.count(attempt.kind, "started" if attempt.number == 1 else "resumed")
        if attempt.state is not None:
            attempt.is_launched = attempt.state.agenda.has_attempted = True
            self._attempts[attempt] = None
            if attempt.is_draining or (self.drain.is_closed(attempt.kind) and attempt.id not in self.drain.awaited):
                attempt.drain()
            elif self._running_count >= RUNNING_MAX:
                self._queue(attempt)
            else:
                self._give_place(attempt, ())

    def take_place(self, attempt: Attempt) -> asyncio.Future[None]:
        """For an attempt that has given up its place, and now has a step to run."""
        placed: asyncio.Future[None] = self._scheduler.loop.create_future()
        if self._running_count >= RUNNING_MAX:
            self._queue(attempt).append(placed)
        else:
            self._give_place(attempt, [placed])
        return placed

    def _queue(self, attempt: Attempt) -> list[asyncio.Future[None]]:
        if attempt.writer.may_log(NO_PLACE):
            log.warning(NO_PLACE, RUNNING_MAX)
        return self.queued.setdefault(attempt, [])

    def _give_place(self, attempt: Attempt, steps: Sequence[asyncio.Future[None]]) -> None:
        self._running_count += 1
        self.running[attempt.kind] += 1
        attempt.has_place = True
        if not steps:
            attempt.spawn()
        for placed in steps:
            if not placed.done():
                placed.set_result(None)

    def on_exit(self, attempt: Attempt) -> None:
        """It has exited, or was stopped before it had a process."""
        self._attempts.pop(attempt, None)
        self.give_up_place(attempt)

    def give_up_place(self, attempt: Attempt) -> None:
        if not attempt.has_place:
            self.queued.pop(attempt, None)
            return
        attempt.has_place = False
        self._running_count -= 1
        self.running[attempt.kind] -= 1
        if self.queued:
            first = next(iter(self.queued))
            self._give_place(first, self.queued.pop(first))

    def _stop_orphans(self, _: object, orphans: list[Attempt]) -> None:
        for attempt in orphans if self._scheduler.process_count else ():  # else they have ended with the node
            attempt.stop()

    def wake_queued(self, attempt: Attempt) -> None:
        """Let the steps of a draining attempt stop waiting for a place: they will not begin."""
        for placed in self.queued.pop(attempt, ()):
            if not placed.done():
                placed.set_result(None)

    def count(self, kind: str, event: str) -> None:
        self.events[kind, event] += 1
