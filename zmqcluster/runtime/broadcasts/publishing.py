"""Publishing to other nodes: back pressure, and the cases that the core leaves to Python. See peer_broadcasts.pxi.

    a broadcast ──> a Link for each node that gets it ──> sent, queued, or dropped and counted: see link.py
         └────────> the ledger, for the nodes that are not connected now

A process is paused while too many of its broadcasts wait for a node that paces: see protocol/pacing.py. Code that
escapes the pause gets ``LinkBusy`` at the bound, if no receiver keeps up. Otherwise the broadcast is dropped for the
node that is behind. Whoever passes a ``LinkBusy`` on to the program reports it as a refusal: a Bus waits instead.
None of this applies to a plain ``publish`` for a subscription that makes its publishers wait: see back_pressure/.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Any

from zmqcluster.core import Histories, Publisher, Route, Scheduler, encode, running_sender
from zmqcluster.errors import LinkBusy
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.runtime.broadcasts.back_pressure.publisher import Allowances
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.promises import TopicTimes
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import (
    BYTES_MAX,
    SCOPE_BYTES_MAX,
    FirstBroadcasts,
    KeptBroadcast,
)
from zmqcluster.runtime.broadcasts.protocol.interest import PeerInterest
from zmqcluster.runtime.broadcasts.protocol.ledger import Ledger
from zmqcluster.runtime.broadcasts.protocol.notices import Dropped, Filter, Greeting
from zmqcluster.runtime.broadcasts.protocol.pacing import REVIEW_MS, Pacing
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.runtime.broadcasts.replay.sender import ReplaySender
from zmqcluster.support.constants import BUSY_BYTES
from zmqcluster.support.node_log import RateLimit, log_fields
from zmqcluster.support.system.clocks import host_suspended_s

log = logging.getLogger("zmqcluster.node")


# --- The greeting that begins a session, and the first broadcasts that follow it.
#
#     this node greets ──> broadcasts that have to wait are held ──> the peer's greeting arrives ──> they are released
#
# Until the peer has said what it wants, it gets everything. The hold spares it the long broadcasts that it does not
# want. The *first broadcasts* are those that this node has kept since its start: see protocol/first_broadcasts.py.


def greet(link: Link, greeting: Greeting) -> None:
    """Send the first notice, and hold the broadcasts that have to wait until ``release_held``."""
    link.notify(greeting)
    if not link.connection.queued_senders():  # two nodes must not hold their greetings for each other
        link.connection.hold_broadcasts()


def release_held(link: Link) -> None:
    """The peer has said what it wants. Send the held broadcasts, but only a notice of the long unwanted ones."""
    link.connection.release_broadcasts(partial(_notice_if_unwanted, link.interest))


def release_if_heard(link: Link) -> None:
    """The greeting is the peer's first data. If that has not ended the hold, it could not be read."""
    if link.connection.holds_broadcasts and link.connection.received_bytes > 0:
        release_held(link)


def _notice_if_unwanted(interest: PeerInterest, head: object) -> bytes | None:
    """The notice is counted as the broadcast was, and is a gap for a subscriber that has begun meanwhile."""
    match head:
        case (str(scope), str(key), _) | (str(scope), str(key), _, None, _):  # an address would be the fourth field
            topic = str.__str__(key)
            if not interest.wants(scope, topic) and not interest.wants_latest(scope, topic):
                return encode(Dropped(scope, key, 1))  # the member of an enum has subscribers of its own
    return None


def send_kept(link: Link, kept: KeptBroadcast, uptime_ms: int) -> None:
    """Send one of the first broadcasts, after the direct messages that were sent before it.

    The peer discards it unless it has run for ``uptime_ms``, which precedes the head.
    """
    link.totals[kept.scope] += 1
    link.connection.send_pending(kept.number)
    link.send(kept.head, kept.message, kept.sender, encode(uptime_ms))


def end_kept(link: Link, scope: str, uptime_ms: int) -> None:
    """Report a gap after the first broadcasts of each publisher, if the peer has run for ``uptime_ms``."""
    link.report_in_each_queue(scope, encode(uptime_ms) + encode(Dropped(scope, None, 1)))


# --- The links of a node

RECENT_S = 60.0  # a node is a receiver if a broadcast had a subscriber there within this time before the latest one
KEPT_AFTER_CLOSE_S = 10.0  # a history, after the last Bus of its scope
CLOSED_TOPICS_MAX = 1_000  # a scope with more counts as if it had published to every topic


def new_histories(scheduler: Scheduler) -> Histories:
    if scheduler.virtual:
        return Histories(int(scheduler.loop.time() * 1e9), SCOPE_BYTES_MAX, BYTES_MAX, is_virtual=True)
    return Histories(time.time_ns(), SCOPE_BYTES_MAX, BYTES_MAX, suspended_s=host_suspended_s)


def _bounded_since(latest_s: TopicTimes, since_s: float) -> TopicTimes:
    recent_s = {topic: time_s for topic, time_s in latest_s.items() if time_s >= since_s and time_s > -inf}
    return recent_s if len(recent_s) <= CLOSED_TOPICS_MAX else {None: max(recent_s.values())}


class Publishing(Publisher):
    """Sends the broadcasts of a node over ``links``, those of the sessions that are up."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__(scheduler, new_histories(scheduler))
        self.ledger = Ledger(scheduler.node, self.now_s(), FirstBroadcasts(self.histories))
        self.latest_s = self.ledger.latest_s
        self.links: dict[str, Link] = {}
        self.replays: dict[str, ReplaySender] = {}  # one for each link
        self.pacing = Pacing()
        self.closes: set[Any] = set()  # each BusClose under way. While there is one, no history expires
        self.offering_scopes: set[str] = set()  # see promises.py
        self.handed_over_s: dict[str, float] = {}  # by scope, when a member of a queue last passed a message on
        self._scheduler = scheduler
        self._unkept_errors: dict[str, str] = {}  # by scope, why a first broadcast could not be encoded
        self._review_timer: asyncio.TimerHandle | None = None
        self._history_timers: dict[str, asyncio.TimerHandle] = {}  # by scope without a Bus
        self._closed_topics: dict[str, TopicTimes] = {}  # of those scopes: see ``keep_topics``
        self._closed_promises: dict[str, TopicTimes] = {}
        self._reviewed_s = 0.0
        self._warnings = RateLimit()

    def use_allowances(self, allowances: Allowances) -> None:
        """Call this before the first link."""
        self._allowances = allowances

    def add_link(self, link: Link) -> None:
        self.links[link.node] = link
        self.replays[link.node] = ReplaySender(link, self.histories, self._scheduler, self.now_s)
        link.connection.pace_publishers(link.pace.can_pace and self.pacing.paces(link.node))
        if not link.is_hidden:
            self.has_published_alone = False
            self._warn_of_unkept()
        self.on_links_changed()

    def remove_link(self, node: str) -> Link:
        link = self.links.pop(node)
        self.replays.pop(node).on_down()
        self.on_links_changed()
        return link

    def on_links_changed(self) -> None:
        """Have each route find its links again."""
        self.links_version += 1
        self.has_visible_peer = any(not link.is_hidden for link in self.links.values())
        self.wake_refused()

    def use_scope(self, scope: str) -> None:
        """Call this before the first broadcast in a scope."""
        for node, notice in self.ledger.on_scope_used(scope):
            if node in self.links:  # an earlier notice may have found the connection broken
                self.links[node].notify(notice)

    def report_unsent(self, scope: str, topic: str | None, count: int) -> None:
        """Count broadcasts that were dropped before they got here. They are a gap on each node that runs the scope."""
        self.use_scope(scope)
        self.latest_s[scope] = self.published_s = self.now_s()  # for the nodes that are not connected now
        self.note_unnumbered(scope)
        if self.ledger.first.is_complete(scope):
            self._keep_gap(scope, topic, None)
        for link in list(self.links.values()):
            if link.account.gets_broadcasts and link.interest.may_run(scope):
                link.report_unsent(running_sender(), scope, topic, count)

    # --- histories

    def note_unnumbered(self, scope: str) -> None:
        """A broadcast is not in the history, so no replay can account for it."""
        if scope in self.histories.by_scope:
            self.histories.of(scope).note_unnumbered(self.now_s())

    def keep_history(self, scope: str, bytes_max: int | None) -> None:
        """Set the bound of a history. With None its last Bus has closed, but a node may still ask for a replay."""
        self._closed_topics.pop(scope, None)
        self._closed_promises.pop(scope, None)
        if scope in self._history_timers:
            self._history_timers.pop(scope).cancel()
        if bytes_max is None:
            self._expire_later(scope)
        else:
            self.histories.of(scope).set_bound(bytes_max)

    def _expire_later(self, scope: str) -> None:
        self._history_timers[scope] = self._scheduler.loop.call_later(KEPT_AFTER_CLOSE_S, self._expire, scope)

    def _expire(self, scope: str) -> None:
        if self.closes:
            self._expire_later(scope)
        else:
            self._drop_history(scope)

    def drop_closed_histories(self) -> None:
        for scope in list(self._history_timers):
            self._drop_history(scope)

    def _drop_history(self, scope: str) -> None:
        self.keep_history(scope, 0)
        self.histories.of(scope).forget_topics()

    # --- the topics that this node has published to. None stands for any

    def keep_topics(self, scope: str, latest_s: TopicTimes, promised_s: TopicTimes) -> None:
        """The routes of a scope end. Keep the time of each topic's latest broadcast for as long as the history."""
        if scope in self._history_timers:
            self._closed_topics[scope] = _bounded_since(latest_s, -inf)
            self._closed_promises[scope] = _bounded_since(promised_s, -inf)

    def promised_topics(self, scope: str, since_s: float = -inf) -> TopicTimes:
        routes = self._scheduler.routes.get(scope)
        promised_s = self._closed_promises.get(scope) if routes is None else routes.promised_topics()
        if promised_s is None:
            return _bounded_since({None: self.promised_s.get(scope, -inf)}, since_s)
        return _bounded_since(promised_s, since_s)

    @property
    def has_only_offered(self) -> bool:
        return bool(self.offering_scopes) and not self.promised_s and not self.handed_over_s

    def latest_of_closed_s(self, scope: str, wanted: Filter) -> float:
        """Return when this node last broadcast to a filter of a scope without routes. It is never too early."""
        latest_s = self._closed_topics.get(scope, {None: self.latest_s.get(scope, -inf)})
        times_s = [
            time_s
            for topic, time_s in latest_s.items()
            if topic is None or topic == wanted.text or (wanted.is_pattern and matches(wanted.text, topic))
        ]
        return max(times_s, default=-inf)

    # --- first broadcasts

    def _keep_gap(self, scope: str, key: Key | None, only_to: str | None) -> None:
        notice = encode(Dropped(scope, key, 1))
        self.keep(scope, key, notice, len(notice), only_to)

    def stop_keeping(self) -> None:
        self.ledger.first.close()

    def _warn_of_unkept(self) -> None:
        for scope, problem in self._unkept_errors.items():
            text = "%s: other nodes cannot get one of its first broadcasts in %r: %s"
            log.warning(text, self._scheduler.node, scope.partition(":")[2], problem)
        self._unkept_errors.clear()

    # --- called by the core

    def on_unencodable(self, scope: str, route: Route, error: Exception, only_to: str | None) -> None:
        """A broadcast cannot be encoded, and need not be: it is delivered on this node, and is a gap elsewhere."""
        self.note_unnumbered(scope)
        if self.ledger.first.is_complete(scope):
            self._keep_gap(scope, route.key, only_to)
            if only_to is not None or not self._scheduler.routes[scope].receivers_of(route.key):
                self._unkept_errors[scope] = str(error)
        for link in route.links:
            link.report_unsent(running_sender(), scope, route.key, 1)

    def full_links(self, links: Sequence[Link], is_heard_here: bool, scope: str, paced_topic: str | None) -> list[Link]:
        """Return those of ``links`` that may drop the next broadcast. Raises LinkBusy if it is refused instead.

        ``paced_topic`` is the topic of that broadcast if its publisher can wait.
        """
        full = [link for link in links if link.may_drop()]
        waits_for = self._allowances.waits_for_topic
        awaited = [] if paced_topic is None else [link for link in full if waits_for(link, scope, paced_topic)]
        full = [link for link in full if link not in awaited]
        if full and not is_heard_here:
            self._refuse_if_all_are_behind(links, full)
        for link in awaited:
            if link.gaps:  # the report of each gap keeps its place
                link.close_gaps(at_once=True)
        return full

    def _refuse_if_all_are_behind(self, links: Sequence[Link], full: Sequence[Link]) -> None:
        """Raise LinkBusy if a node that paces is full, and no receiver keeps up: the publisher is too fast for all."""
        pacing = [link for link in full if link.connection.paces_publishers and not link.gaps]
        busy = next((link for link in pacing if link.is_full_for(running_sender())), None)
        if busy is None:
            return
        recent_s = self.published_s - RECENT_S
        receivers = [link for link in links if link.pace.is_receiver(recent_s)]
        if all(link.connection.buffered_bytes > BUSY_BYTES for link in receivers):
            raise LinkBusy(busy.node, f"{busy.connection.broadcast_bytes} bytes of broadcasts wait")

    # --- back pressure

    def call_when_room(self, retry: Callable[[], None]) -> None:
        """After LinkBusy: call ``retry`` once, when a link has sent a waiting broadcast, or the links have changed.

        The next review calls it at the latest. That covers all other reasons, such as a node that is excused.
        """
        self.refused[retry] = None
        if not self.is_reviewing:
            self.review_soon()

    def review_if_behind(self, link: Link) -> None:
        if link.is_behind and not self.is_reviewing:
            self.review_soon()

    def review_soon(self) -> None:
        """Begin to review the pace of the links, because broadcasts wait."""
        if self._review_timer is not None:  # no node has been behind since the last review
            self._review_timer.cancel()
            self.pacing.on_calm(self._unreviewed_ms())
        self.is_reviewing = True
        self._review_after(REVIEW_MS)

    def _review_after(self, delay_ms: int) -> None:
        self._reviewed_s = self.now_s()
        context = self._scheduler.context.copy()
        self._review_timer = self._scheduler.loop.call_later(delay_ms / 1000, self._review, context=context)

    def _unreviewed_ms(self) -> int:
        return round((self.now_s() - self._reviewed_s) * 1000)

    def stop_reviews(self) -> None:
        if self._review_timer is not None:
            self._review_timer.cancel()
        self._review_timer = None
        self.is_reviewing = False
        self.wake_refused()

    def _review(self) -> None:
        """Decide which nodes pace the publishers, and report the gaps that have ended."""
        elapsed_ms = self._unreviewed_ms()
        if not self.is_reviewing:
            self.pacing.on_calm(elapsed_ms)
            elapsed_ms = 0
        recent_s = self.published_s - RECENT_S
        samples = {node: link.pace.sample(recent_s, is_behind=link.is_behind) for node, link in self.links.items()}
        self.pacing.review(samples, self.heard_here_s >= recent_s, elapsed_ms)
        self.stop_reviews()
        if self.pacing.has_excused or any(sample.is_behind for sample in samples.values()):
            self.review_soon()
        elif self.pacing.is_watching:
            self._review_after(max(REVIEW_MS, self.pacing.calm_left_ms))
        for link in list(self.links.values()):
            paces = link.pace.can_pace and self.pacing.paces(link.node)
            waiting_bytes = link.connection.broadcast_bytes - link.conflation.unmarked_bytes
            if link.connection.paces_publishers and not paces and waiting_bytes > BUSY_BYTES:
                self._warn_of_slow_node(link)
            release_if_heard(link)
            link.close_gaps()
            only_discards = link.is_behind and link.pace.is_discarding(self.now_s())
            link.connection.pace_publishers(paces and not only_discards)

    def _warn_of_slow_node(self, link: Link) -> None:
        is_still_awaited = self._allowances.has_backlogs_on(link.node)
        if not is_still_awaited and self._warnings.allows(link.node, int(self.now_s() * 1000)):
            problem = "reads nothing" if self.pacing.is_stalled(link.node) else "is slower than the other receivers"
            log.warning(
                "%s: %s %s. It no longer slows down publishers; above a bound, its subscribers get Lagged",
                self._scheduler.node,
                link.node,
                problem,
                extra=log_fields("node.slow", node=self._scheduler.node, peer=link.node, problem=problem),
            )
