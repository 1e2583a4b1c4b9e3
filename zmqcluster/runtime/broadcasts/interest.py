"""Routing by interest: tells the peers what this node wants, and follows what they want.

    receiver                                       publisher
    a scope starts, or a topic is wanted ──Interest──> the routes that it affects become stale
    ``listen`` is entered <──────────────Confirmed─── says when it last skipped such a broadcast

protocol/interest.py defines the terms.
"""

import asyncio
from collections.abc import Iterable
from math import inf

from zmqcluster.core import Gap, Scheduler
from zmqcluster.network.discovery.local_nodes import LOCAL_NODES, announce_subscription
from zmqcluster.network.discovery.meetings import meet
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.interest import Missed, OwnInterest
from zmqcluster.runtime.broadcasts.protocol.ledger import ReportGap
from zmqcluster.runtime.broadcasts.protocol.notices import (
    ALL_TOPICS,
    EVERYTHING,
    NOTHING,
    Confirmed,
    Filter,
    Greeting,
    Interest,
)
from zmqcluster.runtime.broadcasts.publishing import Publishing, release_held
from zmqcluster.runtime.broadcasts.replay.recoveries import Recoveries
from zmqcluster.support.shown_text import encodable

CONFIRMATION_S_MAX = 1.0
TICK_S = 0.5  # while filters linger


class InterestDriver:
    """The interest of one node, and that of its peers."""

    def __init__(self, scheduler: Scheduler, publishing: Publishing) -> None:
        self._scheduler = scheduler
        self._publishing = publishing
        self._ledger = publishing.ledger
        self._now_s = publishing.now_s
        self._own = OwnInterest()
        self.recoveries = Recoveries(scheduler, publishing, self._own)
        self._waiters: dict[str, dict[asyncio.Future[None], int]] = {}  # by scope, with their registration numbers
        self._is_flush_due = False
        self._is_ticking = False

    # --- what this node wants

    def start(self, scope: str, *, is_routed: bool = False) -> None:
        local_nodes = self._scheduler.node_local.get(LOCAL_NODES)
        if local_nodes is not None:
            local_nodes.announce_scope(scope, None if is_routed else ALL_TOPICS.text)
        self._own.start(scope, self._now_s(), is_routed=is_routed)
        self._ledger.on_widened(scope, self._now_s())
        self._flush()  # at once, so that it precedes what a replica sends

    def stop(self, scope: str) -> None:
        self._own.stop(scope)
        self._flush_soon()

    def want(self, scope: str, wanted: Filter) -> None:
        now_s = self._now_s()
        can_be_published = encodable(wanted.text) == wanted.text
        if can_be_published and self._own.want(scope, wanted, now_s):
            announce_subscription(self._scheduler, scope, wanted.text)
            self._ledger.on_widened(scope, now_s)
            self.send_updates()  # at once, so that it precedes a message that asks a publisher to broadcast

    def release(self, scope: str, wanted: Filter) -> None:
        self._own.release(scope, wanted, self._now_s())
        if not self._is_ticking:
            self._tick()

    async def take_effect(self, scope: str, *filters: Filter) -> None:
        """Wait until all peers send the broadcasts of these filters, or of the scope. A late one causes a hole."""
        number = max(self._own.number_of(scope, wanted) for wanted in filters or [None])
        await meet(self._scheduler)
        if number <= self._own.number_in_effect(scope):
            return
        waiter = self._scheduler.loop.create_future()
        waiters = self._waiters.setdefault(scope, {})
        waiters[waiter] = number
        timer = self._scheduler.loop.call_later(CONFIRMATION_S_MAX, self._give_up, scope, number, waiter)
        try:
            await waiter
        finally:
            timer.cancel()
            del waiters[waiter]
            if not waiters:
                del self._waiters[scope]

    def _give_up(self, scope: str, number: int, waiter: asyncio.Future[None]) -> None:
        if not waiter.done():
            waiter.set_result(None)
            self._own.give_up(scope, number)
            self._flush_soon()

    def _tick(self) -> None:
        self._own.on_tick(self._now_s())
        self._flush_soon()
        self._is_ticking = self._own.has_lingering
        if self._is_ticking:
            self._scheduler.loop.call_later(TICK_S, self._tick, context=self._scheduler.context.copy())

    def _flush_soon(self) -> None:
        if not self._is_flush_due and not self._scheduler.loop.is_closed():
            self._is_flush_due = True
            self._scheduler.loop.call_soon(self._flush, context=self._scheduler.context.copy())

    def send_updates(self) -> None:
        for node, notice in self._own.flush(self._now_s()):
            link = self._publishing.links.get(node)
            if link is not None:  # an earlier notice may have found the connection broken
                link.notify(notice)

    def _flush(self) -> None:
        self._is_flush_due = False
        self.send_updates()
        self.recoveries.review()
        for scope, waiters in self._waiters.items():
            in_effect = self._own.number_in_effect(scope)
            for waiter, number in waiters.items():
                if number <= in_effect and not waiter.done():
                    waiter.set_result(None)

    # --- the answers of the peers

    def on_up(self, link: Link) -> tuple[str, ...] | None:
        """Begin a session. Return the scopes for the greeting of this node."""
        return self._own.on_up(link.node, link.interest.may_run, is_hidden=link.is_hidden)

    def on_publishes(self, link: Link, scope: str) -> None:
        self._own.on_publishes(link.node, scope)
        self._flush_soon()

    def on_confirmed(self, link: Link, confirmed: Confirmed) -> None:
        position = self.recoveries.last_position(link, confirmed.scope)
        missed = self._own.on_confirmed(link.node, confirmed, self._now_s(), position)
        self._report(link, missed)
        self.recoveries.on_confirmed(link, missed)
        self._flush_soon()

    def on_down(self, link: Link, *, has_left: bool) -> None:
        """The peer may have skipped what it has not confirmed. If it is lost, it may still do so."""
        unconfirmed = self._own.on_down(link.node)
        if has_left:
            self._report(link, [each for each in unconfirmed if each.scope in link.account.received])
        else:
            for scope in {each.scope for each in unconfirmed}:
                self._ledger.on_widened(scope, self._now_s())
        self._flush_soon()

    def _report(self, link: Link, missed: list[Missed]) -> None:
        scopes = {each.scope for each in missed}
        reports = [ReportGap(link.node, scope, account=link.account, is_repairable=True) for scope in scopes]
        spared = {report.scope: self.recoveries.take_over(report) for report in reports}
        for scope, wanted in missed:
            routes = self._scheduler.routes.get(scope)
            if routes is not None:
                gap = Gap(0, "lost", link.node)
                self._scheduler.context.copy().run(routes.report_skipped, wanted, gap, spared[scope])

    # --- what the peers want

    def on_greeting(self, link: Link, greeting: Greeting) -> None:
        link.interest.on_greeting(greeting.scopes)
        self._publishing.on_links_changed()
        # Its filters follow the greeting, usually in the same frame.
        self._scheduler.loop.call_soon(release_held, link, context=self._scheduler.context.copy())

    def on_interest(self, link: Link, interest: Interest) -> None:
        """Apply a change of a peer's interest, and confirm it before any broadcast that it asks for."""
        scope = interest.scope
        now_s = self._now_s()
        before = link.interest.extent_of(scope)
        link.interest.on_interest(interest, now_s)
        link.send_held(link.interest.is_not_conflated)  # none may stay behind a newer broadcast, sent or skipped
        self._publishing.review_if_behind(link)
        added = [Filter(*each) for each in interest.added]
        removed = [Filter(*each) for each in interest.removed]
        widened: Iterable[Filter | None] = ()
        if before != EVERYTHING:
            widened = (None,) if interest.extent == EVERYTHING else added
        skipped = []
        for wanted in widened:
            skipped_s = self._skipped_s(link, scope, wanted, now_s)
            if skipped_s > -inf:
                skipped.append((None if wanted is None else wanted.plain, int((now_s - skipped_s) * 1000)))
        if NOTHING in (before, interest.extent):  # its scope starts with our filters, which precede the answer
            self._own.on_peer_scopes_changed(link.node)
            self.send_updates()
        if widened and link.node in self._publishing.replays:
            self._publishing.replays[link.node].on_widened(scope, has_skipped=bool(skipped))
        link.notify(Confirmed(scope, tuple(skipped)))
        is_narrower = before == EVERYTHING or interest.extent == NOTHING
        link.on_narrowed([ALL_TOPICS] if is_narrower else removed, now_s)
        routes = self._scheduler.routes.get(scope)
        if interest.extent != before:
            self._publishing.on_links_changed()
        elif routes is not None:
            for changed in added + removed:
                routes.on_peer_filter_changed(changed)

    def _skipped_s(self, link: Link, scope: str, wanted: Filter | None, now_s: float) -> float:
        """Return when a broadcast that the peer now wants was last not sent to it. The result is never too early."""
        routes = self._scheduler.routes.get(scope)
        if routes is None or wanted is None:
            published_s = {None: self._ledger.latest_s.get(scope, -inf)}
        else:
            published_s = routes.latest_broadcasts(wanted)
        latest_s = link.skipped_directly_s.get(scope, -inf)
        for topic, time_s in published_s.items():
            skipped_s = time_s if topic is None else min(time_s, link.interest.wanted_since_s(scope, topic))
            if topic is not None and wanted is not None and link.interest.resumed_s(scope, topic, wanted) >= now_s:
                link.report_behind_unwanted(scope, topic, skipped_s)
            latest_s = max(latest_s, skipped_s)
        return latest_s
