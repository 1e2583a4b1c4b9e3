"""The ledger of losses: it decides who has missed broadcasts while two nodes had no session.

Both ends count the broadcasts of each scope, across sessions, in an *account* for each incarnation of a peer. A
publisher has *departed* once it can no longer say what a node has missed. The nodes that knew it then say so instead.

    event                               as a publisher, this node                  as a receiver, this node
    a scope is first used               names it to all peers, with a Total
    a first session begins              sends its first broadcasts, and tells of
                                        those that it could not keep
    a lost session is resumed           sends its totals, and tells of the
                                        broadcasts that it has made meanwhile
    Total arrives                                                                  reports a gap if its count differs
    Dropped arrives                                                                reports that gap
    a session is lost                                                              doubts the scopes of the peer
    the peer stays away, or restarts                                               reports them; the peer has departed
    a departed peer of this host ends                                              reports its scopes again
    the peer says goodbye                                                          has it all; the peer has departed
    Greeting arrives                                                               tells of the departures meanwhile
    Departed arrives                                                               if it is news, reports a gap

The subscriptions of a Bus get only those of its reports that no replay makes needless: see replay/recoveries.py.
first_broadcasts.py has the rules for a node that the publisher has not met before.

Two Buses of one host connect only on need, so a departure says nothing to a Bus that has not met the publisher. Such a
publisher names its *host scopes* as if it published in them, and any release passes those on with the departure.
A Bus that has met the publisher may have no other peer to tell it, so it also watches the lock of the publisher's name.
The end of a short script is not passed on among the Buses of its host, because it would wake them for nothing.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from math import inf
from typing import Any, Literal, NamedTuple

from zmqcluster.core import LatestTimes, Totals
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import (
    FirstBroadcasts,
    KeptBroadcast,
    plan_first_session,
    uptime_to_report_s,
)
from zmqcluster.runtime.broadcasts.protocol.notices import FIRST_USE, Departed, Dropped, Greeting, Notice, Total
from zmqcluster.support.frozen import frozen

RETURN_S = 10.0  # for a lost node to return and say what was missed. After that, anything may have been
UNNOTICED_S_MAX = 60.0  # a session may have carried nothing for this long before it was found to be lost
LOST_NODES_MAX = 1_000  # the oldest is forgotten. If it returns, its counts differ, so it reports a gap
DEPARTURES_MAX = 1_000
SCRIPT_S_MAX = 1.0  # in such a short life, a publisher cannot be given up, and then wake up and publish
TOLD_PEERS_MAX = 3  # each node tells so many of a departure, and they pass it on if it is news


class PeerIncarnation(NamedTuple):
    """One incarnation of another node."""

    node: str
    incarnation: int
    is_meshed: bool = True  # both nodes connect to all others, so they should have the same peers
    is_hidden: bool = False
    has_missed_nothing: bool = False  # before this session: it was not connected, because no message was meant for it


# --- effects


class Tell(NamedTuple):
    node: str
    notice: Notice


class SendKept(NamedTuple):
    """Send a kept broadcast, for a node that has run for ``uptime_ms``."""

    node: str
    broadcast: KeptBroadcast
    uptime_ms: int


class EndOfKept(NamedTuple):
    """Tell such a node of a gap, after the kept broadcasts of ``scope``."""

    node: str
    scope: str
    uptime_ms: int


class ReportGap(NamedTuple):
    """Send ``Lagged`` to the receivers of ``key`` on this node; to all in the scope if that is None.

    Attributes:
        account: of the publisher, if this node has one.
        is_repairable: the publisher may send the messages of its Buses again: see replay/recoveries.py.
        may_return: the publisher is unreachable, but is not known to have ended.
    """

    publisher: str
    scope: str
    key: Key | None = None
    lost_count: int = 0
    cause: Literal["slow", "lost", "unreachable"] = "lost"
    account: PeerAccount | None = None
    is_repairable: bool = False
    ends_first_broadcasts: bool = False
    may_return: bool = False


Effect = Tell | SendKept | EndOfKept | ReportGap


# --- records


@dataclass(slots=True, eq=False, weakref_slot=True)
class PeerAccount:
    """What this node and one peer have sent each other. The core counts each broadcast in ``sent`` or ``received``."""

    peer: PeerIncarnation
    started_s: float  # of the peer, by this node's clock; an estimate until it has greeted
    sent: Totals = field(default_factory=Totals)  # by scope, with the dropped ones
    received: Totals = field(default_factory=Totals)  # has each scope that it has named
    lost_s: float = -inf  # when the last session was lost
    doubted_scopes: set[str] = field(default_factory=set)  # from that loss until their Total
    doubt_ends_s: float = inf
    widened_scopes: set[str] = field(default_factory=set)  # this node wanted more of them, unheard
    foreign_gaps: set[str] = field(default_factory=set)  # the scopes of departures that it will not be told of
    held_number: int = 0  # see ``Conflation``
    has_greeted: bool = False
    has_died: bool = False  # and the subscriptions of Buses have been told
    is_listening: bool = False  # it is hidden, and has asked for the broadcasts

    @property
    def gets_broadcasts(self) -> bool:
        return self.is_listening or not self.peer.is_hidden

    def on_session_ended(self, held_number: int) -> None:
        self.held_number = held_number

    def on_died(self) -> None:
        self.has_died = True


@frozen
class DepartedPublisher:
    """A publisher that has departed. Subscribers of this node know of all that they have missed until ``noted_s``."""

    node: str
    incarnation: int
    scopes: tuple[str, ...]
    started_s: float
    ended_s: float
    noted_s: float
    is_final: bool

    def notice(self, now_s: float) -> Departed:
        started_ago_ms = _ms(now_s - self.started_s)
        ended_ago_ms = _ms(now_s - self.ended_s)
        return Departed(self.node, self.incarnation, self.scopes, started_ago_ms, ended_ago_ms, self.is_final)


class Ledger:
    """The accounts of the node ``name``.

    Attributes:
        latest_s: by scope in which this node publishes, the time of its latest broadcast. The core sets it.
        up: the accounts of the peers that have a session.
    """

    def __init__(self, name: str, now_s: float, first: FirstBroadcasts) -> None:
        self.started_s = now_s
        self.first = first
        self.latest_s = LatestTimes()
        self.up: dict[str, PeerAccount] = {}
        self._host_scopes: Callable[[], Sequence[str]] = tuple
        self._name = name
        self._lost: dict[str, PeerAccount] = {}  # after a session that ended without a goodbye, the oldest first
        self._missed_s: dict[str, dict[str, float]] = {}  # by absent node and scope, its latest direct broadcast
        self._widened_s: dict[str, float] = {}  # see ``on_widened``
        self._departures: dict[tuple[str, int], DepartedPublisher] = {}  # by node and incarnation, the oldest first

    def use_host_scopes(self, host_scopes: Callable[[], Sequence[str]]) -> None:
        """The function returns the names of this node's run directories, if the node connects on need."""
        self._host_scopes = host_scopes

    # --- this node as a publisher

    def on_scope_used(self, scope: str) -> list[Tell]:
        """Name a scope before its first broadcast, so that the peers know what they may miss."""
        if scope in self.latest_s:
            return []
        hosts = [] if self.latest_s else [each for node in self.up for each in self._name_host(node)]
        self.latest_s[scope] = -inf
        return hosts + [Tell(node, Total(scope, account.sent[scope], FIRST_USE)) for node, account in self.up.items()]

    def _name_host(self, node: str) -> list[Tell]:
        return [Tell(node, Total(each, 0, FIRST_USE)) for each in self._host_scopes()]

    def on_missed(self, node: str, scope: str, now_s: float) -> None:
        """``node`` is not connected, and misses a direct broadcast."""
        self._missed_s.setdefault(node, {})[scope] = now_s
        forget_oldest(self._missed_s, LOST_NODES_MAX)

    def absent_receivers(self) -> list[str]:
        """Return the nodes that have missed a direct broadcast, and have not connected since."""
        return list(self._missed_s)

    def on_listening(self, node: str) -> None:
        self.up[node].is_listening = True

    def _account_for_absence(self, account: PeerAccount, now_s: float) -> list[Effect]:
        """Return what this node says of its own broadcasts at the start of a session."""
        node = account.peer.node
        missed_s = self.latest_s.copy()
        for scope, time_s in self._missed_s.pop(node, {}).items():
            missed_s[scope] = max(time_s, missed_s.get(scope, -inf))
        if not account.gets_broadcasts or (account.lost_s == -inf and account.peer.has_missed_nothing):
            return [self._total(account, scope) for scope in missed_s]
        if account.lost_s == -inf:
            return self._begin_first_session(account, missed_s, now_s)
        effects = []
        for scope in sorted({*missed_s, *account.sent, *account.foreign_gaps}):
            has_gap = scope in account.foreign_gaps or missed_s.get(scope, -inf) >= account.lost_s
            effects.append(self._total(account, scope, has_gap=has_gap))
        account.foreign_gaps.clear()
        return effects

    def _begin_first_session(self, account: PeerAccount, missed_s: dict[str, float], now_s: float) -> list[Effect]:
        node = account.peer.node
        kept = self.first.meant_for(node)
        if account.peer.is_hidden:  # it may have got a direct broadcast in this session already
            kept = [each for each in kept if each.only_to is None]
        plan = plan_first_session(
            self.first, kept, missed_s, now_s, uptime_s=now_s - self.started_s, peer_uptime_s=now_s - account.started_s
        )
        before_s = plan.gaps_before_s
        totals = [
            self._total(account, scope, has_gap=scope in before_s, uptime_s=before_s.get(scope, 0.0))
            for scope in missed_s
        ]
        return [
            *totals,
            *(SendKept(node, each.broadcast, _ms(each.uptime_s)) for each in plan.sends),
            *(EndOfKept(node, scope, _ms(gap_s)) for scope, gap_s in plan.gaps_after_s.items()),
        ]

    def _total(self, account: PeerAccount, scope: str, *, has_gap: bool = False, uptime_s: float = 0.0) -> Effect:
        """A gap of unknown length counts as one broadcast. So it is also reported if this notice is lost."""
        if has_gap:
            account.sent[scope] += 1
        return Tell(account.peer.node, Total(scope, account.sent[scope], _ms(uptime_s)))

    # --- sessions

    def on_up(self, peer: PeerIncarnation, started_s: float, now_s: float) -> list[Effect]:
        """Begin a session. ``started_s`` is an estimate of the peer's start."""
        effects: list[Effect] = []
        account = self._lost.pop(peer.node, None)
        if account is not None and account.peer.incarnation != peer.incarnation:
            # Even if the doubt has been reported: the node may have broadcast since, until it ended.
            effects += _reports(peer.node, account.received, account)
            effects += self._depart(account, now_s, now_s, is_final=True)
            account = None
        if account is None:
            account = PeerAccount(peer, min(started_s, now_s))
        else:
            account.has_died = False  # a proxy that was down looks like a death
            account.widened_scopes |= {scope for scope, known_s in self._widened_s.items() if known_s >= account.lost_s}
        self.up[peer.node] = account
        self._departures.pop((peer.node, peer.incarnation), None)
        if self.latest_s:
            effects += self._name_host(peer.node)
        return effects + self._account_for_absence(account, now_s)

    def on_goodbye(self, node: str, now_s: float) -> list[Effect]:
        account = self.up.pop(node)
        for lost in self._lost.values():
            hears_of_departure = lost.peer.is_meshed and account.peer.is_meshed
            if not hears_of_departure:
                lost.foreign_gaps.update(account.received)
        return _reports(node, account.doubted_scopes, account) + self._depart(account, now_s, now_s, is_final=True)

    def on_lost(self, node: str, now_s: float) -> None:
        account = self.up.pop(node)
        if not account.gets_broadcasts and not account.received:
            return  # a command
        if account.received and not account.doubted_scopes:
            account.doubt_ends_s = now_s + RETURN_S
        account.doubted_scopes = set(account.received)
        account.lost_s = now_s
        self._lost[node] = account
        forget_oldest(self._lost, LOST_NODES_MAX)

    def has_met(self, node: str) -> bool:
        """Return whether a node has a session, or is known to have had one."""
        return node in self.up or node in self._lost or any(name == node for name, _ in self._departures)

    def lost_account(self, node: str) -> PeerAccount | None:
        return self._lost.get(node)

    def deadline_s(self) -> float:
        return min((account.doubt_ends_s for account in self._accounts()), default=inf)

    def on_tick(self, now_s: float) -> list[Effect]:
        """Report a gap in each scope of which a peer has not said in time whether anything was missed."""
        effects: list[Effect] = []
        for account in self._accounts():
            if account.doubt_ends_s > now_s:
                continue
            effects += _reports(account.peer.node, account.doubted_scopes, account, may_return=True)
            account.doubted_scopes = set()
            account.doubt_ends_s = inf
            if account.peer.node in self._lost:
                effects += self._depart(account, account.lost_s, now_s, is_final=False)
        return effects

    def overdue_accounts(self, now_s: float) -> list[PeerAccount]:
        """Return the accounts of the lost peers that ``on_tick`` would give up."""
        return [account for account in self._lost.values() if account.doubt_ends_s <= now_s]

    def on_ended(self, account: PeerAccount, now_s: float) -> list[Effect]:
        """A peer that was given up has ended. It may have broadcast since it was given up."""
        known = self._departures.get((account.peer.node, account.peer.incarnation))
        if known is not None and known.is_final:
            return []
        reports = _reports(account.peer.node, account.received, account)
        return reports + self._depart(account, now_s, now_s, is_final=True)

    def _accounts(self) -> list[PeerAccount]:
        return [*self.up.values(), *self._lost.values()]

    # --- this node as a receiver

    def on_widened(self, scope: str, known_s: float) -> None:
        """This node wants more of a scope. A publisher that is lost before ``known_s`` may not have counted that."""
        self._widened_s[scope] = known_s

    def on_total(self, node: str, total: Total, now_s: float) -> list[Effect]:
        account = self.up[node]
        scope = total.scope
        has_missed = account.received[scope] != total.count
        may_be_uncounted = scope in account.widened_scopes
        was_running = _ms(now_s - self.started_s) >= total.uptime_ms
        account.received[scope] = total.count
        account.doubted_scopes.discard(scope)
        account.widened_scopes.discard(scope)
        if was_running and (has_missed or may_be_uncounted):
            return [ReportGap(node, scope, account=account, is_repairable=True)]
        return []

    def on_dropped(self, node: str, dropped: Dropped, *, was_running: bool, is_first: bool = False) -> list[Effect]:
        """With ``is_first``, the notice stands among the first broadcasts."""
        account = self.up[node]
        account.received[dropped.scope] += dropped.count
        if not was_running:
            return []
        if is_first and dropped.key is None:
            return [ReportGap(node, dropped.scope, account=account, is_repairable=True, ends_first_broadcasts=True)]
        if dropped.count == 0:  # they were skipped while this node did not want them
            return [ReportGap(node, dropped.scope, dropped.key, account=account, is_repairable=True)]
        return [ReportGap(node, dropped.scope, dropped.key, dropped.count, "lost" if is_first else "slow", account)]

    # --- departures

    def on_greeting(self, node: str, greeting: Greeting, now_s: float) -> list[Effect]:
        """Tell a peer of the publishers that have departed while it was running, and not connected to this node."""
        account = self.up[node]
        account.started_s = now_s - greeting.uptime_ms / 1000
        account.has_greeted = True
        if greeting.is_listening and not account.gets_broadcasts:
            account.is_listening = True
            return self._begin_first_session(account, self.latest_s.copy(), now_s)
        if not account.peer.is_meshed:
            return []
        recent = list(takewhile(lambda each: each.noted_s >= account.started_s, reversed(self._departures.values())))
        return [
            Tell(node, each.notice(now_s))
            for each in reversed(recent)
            if each.ended_s >= account.started_s and each.noted_s >= account.lost_s - UNNOTICED_S_MAX
        ]

    def on_departed(self, notice: Departed, now_s: float) -> list[Effect]:
        ended_s = now_s - notice.ended_ago_ms / 1000
        started_s = now_s - notice.started_ago_ms / 1000
        account = self.up.get(notice.node) or self._lost.get(notice.node)
        if account is not None and account.peer.incarnation != notice.incarnation:
            account = None
        if notice.node == self._name or self._is_known(notice, ended_s):
            return []
        if account is not None and (notice.node in self.up or account.doubted_scopes):
            self._leave_to_account(account, notice.scopes)
            return []
        effects: list[Effect] = []
        has_met = account is not None and account.has_greeted  # a session may have come up on this side alone
        was_running = now_s - self.started_s >= uptime_to_report_s(now_s - started_s, now_s - ended_s)
        if has_met or (was_running and set(self._host_scopes()).isdisjoint(notice.scopes)):
            effects += _reports(notice.node, notice.scopes, account, may_return=not notice.is_final)
        news = DepartedPublisher(
            notice.node, notice.incarnation, notice.scopes, started_s, ended_s, now_s, notice.is_final
        )
        return effects + self._spread(news)

    def _is_known(self, notice: Departed, ended_s: float) -> bool:
        known = self._departures.get((notice.node, notice.incarnation))
        if known is None or not set(notice.scopes).issubset(known.scopes):
            return False
        return known.is_final or known.noted_s >= ended_s

    def _leave_to_account(self, account: PeerAccount, scopes: Iterable[str]) -> None:
        """This node will judge that publisher by itself, but the name of a scope may have been lost on its way."""
        for scope in scopes:
            account.received.setdefault(scope, 0)
            if account.doubted_scopes:
                account.doubted_scopes.add(scope)

    def _depart(self, account: PeerAccount, ended_s: float, now_s: float, *, is_final: bool) -> list[Effect]:
        peer = account.peer
        if not account.received or not peer.is_meshed:
            return []
        scopes = tuple(account.received)
        return self._spread(
            DepartedPublisher(peer.node, peer.incarnation, scopes, account.started_s, ended_s, now_s, is_final)
        )

    def _spread(self, departure: DepartedPublisher) -> list[Effect]:
        """Remember a departure for the absent nodes, and tell the next peers in the order of their names."""
        now_s = departure.noted_s
        key = (departure.node, departure.incarnation)
        known = self._departures.pop(key, None)
        if known is not None:
            scopes = tuple(sorted({*known.scopes, *departure.scopes}))
            departure = replace(departure, scopes=scopes, is_final=known.is_final or departure.is_final)
        self._departures[key] = departure
        if len(self._departures) > DEPARTURES_MAX:
            oldest = self._departures.pop(next(iter(self._departures)))
            for lost in self._lost.values():
                if lost.lost_s <= oldest.noted_s:
                    lost.foreign_gaps.update(oldest.scopes)
        peers = [node for node, account in self.up.items() if account.peer.is_meshed]
        was_script = departure.ended_s - departure.started_s < SCRIPT_S_MAX
        if was_script and not set(self._host_scopes()).isdisjoint(departure.scopes):
            peers = [node for node in peers if not self.up[node].peer.has_missed_nothing]
        peers.sort(key=lambda node: (node < self._name, node))
        return [Tell(node, departure.notice(now_s)) for node in peers[:TOLD_PEERS_MAX]]


def _reports(
    publisher: str, scopes: Iterable[str], account: PeerAccount | None, may_return: bool = False
) -> list[Effect]:
    return [
        ReportGap(publisher, each, None, 0, "unreachable", account, may_return=may_return) for each in sorted(scopes)
    ]


def forget_oldest(records: dict[Any, Any], count_max: int) -> None:
    """Call this after each addition, to keep a bound."""
    if len(records) > count_max:
        del records[next(iter(records))]


def _ms(seconds: float) -> int:
    return int(seconds * 1000)
