"""The subscriber's side of back-pressure: what the subscriptions of one node tell their publishers.

``BackPressure`` belongs to one subscription with neither ``backlog_max`` nor ``latest``, and gives allowances:

    open ──reaches its limit──> full ──is forgotten for 10 s, or 60 s in a queue group──> unread: drops its oldest
      ^                           │                                                         │
      └──────is half empty────────┴────────half of it has been read, or a loop begins───────┘

A subscription is *forgotten* while it has neither a handler nor a loop, and is not read. If it has been read before,
its reader may be waiting in ``publish``. The waits of its node then do not count, unless they are for that subscription
itself: see protocol/wait_cycles.py. A timer watches a full subscription, so reading a message costs nothing more. The
subscription has at most ``_overflow_bytes``, even if publishers keep arriving that do not know yet that it is full.

``Holders`` announces these states. The peers learn of a subscription before they need to, because this node may be
blocked by then. An open subscription outside of a queue group is only part of one summary of its scope, so a peer that
connects costs the same however many subscriptions there are.

``Credits`` announces and frees windows, only to the nodes that have asked. The core counts their messages: see
native/bus/backlog.pxi. A window keeps the size with which it was announced; if a consumer's window grows, its credit
has the difference. A subscription is *crowded* while it has ``PROTECTED_BYTES_MAX`` of all publishers together, also of
those that have ended. It then withholds all credit, and a new publisher begins with a full window.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from math import ceil, inf
from typing import Protocol

from zmqcluster.core import CREDIT_WINDOW_BYTES, BaseBacklog, CreditAccount, Delivery, Scheduler
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import (
    ALL_TOPICS,
    CLOSED,
    FULL,
    JOINING,
    OPEN,
    OVERFULL,
    UNREAD,
    BacklogState,
    Credit,
    CreditWanted,
    Filter,
    Holding,
    PlainFilter,
    Room,
    WindowState,
    WindowsWanted,
)
from zmqcluster.support.shown_text import encodable

UNREAD_S = 10.0  # a subscription that has been forgotten for so long holds nobody
GROUP_UNREAD_S = 60.0  # the same in a queue group, whose tasks are often long
STEP_S_MAX = 0.25  # if a review is later, this node's own loop was blocked, and that time does not count
REVIEW_S = 0.01  # while it is full, and a publisher waits for a reader that makes progress
SLOW_REVIEW_S = 0.1  # otherwise, while it is full
UNREAD_REVIEW_S = 1.0
ALIVE_S = 1.0  # between two notices without room: see ``Room``
GRANT_SHARE = 8  # one answer gives at most this part of the limit
LITTLE_COUNT_SHARE = 250  # a publisher has put *little* into a backlog below this part of its limit: 1,000 messages
LITTLE_BYTES_SHARE = 64  # and 1 MiB
OVERFULL_SHARE = 3  # times the limit
OVERFLOW_SHARE = 4  # times the limit, and half of that again for each connected publisher

HOLDING_STATES = (OPEN, FULL, OVERFULL)

COUNT_SHARE = 4  # credit is due when a quarter of the window is free
DUE_BYTES = CREDIT_WINDOW_BYTES // 8
PROTECTED_BYTES_MAX = 256 * 1024 * 1024
CROWDED_REVIEW_S = 0.05
NOTICE_FILTERS_MAX = 50  # a notice must be short, or later envelopes would pass it
FILTER_LENGTH_MAX = 512  # a longer filter matches no topic


class HoldingBacklog(BaseBacklog):
    """What back-pressure needs of the subclass in bus/subscriptions/backlog.py."""

    @property
    def is_attended(self) -> bool:
        """Whether a handler or a loop reads it, however long its current message takes."""
        return False

    def set_alarm(self, size_bytes: int) -> None:
        self.alarm_bytes = size_bytes


class WaitTime:
    """For how long, in all, any call of ``publish`` has waited on one node."""

    def __init__(self) -> None:
        self._is_waiting = False
        self._total_s = 0.0  # until the latest change
        self._changed_s = -inf

    def set_waiting(self, now_s: float, *, is_waiting: bool) -> None:
        self._total_s, self._changed_s, self._is_waiting = self.total_s(now_s), now_s, is_waiting

    def total_s(self, now_s: float) -> float:
        return self._total_s + (now_s - self._changed_s if self._is_waiting else 0.0)

    def latest_s(self, now_s: float) -> float:
        """Return the latest time at which a call was waiting."""
        return now_s if self._is_waiting else self._changed_s


class IdleTime:
    """For how long a backlog has been forgotten. ``read_s`` is the latest time at which it may have been read."""

    def __init__(self, backlog: HoldingBacklog, waits: WaitTime, now_s: float, read_s: float) -> None:
        self._backlog = backlog
        self._waits = waits
        self._read_s = min(read_s, now_s)
        self._read_count = backlog.read_count
        self._idle_s = now_s - max(self._read_s, waits.latest_s(now_s))
        self._reviewed_s = now_s
        self._waited_s = waits.total_s(now_s)

    def count_waits(self) -> None:
        """The calls of its node wait in vain until this backlog lets go, so their time counts after all."""
        self._idle_s = self._reviewed_s - self._read_s

    def review(self, now_s: float) -> float:
        """Return that time. Call this several times a second."""
        waited_s = self._waits.total_s(now_s)
        excused_s = waited_s - self._waited_s if self._read_count else 0.0  # no chain begins at an unread backlog
        self._idle_s += min(now_s - self._reviewed_s - excused_s, STEP_S_MAX)
        if self._backlog.read_count != self._read_count or self._backlog.is_attended:
            self._read_s, self._idle_s = now_s, 0.0
        self._read_count, self._reviewed_s, self._waited_s = self._backlog.read_count, now_s, waited_s
        return self._idle_s


def is_overfull(backlog: BaseBacklog) -> bool:
    """Return whether the backlog has so much that the end of a publisher waits for it, and its own handler too."""
    return backlog.paced[1] > OVERFULL_SHARE * backlog.bytes_max


class BackPressure:
    """That of one backlog, on the node's loop.

    Args:
        share_bytes: returns what the node's budget leaves for one backlog.
        on_dropped: gets the messages that exceed the overflow.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        holders: Holders,
        scope: str,
        number: int,
        filters: tuple[Filter, ...],
        backlog: HoldingBacklog,
        share_bytes: Callable[[], int],
        on_dropped: Callable[[Sequence[Delivery]], None],
    ) -> None:
        self.scope = scope
        self.number = number
        self.filters = () if backlog.queue else filters
        self._scheduler = scheduler
        self._holders = holders
        self._backlog = backlog
        self._share_bytes = share_bytes
        self._on_dropped = on_dropped
        self._state = CLOSED
        self._is_overfull = False
        self._waiting: dict[str, None] = {}  # the nodes that have asked for room, the earliest first
        self._refused_until: dict[tuple[str, bool], int] = {}  # a ``read_count``: see ``_let_pass``
        self._timer: asyncio.TimerHandle | None = None
        self._publishers_max = 0  # that were connected at one time, since it became full
        self._granted_count = 0  # ``read_count`` of the backlog at the latest answer
        self._told_s = self._granted_s = 0.0

    def open(self) -> None:
        self._set_state(OPEN)

    def close(self) -> None:
        """It takes no further messages, so nobody need wait for it. Idempotent."""
        if self._state != CLOSED:
            self._set_state(CLOSED)

    def on_full(self) -> None:
        """The backlog is above its limit, its share of the budget, or its overflow."""
        if self._state in (OPEN, UNREAD):
            now_s = self._told_s = self._granted_s = self._scheduler.loop.time()
            self._idle = IdleTime(self._backlog, self._holders.waits, now_s, self._backlog.last_read_s)
            self._granted_count = self._backlog.read_count
            self._publishers_max = 0
            self._set_state(FULL)
            self._review_after(REVIEW_S)
        overflow_bytes = self._overflow_bytes()
        self._backlog.set_alarm(overflow_bytes)
        if self._backlog.paced[1] > overflow_bytes:
            self._on_dropped(self._backlog.drop_oldest(overflow_bytes * 15 // 16))

    def _overflow_bytes(self) -> int:
        links = self._holders.links.values()
        self._publishers_max = max(self._publishers_max, 1 + sum(self.scope in each.account.received for each in links))
        return OVERFLOW_SHARE * self._backlog.bytes_max * (2 + self._publishers_max) // 2

    def on_room_wanted(self, node: str) -> None:
        if self._state == FULL:
            self._waiting[node] = None
            self._let_pass(node)
            self._review_after(REVIEW_S)

    @property
    def may_be_forgotten(self) -> bool:
        """Whether it holds its publishers only for a limited time."""
        return self._state == FULL and not self._backlog.is_attended

    def on_deadlock(self) -> None:
        self._idle.count_waits()

    def withholds_room(self, node: str) -> bool:
        """Return whether a publisher has to wait until a message is read."""
        if node in self._waiting:
            self._give_room()
        return node in self._waiting

    def _set_state(self, state: str) -> None:
        before, self._state = self._state, state
        self._is_overfull = False
        self._waiting.clear()
        self._refused_until.clear()
        self._backlog.set_alarm(0)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._holders.on_state_changed(self, before, state)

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
        elif self._lets_go():
            self._set_state(UNREAD)
            self._review_after(UNREAD_REVIEW_S)
        else:
            is_moving = self._scheduler.loop.time() < self._granted_s + 1.0
            self._review_after(REVIEW_S if self._waiting and is_moving else SLOW_REVIEW_S)
            self._tell_if_overfull()
            self._give_room()

    def _lets_go(self) -> bool:
        """Stop holding if the backlog has been forgotten for too long. The lock keeps a loop from beginning."""
        limit_s = UNREAD_S if self._backlog.queue is None else GROUP_UNREAD_S
        with self._backlog.lock:
            is_unread = self._idle.review(self._scheduler.loop.time()) >= limit_s
            if is_unread:
                self._backlog.stop_holding()
        return is_unread

    def _tell_if_overfull(self) -> None:
        """Short scripts send before they know that it is full, and consumers that leave hand their messages over."""
        if is_overfull(self._backlog) != self._is_overfull:
            self._is_overfull = not self._is_overfull
            self._waiting.clear()
            self._holders.on_state_changed(self, FULL, OVERFULL if self._is_overfull else FULL)

    def _limit_bytes(self) -> int:
        return min(self._backlog.bytes_max, self._share_bytes())

    def _fullness(self) -> float:
        count, size_bytes = self._backlog.paced
        return max(count / self._backlog.count_max, size_bytes / self._limit_bytes())

    def _let_pass(self, node: str) -> None:
        """Give a little room beyond the limit to a publisher that has put little into the backlog.

        The reader may be waiting for that publisher. A service that publishes an event for each request of the reader
        soon has more than little, so a node that owes this node a reply may have twice the limit.
        """
        backlog = self._backlog
        count = max(1, backlog.count_max // LITTLE_COUNT_SHARE)
        size_bytes = max(1, self._limit_bytes() // LITTLE_BYTES_SHARE)
        link = self._holders.links.get(node)
        owes_reply = link is not None and link.connection.has_open_calls
        is_refused = backlog.read_count < self._refused_until.get((node, owes_reply), 0)  # a search may take 1 ms
        if is_refused or backlog.paced[1] > self._overflow_bytes() * 3 // 4:
            return
        bounds = (sys.maxsize, 2 * self._limit_bytes()) if owes_reply else (count, size_bytes)
        if reads_count := backlog.reads_until_little(node, *bounds):
            self._refused_until[node, owes_reply] = backlog.read_count + reads_count
        else:
            del self._waiting[node]
            self._holders.send(node, Room(self.scope, self.number, count, size_bytes))

    def _give_room(self) -> None:
        """Above its limit, it admits half of what is read, so that it shrinks and yet each wait is short."""
        for node in list(self._waiting):
            self._let_pass(node)
        if not self._waiting:
            return
        count, size_bytes = self._backlog.paced
        count = max(1, count)
        fullness = max(0.5, self._fullness())
        free_count = int(count / fullness) - count
        on_its_way_bytes = self._publishers_max * self._backlog.bytes_max
        if size_bytes < 2 * self._limit_bytes() + on_its_way_bytes:
            free_count = max(free_count, ceil((self._backlog.read_count - self._granted_count) / 2))
        now_s = self._scheduler.loop.time()
        if free_count > 0:
            self._granted_count, self._granted_s = self._backlog.read_count, now_s
            each_count = max(1, min(free_count // len(self._waiting), int(count / fullness) // GRANT_SHARE))
            room = Room(self.scope, self.number, each_count, max(1, each_count * size_bytes // count))
            for node in list(self._waiting)[:free_count]:
                del self._waiting[node]
                self._holders.send(node, room)
        if now_s >= self._told_s + ALIVE_S:
            self._told_s = now_s
            for node in list(self._waiting):
                self._holders.send(node, Room(self.scope, self.number, 0, 0))


class Holders:
    """Those of one node. ``send`` takes a node, which may be this one, and a notice."""

    def __init__(self, node: str, links: Mapping[str, Link], send: Callable[[str, BacklogState | Room], None]) -> None:
        self.waits = WaitTime()
        self.node = node
        self.links = links
        self.send = send
        self._announced: dict[int, tuple[BackPressure, str]] = {}  # by number, each with its state
        self._filters: dict[str, Counter[Filter]] = {}  # by scope, those of the subscriptions that hold

    def on_state_changed(self, holder: BackPressure, before: str, state: str) -> None:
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
        for node in [self.node, *self.links]:
            for notice in notices:
                self.send(node, notice)

    def greet(self, link: Link) -> None:
        for scope in list(self._filters):
            link.notify(self._summary(scope))
        for holder, state in list(self._announced.values()):
            for notice in _states(holder, state):
                link.notify(notice)

    def on_room_wanted(self, node: str, subscription: int) -> None:
        if (holder := self.find(subscription)) is not None:
            holder.on_room_wanted(node)

    def find(self, subscription: int) -> BackPressure | None:
        """Return None for a subscription that is not announced, such as an ordinary one that has room."""
        return self._announced[subscription][0] if subscription in self._announced else None

    def withholds_room(self, node: str, subscription: int) -> bool:
        holder = self.find(subscription)
        return holder is not None and holder.withholds_room(node)

    def _count_filters(self, holder: BackPressure, change: int) -> None:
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
            for link in list(self.links.values()):
                link.notify(summary)

    def _summary(self, scope: str) -> Holding:
        filters = self._filters.get(scope, ())
        return Holding(scope, filters_in_parts(filters if len(filters) <= NOTICE_FILTERS_MAX else [ALL_TOPICS])[0])


def _states(holder: BackPressure, state: str) -> list[BacklogState]:
    return [BacklogState(holder.scope, holder.number, part, state) for part in filters_in_parts(holder.filters)]


class Creditor(Protocol):
    """A subscription that makes publishers wait: see bus/subscriptions/receiver.py."""

    scope: str
    number: int
    filters: tuple[Filter, ...]
    is_member: bool

    @property
    def counted_backlog(self) -> BaseBacklog: ...

    @property
    def holds(self) -> Container[str]: ...

    @property
    def first_window_count(self) -> int: ...

    def window_count_for(self, node: str) -> int: ...

    def window_state_for(self, node: str) -> str: ...

    def widen_window(self) -> bool: ...


class Credits:
    """The subscriptions of one node that give credit. ``send`` takes a node, which may be this one, and a notice."""

    def __init__(self, scheduler: Scheduler, send: Callable[[str, WindowState | Credit], None]) -> None:
        self._scheduler = scheduler
        self._send = send
        self._creditors: dict[str, dict[int, Creditor]] = {}  # by scope and number
        self._publishers: dict[str, dict[str, None]] = {}  # by scope, the nodes that have asked in their session
        self._withheld: dict[Creditor, dict[str, None]] = {}  # the nodes to which each owes credit, the earliest first

    def publishers_in(self, scope: str) -> list[str]:
        return list(self._publishers.get(scope, ()))

    # --- subscriptions

    def add(self, creditor: Creditor) -> None:
        self._creditors.setdefault(creditor.scope, {})[creditor.number] = creditor
        for node in self.publishers_in(creditor.scope):
            self._introduce(node, creditor)

    def on_state_changed(self, creditor: Creditor) -> None:
        for node in self.publishers_in(creditor.scope):
            self._send(node, _state_of(creditor, (), creditor.window_state_for(node)))

    def remove(self, creditor: Creditor) -> None:
        del self._creditors[creditor.scope][creditor.number]
        self._withheld.pop(creditor, None)
        if not self._creditors[creditor.scope]:
            del self._creditors[creditor.scope]
        for node in self.publishers_in(creditor.scope):
            self._send(node, _state_of(creditor, (), CLOSED))

    def send_due(self, creditor: Creditor) -> None:
        """A reader has freed room."""
        for node in creditor.counted_backlog.take_due():
            self._send_credit(node, creditor)

    # --- publishers

    def on_notice(self, node: str, notice: WindowsWanted | CreditWanted) -> None:
        creditors = self._creditors.get(notice.scope, {})
        if isinstance(notice, WindowsWanted):
            self._publishers.setdefault(notice.scope, {})[node] = None
            for creditor in list(creditors.values()):
                self._introduce(node, creditor)
        elif notice.subscription in creditors:
            self._answer(node, creditors[notice.subscription], notice)

    def on_down(self, node: str) -> None:
        """The account of a node stays while the backlog holds messages of it, which count in its next session too."""
        for scope, publishers in list(self._publishers.items()):
            publishers.pop(node, None)
            if not publishers:
                del self._publishers[scope]
        for nodes in self._withheld.values():
            nodes.pop(node, None)
        for scope, creditors in self._creditors.items():
            publishers = self._publishers.get(scope, {})
            for creditor in creditors.values():
                creditor.counted_backlog.drop_empty_accounts(publishers)

    def _introduce(self, node: str, creditor: Creditor) -> None:
        """The publisher finds the topics of a queue group's member in its table of members."""
        state = creditor.window_state_for(node)
        if state == CLOSED:
            return
        *earlier, last = filters_in_parts(() if creditor.is_member else creditor.filters)
        for filters in earlier:
            self._send(node, _state_of(creditor, filters, JOINING))
        self._send(node, _state_of(creditor, last, state))
        backlog = creditor.counted_backlog
        with backlog.lock:
            backlog.account_of(node).set_sent(0, 0)
        if self._is_crowded(creditor):
            self._send(node, Credit(creditor.scope, creditor.number, 0, -CREDIT_WINDOW_BYTES))
        self._send_credit(node, creditor)

    def _answer(self, node: str, creditor: Creditor, wanted: CreditWanted) -> None:
        """All that the publisher has sent has arrived. Whatever the backlog does not hold of that is free."""
        backlog = creditor.counted_backlog
        window_count = creditor.window_count_for(node)
        with backlog.lock:
            account = backlog.account_of(node)
            is_exact = node not in creditor.holds  # otherwise some messages wait for a replay, outside the backlog
            if is_exact:
                account.set_sent(wanted.sent_count, wanted.sent_bytes)
            if is_exact and _is_full(account, window_count):
                account.be_due_after(1, DUE_BYTES)
                return
        self._send_credit(node, creditor)

    # --- cycles: see protocol/wait_cycles.py

    def widen_window(self, scope: str, subscription: int) -> bool:
        """Return whether the subscription was a consumer with a small window."""
        creditor = self._creditors.get(scope, {}).get(subscription)
        if creditor is None or not creditor.widen_window():
            return False
        for publisher in self.publishers_in(scope):
            self._send_credit(publisher, creditor)
        return True

    def withholds_credit(self, node: str, subscription: int, *, even_if_widened: bool) -> bool:
        """Return whether a publisher has to wait until a message is read. Otherwise credit is on its way."""
        creditor = self.creditor(subscription)
        if creditor is None or node not in self._publishers.get(creditor.scope, ()):
            return False
        backlog = creditor.counted_backlog
        window_count = backlog.count_max if even_if_widened else creditor.window_count_for(node)
        return self._is_crowded(creditor) or _is_full(backlog.account_of(node), window_count)

    def creditor(self, subscription: int) -> Creditor | None:
        return next((each[subscription] for each in self._creditors.values() if subscription in each), None)

    # --- credit

    def _is_crowded(self, creditor: Creditor) -> bool:
        return creditor in self._withheld or creditor.counted_backlog.protected_bytes >= PROTECTED_BYTES_MAX

    def _send_credit(self, node: str, creditor: Creditor) -> None:
        if not self._is_crowded(creditor):
            self._send_total(node, creditor)
            return
        if creditor not in self._withheld:
            self._withheld[creditor] = {}
            self._review_later(creditor)
        self._withheld[creditor][node] = None

    def _review_later(self, creditor: Creditor) -> None:
        context = self._scheduler.context.copy()
        self._scheduler.loop.call_later(CROWDED_REVIEW_S, self._review, creditor, context=context)

    def _review(self, creditor: Creditor) -> None:
        """The publishers take turns, and each may use a whole window."""
        nodes = self._withheld.get(creditor, {})
        free_bytes = PROTECTED_BYTES_MAX - creditor.counted_backlog.protected_bytes
        while nodes and free_bytes > 0:
            node = next(iter(nodes))
            del nodes[node]
            self._send_total(node, creditor)
            free_bytes -= CREDIT_WINDOW_BYTES
        if nodes:
            self._review_later(creditor)
        else:
            self._withheld.pop(creditor, None)

    def _send_total(self, node: str, creditor: Creditor) -> None:
        backlog = creditor.counted_backlog
        window_count = creditor.window_count_for(node)
        with backlog.lock:
            account = backlog.account_of(node)
            account.be_due_after(max(1, window_count // COUNT_SHARE), DUE_BYTES)
            freed_count = account.freed_count + window_count - creditor.first_window_count
            credit = Credit(creditor.scope, creditor.number, freed_count, account.freed_bytes)
        if node in self._publishers.get(creditor.scope, ()):
            self._send(node, credit)


def filters_in_parts(filters: Iterable[Filter]) -> list[tuple[PlainFilter, ...]]:
    """Return the filters for one or more notices."""
    plain = tuple(each.plain for each in filters if _may_match(each))
    return [plain[start : start + NOTICE_FILTERS_MAX] for start in range(0, len(plain) or 1, NOTICE_FILTERS_MAX)]


def _is_full(account: CreditAccount, window_count: int) -> bool:
    return account.held_count >= window_count or account.held_bytes >= CREDIT_WINDOW_BYTES


def _state_of(creditor: Creditor, filters: tuple[PlainFilter, ...], state: str) -> WindowState:
    return WindowState(creditor.scope, creditor.number, filters, creditor.first_window_count, state)


def _may_match(wanted: Filter) -> bool:
    return len(wanted.text) <= FILTER_LENGTH_MAX and encodable(wanted.text) == wanted.text
