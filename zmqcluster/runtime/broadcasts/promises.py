"""Promised broadcasts: those that a close waits for. That is all of them, apart from the *offered* ones.

An offered message is the copy that ``bus.enqueue`` sends to subscribers, and is best effort. It has the order, the
history and the gaps of any other, and shares their acknowledgements. So a link counts the offered ones, to tell whether
a peer lacks anything else.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from zmqcluster.runtime.broadcasts.marks import Marks

__all__ = ["LinkPromises", "Owed", "TopicTimes"]

TopicTimes = Mapping[str | None, float]  # by topic, the time of its latest broadcast. None stands for any topic
Owed = Mapping[str, TopicTimes]  # by scope, the promised broadcasts that one close waits for


class LinkPromises:
    """Those of one session. Each ``total_count`` is the number of all broadcasts that were meant for the peer."""

    def __init__(self, marks: Marks) -> None:
        self._marks = marks
        self._offered_count = 0
        self._confirmed_count: int | None = None  # of the promised ones; None until the first offer
        self._is_asking = False

    def are_confirmed(self, total_count: int) -> bool:
        return self._confirmed_count == total_count - self._offered_count

    def on_offered(self, count: int) -> None:
        self._offered_count += count

    def on_acknowledged(self, total_count: int) -> None:
        self._confirmed_count = total_count - self._offered_count

    def ask(self, total_count: int, publisher: int) -> None:
        """Have the peer confirm those so far. In a stream of offers, it may never have acknowledged everything."""
        if not self._is_asking and not self.are_confirmed(total_count):
            self._is_asking = True
            self._marks.send(partial(self._on_answer, total_count - self._offered_count), after=publisher)

    def _on_answer(self, promised_count: int) -> None:
        self._is_asking = False
        self._confirmed_count = max(promised_count, self._confirmed_count or 0)
