"""Driver of the ledger: it passes on the events of sessions and the notices of peers, and performs the effects.

a session begins or ends ──┐              ┌──> notices and kept broadcasts, to a Link
a notice arrives ──────────┼──> Ledger ───┤
a deadline passes ─────────┘              └──> Lagged, to the subscribers of this node
"""

import asyncio
import logging
from collections.abc import Callable, Container, Iterable
from functools import partial
from math import ceil, inf
from typing import Any

from zmqcluster.core import BroadcastSource, Gap, Route, Scheduler, current_scheduler, encode
from zmqcluster.errors import DecodeError, LinkBusy
from zmqcluster.network.discovery.local_nodes import LOCAL_NODES
from zmqcluster.network.discovery.meetings import MEETINGS, is_meeting
from zmqcluster.network.node_identity import start_time_s
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import HIDDEN, MESH, TEXTS, NodeDescription
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.broadcasts.addressing import ADDRESSING, Addressing
from zmqcluster.runtime.broadcasts.interest import InterestDriver
from zmqcluster.runtime.broadcasts.known_peers import KnownPeers
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import STARTING_S
from zmqcluster.runtime.broadcasts.protocol.ledger import (
    Effect,
    EndOfKept,
    PeerAccount,
    PeerIncarnation,
    ReportGap,
    SendKept,
    Tell,
)
from zmqcluster.runtime.broadcasts.protocol.notices import (
    Attendance,
    ClientEnded,
    Confirmed,
    Departed,
    Discarding,
    Dropped,
    Greeting,
    Inquiry,
    Interest,
    Listening,
    Mark,
    MarkReached,
    QueueMember,
    Total,
    is_well_formed,
)
from zmqcluster.runtime.broadcasts.publishing import RECENT_S, Publishing, end_kept, greet, send_kept
from zmqcluster.runtime.broadcasts.replay.protocol.notices import PositionWanted, ReplayWanted, is_replay_notice
from zmqcluster.runtime.broadcasts.stopping import Stopping
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.overload import report_overload
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import RateLimit, log_fields

log = logging.getLogger("zmqcluster.node")


# --- The receiving side of one session: the cases that the core leaves to Python. See peer_broadcasts.pxi.

LISTENING_S = RECENT_S / 6  # between two notices that broadcasts have a receiver here


class SessionSource(BroadcastSource):
    """One session, as a source of broadcasts. The core calls its methods."""

    def __init__(
        self, link: Link, on_notice: Callable[[Link, Any, bool, bool], None], uptime_s: Callable[[], float]
    ) -> None:
        self.totals = link.account.received
        self.next_listening_s = -inf
        self._on_notice = on_notice
        self._uptime_s = uptime_s
        self._link = link

    def on_notice(self, notice: Any, is_first: bool, was_running: bool) -> None:
        """With ``is_first``, it stands among the first broadcasts, which concern only a node that ``was_running``."""
        if type(notice) is Greeting:
            self.uptime_ms = ceil(self._uptime_s() * 1000)
        self._on_notice(self._link, notice, is_first, was_running)

    def on_heard(self, now_s: float) -> None:
        """A broadcast has a receiver on this node, and the publisher has not been told of one for a while."""
        self.next_listening_s = now_s + LISTENING_S
        self._link.notify(Listening())

    def on_discarded(self) -> None:
        """Many bytes of broadcasts have had no receiver here. If the node has any, the next ones may be for that."""
        is_receiver = any(routes.has_receivers() for routes in current_scheduler().routes.values())
        if not is_receiver:
            self._link.notify(Discarding())

    def on_undecodable(self, scope: str, key: Key, error: Exception) -> None:
        scheduler = current_scheduler()
        scheduler.hooks.on_undecodable(self._link.node, error)
        for subscribers in scheduler.routes[scope].receivers_of(key):
            subscribers.report_gap(Gap(1, "invalid", self._link.node))

    def on_undecodable_head(self, beginning: bytes) -> None:
        """The topic is a member of an enum that this node lacks. A pattern may have matched it."""
        for scope, routes in list(current_scheduler().routes.items()):
            if encode(scope) in beginning:
                routes.report_unknown_key(Gap(0, "invalid", self._link.node))


# --- The peers whose texts for ``bytes`` are Base64: gateways with JSON.
#
# The text "STOP" is also Base64, so only its sender tells what it means for a class that reads texts as UTF-8. A peer
# is remembered after its session, because its messages may still wait for their readers.

DEPARTED_MAX = 10_000


class Base64Senders:
    """The node's loop changes it, and any thread may read ``names``."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self._departed: dict[str, None] = {}  # the oldest first

    def on_up(self, node: str, capabilities: Container[str]) -> None:
        self._departed.pop(node, None)
        if TEXTS in capabilities:
            self.names.discard(node)
        else:
            self.names.add(node)

    def on_down(self, node: str) -> None:
        if node in self.names:
            self._departed[node] = None
        if len(self._departed) > DEPARTED_MAX:
            oldest = next(iter(self._departed))
            del self._departed[oldest]
            self.names.remove(oldest)


# --- The driver

BROADCAST_DRIVER: NodeKey[BroadcastDriver] = NodeKey("runtime.broadcasts")  # on a node with a name
GREETED_CLIENTS_MAX = 200  # a greeting must be short, or later envelopes would pass it
ATTENDANCE_NOTICES = (Greeting, Interest, QueueMember)  # these may change who is known to be on a peer
LOCK_POLL_S = 1.0
NOT_CONNECTED = "the two nodes were not connected"
DROPPED = "this node read them too slowly, or they could not be kept or encoded for it"


class BroadcastDriver:
    """The broadcasts between one node and its peers. For ``is_searching`` see ``Stopping``."""

    def __init__(
        self, scheduler: Scheduler, connections: PeerConnections, timing: Timing, is_searching: Callable[[], bool]
    ) -> None:
        self.publishing = Publishing(scheduler)
        self.interest = InterestDriver(scheduler, self.publishing)
        self.recoveries = self.interest.recoveries
        self.addressing = Addressing(scheduler, self.publishing, self._is_joining)
        local_nodes = partial(scheduler.node_local.get, LOCAL_NODES)
        self._peers = KnownPeers(self.publishing, connections, self.addressing, local_nodes)
        self.stopping = Stopping(self._peers, timing, scheduler.routes, is_searching)
        scheduler.node_local[ADDRESSING] = self.addressing
        self.base64_senders = Base64Senders()
        self.now_s = self.publishing.now_s
        self._scheduler = scheduler
        self._connections = connections
        self._timing = timing
        self._ledger = self.publishing.ledger
        self._ledger.use_host_scopes(self._host_scopes)
        self._links = self.publishing.links
        self._wants_broadcasts = False  # this node is hidden, and has a subscriber
        self._warnings = RateLimit()
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._keep_first_broadcasts(ceil(max(STARTING_S, timing.setup_ms / 1000)))

    def _is_joining(self) -> bool:
        return is_meeting(self._scheduler) or self.stopping.is_joining()

    def _host_scopes(self) -> list[str]:
        meetings = self._scheduler.node_local.get(MEETINGS)
        return [] if meetings is None else meetings.host_scopes

    def _has_missed_nothing(self, node: str) -> bool:
        """The broadcasts of a PubSub or a group do not wait for a meeting, and no replay brings them."""
        meetings = self._scheduler.node_local.get(MEETINGS)
        if meetings is None:
            return False
        histories = self.publishing.histories.by_scope
        are_of_buses = all(each in histories and histories[each].unnumbered_s == -inf for each in self._ledger.latest_s)
        return are_of_buses and meetings.has_missed_nothing(node)

    def _on_greeted(self, link: Link) -> None:
        meetings = self._scheduler.node_local.get(MEETINGS)
        if meetings is not None and self._links.get(link.node) is link:
            meetings.on_greeted(link.node)

    def _uptime_s(self) -> float:
        return self.now_s() - self._ledger.started_s

    def _keep_first_broadcasts(self, seconds: int) -> None:
        """Count the seconds one by one: while a program blocks the loop, as to load a model, it meets no peer."""
        if seconds > 0 or self.publishing.closes:  # the programs that the close waits for need them
            self._keeping_timer = self._scheduler.loop.call_later(1, self._on_second_of_start, seconds - 1)
        else:
            self.addressing.assign_first_broadcasts()
            self.publishing.stop_keeping()

    def _on_second_of_start(self, seconds_left: int) -> None:
        self.stopping.on_second_of_start()
        self._keep_first_broadcasts(seconds_left)

    async def leave(self) -> None:
        """End all sessions gracefully."""
        self._keeping_timer.cancel()
        self.addressing.assign_first_broadcasts()
        await self.stopping.leave()
        self.publishing.stop_keeping()
        self.publishing.drop_closed_histories()
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()

    # --- requests of this node

    def publish_to(self, node: str, scope: str, key: str, message: Any) -> None:
        """Send a broadcast to the receivers on one other node. If that is not connected, it is kept or reported."""
        self.publishing.use_scope(scope)
        self.publishing.promised_s.setdefault(scope, -inf)  # see ``has_only_offered``
        self.publishing.note_unnumbered(scope)
        route = Route(key)
        link = self._links.get(node)
        topic = str.__str__(key)
        if link is not None and (link.interest.wants(scope, topic) or link.interest.wants_latest(scope, topic)):
            link.send_held(lambda *held: held == (scope, topic))
            route.set_links((link,), must_encode=True)
        elif link is not None:
            route.set_links((), must_encode=True)
            link.on_skipped_directly(scope, self.now_s())
        try:
            self.publishing.publish_to(node, scope, route, message)
        except LinkBusy as busy:
            report_overload(self._scheduler, "send_refused", busy.node)
            raise
        if link is None:
            self._ledger.on_missed(node, scope, self.now_s())
            if not self._ledger.first.is_complete(scope) or node not in self._connections.awaited_nodes():
                report_overload(self._scheduler, "node_unreachable", node)

    def on_joined(self, scope: str) -> None:
        """A process has joined a group. A peer that is cut off already does not learn of that."""
        self._ledger.on_widened(scope, self.now_s() + self._timing.unreachable_ms / 1000)
        self.ask_for_broadcasts()

    def ask_for_broadcasts(self) -> None:
        """A hidden node gets broadcasts only if it asks for them; any other gets them anyway."""
        if not self._wants_broadcasts and HIDDEN in self._connections.own.capabilities:
            self._wants_broadcasts = True
            for link in list(self._links.values()):
                link.notify(Listening())

    # --- sessions

    def on_opening(self, node: str, description: NodeDescription) -> None:
        """Begin a session, before any message that has waited for it is sent."""
        now_s = self.now_s()
        if self._ledger.first.is_open and self.publishing.histories.time_at(now_s) > now_s + STARTING_S:
            self.addressing.assign_first_broadcasts()
            self.publishing.stop_keeping()  # the host has slept, so the first broadcasts are too old for this peer
        own = self._connections.own
        capabilities = description.capabilities
        self.base64_senders.on_up(node, capabilities)
        peer = PeerIncarnation(
            node,
            description.incarnation,
            is_meshed=MESH in capabilities and MESH in own.capabilities,
            is_hidden=HIDDEN in capabilities,
            has_missed_nothing=self._has_missed_nothing(node),
        )
        started_s = self._ledger.started_s + start_time_s(description.incarnation) - start_time_s(own.incarnation)

        # 1. Register the link before anything is sent: a send may find the connection broken, and ``on_down`` then
        #    removes it. The account of a lost session is read first, because the ledger now reopens it.
        lost = self._ledger.lost_account(node)
        doubted_scopes = () if lost is None else tuple(lost.foreign_gaps)
        effects = self._ledger.on_up(peer, started_s, self.now_s())
        connection = self._scheduler.connection_to(node)
        assert connection is not None
        link = Link(self._ledger.up[node], connection, self.now_s(), capabilities, self._scheduler.loop)
        connection.receive_broadcasts_with(SessionSource(link, self._on_notice, self._uptime_s))
        self.publishing.add_link(link)
        self._peers.on_up(node, description)

        # 2. Report the gaps of the peer's previous incarnation, and then note what subscriptions may lack of this one.
        self._perform([each for each in effects if isinstance(each, ReportGap)])
        self.recoveries.on_up(link)

        # 3. The greeting must be the first notice. This node's members of queues and its filters follow it.
        greeting = self._greeting_for(link)
        self._peers.on_greeting_sent(node, greeting.clients)
        greet(link, greeting)
        self.addressing.greet(link)
        self.interest.send_updates()

        # 4. Say what can be replayed before the ledger sends its kept broadcasts and totals, so that the peer knows
        #    which gaps a replay will repair. These broadcasts may fill the link, so back pressure is checked next.
        if link.account.gets_broadcasts:
            sends_first = link.account.lost_s == -inf and not peer.has_missed_nothing
            self._open_replays(link, sends_first=sends_first, doubted_scopes=doubted_scopes)
        self._perform([each for each in effects if not isinstance(each, ReportGap)])
        self.publishing.review_if_behind(link)

        # 5. A hidden node gets no broadcasts unless it asks, in each session.
        if self._wants_broadcasts:
            link.notify(Listening())

    def _open_replays(self, link: Link, *, sends_first: bool, doubted_scopes: tuple[str, ...] = ()) -> None:
        if link.node in self.publishing.replays:  # an earlier notice may have found the connection broken
            self.publishing.replays[link.node].open(sends_first=sends_first, doubted_scopes=doubted_scopes)

    def _greeting_for(self, link: Link) -> Greeting:
        scopes = self.interest.on_up(link)
        clients = [node for node, each in self._links.items() if each.is_client and each.account.peer.is_meshed]
        if not link.account.peer.is_meshed or link.is_client:  # the relay tells a client of the others
            clients = []
        uptime_ms = int(self._uptime_s() * 1000)
        return Greeting(uptime_ms, scopes, tuple(clients[:GREETED_CLIENTS_MAX]), self._wants_broadcasts)

    def on_down(self, node: str, reason: str) -> None:
        is_abandoned = self._is_abandoned(self._links[node])
        self.stopping.on_down(self._links[node], reason, is_abandoned=is_abandoned)
        link = self.publishing.remove_link(node)
        self.base64_senders.on_down(node)
        self.addressing.on_down(node, reason, is_leaving=self._connections.is_leaving)
        source = link.connection.broadcast_source
        assert source is not None
        link.on_down()
        has_left = reason == nodedown_reasons.LEFT
        self._scheduler.context.copy().run(self.recoveries.on_down, link, source.last_number, has_left=has_left)
        if has_left:
            self._perform(self._ledger.on_goodbye(node, self.now_s()))
        else:
            self._ledger.on_lost(node, self.now_s())
            self._set_timer()
        self.interest.on_down(link, has_left=has_left)
        if self.addressing.inquiries is not None:
            self.addressing.inquiries.on_down(link)
        if (meetings := self._scheduler.node_local.get(MEETINGS)) is not None:
            meetings.on_down(node, has_left=has_left)
        if has_left or is_abandoned:
            self._peers.on_ended(node)

    def _is_abandoned(self, link: Link) -> bool:
        """Return whether a session that ends now is that of a script which has stopped during its handshake.

        Such a script sends neither a greeting nor a goodbye, and its session ends at once. A program that is paused or
        cut off during its handshake sends no greeting either, but its session lasts until the silence is noticed.
        """
        return not link.account.has_greeted and self.now_s() - link.up_s < self._timing.suspect_ms / 1000

    def on_died(self, node: str, *, was_connected: bool) -> None:
        """A lost node is known to have died. Unless it ``was_connected``, its session had been lost before."""
        account = self._ledger.lost_account(node)
        if account is not None and not account.has_died and not self._connections.is_leaving:
            account.on_died()
            self._scheduler.context.copy().run(self.recoveries.on_died, account, was_connected=was_connected)
            self._peers.on_ended(node)

    def _set_timer(self) -> None:
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        deadline_s = self._ledger.deadline_s()
        if deadline_s < inf:
            delay_s = deadline_s - self.now_s()
            self._deadline_timer = self._scheduler.loop.call_later(delay_s, self._on_deadline, deadline_s)

    def _on_deadline(self, deadline_s: float) -> None:
        now_s = max(deadline_s, self.now_s())  # a timer may fire a little early
        overdue = self._ledger.overdue_accounts(now_s) if MEETINGS in self._scheduler.node_local else []
        suspended = [account for account in overdue if self._peers.holds_lock(account.peer.node)]
        self._perform(self._ledger.on_tick(now_s))
        self._set_timer()
        for account in suspended:
            self._watch_lock(account)

    def _watch_lock(self, account: PeerAccount) -> None:
        """A suspended publisher of this host may wake up, publish and end before it has connected again."""
        node = account.peer.node
        if self._ledger.lost_account(node) is not account or self._connections.is_leaving:
            return
        if self._peers.holds_lock(node):
            self._scheduler.loop.call_later(LOCK_POLL_S, self._watch_lock, account)
        else:
            self._perform(self._ledger.on_ended(account, self.now_s()))

    # --- notices

    def _on_notice(self, link: Link, notice: Any, is_first: bool, was_running: bool) -> None:
        """Handle a BROADCAST envelope that has a notice in place of a broadcast."""
        node = link.node
        now_s = self.now_s()
        if not is_well_formed(notice):
            if is_replay_notice(notice):
                self._on_replay_notice(link, notice)
                return
            self._scheduler.hooks.on_undecodable(node, DecodeError(0, "the head of a broadcast is malformed"))
            return
        was_overdue = link.marks.is_overdue
        match notice:
            case Listening():
                self._on_listening(link)
            case Discarding():
                link.pace.on_discarding(now_s)
            case Interest():
                self.interest.on_interest(link, notice)
            case Confirmed():
                self.interest.on_confirmed(link, notice)
            case Dropped():
                self._perform(self._ledger.on_dropped(node, notice, was_running=was_running, is_first=is_first))
            case Total():
                self.interest.on_publishes(link, notice.scope)
                self._perform(self._ledger.on_total(node, notice, now_s))
            case Greeting():
                if notice.is_listening and not link.account.gets_broadcasts:
                    self._open_replays(link, sends_first=True)
                self._perform(self._ledger.on_greeting(node, notice, now_s))
                self.publishing.review_if_behind(link)
                self.interest.on_greeting(link, notice)
                self.addressing.tell_ages(link, now_s)
                self._scheduler.loop.call_soon(self._on_greeted, link, context=self._scheduler.context.copy())
                self._peers.on_greeting(node, notice.clients, now_s + 2 * self._timing.catch_up_ms / 1000)
            case ClientEnded():
                self._peers.on_client_ended(node, notice.node)
            case Departed():
                self._perform(self._ledger.on_departed(notice, now_s))
            case Mark():
                link.marks.answer(notice)
            case MarkReached():
                link.marks.on_reached(notice)
                self.publishing.review_if_behind(link)
            case Inquiry() | Attendance():
                self.addressing.start_inquiries().on_notice(link, notice)
            case _:
                self.addressing.on_notice(link, notice)
        if self.addressing.windows is not None and isinstance(notice, ATTENDANCE_NOTICES):
            self.addressing.windows.on_change()
        inquiries = self.addressing.inquiries
        if inquiries is not None and (isinstance(notice, ATTENDANCE_NOTICES) or link.marks.is_overdue != was_overdue):
            inquiries.on_peer_changed(link)

    def _on_replay_notice(self, link: Link, notice: Any) -> None:
        match notice:
            case PositionWanted(scope):
                self.publishing.replays[link.node].on_position_wanted(scope)
            case ReplayWanted():
                self.publishing.replays[link.node].on_wanted(notice)
            case _:
                self.recoveries.on_notice(link, notice)

    def _on_listening(self, link: Link) -> None:
        """The node has a receiver. If it is hidden, it gets broadcasts from now on."""
        link.pace.on_listening(self.now_s())
        if not link.account.gets_broadcasts:
            self._ledger.on_listening(link.node)
            self.publishing.on_links_changed()
            self._open_replays(link, sends_first=False)

    # --- effects

    def _perform(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, ReportGap):
                self._scheduler.context.copy().run(self._report, effect)  # a session may begin outside of it
                continue
            link = self._links.get(effect.node)
            if link is None:  # an earlier effect has found the connection broken
                continue
            match effect:
                case SendKept(_, broadcast, uptime_ms):
                    send_kept(link, broadcast, uptime_ms)
                case EndOfKept(_, scope, uptime_ms):
                    end_kept(link, scope, uptime_ms)
                case Tell(_, notice):
                    link.notify(notice)

    def _report(self, report: ReportGap) -> None:
        routes = self._scheduler.routes.get(report.scope)
        if routes is None or self._connections.is_leaving:
            return
        gap = Gap(report.lost_count, report.cause, report.publisher)
        has_receivers = routes.report_gap(report.key, gap, self.recoveries.take_over(report))
        if has_receivers and self._warnings.allows((report.publisher, report.scope), int(self.now_s() * 1000)):
            name = self._scheduler.node
            scope = report.scope.partition(":")[2]
            is_dropped = report.cause == "slow" or report.key is not None or report.ends_first_broadcasts
            cause = DROPPED if is_dropped else NOT_CONNECTED
            fields = log_fields("broadcasts.missed", node=name, peer=report.publisher, scope=scope, cause=cause)
            text = "%s may have missed broadcasts of %s in %r: %s"
            log.warning(text, name, report.publisher, scope, cause, extra=fields)


def on_subscribed() -> None:
    """Call this when a process has subscribed to a topic."""
    driver = current_scheduler().node_local.get(BROADCAST_DRIVER)
    if driver is not None:
        driver.ask_for_broadcasts()
