"""Interest: the broadcasts that a node wants. ``OwnInterest`` is that of this node, and ``PeerInterest`` of a peer.

A *filter* is a topic or a pattern. Of each scope, a peer is told one of three *extents*:

    NOTHING      the scope does not run here
    LISTED       the scope is routed, and the peer publishes in it: it gets the filters, and each change of them.
                 While there have been only a few, so does each peer that runs the scope, before it publishes
    EVERYTHING   in all other cases, and while the filters exceed their bound

A node narrows its interest freely, and waits when it widens it. The start of a scope and each new filter is a numbered
*registration* of interest. It is in effect once all peers have confirmed that number. A confirmation also says when the
peer last skipped a matching broadcast. If that was after the registration, its subscribers have missed a broadcast.

Invariant: a peer has only a few unconfirmed updates of a scope. Later changes are merged while they wait, so a blocked
peer costs no more memory than the filters themselves.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import field
from itertools import chain, islice
from math import inf
from typing import NamedTuple

from zmqcluster.runtime.broadcasts.protocol.notices import (
    EVERYTHING,
    LISTED,
    NOTHING,
    Confirmed,
    Filter,
    Interest,
)
from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST, PatternIndex, matches
from zmqcluster.support.frozen import mutable

LINGER_S = 3.0  # a filter is withdrawn this late, because its topic is often wanted again, as after a page's reload
FILTERS_BYTES_MAX = 32 * 1024 * 1024  # of one scope
FILTER_BYTES = 100  # the memory of a filter, without its text
FILTER_LENGTH_MAX = 4_000  # a longer one exceeds the bound by itself
NOTICE_BYTES_MAX = 24_000  # by the measure of ``filter_bytes``: in UTF-8 that is never sent in parts
UNCONFIRMED_MAX = 16
EARLY_FILTERS_MAX = 64
GREETED_SCOPES_MAX = 256  # with more, a greeting names none, so the peer sends the broadcasts of all scopes


def filter_bytes(wanted: Filter) -> int:
    if len(wanted.text) > FILTER_LENGTH_MAX:
        return FILTERS_BYTES_MAX + 1
    return FILTER_BYTES + len(wanted.text)


class InterestRegistration(NamedTuple):
    number: int
    time_s: float


class Missed(NamedTuple):
    """The subscribers of a filter may have missed a broadcast. None stands for all subscribers of the scope."""

    scope: str
    wanted: Filter | None


class Unconfirmed(NamedTuple):
    """A notice that is on its way."""

    notice: Interest
    narrowed_s: float  # when it was sent, if it withdraws anything; else infinite
    number: float  # the registrations up to this are in effect after it


@mutable
class ToldInterest:
    """What one peer has been told of one scope."""

    extent: str
    confirmed: float  # the last registration that is in effect there; infinite while it sends everything
    changed: dict[Filter, None] = field(default_factory=dict)  # since the last update, if the extent is LISTED
    unconfirmed: deque[Unconfirmed] = field(default_factory=deque)
    positions: dict[Filter, int] = field(default_factory=dict)  # see ``confirmed_position``


@mutable
class Scope:
    start: InterestRegistration
    is_routed: bool
    told: dict[str, ToldInterest]  # by peer
    is_running: bool = True
    filters: dict[Filter, InterestRegistration] = field(default_factory=dict)
    wanted_count: int = 0  # with the filters that were withdrawn
    size_bytes: int = 0
    is_overflowing: bool = False


@mutable
class InformedPeer:
    is_hidden: bool
    may_run: Callable[[str], bool]  # a scope
    default_extent: str  # of the scopes that it has not been told of
    published_scopes: set[str] = field(default_factory=set)
    is_overdue: bool = False  # it has not confirmed in time, and is not waited for until it does


class OwnInterest:
    """The interest of one node. After each input, the driver sends the notices of ``flush``."""

    def __init__(self) -> None:
        self._scopes: dict[str, Scope] = {}
        self._peers: dict[str, InformedPeer] = {}
        self._number = 0
        self._lingering: dict[tuple[str, Filter], float] = {}  # until when, the earliest first
        self._changed_scopes: dict[str, None] = {}  # ``flush`` reviews these for all peers
        self._changed_peers: dict[str, dict[str, None]] = {}  # by scope, those for which it reviews that one

    # --- scopes and filters

    def start(self, name: str, now_s: float, *, is_routed: bool) -> None:
        """A scope starts, or changes whether it is routed."""
        scope = self._scopes.get(name)
        if scope is None:
            told = {node: _told(peer.default_extent) for node, peer in self._peers.items()}
            self._scopes[name] = Scope(self._register(now_s), is_routed, told)
        elif not scope.is_running or scope.is_routed != is_routed:
            scope.start = self._register(now_s)
            scope.is_routed = is_routed
            scope.is_running = True
        self._changed_scopes[name] = None

    def stop(self, name: str) -> None:
        scope = self._scopes.get(name)
        if scope is None:
            return
        for each in list(scope.filters):
            self._withdraw(name, each)
        scope.is_running = False
        self._changed_scopes[name] = None

    def want(self, name: str, wanted: Filter, now_s: float) -> bool:
        """A filter has subscribers. Return whether that widens the interest."""
        scope = self._scopes[name]
        self._lingering.pop((name, wanted), None)
        if wanted in scope.filters:
            return False
        # Until a narrowing is confirmed, broadcasts from before it may arrive. What is skipped after those is a gap.
        oldest = [each for told in scope.told.values() for each in islice(told.unconfirmed, UNCONFIRMED_MAX)]
        scope.filters[wanted] = self._register(min([now_s, *(each.narrowed_s for each in oldest)]))
        scope.wanted_count += 1
        self._on_filter_changed(name, wanted, filter_bytes(wanted))
        return True

    def release(self, name: str, wanted: Filter, now_s: float) -> None:
        """A filter has lost its last subscriber."""
        if wanted in self._scopes[name].filters:
            self._lingering.setdefault((name, wanted), now_s + LINGER_S)

    @property
    def has_lingering(self) -> bool:
        return bool(self._lingering)

    def on_tick(self, now_s: float) -> None:
        for name, wanted in [each for each, until_s in self._lingering.items() if until_s <= now_s]:
            self._withdraw(name, wanted)

    def _register(self, now_s: float) -> InterestRegistration:
        self._number += 1
        return InterestRegistration(self._number, now_s)

    def _withdraw(self, name: str, wanted: Filter) -> None:
        self._lingering.pop((name, wanted), None)
        del self._scopes[name].filters[wanted]
        self._on_filter_changed(name, wanted, -filter_bytes(wanted))

    def _on_filter_changed(self, name: str, wanted: Filter, added_bytes: int) -> None:
        scope = self._scopes[name]
        scope.size_bytes += added_bytes
        limit_bytes = FILTERS_BYTES_MAX // 2 if scope.is_overflowing else FILTERS_BYTES_MAX
        scope.is_overflowing = scope.size_bytes > limit_bytes
        for told in scope.told.values():
            if wanted in told.changed:  # two changes cancel each other
                del told.changed[wanted]
            elif told.extent == LISTED:
                told.changed[wanted] = None
        self._changed_scopes[name] = None

    # --- peers

    def on_up(self, node: str, may_run: Callable[[str], bool], *, is_hidden: bool) -> tuple[str, ...] | None:
        """Begin a session, and return the scopes that its greeting names."""
        running = tuple(name for name, scope in self._scopes.items() if scope.is_running)
        are_named = len(running) <= GREETED_SCOPES_MAX
        peer = self._peers[node] = InformedPeer(is_hidden, may_run, NOTHING if are_named else EVERYTHING)
        for scope in self._scopes.values():
            scope.told[node] = _told(EVERYTHING if scope.is_running else peer.default_extent)
        self.on_peer_scopes_changed(node)
        return running if are_named else None

    def on_peer_scopes_changed(self, node: str) -> None:
        for name, scope in self._scopes.items():
            if scope.is_routed:
                self._review(name, node)

    def _review(self, name: str, node: str) -> None:
        self._changed_peers.setdefault(name, {})[node] = None

    def on_publishes(self, node: str, name: str) -> None:
        self._peers[node].published_scopes.add(name)
        if name in self._scopes:
            self._review(name, node)

    def on_down(self, node: str) -> list[Missed]:
        """End a session, and return the registrations that the peer has not confirmed."""
        del self._peers[node]
        missed = []
        for name, scope in self._scopes.items():
            missed += _registrations_between(name, scope, scope.told.pop(node).confirmed, inf)
            self._changed_peers.setdefault(name, {}).pop(node, None)  # a stopped scope may have waited for this peer
        return missed

    # --- updates

    def flush(self, now_s: float) -> list[tuple[str, Interest]]:
        """Return the notices to send now, each with its peer."""
        notices: list[tuple[str, Interest]] = []
        for name in self._changed_scopes | self._changed_peers:
            scope = self._scopes[name]
            for node in scope.told if name in self._changed_scopes else self._changed_peers[name]:
                told = scope.told[node]
                extent = self._extent_for(name, self._peers[node])
                if _may_update(told, extent):
                    update = self._update(name, told, extent, now_s)
                    told.unconfirmed += update
                    notices += [(node, each.notice) for each in update]
            if not scope.is_running and not any(told.unconfirmed for told in scope.told.values()):
                del self._scopes[name]
        self._changed_scopes.clear()
        self._changed_peers.clear()
        return notices

    def _extent_for(self, name: str, peer: InformedPeer) -> str:
        scope = self._scopes[name]
        if not scope.is_running:
            return peer.default_extent
        is_told_early = scope.wanted_count <= EARLY_FILTERS_MAX and peer.may_run(name) and not peer.is_hidden
        if scope.is_routed and not scope.is_overflowing and (is_told_early or name in peer.published_scopes):
            return LISTED
        return EVERYTHING

    def _update(self, name: str, told: ToldInterest, extent: str, now_s: float) -> list[Unconfirmed]:
        filters = self._scopes[name].filters
        before = told.extent
        changed: Iterable[Filter] = ()
        if extent == LISTED:
            changed = told.changed if before == LISTED else filters
        number = inf if extent == EVERYTHING else self._number
        told.extent = extent
        told.changed = {}
        if extent != LISTED:
            told.positions = {}
        if extent == before and not changed:
            told.confirmed = number
            return []
        told.confirmed = min(told.confirmed, number)
        is_narrowing = before == EVERYTHING or any(each not in filters for each in changed)
        narrowed_s = now_s if is_narrowing else inf
        *earlier_parts, last_part = _parts(changed)
        meanwhile = EVERYTHING if before == EVERYTHING else LISTED  # the peer continues until it has all filters
        update = [Unconfirmed(_notice(name, meanwhile, part, filters), narrowed_s, 0) for part in earlier_parts]
        return [*update, Unconfirmed(_notice(name, extent, last_part, filters), narrowed_s, number)]

    def on_confirmed(self, node: str, confirmed: Confirmed, now_s: float, position: int = 0) -> list[Missed]:
        """Handle the answer to the oldest unconfirmed notice of a scope. ``position`` is the peer's last known one."""
        name = confirmed.scope
        scope = self._scopes.get(name)
        if scope is None or not scope.told[node].unconfirmed:
            return []
        told = scope.told[node]
        sent = told.unconfirmed.popleft()
        _note_position(told, sent.notice, position)
        missed = []
        later = _later_filters(told) if confirmed.skipped else []
        for plain, ago_ms in confirmed.skipped:
            skipped_s = now_s - ago_ms / 1000  # never too early, because the answer has taken some time
            if plain is None:
                missed += _registrations_between(name, scope, told.confirmed, skipped_s)
                continue
            wanted = Filter(*plain)
            # The broadcasts now resume for later registrations too, so their gap is here, not only at their answer.
            for each in (wanted, *(other for other in later if may_overlap(wanted, other))):
                if each in scope.filters and scope.filters[each].time_s <= skipped_s:
                    missed.append(Missed(name, each))
        told.confirmed = max(told.confirmed, sent.number)
        self._peers[node].is_overdue = False
        self._review(name, node)
        return missed

    # --- waiting

    def number_of(self, name: str, wanted: Filter | None) -> int:
        """Return the number of the registration for a filter, or else for the scope."""
        scope = self._scopes.get(name)
        if scope is None:
            return 0
        if wanted is None:
            return scope.start.number
        return scope.filters.get(wanted, scope.start).number

    def number_in_effect(self, name: str) -> float:
        """Return the number up to which nobody has to wait for the registrations of a scope."""
        return min((told.confirmed for _, told in self._awaited(name)), default=inf)

    def confirmed_number(self, node: str, name: str) -> float:
        """Return the number up to which the registrations of a scope are in effect at a peer."""
        told = self._scopes[name].told.get(node) if name in self._scopes else None
        return -inf if told is None else told.confirmed

    def confirmed_position(self, node: str, name: str, wanted: Filter) -> int | None:
        """Return the number of a peer's newest message when it confirmed a filter for the latest, if it has."""
        if self.confirmed_number(node, name) < self.number_of(name, wanted):
            return None
        return self._scopes[name].told[node].positions.get(wanted)

    def give_up(self, name: str, number: int) -> None:
        """Stop waiting for the peers that have not confirmed a registration."""
        for peer, told in self._awaited(name):
            if told.confirmed < number:
                peer.is_overdue = True

    def _awaited(self, name: str) -> Iterator[tuple[InformedPeer, ToldInterest]]:
        scope = self._scopes.get(name)
        if scope is None:
            return
        for node, told in scope.told.items():
            peer = self._peers[node]
            is_tool = peer.is_hidden and name not in peer.published_scopes
            if not peer.is_overdue and not is_tool:
                yield peer, told


def _may_update(told: ToldInterest, extent: str) -> bool:
    """Only changes of filters may follow an update that is not confirmed yet."""
    if not told.unconfirmed:
        return True
    return extent == told.extent and bool(told.changed) and len(told.unconfirmed) < UNCONFIRMED_MAX


def _note_position(told: ToldInterest, notice: Interest, position: int) -> None:
    for each in map(Filter._make, notice.removed):
        told.positions.pop(each, None)
    told.positions.update((each, position) for each in map(Filter._make, notice.added) if each.is_latest)


def _later_filters(told: ToldInterest) -> list[Filter]:
    """Return the first of the filters that the peer has yet to confirm."""
    added = (Filter(*each) for sent in told.unconfirmed for each in sent.notice.added)
    return list(islice(chain(added, told.changed), UNCONFIRMED_MAX))


def may_overlap(one: Filter, other: Filter) -> bool:
    if one.is_pattern and other.is_pattern:
        pairs = zip(one.text.split("."), other.text.split("."), strict=False)
        return all(token == other_token or {token, other_token} & {ONE, REST} for token, other_token in pairs)
    if one.is_pattern:
        return matches(one.text, other.text)
    if other.is_pattern:
        return matches(other.text, one.text)
    return one.text == other.text


def _told(extent: str) -> ToldInterest:
    return ToldInterest(extent, inf if extent == EVERYTHING else 0)


def _registrations_between(name: str, scope: Scope, after_number: float, until_s: float) -> list[Missed]:
    if not scope.is_running or after_number == inf:
        return []
    registrations: list[tuple[Filter | None, InterestRegistration]] = list(scope.filters.items())
    if not scope.is_routed:
        registrations.append((None, scope.start))
    return [
        Missed(name, wanted) for wanted, each in registrations if each.number > after_number and each.time_s <= until_s
    ]


def _parts(filters: Iterable[Filter]) -> Iterator[list[Filter]]:
    """Split ``filters`` into one or more parts that each fit into a notice."""
    part: list[Filter] = []
    size_bytes = 0
    for each in filters:
        if size_bytes > NOTICE_BYTES_MAX:
            yield part
            part = []
            size_bytes = 0
        part.append(each)
        size_bytes += filter_bytes(each)
    yield part


def _notice(name: str, extent: str, changed: list[Filter], filters: dict[Filter, InterestRegistration]) -> Interest:
    added = tuple(each.plain for each in changed if each in filters)
    removed = tuple(each.plain for each in changed if each not in filters)
    return Interest(name, extent, added, removed)


# --- The interest of one peer, as a publisher knows it. It ends with the session.
#
# A peer gets everything until it has said what it wants, so ignorance costs traffic, and never a message. Long
# broadcasts wait for its greeting instead: see ../publishing.py.


@mutable
class Filters:
    """Topics and patterns, each with the time since when nothing of it has been skipped."""

    topics: dict[str, float] = field(default_factory=dict)
    patterns: dict[str, float] = field(default_factory=dict)
    index: PatternIndex = field(default_factory=PatternIndex)

    def add(self, wanted: Filter, since_s: float) -> None:
        if wanted.is_pattern:
            self.patterns.setdefault(wanted.text, since_s)
            self.index.add(wanted.text)
        else:
            self.topics.setdefault(wanted.text, since_s)

    def remove(self, wanted: Filter) -> None:
        if not wanted.is_pattern:
            self.topics.pop(wanted.text, None)
        elif self.patterns.pop(wanted.text, None) is not None:
            self.index.remove(wanted.text)

    def since_s(self, topic: str) -> float:
        since_s = self.topics.get(topic, inf)
        if self.patterns:
            for pattern in self.index.matching(topic):
                since_s = min(since_s, self.patterns.get(pattern, inf))
        return since_s

    def matches(self, topic: str) -> bool:
        return self.count(topic) > 0

    def count(self, topic: str) -> int:
        return (topic in self.topics) + len(self.index.matching(topic))


@mutable
class Wanted:
    """What the peer wants of one scope."""

    extent: str
    everything_since_s: float = -inf
    complete: Filters = field(default_factory=Filters)
    latest: Filters = field(default_factory=Filters)

    def filters_for(self, wanted: Filter) -> Filters:
        return self.latest if wanted.is_latest else self.complete


class PeerInterest:
    def __init__(self) -> None:
        self._default_extent = EVERYTHING
        self._scopes: dict[str, Wanted] = {}

    def on_greeting(self, scopes: Iterable[str] | None) -> None:
        if scopes is not None:
            self._default_extent = NOTHING
            self._scopes = {scope: Wanted(EVERYTHING) for scope in scopes}

    def on_interest(self, interest: Interest, now_s: float) -> None:
        wanted = self._scopes.pop(interest.scope, None) or Wanted(self._default_extent)
        if interest.extent == NOTHING:
            return
        if interest.extent == EVERYTHING and wanted.extent != EVERYTHING:
            wanted = Wanted(EVERYTHING, everything_since_s=now_s)
        since_s = wanted.everything_since_s if wanted.extent == EVERYTHING else now_s
        for each in map(Filter._make, interest.removed):
            wanted.filters_for(each).remove(each)
        for each in map(Filter._make, interest.added):
            wanted.filters_for(each).add(each, since_s)
        wanted.extent = interest.extent
        self._scopes[interest.scope] = wanted

    def extent_of(self, scope: str) -> str:
        wanted = self._scopes.get(scope)
        if wanted is None:
            return self._default_extent
        return wanted.extent

    def may_run(self, scope: str) -> bool:
        return self.extent_of(scope) != NOTHING

    def has_named(self, scope: str) -> bool:
        """Return whether the peer has said that it runs a scope."""
        return scope in self._scopes

    def filters_count(self, scope: str, topic: str) -> int:
        """Return how many of the filters that the peer has listed match ``topic``."""
        wanted = self._scopes.get(scope)
        return 0 if wanted is None else wanted.complete.count(topic) + wanted.latest.count(topic)

    def has_listed(self, scope: str, topic: str) -> bool:
        """Return whether the peer has listed a filter for all broadcasts to ``topic``."""
        return scope in self._scopes and self._scopes[scope].complete.matches(topic)

    def wants(self, scope: str, topic: str) -> bool:
        return self.wanted_since_s(scope, topic) < inf

    def wanted_since_s(self, scope: str, topic: str) -> float:
        """Return since when the peer gets all broadcasts to ``topic``; infinite if it gets none."""
        wanted = self._scopes.get(scope)
        if wanted is None:
            return -inf if self._default_extent == EVERYTHING else inf
        if wanted.extent != LISTED:
            return wanted.everything_since_s
        return wanted.complete.since_s(topic)

    def resumed_s(self, scope: str, topic: str, wanted: Filter) -> float:
        """Return since when the peer gets what a listed filter needs of ``topic``, through any of its filters."""
        since_s = self.wanted_since_s(scope, topic)
        return min(since_s, self._scopes[scope].latest.since_s(topic)) if wanted.is_latest else since_s

    def wants_latest(self, scope: str, topic: str) -> bool:
        return scope in self._scopes and self._scopes[scope].latest.since_s(topic) < inf

    def may_want(self, scope: str, topic: str | None) -> bool:
        """Return whether the peer wants all or the latest broadcasts to ``topic``; with None, to any topic."""
        if topic is not None:
            return self.wants(scope, topic) or self.wants_latest(scope, topic)
        if self.extent_of(scope) != LISTED:
            return self.may_run(scope)
        wanted = self._scopes[scope]
        return any(each.topics or each.patterns for each in (wanted.complete, wanted.latest))

    def is_not_conflated(self, scope: str, topic: str) -> bool:
        return self.wants(scope, topic) or not self.wants_latest(scope, topic)
