"""``Recoveries``: the subscriptions of the Buses of one node, and what they are told about each publisher.

    what happens                      a subscription gets                            a member of a queue gets
    a session begins again            a replay, and no gap of the ledger             only its own: see queue_table.py
    the publisher stays away          a gap after RETURN_S, or its longer replay_s   a gap after RETURN_S
    it is seen to die                 a gap at once, if it has had or missed a message of that publisher
    it says goodbye                   a gap, if a replay was still due

A PubSub replays nothing. For its broadcasts, all get the gaps of the ledger.
"""

import asyncio
import time
from collections.abc import Callable, Container, Iterable, Iterator
from itertools import chain, count
from math import inf
from typing import Any
from weakref import WeakKeyDictionary

from zmqcluster.core import Delivery, Gap, History, Scheduler
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.interest import Missed, OwnInterest
from zmqcluster.runtime.broadcasts.protocol.ledger import (
    LOST_NODES_MAX,
    RETURN_S,
    PeerAccount,
    ReportGap,
    forget_oldest,
)
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.broadcasts.replay.protocol.hole import Lookback
from zmqcluster.runtime.broadcasts.replay.protocol.notices import HistoryPosition, Positions, Replayed
from zmqcluster.runtime.broadcasts.replay.protocol.selection import matcher_of, select_items
from zmqcluster.runtime.broadcasts.replay.recovery import (
    Beginning,
    Recovery,
    ReplayTarget,
    begins_in_past,
    first_hole,
    question_for,
    take_item,
)

OWN_STEP_COUNT = 1_000  # entries of a node's own history, between which its loop runs
OWN_PASSES_MAX = 8
LAST_TIME_NS = 2**63 - 1  # no message of another publisher is newer


class Recoveries:
    """``interest`` knows which filters each publisher has confirmed."""

    def __init__(self, scheduler: Scheduler, publishing: Publishing, interest: OwnInterest) -> None:
        self.subscribers: dict[ReplayTarget, Beginning] = {}
        self._members: dict[ReplayTarget, None] = {}  # of queues, which get no replay
        self._scheduler = scheduler
        self._publishing = publishing
        self._interest = interest
        self._recoveries: WeakKeyDictionary[PeerAccount, Recovery] = WeakKeyDictionary()  # the ledger bounds these
        self._living: WeakKeyDictionary[PeerAccount, Recovery] = WeakKeyDictionary()  # not known to have ended
        self._unconfirmed: dict[Recovery, None] = {}  # those that may have such a hole
        self._deadlines: dict[PeerAccount, dict[ReplayTarget, asyncio.TimerHandle]] = {}  # of absent publishers
        self._left_s: dict[str, float] = {}  # when each publisher said goodbye
        self._places = count(1)

    # --- as the Surroundings of each Recovery

    def now_s(self) -> float:
        return self._publishing.now_s()

    def has_started_after(self, account: PeerAccount) -> bool:
        return self._publishing.ledger.started_s > account.started_s

    def confirmed_number(self, node: str, scope: str) -> float:
        return self._interest.confirmed_number(node, scope)

    def sinks_of(self, scope: str, topic: str) -> Iterable[Any]:
        routes = self._scheduler.routes.get(scope)
        return () if routes is None else routes.find_sinks(topic)

    # --- subscriptions

    def add(self, subscriber: ReplayTarget) -> None:
        """The block of a subscription begins."""
        if subscriber.is_member:
            self._members[subscriber] = None
            return
        registration = max(self._interest.number_of(subscriber.scope, wanted) for wanted in subscriber.filters)
        self.subscribers[subscriber] = Beginning(next(self._places), self._new_age(subscriber.earlier_s), registration)
        for link in list(self._publishing.links.values()):
            recovery = self._recoveries[link.account]
            is_confirmed = self.confirmed_number(link.node, subscriber.scope) >= registration
            if begins_in_past(subscriber) or not recovery.is_open or not is_confirmed:
                recovery.add_hole(subscriber)
                self._unconfirmed[recovery] = None
        if begins_in_past(subscriber):  # any other hole waits for a notice of its publisher
            self.review()

    def _new_age(self, earlier_s: float) -> Callable[[], float]:
        """The monotonic clock stands still while a laptop sleeps. An age that is too great loses nothing."""
        now_s = self._publishing.now_s
        began_s = now_s() - earlier_s
        if self._scheduler.virtual:
            return lambda: now_s() - began_s
        began_wall_s = time.time() - earlier_s
        return lambda: max(now_s() - began_s, time.time() - began_wall_s)

    def remove(self, subscriber: ReplayTarget) -> None:
        self.subscribers.pop(subscriber, None)
        self._members.pop(subscriber, None)
        for recovery in self._living.values():
            recovery.remove(subscriber)
        for account in list(self._deadlines):
            self._cancel_deadline(account, subscriber)

    def may_lack_messages(self, subscriber: ReplayTarget) -> bool:
        """Return whether a replay or the gap of an absent publisher is still due."""
        return any(subscriber in deadlines for deadlines in self._deadlines.values()) or any(
            subscriber.scope in account.doubted_scopes or recovery.may_replay_to(subscriber)
            for account, recovery in self._living.items()
        )

    def is_replaying_to(self, subscriber: ReplayTarget) -> bool:
        """Return whether a connected publisher may still bring a replay."""
        return any(recovery.may_replay_to(subscriber) for recovery in self._living.values())

    def review(self) -> None:
        """Call this when a publisher may have confirmed a filter."""
        for recovery in list(self._unconfirmed):
            recovery.review()
            if not recovery.has_unconfirmed:
                self._unconfirmed.pop(recovery, None)

    # --- sessions

    def is_present(self, node: str) -> bool:
        """Return whether a publisher is connected, or was lost so recently that it is expected back."""
        if node == self._scheduler.node or node in self._publishing.links:
            return True
        account = self._publishing.ledger.lost_account(node)
        return account is not None and bool(account.doubted_scopes) and not account.has_died

    def has_left_after(self, node: str, replayed: Delivery) -> bool:
        """Return whether a publisher said goodbye after another had published this. No wall clock decides that."""
        link = self._publishing.links.get(replayed.publisher)
        if link is None or node not in self._left_s:
            return False
        return self._left_s[node] > replayed.routed_s - self._recoveries[link.account].offset_s

    def on_up(self, link: Link) -> None:
        if link.account not in self._recoveries:
            self._recoveries[link.account] = Recovery(link.node, self)
            if not is_client_name(link.node):  # which is never used again
                for subscriber in chain(self.subscribers, self._members):
                    subscriber.on_new_publisher(link.node)
        recovery = self._recoveries[link.account]
        self._living[link.account] = recovery
        recovery.on_up(link)
        self._unconfirmed[recovery] = None

    def on_down(self, link: Link, last_number: int, *, has_left: bool) -> None:
        """``last_number`` is that of the last message of the session."""
        recovery = self._recoveries[link.account]
        recovery.on_down(next(self._places), last_number)
        self._unconfirmed.pop(recovery, None)
        subscribers = self._of_scopes(link.account.received)
        recovery.heard_by.update(each for each in subscribers if each.forget_publisher(link.node))
        if has_left:
            self._left_s[link.node] = self.now_s()
            forget_oldest(self._left_s, LOST_NODES_MAX)
            lacking = [each for each in recovery.holes if each.scope in link.account.received]
            recovery.give_up(lacking, Gap(0, "lost", link.node))
            self._on_ended(link.account)

    def on_died(self, account: PeerAccount, *, was_connected: bool) -> None:
        """Unless it ``was_connected`` until then, it may have published to any topic unheard."""
        recovery = self._recoveries[account]
        node = str(account.peer.node)
        gap = Gap(0, "crashed", node)
        for subscriber in self._of_scopes(account.received):
            has_heard = subscriber.forget_publisher(node) or subscriber in recovery.heard_by
            if has_heard or recovery.lacks_messages(subscriber) or not was_connected:
                self._report(recovery, subscriber, gap)
        self._on_ended(account)

    def _on_ended(self, account: PeerAccount) -> None:
        self._recoveries[account].release_all()
        self._living.pop(account, None)
        self._forget_deadlines(account)

    def _of_scopes(self, scopes: Iterable[str]) -> list[ReplayTarget]:
        names = set(scopes)
        return [each for each in chain(self.subscribers, self._members) if each.scope in names] if names else []

    # --- notices

    def on_notice(self, link: Link, notice: Positions | Replayed) -> None:
        recovery = self._recoveries[link.account]
        if isinstance(notice, Replayed):
            recovery.on_replayed(notice)
            return
        if not recovery.is_open:
            self._forget_deadlines(link.account)
        recovery.on_positions(notice)

    def last_position(self, link: Link, scope: str) -> int:
        return self._recoveries[link.account].positions.get(scope, 0)

    def on_confirmed(self, link: Link, missed: Iterable[Missed]) -> None:
        """Ask at once, because a publisher that stops waits only for the answer to its next mark."""
        self._recoveries[link.account].on_confirmed(missed)

    # --- gaps of the ledger

    def take_over(self, report: ReportGap) -> Container[object]:
        """Return the subscriptions that must not get this gap now, because it is repaired or reported here."""
        account = report.account
        if account is None and report.may_return:  # only other nodes have met the publisher
            return {each for each in self._of_scopes([report.scope]) if each.replay_s > RETURN_S}
        recovery = None if account is None else self._recoveries.get(account)
        if account is None or recovery is None or not (report.is_repairable or report.cause == "unreachable"):
            return set()
        if account.has_died:
            return set(self._of_scopes([report.scope]))
        if report.cause == "unreachable":
            subscribers = self._of_scopes([report.scope])
            for subscriber in subscribers:
                self._on_absent(account, subscriber, may_return=report.may_return)
            return set(subscribers)
        if report.scope not in recovery.replayable_scopes:
            return set()
        if report.ends_first_broadcasts:  # one without a hole may have got some of them, from before its block
            return set(recovery.holes)
        if report.key is not None:  # a hole without a position may end without a replay, and release older messages
            return {*filter(recovery.lacks_messages, recovery.holes), *self._past_skipped(report, str(report.key))}
        if account.lost_s > -inf:  # the publisher knows what it has assigned or skipped, and tells each queue of that
            return set(self._of_scopes([report.scope]))
        return self.subscribers

    def _past_skipped(self, report: ReportGap, topic: str) -> Iterator[ReplayTarget]:
        """Yield the subscriptions for the latest that a report of skipped broadcasts cannot concern.

        A publisher reports those when it confirms a filter, before any later message. So a subscription that has had a
        message from after the confirmations of its own filters is up to date, and the report is for another filter.
        A subscription without any message of that topic and publisher has no outdated value to warn of.
        """
        node = report.publisher
        for subscriber in self.sinks_of(report.scope, topic):
            if subscriber not in self.subscribers:
                continue
            is_latest = all(each.is_latest for each in subscriber.filters)
            if is_latest and not subscriber.has_newer(Delivery(topic, b"", node, time_ns=LAST_TIME_NS)):
                yield subscriber
                continue
            positions = [self._interest.confirmed_position(node, report.scope, each) for each in subscriber.filters]
            known = [each for each in positions if each is not None]
            if len(known) < len(positions):
                continue
            if subscriber.has_newer(Delivery(topic, b"", node, number=max(known) + 1, time_ns=LAST_TIME_NS)):
                yield subscriber

    def _on_absent(self, account: PeerAccount, subscriber: ReplayTarget, *, may_return: bool) -> None:
        wait_s = subscriber.replay_s - RETURN_S
        if not may_return or wait_s <= 0:
            self._report_absent(account, subscriber)
        elif subscriber not in self._deadlines.setdefault(account, {}):
            self._deadlines[account][subscriber] = self._scheduler.loop.call_later(
                wait_s, self._report_absent, account, subscriber, context=self._scheduler.context.copy()
            )

    def _report_absent(self, account: PeerAccount, subscriber: ReplayTarget) -> None:
        self._cancel_deadline(account, subscriber)
        self._report(self._recoveries[account], subscriber, Gap(0, "unreachable", account.peer.node))

    def _report(self, recovery: Recovery, subscriber: ReplayTarget, gap: Gap) -> None:
        hole = recovery.holes.get(subscriber)
        is_gap_last = hole is not None and not hole.held
        if hole is not None:
            recovery.give_up([subscriber], gap)
        if not is_gap_last:  # more may be lost after what was held
            subscriber.pass_on(gap)

    def _cancel_deadline(self, account: PeerAccount, subscriber: ReplayTarget) -> None:
        deadlines = self._deadlines.get(account, {})
        if subscriber in deadlines:
            deadlines.pop(subscriber).cancel()
            if not deadlines:
                del self._deadlines[account]

    def _forget_deadlines(self, account: PeerAccount) -> None:
        for deadline in self._deadlines.pop(account, {}).values():
            deadline.cancel()


async def replay_own_past(subscriber: ReplayTarget, history: History, node: str, began_s: float) -> None:
    """Give a subscription the messages of its own node, from ``past_s`` before ``began_s`` until this returns.

    The loop runs meanwhile, and a further pass brings what was then published. The last pass does not pause.
    """
    hole = first_hole(subscriber, node)
    holes = {subscriber: hole}
    matcher = matcher_of([(wanted.text, wanted.is_pattern) for wanted in subscriber.filters])
    passes_count = 0
    while hole.number < history.newest_number:
        passes_count += 1
        position = HistoryPosition(
            subscriber.scope, history.newest_number, history.newest_s, is_replayable=True, is_sent=False
        )
        hole.locate(position, began_s, Lookback(subscriber.earlier_s, subscriber.past_s, inf))
        for index, item in enumerate(select_items(history, question_for(holes), matcher), 1):
            if item is not None:
                take_item(item, node, holes, holes)
            if index % OWN_STEP_COUNT == 0 and passes_count < OWN_PASSES_MAX:
                await asyncio.sleep(0)
        for _, gap in hole.close():
            subscriber.pass_on(gap)
