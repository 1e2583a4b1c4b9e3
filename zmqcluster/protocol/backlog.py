"""Backlog of a protocol core: its long work, done in steps between which the event loop runs.

    core ────> do(items, step) ──> effects of the first step
                     │ the rest
                     v
    driver ──> next_step() ... ──> effects of one step each, until the backlog is empty

A core has no clock, so the number of its items bounds a step. Work is done in the order in which it came. The driver
of a busy core asks for few steps, so a core that adds work all the time has to take steps itself.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from zmqcluster.protocol.effects import Effect

__all__ = ["STEP_ITEMS_MAX", "Backlog"]

T = TypeVar("T")

STEP_ITEMS_MAX = 200  # of 1 to 15 microseconds each; several steps may pass before the timers have their turn


class Backlog:
    """The work of one core that is not finished."""

    __slots__ = ("_work",)

    def __init__(self) -> None:
        self._work: deque[tuple[deque[Any], Callable[[Any], list[Effect]], int]] = deque()

    def __len__(self) -> int:
        return len(self._work)

    def do(self, items: Iterable[T], step: Callable[[list[T]], list[Effect]], items_max: int = 0) -> list[Effect]:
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
        """Do one step; return its effects. After the end of one work it goes on with those that fit in as a whole."""
        effects: list[Effect] = []
        used = 0.0  # the share of this step
        while self._work:
            items, step, items_max = self._work[0]
            if used and used + len(items) / items_max > 1:
                break
            some = [items.popleft() for _ in range(min(items_max, len(items)))]
            used += len(some) / items_max
            if not items:
                self._work.popleft()
            if some:
                effects += step(some)
        return effects
