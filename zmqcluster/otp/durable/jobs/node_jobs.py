"""The attempts of one node: its places for running ones, those that have lost their server, and its counts."""

from __future__ import annotations

from collections import Counter

from zmqcluster.core import current_scheduler
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.jobs.attempt import Attempt
from zmqcluster.otp.durable.orphans import Orphans

__all__ = ["NODE_JOBS", "NodeJobs", "node_jobs"]

RUNNING_MAX = 10_000  # further attempts wait for a place
QUEUED_MAX = 100_000  # with so many waiting, no job is started

NODE_JOBS: NodeKey[NodeJobs] = NodeKey("durable.jobs")


def node_jobs() -> NodeJobs:
    node_local = current_scheduler().node_local
    found = node_local.get(NODE_JOBS)
    if found is None:
        found = node_local[NODE_JOBS] = NodeJobs()
    return found


class NodeJobs:
    """The counters are by the kind of the server; ``events`` also by what has happened to a job."""

    def __init__(self) -> None:
        self.running: Counter[str] = Counter()
        self.events: Counter[tuple[str, str]] = Counter()
        self.queued: dict[Attempt, None] = {}
        self._scheduler = current_scheduler()
        self.orphans = Orphans(self._stop_orphans)
        self._running_count = 0

    @property
    def is_full(self) -> bool:
        return len(self.queued) >= QUEUED_MAX

    def on_committed(self, attempt: Attempt) -> None:
        """Its number is saved, so it may begin."""
        self.count(attempt.kind, "started" if attempt.number == 1 else "resumed")
        if attempt.state is not None:
            attempt.is_launched = attempt.state.agenda.has_attempted = True
            self._launch(attempt)

    def _launch(self, attempt: Attempt) -> None:
        """Run an attempt now, or when those before it have had their place."""
        if self._running_count >= RUNNING_MAX:
            self.queued[attempt] = None
            return
        self._running_count += 1
        self.running[attempt.kind] += 1
        attempt.spawn()

    def on_exit(self, attempt: Attempt) -> None:
        """It has exited, or was stopped before it had a process."""
        if not attempt.has_exited:
            self.queued.pop(attempt, None)
            return
        self._running_count -= 1
        self.running[attempt.kind] -= 1
        if self.queued:
            first = next(iter(self.queued))
            del self.queued[first]
            self._launch(first)

    def _stop_orphans(self, _: object, orphans: list[Attempt]) -> None:
        for attempt in orphans if self._scheduler.process_count else ():  # else they have ended with the node
            attempt.stop()

    def count(self, kind: str, event: str) -> None:
        self.events[kind, event] += 1
