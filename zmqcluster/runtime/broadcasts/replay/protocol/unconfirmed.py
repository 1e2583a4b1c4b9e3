"""The subscriptions whose filters one publisher has yet to confirm.

    registrations of a scope    3  4  4  7 │ 8  9
                        confirmed up to 7 ─┘

A publisher confirms the numbered registrations of a scope in order: see ../../protocol/own_interest.py. The
subscriptions are kept in that order, so a confirmation visits only those that it concerns.
"""

from bisect import bisect_left, bisect_right, insort
from itertools import count
from math import inf
from typing import Protocol

from zmqcluster.runtime.broadcasts.protocol.notices import Filter


class FilteredSubscriber(Protocol):
    scope: str
    filters: tuple[Filter, ...]


class UnconfirmedSubscribers[S: FilteredSubscriber]:
    """A subscription is *complete* as long as it cannot have missed a message."""

    def __init__(self) -> None:
        self._ranks: dict[S, tuple[int, int]] = {}  # its registration, and a number that breaks ties
        self._by_scope: dict[str, list[S]] = {}  # sorted by rank
        self._complete: dict[tuple[str, Filter | None], set[S]] = {}  # by scope and filter
        self._numbers = count()

    def __len__(self) -> int:
        return len(self._ranks)

    def scopes(self) -> list[str]:
        return list(self._by_scope)

    def add(self, subscriber: S, registration: int, *, is_complete: bool) -> None:
        self.discard(subscriber)
        self._ranks[subscriber] = (registration, next(self._numbers))
        insort(self._by_scope.setdefault(subscriber.scope, []), subscriber, key=self._ranks.__getitem__)
        if is_complete:
            for wanted in subscriber.filters:
                self._complete.setdefault((subscriber.scope, wanted), set()).add(subscriber)

    def discard(self, subscriber: S) -> None:
        if subscriber not in self._ranks:
            return
        waiting = self._by_scope[subscriber.scope]
        del waiting[bisect_left(waiting, self._ranks[subscriber], key=self._ranks.__getitem__)]
        del self._ranks[subscriber]
        if not waiting:
            del self._by_scope[subscriber.scope]
        for wanted in subscriber.filters:
            complete = self._complete.get((subscriber.scope, wanted), set())
            complete.discard(subscriber)
            if not complete:
                self._complete.pop((subscriber.scope, wanted), None)

    def on_missed(self, scope: str, wanted: Filter | None) -> None:
        """The publisher has skipped a message of a filter."""
        self._complete.pop((scope, wanted), None)

    def take(self, scope: str, confirmed: float) -> dict[S, bool]:
        """Remove those up to the registration ``confirmed``, and return whether each is complete."""
        waiting = self._by_scope.get(scope, [])
        end = bisect_right(waiting, (confirmed, inf), key=self._ranks.__getitem__)
        taken = {each: self._is_complete(each) for each in waiting[:end]}
        for subscriber in reversed(taken):  # so that the list has little to move
            self.discard(subscriber)
        return taken

    def _is_complete(self, subscriber: S) -> bool:
        return all(subscriber in self._complete.get((subscriber.scope, wanted), ()) for wanted in subscriber.filters)
