"""Backlog of a protocol core: long work, split into steps between which the event loop runs.

    core ────> do(items, step) ──> effects of the first step
                     │ the rest
                     v
    driver ──> next_step() ... ──> effects of one step each, until the backlog is empty

A core has no clock, so a step is bounded by its number of items. Work is done first in, first out. The driver of a
busy core requests few steps, so a core that keeps adding work must also take steps itself.
"""

from collections import deque
from collections.abc import Callable, Iterable
from itertools import repeat
from typing import Any

from zmqcluster.network.protocol.effects import Effect

STEP_ITEMS_MAX = 200  # an item takes 1 to 15 microseconds, and several steps may run before the next timer does


class WorkBacklog:
    """The unfinished work of one core."""

    __slots__ = ("_work",)

    def __init__(self) -> None:
        self._work: deque[tuple[deque[Any], Callable[[Any], list[Effect]], int]] = deque()

    def __len__(self) -> int:
        return len(self._work)

    def do[T](self, items: Iterable[T], step: Callable[[list[T]], list[Effect]], items_max: int = 0) -> list[Effect]:
        """Call ``step`` with at most ``items_max`` of ``items`` at a time, by default ``STEP_ITEMS_MAX``.

        A deque is not copied, so the caller may take items from it that it handles earlier itself.

        Returns:
            The effects of the first call; none if earlier work is unfinished.
        """
        waiting = items if isinstance(items, deque) else deque(items)
        if not waiting:
            return []
        self._work.append((waiting, step, items_max or STEP_ITEMS_MAX))
        return self.next_step() if len(self._work) == 1 else []

    def next_step(self) -> list[Effect]:
        """Do one step and return its effects. If a job finishes, further jobs run if they fit in completely."""
        effects: list[Effect] = []
        used = 0.0  # the fraction of this step
        while self._work:
            items, step, items_max = self._work[0]
            if used and used + len(items) / items_max > 1:
                break
            some = list(map(deque.popleft, repeat(items, min(items_max, len(items)))))
            used += len(some) / items_max
            if not items:
                self._work.popleft()
            if some:
                effects += step(some)
        return effects
