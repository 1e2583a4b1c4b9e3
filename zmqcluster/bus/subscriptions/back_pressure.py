"""``BackPressure``: how a subscription with neither ``backlog_max`` nor ``latest`` makes its publishers wait.

    open ──reaches its limit──> full ──is not read for 10 s, or 60 s in a queue group──> unread: drops its oldest
      ^                           │                                                        │
      └──────is half empty────────┴─────────────────half of it has been read───────────────┘

While it is full, it gives room to the publishers that ask, in turns. runtime/broadcasts/allowances.py is their side,
and has the protocol. A timer watches the reader meanwhile, so reading a message costs nothing more.

Invariant: it holds at most ``_overflow_bytes``, even if publishers keep arriving that do not know yet that it is full.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from math import ceil

from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.core import Delivery, Scheduler
from zmqcluster.runtime.broadcasts.addressing import Addressing
from zmqcluster.runtime.broadcasts.allowances import GROUP_UNREAD_S, STEP_S_MAX, UNREAD_S
from zmqcluster.runtime.broadcasts.protocol.notices import CLOSED, FULL, OPEN, OVERFULL, UNREAD, Filter, Room

__all__ = ["BackPressure"]

REVIEW_S = 0.01  # while it is full, and a publisher waits for a reader that makes progress
SLOW_REVIEW_S = 0.1  # otherwise, while it is full
UNREAD_REVIEW_S = 1.0
ALIVE_S = 1.0  # between two notices that tell a waiting publisher that this node is not frozen
CHAIN_MARGIN_S = 2.0  # a reader that waits in ``publish`` outlasts the subscription for which it waits
GRANT_SHARE = 8  # one answer gives at most this part of the limit
OVERFULL_SHARE = 3  # times the limit
OVERFLOW_SHARE = 4  # times the limit, and half of that again for each connected publisher


class BackPressure:
    """That of one backlog, on the node's loop.

    Args:
        share_bytes: returns what the node's budget leaves for one backlog.
        on_dropped: gets the messages that exceed the overflow.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        addressing: Addressing,
        scope: str,
        number: int,
        backlog: Backlog,
        share_bytes: Callable[[], int],
        on_dropped: Callable[[Sequence[Delivery]], None],
    ) -> None:
        self.scope = scope
        self.number = number
        self.filters = () if backlog.queue else tuple(Filter(each.text, each.is_pattern) for each in backlog.filters)
        self._scheduler = scheduler
        self._addressing = addressing
        self._backlog = backlog
        self._share_bytes = share_bytes
        self._on_dropped = on_dropped
        self._state = CLOSED
        self._is_overfull = False
        self._waiting: dict[str, None] = {}  # the nodes that have asked for room, the earliest first
        self._timer: asyncio.TimerHandle | None = None
        self._publishers_max = 0  # that were connected at one time, since it became full
        self._granted_count = 0  # ``read_count`` of the backlog at the latest answer
        self._progress_count = 0
        self._reviewed_s = self._told_s = self._idle_s = 0.0

    def open(self) -> None:
        self._set_state(OPEN)

    def close(self) -> None:
        """It takes no further messages, so nobody need wait for it. Idempotent."""
        if self._state != CLOSED:
            self._set_state(CLOSED)

    def on_full(self) -> None:
        """The backlog is above its limit, its share of the budget, or its overflow."""
        if self._state in (OPEN, UNREAD):
            now_s = self._reviewed_s = self._told_s = self._scheduler.loop.time()
            self._idle_s = max(0.0, now_s - self._backlog.last_read_s) if self._backlog.forwarded_count == 0 else 0.0
            self._granted_count = self._backlog.read_count
            self._progress_count = self._backlog.read_count + self._backlog.forwarded_count
            self._publishers_max = 0
            self._set_state(FULL)
            self._review_after(REVIEW_S)
        overflow_bytes = self._overflow_bytes()
        self._backlog.set_alarm(overflow_bytes)
        if self._backlog.paced[1] > overflow_bytes:
            self._on_dropped(self._backlog.drop_oldest(overflow_bytes * 15 // 16))

    def _overflow_bytes(self) -> int:
        links = self._addressing.links.values()
        self._publishers_max = max(self._publishers_max, 1 + sum(self.scope in each.account.received for each in links))
        return OVERFLOW_SHARE * self._backlog.bytes_max * (2 + self._publishers_max) // 2

    def on_room_wanted(self, node: str) -> None:
        if self._state == FULL:
            self._waiting[node] = None
            self._review_after(REVIEW_S)

    def _set_state(self, state: str) -> None:
        before, self._state = self._state, state
        self._is_overfull = False
        self._waiting.clear()
        self._backlog.set_alarm(0)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._addressing.holders.on_state_changed(self, before, state)

    # --- reviews

    def _review_after(self, delay_s: float) -> None:
        loop = self._scheduler.loop
        if self._timer is None or loop.time() + delay_s < self._timer.when():
            if self._timer is not None:
                self._timer.cancel()
            self._timer = loop.call_later(delay_s, self._review, context=self._scheduler.context.copy())

    def _review(self) -> None:
        self._timer = None
        if self._state == UNREAD and not self._backlog.resume_holding():
            self._review_after(UNREAD_REVIEW_S)
        elif self._state == UNREAD or self._fullness() <= 0.5:
            self._set_state(OPEN)
        elif self._is_unread():
            self._backlog.stop_holding()
            self._set_state(UNREAD)
            self._review_after(UNREAD_REVIEW_S)
        else:
            self._review_after(REVIEW_S if self._waiting and self._idle_s < 1.0 else SLOW_REVIEW_S)
            self._tell_if_overfull()
            self._give_room()

    def _tell_if_overfull(self) -> None:
        """Short scripts send before they know that it is full, and consumers that leave hand their messages over."""
        is_overfull = self._backlog.paced[1] > OVERFULL_SHARE * self._backlog.bytes_max
        if is_overfull != self._is_overfull:
            self._is_overfull = is_overfull
            self._waiting.clear()
            self._addressing.holders.on_state_changed(self, FULL, OVERFULL if is_overfull else FULL)

    def _fullness(self) -> float:
        count, size_bytes = self._backlog.paced
        return max(count / self._backlog.count_max, size_bytes / min(self._backlog.bytes_max, self._share_bytes()))

    def _is_unread(self) -> bool:
        backlog = self._backlog
        now_s = self._scheduler.loop.time()
        progress_count = backlog.read_count + backlog.forwarded_count
        has_moved = progress_count != self._progress_count
        self._idle_s = 0.0 if has_moved else self._idle_s + min(now_s - self._reviewed_s, STEP_S_MAX)
        self._progress_count = progress_count
        self._reviewed_s = now_s
        awaited = [describe() for describe in list(backlog.reader_waits.values())]
        # The next stage of a chain may need long for one message, and admits nothing while its own messages leave.
        self._idle_s = min([self._idle_s, *(max(0.0, now_s - each.moved_s) for each in awaited)])
        own_s = UNREAD_S if backlog.queue is None else GROUP_UNREAD_S
        return self._idle_s >= max((max(own_s, each.unread_s) + CHAIN_MARGIN_S for each in awaited), default=own_s)

    def _give_room(self) -> None:
        """Above its limit, it admits half of what is read, so that it shrinks and yet each wait is short."""
        if not self._waiting:
            return
        count, size_bytes = self._backlog.paced
        count = max(1, count)
        fullness = max(0.5, self._fullness())
        free_count = int(count / fullness) - count
        limit_bytes = min(self._backlog.bytes_max, self._share_bytes())
        if size_bytes < 2 * limit_bytes + self._publishers_max * self._backlog.bytes_max:  # more than was on its way
            free_count = max(free_count, ceil((self._backlog.read_count - self._granted_count) / 2))
        now_s = self._scheduler.loop.time()
        idle_ms = ceil(self._idle_s * 1000)
        if free_count > 0:
            self._granted_count = self._backlog.read_count
            each_count = max(1, min(free_count // len(self._waiting), int(count / fullness) // GRANT_SHARE))
            room = Room(self.scope, self.number, each_count, max(1, each_count * size_bytes // count), idle_ms)
            for node in list(self._waiting)[:free_count]:
                del self._waiting[node]
                self._addressing.tell_publisher(node, room)
        if now_s >= self._told_s + ALIVE_S:
            self._told_s = now_s
            for node in list(self._waiting):
                self._addressing.tell_publisher(node, Room(self.scope, self.number, 0, 0, idle_ms))
