"""``Holders``: tells the publishers of this node's subscriptions that *hold* them, which means make them wait.

allowances.py is the publisher's side, and has the protocol. The peers learn of a subscription before they need to,
because this node may be blocked by then.

Cost: an ordinary subscription is announced by itself only while it is not open. Otherwise it is part of one summary of
its scope, so a peer that connects costs the same however many subscriptions there are.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Protocol

from zmqcluster.runtime.broadcasts.credit import NOTICE_FILTERS_MAX, filters_in_parts
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import (
    ALL_TOPICS,
    CLOSED,
    FULL,
    OPEN,
    OVERFULL,
    BacklogState,
    Filter,
    Holding,
)

__all__ = ["Holders"]

HOLDING_STATES = (OPEN, FULL, OVERFULL)


class HoldingSubscription(Protocol):
    """See bus/subscriptions/back_pressure.py. A member of a queue group has no ``filters``."""

    scope: str
    number: int
    filters: tuple[Filter, ...]

    def on_room_wanted(self, node: str) -> None: ...


class Holders:
    """Those of one node. ``send`` takes a node, which may be this one, and a notice."""

    def __init__(self, node: str, links: Mapping[str, Link], send: Callable[[str, BacklogState], None]) -> None:
        self._node = node
        self._links = links
        self._send = send
        self._announced: dict[int, tuple[HoldingSubscription, str]] = {}  # by number, each with its state
        self._filters: dict[str, Counter[Filter]] = {}  # by scope, those of the subscriptions that hold

    def on_state_changed(self, holder: HoldingSubscription, before: str, state: str) -> None:
        """A subscription is ``CLOSED`` before it begins."""
        if (before in HOLDING_STATES) != (state in HOLDING_STATES) and holder.filters:
            self._count_filters(holder, 1 if state in HOLDING_STATES else -1)
        was_announced = self._announced.pop(holder.number, None) is not None
        if state != CLOSED and (state != OPEN or not holder.filters):
            self._announced[holder.number] = holder, state
        elif was_announced:
            state = CLOSED
        else:
            return
        notices = [BacklogState(holder.scope, holder.number, (), state)] if was_announced else _states(holder, state)
        for node in [self._node, *self._links]:
            for notice in notices:
                self._send(node, notice)

    def greet(self, link: Link) -> None:
        for scope in list(self._filters):
            link.notify(self._summary(scope))
        for holder, state in list(self._announced.values()):
            for notice in _states(holder, state):
                link.notify(notice)

    def on_room_wanted(self, node: str, subscription: int) -> None:
        if subscription in self._announced:
            self._announced[subscription][0].on_room_wanted(node)

    def _count_filters(self, holder: HoldingSubscription, change: int) -> None:
        counts = self._filters.setdefault(holder.scope, Counter())
        before_count = len(counts)
        for each in holder.filters:
            counts[each] += change
            if not counts[each]:
                del counts[each]
        if not counts:
            del self._filters[holder.scope]
        if len(counts) != before_count and min(len(counts), before_count) <= NOTICE_FILTERS_MAX:
            summary = self._summary(holder.scope)
            for link in list(self._links.values()):
                link.notify(summary)

    def _summary(self, scope: str) -> Holding:
        filters = self._filters.get(scope, ())
        return Holding(scope, filters_in_parts(filters if len(filters) <= NOTICE_FILTERS_MAX else [ALL_TOPICS])[0])


def _states(holder: HoldingSubscription, state: str) -> list[BacklogState]:
    return [BacklogState(holder.scope, holder.number, part, state) for part in filters_in_parts(holder.filters)]
