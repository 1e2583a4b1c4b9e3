"""Turns: the queue of the steps that have ended, in the order in which the job gets their ends.

The next turn may be that of a step which the job has not asked for. It may be about to, or a release has removed the
step: the others wait for as long as the first attempt took to ask, and a margin. The turn of a cancelled step ends when
the job cancels it again.
"""

from __future__ import annotations

from collections.abc import Container
from heapq import heappop, heappush
from typing import Any

from zmqcluster.otp.durable.jobs.awaited_tasks import awaits_only
from zmqcluster.otp.durable.jobs.history import History, Turn
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.record import StepRecord

__all__ = ["MARGIN_S_MIN", "Turns"]

MARGIN_S_MIN, MARGIN_S_MAX = 2.0, 60.0  # the longer one if the job awaits something that is no step


class Turns:
    """``open_steps`` and ``names`` are those of its Sequencer.

    Attributes:
        pending: the turns that have not been taken, also those that were passed over.
        replayed: the records of earlier attempts whose turn has not come yet.
    """

    _removed: frozenset[str] = frozenset()  # steps that the job was expected to ask for, in vain
    _stalled_since_s = float("-inf")

    def __init__(self, history: History, open_steps: dict[str, OpenStep], names: Container[str]) -> None:
        self._open, self._names = open_steps, names
        self.pending: dict[str, Turn] = {}
        self.replayed: dict[str, StepRecord] = {}
        self._heap: list[tuple[Turn, str]] = []
        if history.steps:
            self.pending = history.turns()
            self.replayed = {name: history.steps[name] for name in self.pending}
            self._heap = sorted((turn, name) for name, turn in self.pending.items())

    def reserve(self, step: OpenStep) -> None:
        """Later steps wait until this one is saved."""
        self.pending[step.name] = step.number, 0
        heappush(self._heap, ((step.number, 0), step.name))

    def rejoin(self, step: OpenStep) -> None:
        """The job asks for a step, whose turn may have been passed over."""
        if step.is_replayed and step.name not in self.replayed:
            heappush(self._heap, (self.pending[step.name], step.name))

    def drop(self, name: str) -> None:
        self.pending.pop(name, None)
        self.replayed.pop(name, None)

    def first(self) -> str | None:
        while self._heap and self.pending.get(self._heap[0][1]) != self._heap[0][0]:
            heappop(self._heap)
        return self._heap[0][1] if self._heap else None

    def pass_over(self) -> None:
        self.replayed.pop(heappop(self._heap)[1], None)

    def pass_over_removed(self) -> None:
        """The job's process asks for a step that was alone, so it will not while it waits for another."""
        if len(self._open) == 1 and next(iter(self._open.values())).is_alone:
            while (name := self.first()) in self.replayed and name not in self._open and not self.replayed[name].after:
                self.pass_over()

    def patience_s(self, name: str, process: Any, delivered_s: float) -> float:
        """Return how long the job still has to do what it did before this turn."""
        step = self._open.get(name)
        record = self.replayed.get(name) if step is None else step.saved if step.is_replayed else None
        if record is None or (step is not None and record.status != "cancelled" and not self._lacks(record.after)):
            return 0.0
        now_s: float = process.get_loop().time()
        if self._stalled_since_s < delivered_s:
            self._stalled_since_s = now_s
        left_s = max(self._stalled_since_s, 0.0 if step is None else step.asked_s) + record.lag_ms / 1000 - now_s
        if left_s + MARGIN_S_MIN > 0:
            return left_s + MARGIN_S_MIN
        if left_s + MARGIN_S_MAX > 0 and not awaits_only(process, {each.task for each in self._open.values()}):
            return left_s + MARGIN_S_MAX
        if self._lacks(record.after):
            self._removed |= {record.after}
        return 0.0

    def _lacks(self, name: str) -> bool:
        return bool(name) and name not in self._names and name not in self._removed
