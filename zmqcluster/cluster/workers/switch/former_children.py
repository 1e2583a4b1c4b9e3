"""The children of former layouts on one node, which are terminated a few at a time.

The others keep serving their keys meanwhile, so a call waits for one child only, however many there are. A busy one
finishes its work first, and delays no other.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from zmqcluster.cluster.supervisor.protocol.child_moves import MOVED
from zmqcluster.cluster.supervisor.protocol.child_record import ReplicatedChildSpec
from zmqcluster.cluster.supervisor.protocol.child_runs import ChildRun, RunPhase, spec_of
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import ReplicatedSupervisor
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import StopWhenIdle
from zmqcluster.protocol.effects import Effect, Emit

__all__ = ["FormerChildren"]

ENDING_MAX = 50  # children that drain concurrently


class NoCaller:
    """Stands for the caller of ``terminate``."""

    def reply(self, _: object) -> None:
        """The end of the child is seen in the supervisor's runs."""


class FormerChildren:
    """``layout_of`` returns the number of shards that a child belongs to; None if it is neither worker nor shard."""

    def __init__(
        self, supervisor: ReplicatedSupervisor, layout_of: Callable[[str, ReplicatedChildSpec], int | None]
    ) -> None:
        self._reconciler = supervisor.reconciler
        self._moves = supervisor.moves
        self._runs = supervisor.reconciler.runs.by_id
        self._layout_of = layout_of
        self._waiting: deque[ChildRun] = deque()
        self._ending: list[ChildRun] = []
        self._busy: list[ChildRun] = []

    @property
    def have_ended(self) -> bool:
        return not self._waiting and not any(map(self._is_here, (*self._ending, *self._busy)))

    def begin(self, shards: int, now_ms: int) -> list[Effect]:
        """Begin to terminate all children that do not belong to ``shards``.

        A child that is still starting is terminated at once, which writes a record: the other members may have none.
        """
        self._waiting, self._ending, self._busy = deque(), [], []
        for child_id, run in self._runs.items():
            if not run.record.has_ended and self._layout_of(child_id, spec_of(run.record)) not in (None, shards):
                (self._ending if run.phase is not RunPhase.RUNNING else self._waiting).append(run)
        return [*(effect for run in self._ending for effect in self.terminate(run, now_ms)), *self.step(now_ms)]

    def step(self, now_ms: int) -> list[Effect]:
        """Terminate the next children, in place of those that have ended. Call it once per batch of exits."""
        effects: list[Effect] = []
        self._ending = list(filter(self._is_here, self._ending))
        while self._waiting and len(self._ending) < ENDING_MAX:
            if not self._is_here(run := self._waiting.popleft()):
                continue
            if run.phase is RunPhase.RUNNING and self._moves.is_busy(run.number):
                effects.append(Emit(StopWhenIdle(run.number)))
                self._busy.append(run)
            else:
                effects += self.terminate(run, now_ms)
                self._ending += filter(self._is_here, [run])
        return effects

    def terminate(self, run: ChildRun, now_ms: int) -> list[Effect]:
        return self._reconciler.terminate(run, NoCaller(), now_ms, MOVED)

    def _is_here(self, run: ChildRun) -> bool:
        return self._runs.get(run.record.id) is run
