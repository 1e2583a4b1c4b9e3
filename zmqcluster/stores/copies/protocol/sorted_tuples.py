"""Sorted set of tuples, in lists of limited length: adding or removing one takes microseconds, however many there are.

    firsts  [ (a, 1)           , (c, 7)           , (f, 2) ]        the first tuple of each list
    lists   [[(a, 1) .. (b, 9)], [(c, 7) .. (e, 4)], [(f, 2) ..]]

Invariant: no list is empty, and none is longer than ``LIST_MAX``.
"""

from bisect import bisect_left, bisect_right, insort
from typing import Any

LIST_MAX = 1_000


class SortedTuples:
    """All tuples have the same form, so any two can be compared. A prefix sorts before the tuples that extend it."""

    __slots__ = ("_firsts", "_lists")

    def __init__(self) -> None:
        self._firsts: list[Any] = []
        self._lists: list[list[Any]] = []

    def add(self, item: tuple[Any, ...]) -> None:
        """Add a tuple that is not in the set."""
        if not self._lists:
            self._firsts, self._lists = [item], [[item]]
            return
        at = self._list_of(item)
        some = self._lists[at]
        insort(some, item)
        if len(some) > LIST_MAX:
            half = len(some) // 2
            self._lists.insert(at + 1, some[half:])
            self._firsts.insert(at + 1, some[half])
            del some[half:]
        self._firsts[at] = some[0]

    def remove(self, item: tuple[Any, ...]) -> None:
        """Remove a tuple that is in the set."""
        at = self._list_of(item)
        some = self._lists[at]
        del some[bisect_left(some, item)]
        if some:
            self._firsts[at] = some[0]
        else:
            del self._lists[at], self._firsts[at]

    def after(self, item: tuple[Any, ...], count: int) -> list[Any]:
        """Return the next ``count`` tuples after ``item``, which need not be in the set."""
        if not self._lists:
            return []
        at = self._list_of(item)
        found = self._lists[at][bisect_right(self._lists[at], item) :][:count]
        while len(found) < count and at + 1 < len(self._lists):
            at += 1
            found += self._lists[at][: count - len(found)]
        return found

    def _list_of(self, item: tuple[Any, ...]) -> int:
        return max(0, bisect_right(self._firsts, item) - 1)
