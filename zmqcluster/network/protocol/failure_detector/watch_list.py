"""Partial monitoring: which peers a node watches, that is, whose heartbeats it receives.

``QuietPeers`` decides that for the Buses of one host. ``WatchList`` decides it in a large cluster:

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
from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import blake2b
from itertools import takewhile

from zmqcluster.network.protocol.effects import Effect, Send
from zmqcluster.network.protocol.failure_detector.detector import SCORE_MAX, FailureDetector
from zmqcluster.network.protocol.failure_detector.detector_events import DetectorLimits, Ping, Watch
from zmqcluster.support.frozen import mutable

WATCHERS = 5  # nodes that watch each node. Source: Akka has had 5 and 9, Orleans 3 to 10
SUSPECTS_MANY = 3  # with this many suspects, some peer may have no reachable watcher
PING_BEATS = 4  # heartbeat intervals between two PINGs, and for an answer: a second with ``lan``, as in memberlist
REPORTS_MAX = 2  # reports of one silence. Each costs a frame for every node, and overload must not cause more load
REPORTING_PEERS_MIN = 16  # below any ``all_to_all_max``, because a peer may already see more nodes than this one

assert SUSPECTS_MANY <= WATCHERS < REPORTING_PEERS_MIN

INSPECTION_MS = 20_000  # so a suspended quiet peer is down within half a minute
LOOP_LAG_MS_MAX = 1_500  # a loop that rests still turns every second
WATCHES_MAX = 8  # quiet peers that are watched at once because work waits for them
OVERLOAD_FACTOR = SCORE_MAX + 1  # as much as ``LocalHealth`` prolongs the timeouts at most


@mutable
class Watching:
    """The watch of one peer on the ring."""

    began_ms: int
    until_ms: int  # the watch lasts at least until then
    heartbeat: int  # the number of the last heartbeat before the watch began
    heard_ms: int  # the last sign of life before the watch began
    is_refuted: bool = False  # whether a suspicion has ended, for which a datagram is enough
    reports_ms: tuple[int, ...] = ()  # when the silence was last reported, by any watcher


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
        is_changed: set when ``watched`` may have changed. The driver resets it.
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
        self._turn = self._own = position(name)  # places on the ring: the peer pinged last, and this node
        self._ring = [self._own]
        self._members: dict[str, None] = {}  # the peers on the ring
        self._assigned: list[str] = []  # the peers that this node always watches, and reports on
        self._watching: dict[str, Watching] = {}
        self._awaited: dict[str, Awaited] = {}
        self._stalled_ms: dict[str, int] = {}  # by peer, when its stall began; until it is reported
        self._lost_ms: dict[str, int] = {}  # when peers left the ring, within about ``silence_ms``
        self._pinged_ms = 0
        self._suspects: frozenset[str] = frozenset()  # the suspects of the last tick
        self._many_ms: int | None = None  # since when this node watches all, because it suspects several
        self._next_review_ms = self._ticked_ms = 0

    def watched(self) -> list[str] | None:
        """Return the peers whose heartbeats are needed; None: nearly all."""
        watched = [peer for peer, known in self._detector.peers.items() if known.is_watched]
        return watched if self.is_partial and 2 * len(watched) <= len(self._detector.peers) else None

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


# --- quiet peers


@mutable
class QuietWatch:
    """The watch of one quiet peer. It lasts at least until ``until_ms``."""

    began_ms: int
    until_ms: int


@mutable
class PeerWait:
    """A wait for one peer, whose ``progress`` has not changed since ``since_ms``."""

    progress: int
    since_ms: int
    inspected_ms: int


class QuietPeers:
    """Tells ``detector`` which of the quiet peers to watch.

    A peer is *quiet* if a Bus has started both nodes, and they share a host. There the kernel reports a death at once,
    and the history makes a pause harmless, so heartbeats would only cost CPU time.

        work waits for the peer, and nothing has come from it for beat_ms ────────────┐
        another node asks about it, or it is stalled ─────────────────────────────────┼──> watched, as any other peer
        an inspection, every INSPECTION_MS, finds that its loop has not turned ───────┘

    Work is data that it has not acknowledged, a call, or the messages of a queue that it has not finished. A peer is
    released when it has been heard, is neither suspected nor stalled, and nothing has asked for it within
    ``silence_ms``. An inspection reads the time of the loop's last turn from the peer's name lock, so it wakes nobody.
    The peers that ``Bus.watch_programs`` reports on are inspected every ``beat_ms``, or at each tick of a node that
    rests.

    On an overloaded host every peer is late, and watching them all would keep it overloaded. So a node begins at most
    ``WATCHES_MAX`` watches for waiting work, and inspects the further peers instead. While its own ticks are late, it
    begins only one, and a further peer's loop must be ``OVERLOAD_FACTOR`` times as late. That applies to the first peer
    too while the system reports the overload: a node that mostly sleeps gets a core at once, so its own ticks are on
    time, and yet a peer with hundreds of partners is starved.

    Invariant: all of this only begins watches. The failure detector alone decides that a peer is down.

    Args:
        unwatched: the peers that are not watched; this object adds and removes its members.
        awaited: returns the peers for which work waits, each with a number that grows when it is heard.
        loop_lag_ms: returns the time since the loop of a peer last turned; None: it is unknown.
        reported: returns the peers whose suspension the program wants to hear of.
        is_host_overloaded: returns whether many threads of the host wait for each core.
    Attributes:
        members: the quiet peers, each with the time of its next inspection; the earliest first.
        is_changed: set when the watched peers may have changed. The driver resets it.
    """

    def __init__(
        self,
        detector: FailureDetector,
        limits: DetectorLimits,
        unwatched: set[str],
        awaited: Callable[[], Mapping[str, int]],
        loop_lag_ms: Callable[[str], int | None],
        reported: Callable[[], Iterable[str]],
        is_host_overloaded: Callable[[], bool],
    ) -> None:
        self.members: dict[str, int] = {}
        self.is_changed = False
        self._detector = detector
        self._limits = limits
        self._unwatched = unwatched
        self._awaited = awaited
        self._loop_lag_ms = loop_lag_ms
        self._reported = reported
        self._is_host_overloaded = is_host_overloaded
        self._reported_due_ms = 0
        self._watches: dict[str, QuietWatch] = {}
        self._waits: dict[str, PeerWait] = {}

    @property
    def is_idle(self) -> bool:
        """Whether the last tick has found no quiet peer to watch or to wait for."""
        return not self._watches and not self._waits

    def add(self, peer: str, now_ms: int) -> None:
        """Take over a peer that the detector watches. One that is in doubt stays watched."""
        self.members[peer] = now_ms + INSPECTION_MS
        if self._detector.state(peer) == "up":
            self._release(peer)
        else:
            self._watches[peer] = QuietWatch(now_ms, now_ms)

    def remove(self, peer: str, now_ms: int) -> None:
        """Give a member back: the detector watches it, unless its session has ended."""
        if self.members.pop(peer, None) is None:
            return
        if self._watches.pop(peer, None) is None and peer in self._detector.peers:
            self._detector.watch(peer, now_ms)
        self._waits.pop(peer, None)
        self._unwatched.discard(peer)
        self.is_changed = True

    def watch(self, peer: str, now_ms: int) -> None:
        """Watch a member for ``silence_ms`` at least.

        Whatever asks for that has taken a moment to notice the silence. That moment counts, so the verdict comes as
        soon as if the peer had been watched all along.
        """
        until_ms = now_ms + self._limits.silence_ms
        if watch := self._watches.get(peer):
            watch.until_ms = until_ms
        elif peer in self.members and peer in self._detector.peers:
            self._watches[peer] = QuietWatch(now_ms, until_ms)
            self._detector.watch(peer, now_ms)
            self._detector.presume_silent(peer, now_ms - self._limits.suspect_ms // 2)
            self._unwatched.discard(peer)
            self.is_changed = True

    def on_tick(self, now_ms: int) -> None:
        """Begin and end watches. Call it after the tick of the detector, which notices a late one."""
        self._check_waits(now_ms)
        self._inspect_due(now_ms)
        self._inspect_reported(now_ms)
        for peer, watch in list(self._watches.items()):
            is_healthy = self._detector.state(peer) == "up" and self._detector.peers[peer].frame_ms > watch.began_ms
            if is_healthy and now_ms >= watch.until_ms:
                del self._watches[peer]
                self._release(peer)

    def _check_waits(self, now_ms: int) -> None:
        """A healthy peer acknowledges data at its next tick, which is less than ``beat_ms`` away."""
        before, self._waits = self._waits, {}
        for peer, progress in self._awaited().items():
            if peer not in self.members:
                continue
            wait = before.get(peer)
            if wait is None or wait.progress != progress:
                wait = PeerWait(progress, now_ms, now_ms)
            elif now_ms - wait.since_ms >= self._limits.beat_ms:
                self._on_overdue(peer, wait, now_ms)
            self._waits[peer] = wait

    def _on_overdue(self, peer: str, wait: PeerWait, now_ms: int) -> None:
        if peer in self._watches or (len(self._watches) < WATCHES_MAX and not self._must_spare_host()):
            self.watch(peer, now_ms)
        elif now_ms - wait.inspected_ms >= self._limits.suspect_ms:
            wait.inspected_ms = now_ms
            self._inspect(peer, now_ms)

    def _must_spare_host(self) -> bool:
        return bool(self._watches and self._detector.health.score) or self._is_host_overloaded()

    def _inspect_due(self, now_ms: int) -> None:
        for peer in list(takewhile(lambda peer: self.members[peer] <= now_ms, self.members)):
            del self.members[peer]
            self.members[peer] = now_ms + INSPECTION_MS
            self._inspect(peer, now_ms)

    def _inspect_reported(self, now_ms: int) -> None:
        if now_ms >= self._reported_due_ms:
            self._reported_due_ms = now_ms + self._limits.beat_ms
            for peer in self._reported():
                if peer in self.members and peer not in self._watches:
                    self._inspect(peer, now_ms)

    def _inspect(self, peer: str, now_ms: int) -> None:
        lag_ms = self._loop_lag_ms(peer)
        lag_ms_max = LOOP_LAG_MS_MAX + self._limits.tick_ms
        if lag_ms is not None and lag_ms <= lag_ms_max:
            return
        if not self._must_spare_host() or (lag_ms is not None and lag_ms > OVERLOAD_FACTOR * lag_ms_max):
            self.watch(peer, now_ms)

    def _release(self, peer: str) -> None:
        self._detector.unwatch(peer)
        self._unwatched.add(peer)
        self.is_changed = True
