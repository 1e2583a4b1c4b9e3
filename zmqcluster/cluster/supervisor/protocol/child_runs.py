# cython: language_level=3, annotation_typing=False
"""Runs of supervised children on one node: the start of each, its phase, and the callers that wait for it.

Compiled in Cython's pure Python mode, so that the garbage collector does not track a ChildRun. In plain Python a full
collection, ``children.collector_ms``, takes 55 % more instructions.
"""

from __future__ import annotations

from typing import Any, Final

import cython  # type: ignore[import-untyped]  # resolved at compile time

from zmqcluster.cluster.supervisor.protocol.records import FIRST_GENERATION, ChildRecord, ReplicatedChildSpec
from zmqcluster.cluster.supervisor.protocol.staggered_growth import RUNS_BY_ID, RUNS_BY_NUMBER, add_item
from zmqcluster.network.protocol.effects import Effect, Respond

__all__ = ["ChildRun", "ChildRuns", "RunPhase", "conflict_ms", "is_first_start", "replies", "spec_of"]


class RunPhase:
    """Phases of a run: plain strings, because reading a member of an enum takes as long as five calls."""

    STARTING: Final = "starting"
    RUNNING: Final = "running"
    STOPPING: Final = "stopping"
    WAITING: Final = "waiting"


@cython.cclass
@cython.no_gc  # it cannot be part of a reference cycle
@cython.cclass
class ChildRun:
    """A child that this replica runs."""

    def __init__(
        self, record: ChildRecord, refs: tuple[Any, ...] = (), failures: int = 0, has_run: bool = False
    ) -> None:
        self.record = record  # the last one that this replica wrote
        self.refs = refs  # requests that wait for its start, or for its exit if it is stopping
        self.failures = failures  # consecutive failed starts, including those on other nodes
        self.has_run = has_run
        self.phase: str = RunPhase.STARTING
        self.number = 0
        self.started_ms = 0
        self.retry_at_ms = 0
        self.terminated_ms = 0  # when ``terminate`` was first requested; 0 if it was not
        self.restarted_ms: tuple[int, ...] = ()
        self.pause_s: float | None = None  # the last backoff before a restart
        self.conflict_since_ms: int | None = None
        self.is_moving = False  # whether another node starts it once its process has exited


class ChildRuns:
    """Runs by child and by number."""

    def __init__(self) -> None:
        self.by_id: dict[str, ChildRun] = {}
        self.by_number: dict[int, ChildRun] = {}  # of the last start of each run
        self.waiting: dict[str, ChildRun] = {}  # by child
        self._number = 0

    def start(self, run: ChildRun) -> int:
        """Return the number for the next start of ``run``."""
        self._reset(run)
        run.number = self._number = self._number + 1
        run.phase = RunPhase.STARTING
        add_item(self.by_id, run.record.id, run, RUNS_BY_ID)
        add_item(self.by_number, run.number, run, RUNS_BY_NUMBER)
        return run.number

    def wait(self, run: ChildRun, until_ms: int) -> None:
        """Keep ``run`` without a process."""
        self._reset(run)
        run.phase = RunPhase.WAITING
        run.retry_at_ms = until_ms
        self.by_id[run.record.id] = self.waiting[run.record.id] = run

    def drop(self, run: ChildRun) -> None:
        self._reset(run)
        del self.by_id[run.record.id]

    def _reset(self, run: ChildRun) -> None:
        if run.number:
            self.by_number.pop(run.number, None)
        if self.waiting:
            self.waiting.pop(run.record.id, None)


def spec_of(record: ChildRecord) -> ReplicatedChildSpec:
    """Return the spec of a child that has not ended."""
    spec: ReplicatedChildSpec | None = record.spec
    assert spec is not None
    return spec


def is_first_start(run: ChildRun) -> bool:
    """Whether this life of the child has never run. Then no record of it is written."""
    return not run.has_run and run.record.generation == FIRST_GENERATION


def conflict_ms(run: ChildRun, now_ms: int) -> int:
    """Return for how long another process has held the name of this child."""
    if run.conflict_since_ms is None:
        run.conflict_since_ms = now_ms
    return now_ms - run.conflict_since_ms


def replies(run: ChildRun, value: Any) -> list[Effect]:
    return [Respond(ref, value) for ref in run.refs]
