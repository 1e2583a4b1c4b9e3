"""Quiet peers: those that a node watches only while it waits for them.

A peer is *quiet* if a Bus has started both nodes, and they share a host. There the kernel reports a death at once, and
the history makes a pause harmless, so heartbeats would only cost CPU time.

    work waits for the peer, and nothing has come from it for beat_ms ────────────┐
    another node asks about it, or it is stalled ─────────────────────────────────┼──> watched, as any other peer
    an inspection, every INSPECTION_MS, finds that its loop has not turned ───────┘

Work is data that it has not acknowledged, a call, or the messages of a queue that it has not finished.
A peer is released when it has been heard, is neither suspected nor stalled, and nothing has asked for it within
``silence_ms``. An inspection reads the time of the loop's last turn from the peer's name lock, so it wakes nobody.
The peers that ``Bus.watch_programs`` reports on are inspected every ``beat_ms``, or at each tick of a node that rests.

On an overloaded host every peer is late, and watching them all would keep it overloaded. So a node begins at most
``WATCHES_MAX`` watches for waiting work, and inspects the further peers instead. While its own ticks are late, it
begins only one, and a further peer's loop must be ``OVERLOAD_FACTOR`` times as late. That applies to the first peer too
while the system reports the overload: a node that mostly sleeps gets a core at once, so its own ticks are on time, and
yet a peer with hundreds of partners is starved.

Invariant: all of this only begins watches. The failure detector alone decides that a peer is down.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import takewhile

from zmqcluster.network.protocol.failure_detector.detector import FailureDetector
from zmqcluster.network.protocol.failure_detector.detector_events import DetectorLimits
from zmqcluster.network.protocol.failure_detector.local_health import SCORE_MAX
from zmqcluster.support.frozen import mutable

INSPECTION_MS = 20_000  # so a suspended peer is down within half a minute
LOOP_LAG_MS_MAX = 1_500  # a loop that rests still turns every second
WATCHES_MAX = 8
OVERLOAD_FACTOR = SCORE_MAX + 1  # as much as ``LocalHealth`` prolongs the timeouts at most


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

    Args:
        unwatched: the peers that are not watched; this object adds and removes its members.
        awaited: returns the peers for which work waits, each with a number that grows when it is heard.
        loop_lag_ms: returns the time since the loop of a peer last turned; None: it is unknown.
        reported: returns the peers whose suspension the program wants to hear of.
        is_host_overloaded: returns whether many threads of the host wait for each core.
    Attributes:
        members: the quiet peers, each with the time of its next inspection; the earliest first.
        is_changed: set when the watched peers may have changed, until ``on_change_handled``.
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

    def on_change_handled(self) -> None:
        self.is_changed = False
