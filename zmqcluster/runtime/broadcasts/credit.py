"""``Credits``: tells the waiting publishers of this node's subscriptions, and of the room that their readers free.

windows.py is the publisher's side, and has the protocol. The core counts the messages: see native/bus/backlog.pxi.
Only a node that has asked is told anything, so a program without waiting publishers sends none of these notices.

A window keeps the size with which it was announced. If a consumer's window grows, its credit has the difference.

A subscription is *crowded* while it holds ``PROTECTED_BYTES_MAX`` of all publishers together, also of those that have
ended. It then withholds all credit, and a new publisher begins with a full window.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import Protocol

from zmqcluster.core import CREDIT_WINDOW_BYTES, BaseBacklog, CreditAccount, Scheduler
from zmqcluster.runtime.broadcasts.protocol.notices import (
    CLOSED,
    JOINING,
    Credit,
    CreditWanted,
    Filter,
    PlainFilter,
    Stalled,
    WindowState,
    WindowsWanted,
)
from zmqcluster.runtime.broadcasts.protocol.wait_cycles import Waiters
from zmqcluster.support.shown_text import encodable

__all__ = ["NOTICE_FILTERS_MAX", "Credits", "filters_in_parts"]

COUNT_SHARE = 4  # credit is due when a quarter of the window is free
DUE_BYTES = CREDIT_WINDOW_BYTES // 8
PROTECTED_BYTES_MAX = 256 * 1024 * 1024
CROWDED_REVIEW_S = 0.05
NOTICE_FILTERS_MAX = 50  # a notice must be short, or later envelopes would pass it
FILTER_LENGTH_MAX = 512  # a longer filter matches no topic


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
        self.waiters = Waiters(scheduler.node)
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

    def on_notice(self, node: str, notice: WindowsWanted | CreditWanted | Stalled) -> None:
        creditors = self._creditors.get(notice.scope, {})
        if isinstance(notice, WindowsWanted):
            self._publishers.setdefault(notice.scope, {})[node] = None
            for creditor in list(creditors.values()):
                self._introduce(node, creditor)
        elif notice.subscription not in creditors:
            return
        elif isinstance(notice, Stalled):
            self._on_stalled(node, creditors[notice.subscription], notice.nodes)
        else:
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

    def _on_stalled(self, node: str, creditor: Creditor, nodes: tuple[str, ...]) -> None:
        """See protocol/wait_cycles.py. The notice is outdated if credit for its sender is on its way."""
        if self._scheduler.node in nodes and creditor.widen_window():
            for publisher in self.publishers_in(creditor.scope):
                self._send_credit(publisher, creditor)
            return
        account = creditor.counted_backlog.account_of(node)
        if self._is_crowded(creditor) or _is_full(account, creditor.window_count_for(node)):
            self.waiters.on_stalled(node, nodes, self._scheduler.loop.time())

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
