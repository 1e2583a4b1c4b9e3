"""Partial monitoring: which peers a node of a large cluster watches, that is, whose heartbeats it receives.

    ring of the nodes, by a hash of their names:   ... p5 ... p2 p1 [this node] ...      it always watches p1 to p5

    a watcher finds its peer silent, or stalled for long ──WATCH──> all nodes watch it, and decide for themselves
    a peer does not acknowledge data, or a PING, which goes to each in turn ──> this node watches it
    several peers are suspected, as in a partition ──> this node watches all

A peer is released when a heartbeat of it has arrived, it is neither suspected nor stalled, and nothing has asked for it
within ``silence_ms``. Peers that are not on the ring, such as tools and other hidden nodes, are always watched.

Silence from before the watch began is *presumed*, so that all nodes reach their verdict together with the watchers. It
is presumed if a watcher reports it, or if all watchers of the peer are silent too. In that case the ring has a run of
``WATCHERS`` silent nodes. The node after the run reports all of them, so each node on its side suspects several.

Invariants: a report ends no session; only this node's own probes do. A peer that was heard since its watch began is
never presumed silent. With at most ``all_to_all_max`` nodes on the ring, all peers are watched.
Source: the ring of Akka's cluster heartbeats and of Orleans' probes; the round-robin probes of SWIM.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Mapping, Sequence
from hashlib import blake2b

from zmqcluster.network.protocol.effects import Effect, Send
from zmqcluster.network.protocol.failure_detector.detector import FailureDetector
from zmqcluster.network.protocol.failure_detector.detector_events import DetectorLimits
from zmqcluster.network.protocol.failure_detector.probes import Ping, Watch
from zmqcluster.support.frozen import mutable

WATCHERS = 5  # of each node. Source: Akka has had 5 and 9, Orleans 3 to 10
SUSPECTS_MANY = 3  # with this many suspects, some peer may have no reachable watcher
PING_BEATS = 4  # heartbeat intervals between two PINGs, and for an answer: a second with ``lan``, as in memberlist
REPORTS_MAX = 2  # of one silence. Each costs a frame for every node, and overload must not cause more load
REPORTING_PEERS_MIN = 16  # below any ``all_to_all_max``, because a peer may already see more nodes than this one

assert SUSPECTS_MANY <= WATCHERS < REPORTING_PEERS_MIN


@mutable
class Watching:
    """The watch of one peer on the ring."""

    began_ms: int
    until_ms: int  # it lasts at least until then
    heartbeat: int  # the number of the last one before it began
    heard_ms: int  # the last sign of life before it began
    is_refuted: bool = False  # whether a suspicion has ended, for which a datagram is enough
    reports_ms: tuple[int, ...] = ()  # when its silence was last reported, by any watcher


@mutable
class Awaited:
    """Data that a peer has not acknowledged."""

    acked_bytes: int
    since_ms: int
    is_reported: bool = False


def position(name: str) -> tuple[bytes, str]:
    """Return the place of a node on the ring. The hash separates the nodes of one host; all releases use the same."""
    return blake2b(name.encode(), digest_size=8).digest(), name


def neighbours(ring: Sequence[tuple[bytes, str]], name: str, step: int) -> list[str]:
    """Return the nodes that ``name`` watches, with a ``step`` of -1, or its watchers, with 1."""
    index = bisect_left(ring, position(name))
    return [ring[(index + step * count) % len(ring)][1] for count in range(1, min(WATCHERS + 1, len(ring)))]


class WatchList:
    """Tells ``detector`` which peers to watch.

    Args:
        name, incarnation: the identity of this node.
        sample: returns that many random elements of a sequence.
        unacknowledged: returns the peers with data that they have not acknowledged, and the bytes that they have.
    Attributes:
        is_partial: whether the cluster is so large that some peers are not watched.
        is_active: whether some node may have thought so, now or earlier; ``on_tick`` is due only then.
        is_changed: set when ``watched`` may have changed, until ``on_change_handled``.
        unwatched: the peers that are not watched; never iterated.
    """

    def __init__(
        self,
        name: str,
        incarnation: int,
        detector: FailureDetector,
        limits: DetectorLimits,
        sample: Callable[[Sequence[str], int], list[str]],
        unacknowledged: Callable[[], Mapping[str, int]],
    ) -> None:
        self.is_partial = self.is_active = False
        self.is_changed = False
        self.unwatched: set[str] = set()
        self._name, self._incarnation = name, incarnation
        self._detector = detector
        self._limits = limits
        self._sample = sample
        self._unacknowledged = unacknowledged
        self._turn = self._own = position(name)  # of the last peer that was pinged, and of this node
        self._ring = [self._own]
        self._members: dict[str, None] = {}  # the peers on the ring
        self._assigned: list[str] = []  # those that this node always watches, and reports on
        self._watching: dict[str, Watching] = {}
        self._awaited: dict[str, Awaited] = {}
        self._stalled_ms: dict[str, int] = {}  # by peer, when its stall began; until it is reported
        self._lost_ms: dict[str, int] = {}  # when peers left the ring, within about ``silence_ms``
        self._pinged_ms = 0
        self._suspects: frozenset[str] = frozenset()  # at the last tick
        self._many_ms: int | None = None  # since when this node watches all, because it suspects several
        self._next_review_ms = self._ticked_ms = 0

    def watched(self) -> list[str] | None:
        """Return the peers whose heartbeats are needed; None: nearly all."""
        watched = [peer for peer, known in self._detector.peers.items() if known.is_watched]
        return watched if self.is_partial and 2 * len(watched) <= len(self._detector.peers) else None

    def on_watched_changed(self) -> None:
        """The detector has begun or stopped to watch a peer, which this list has not decided."""
        self.is_changed = True

    def on_change_handled(self) -> None:
        self.is_changed = False

    # --- the ring

    def on_node_up(self, peer: str, now_ms: int) -> None:
        """Add a peer to the ring. It is watched until its first heartbeat shows that its gossip arrives."""
        self._members[peer] = None
        insort(self._ring, position(peer))
        self._watching[peer] = Watching(now_ms, now_ms, 0, now_ms)
        self._on_ring_changed(now_ms)

    def on_node_down(self, peer: str, now_ms: int) -> None:
        """Remove a peer, if it is on the ring."""
        if peer in self._members:
            del self._members[peer], self._ring[bisect_left(self._ring, position(peer))]
            self._lost_ms = {**self._recently_lost(now_ms), peer: now_ms}
            self.unwatched.discard(peer)
            for by_peer in (self._watching, self._awaited, self._stalled_ms):
                by_peer.pop(peer, None)
            self._on_ring_changed(now_ms)

    def _on_ring_changed(self, now_ms: int) -> None:
        was_partial, self.is_partial = self.is_partial, len(self._ring) > self._limits.all_to_all_max
        self.is_changed = self.is_changed or was_partial or self.is_partial
        self.is_active = self.is_active or len(self._members) >= REPORTING_PEERS_MIN
        self._assigned = neighbours(self._ring, self._name, -1)
        for peer in self._assigned if self.is_partial or not was_partial else self._members:
            self.watch(peer, now_ms)

    def _recently_lost(self, now_ms: int) -> dict[str, int]:
        return {peer: at_ms for peer, at_ms in self._lost_ms.items() if now_ms - at_ms < self._limits.silence_ms}

    # --- watching

    def watch(self, peer: str, now_ms: int) -> None:
        """Watch ``peer`` for ``silence_ms`` at least."""
        until_ms = now_ms + self._limits.silence_ms
        if watching := self._watching.get(peer):
            watching.until_ms = until_ms
        elif peer in self._members and (known := self._detector.peers.get(peer)):
            self._watching[peer] = Watching(now_ms, until_ms, known.heartbeat, known.seen_ms)
            self._detector.watch(peer, now_ms)
            self.unwatched.discard(peer)
            self.is_changed = True

    def _is_unheard(self, peer: str) -> bool:
        """Whether no sign of life of ``peer`` has arrived since its watch began."""
        watching, known = self._watching.get(peer), self._detector.peers.get(peer)
        if watching is None or known is None:
            return False
        return known.frame_ms <= watching.began_ms and not watching.is_refuted

    def _presume_silent(self, peer: str, since_ms: int) -> None:
        if self._is_unheard(peer):
            self._detector.presume_silent(peer, max(since_ms, self._watching[peer].heard_ms))

    def _release(self, now_ms: int) -> None:
        for peer, watching in list(self._watching.items()):
            if now_ms < watching.until_ms or peer in self._assigned or self._detector.state(peer) != "up":
                continue
            if self._detector.peers[peer].heartbeat > watching.heartbeat:
                del self._watching[peer]
                self._detector.unwatch(peer)
                self.unwatched.add(peer)
                self.is_changed = True

    # --- reports

    def on_suspected(self, peer: str) -> list[Effect]:
        """Report ``peer`` if this node is one of its watchers, unless enough of the others have just done so."""
        if peer not in self._assigned or (watching := self._watching.get(peer)) is None:
            return []
        if sum(self._ticked_ms - at_ms < self._limits.suspect_ms for at_ms in watching.reports_ms) >= REPORTS_MAX:
            return []
        return self._report(peer, is_silent=True)

    def on_refuted(self, peer: str) -> None:
        """A sign of life of the suspected ``peer`` has arrived."""
        if watching := self._watching.get(peer):
            watching.is_refuted = True

    def on_stalled(self, peer: str) -> None:
        """The event loop of ``peer`` is blocked."""
        if self.is_active and peer in self._members:
            self._stalled_ms[peer] = self._ticked_ms

    def on_resumed(self, peer: str) -> None:
        """The event loop of ``peer`` has resumed."""
        self._stalled_ms.pop(peer, None)

    def _report_stalls(self, now_ms: int) -> list[Effect]:
        """Report a stall that may become a hang: the first watcher after ``silence_ms``, the next one if it did not."""
        effects: list[Effect] = []
        for peer, since_ms in list(self._stalled_ms.items()):
            if (
                peer in self._assigned
                and now_ms - since_ms > (1 + self._assigned.index(peer)) * self._limits.silence_ms
            ):
                del self._stalled_ms[peer]
                effects += self._report(peer, is_silent=False)
        return effects

    def _report(self, peer: str, *, is_silent: bool) -> list[Effect]:
        known = self._detector.peers.get(peer)
        if known is None or not self.is_active:
            return []
        return [Send(to, Watch(to, peer, known.incarnation, is_silent)) for to in self._members if to != peer]

    def on_watch(self, peer: str, request: Watch, now_ms: int) -> list[Effect]:
        """Handle a report of ``peer``. One for another node is forwarded, if it is about ``peer`` itself."""
        if request.to != self._name:
            return [Send(request.to, request)] if request.target == peer and request.to in self._members else []
        known = self._detector.peers.get(request.target)
        if known is None or known.incarnation != request.incarnation or request.target not in self._members:
            return []
        self.watch(request.target, now_ms)
        watching = self._watching[request.target]
        if not request.is_silent:
            self._stalled_ms.pop(request.target, None)
            return []
        self._presume_silent(request.target, now_ms - self._limits.suspect_ms)
        watching.reports_ms = (*watching.reports_ms, now_ms)[-REPORTS_MAX:]
        return []

    def on_lost(self, peer: str, target: str) -> None:
        """``peer`` has ended its session with ``target``, so it will report nothing about it."""
        if self.is_partial and target in self._members and peer in neighbours(self._ring, target, 1):
            self.watch(target, self._ticked_ms)

    # --- time

    def on_tick(self, now_ms: int) -> list[Effect]:
        """Begin and end watches. Call it before the tick of the detector."""
        self._ticked_ms = now_ms
        if self._detector.suspicions or self._suspects:
            self._check_partition(now_ms)
        if now_ms < self._next_review_ms:
            return []
        beat_ms, tick_ms = self._limits.beat_ms, self._limits.tick_ms
        self._next_review_ms = now_ms + beat_ms // tick_ms * tick_ms - tick_ms // 2  # between two ticks, which jitter
        if not self.is_partial:
            return self._report_stalls(now_ms)
        self._release(now_ms)
        return [*self._report_stalls(now_ms), *self._check_acknowledgements(now_ms), *self._ping_next(now_ms)]

    def _check_partition(self, now_ms: int) -> None:
        """Watch all peers while several have been suspected for a tick, which a wrong report does not last."""
        suspects = [peer for peer in self._detector.suspicions if peer in self._suspects and peer in self._members]
        self._suspects = frozenset(self._detector.suspicions)
        if len(suspects) < SUSPECTS_MANY:
            self._many_ms = None
            return
        if self._many_ms is None:
            self._many_ms = now_ms
        for peer in self._members:
            self.watch(peer, now_ms)
        if now_ms - self._many_ms > self._limits.beat_ms:  # the heartbeats of those that can be reached have arrived
            since_ms = sorted(self._detector.peers[peer].seen_ms for peer in suspects)[SUSPECTS_MANY - 1]
            since_ms = max(since_ms, self._many_ms - self._limits.suspect_ms - 2 * self._limits.tick_ms)
            # The successor of a lost watcher has only just begun to count, so its report would be late.
            ring = sorted({*self._ring, *map(position, self._recently_lost(now_ms))})
            for peer in self._members:
                if self._is_unheard(peer) and not any(map(self._can_report, neighbours(ring, peer, 1))):
                    self._presume_silent(peer, since_ms)

    def _can_report(self, watcher: str) -> bool:
        return watcher == self._name or (self._detector.state(watcher) == "up" and not self._is_unheard(watcher))

    def _check_acknowledgements(self, now_ms: int) -> list[Effect]:
        """Watch the peers that have acknowledged none of the waiting data since the last review."""
        before, self._awaited = self._awaited, {}
        effects: list[Effect] = []
        for peer, acked_bytes in self._unacknowledged().items():
            awaited = before.get(peer)
            if awaited is None or awaited.acked_bytes != acked_bytes:
                self._awaited[peer] = Awaited(acked_bytes, now_ms)
                continue
            self._awaited[peer] = awaited
            self.watch(peer, now_ms)
            if now_ms - awaited.since_ms >= self._limits.suspect_ms and not awaited.is_reported:
                awaited.is_reported = self._detector.state(peer) == "up"
                effects += self._ask_to_be_watched(peer) if awaited.is_reported else []
        return effects

    def _ask_to_be_watched(self, peer: str) -> list[Effect]:
        """This node hears ``peer``, which may not hear it: tell it through helpers, because only it can find out."""
        if peer not in self._members:
            return []
        others = [other for other in self._members if other != peer and self._detector.state(other) == "up"]
        request = Watch(peer, self._name, self._incarnation, is_silent=True)
        return [Send(helper, request) for helper in self._sample(others, min(self._limits.helpers_max, len(others)))]

    def _ping_next(self, now_ms: int) -> list[Effect]:
        """Watch a peer that has not answered its PING, and ping the next one: this finds a cut between idle nodes."""
        if now_ms - self._pinged_ms < PING_BEATS * self._limits.beat_ms - self._limits.tick_ms // 4:
            return []
        peer = self._turn[1]
        if (known := self._detector.peers.get(peer)) and not known.is_watched and known.frame_ms < self._pinged_ms:
            self.watch(peer, now_ms)
        self._pinged_ms = now_ms
        for _ in self._ring:
            self._turn = self._ring[bisect_right(self._ring, self._turn) % len(self._ring)]
            if self._turn != self._own and self._turn[1] not in self._watching:
                return [Send(self._turn[1], Ping(now_ms))]
        self._turn = self._own
        return []
