"""SWIM failure detector with Lifeguard timeouts.

    up ──lag of its loop above stalled_ms──> stalled ──lag small──> up
    stalled ──for hung_ms, counted in its heartbeats──> down: PeerHung
    up, stalled ──silent for suspect_ms──> suspect: PING it, and ask k helpers
    suspect ──any sign of life──> up: PeerRefuted
            ──silent for silence_ms, and no helper has heard it──> down: PeerSilent
            ──silent for unreachable_ms, whatever helpers hear──> down: the connection to it is gone
            ──only datagrams for unacked_ms──> down: they carry no messages

A sign of life is anything that came from the peer itself: a heartbeat, an answer, data. If a helper still hears the
peer, the timeout is longer, so that a bad connection can recover, but it is limited: every view is final within
2 × silence_ms of the last change. Between the two limits the answers of the helpers decide, see ``Suspicion``. A helper
that is stalled or suspected, or was paused itself, does not count.

A stall is measured in heartbeats of the peer: at each of them its process ran and its loop did not. If a process was
stopped for minutes, or its host slept, its first heartbeat reports a lag as long as that, and yet the peer is healthy.

Invariants: a session has at most one PeerSilent or PeerHung. PeerStalled and PeerResumed alternate, so do PeerSuspected
and PeerRefuted. Equal inputs give equal effects: peers are checked in the order of their sessions.
In a large cluster only the peers that ``watch_list`` selects can become suspect.
Source: SWIM and Lifeguard. Here a helper receives the heartbeats of the peer, so it need not ping it.
"""

from collections.abc import Callable, Iterable, Sequence
from math import log
from typing import Any

from zmqcluster.network.protocol.effects import Effect, Emit, Send
from zmqcluster.network.protocol.failure_detector.detector_events import (
    Ack,
    Alive,
    DetectorLimits,
    NodeState,
    PeerHung,
    PeerRefuted,
    PeerResumed,
    PeerSilent,
    PeerStalled,
    PeerSuspected,
    Ping,
    PingRequest,
    Suspect,
)

SCORE_MAX = 7  # of ``LocalHealth``. Source: AwarenessMaxMultiplier - 1 of memberlist


class PingRequests:
    """Indirect probes of SWIM: the ping requests of other nodes that this node has not answered yet.

        target ──> requester ──> the last heartbeat of the target that the requester knows of

    Invariant: a request is answered at most once; the requester repeats it if it needs another answer. Each requester
    has one request per target, so the number of requests is bounded by that of the peers.
    """

    def __init__(self) -> None:
        self.by_target: dict[str, dict[str, int]] = {}

    def add(self, target: str, requester: str, number: int) -> None:
        """Record that ``requester`` asks for a heartbeat of ``target`` after ``number``."""
        self.by_target.setdefault(target, {})[requester] = number

    def pop_answered(self, target: str, number: int) -> list[str]:
        """Remove the requests that the heartbeat ``number`` of ``target`` answers; return their requesters."""
        requests = self.by_target.get(target)
        if not requests:
            return []
        answered = [requester for requester, known in requests.items() if number > known]
        for requester in answered:
            del requests[requester]
        if not requests:
            del self.by_target[target]
        return answered

    def pop_all(self, target: str) -> list[tuple[str, int]]:
        """Remove all requests about ``target``; return each requester with the heartbeat that it knows of."""
        return list(self.by_target.pop(target, {}).items())

    def drop_requester(self, requester: str) -> None:
        """Remove all requests of ``requester``."""
        for target, requests in list(self.by_target.items()):
            requests.pop(requester, None)
            if not requests:
                del self.by_target[target]


class WatchedPeer:
    """What the failure detector knows about a peer with a session."""

    def __init__(self, incarnation: int, can_help: bool, now_ms: int) -> None:
        self.incarnation = incarnation
        self.can_help = can_help  # whether it may be asked about other peers
        self.seen_ms = now_ms  # the time of its last sign of life
        self.frame_ms = now_ms  # the same without datagrams, which carry no messages
        self.is_stalled = False
        self.is_watched = True  # whether its heartbeats are expected
        self.heartbeat = 0  # the number of its last heartbeat
        self.turned = 0  # the number of the first heartbeat after the last turn of its loop


class FailureDetector:
    """The failure detector of one node; a ``Core``.

    Args:
        limits: the time limits.
        sample: returns that many random elements of a sequence.
    """

    def __init__(self, limits: DetectorLimits, sample: Callable[[Sequence[str], int], list[str]]) -> None:
        self.health = LocalHealth(tick_ms=limits.tick_ms, beat_ms=limits.beat_ms, silence_ms=limits.silence_ms)
        self.peers: dict[str, WatchedPeer] = {}  # the peers with a session
        self.suspicions: dict[str, Suspicion] = {}  # the earliest first
        self._next_search_ms = 0  # no peer can become suspect before this time
        self._limits = limits
        self._sample = sample
        self._ping_requests = PingRequests()

    def state(self, peer: str) -> NodeState:
        """Return the state of ``peer``; it is down if it has no session."""
        watched = self.peers.get(peer)
        if watched is None:
            return "down"
        return "suspect" if peer in self.suspicions else "stalled" if watched.is_stalled else "up"

    def has_heartbeat(self, peer: str, now_ms: int) -> bool:
        """Whether the incarnation of ``peer`` that has the session was heard within two heartbeat intervals.

        One that is not watched here counts as heard: its watchers have not reported it.
        """
        watched = self.peers.get(peer)
        return watched is not None and (not watched.is_watched or now_ms - watched.frame_ms <= 2 * self._limits.beat_ms)

    # --- partial monitoring

    def watch(self, peer: str, now_ms: int) -> None:
        """Expect the heartbeats of ``peer`` again; its silence counts from now."""
        watched = self.peers[peer]
        watched.is_watched = True
        watched.seen_ms = watched.frame_ms = now_ms

    def unwatch(self, peer: str) -> None:
        """Expect no heartbeats of ``peer``, which is up."""
        self.peers[peer].is_watched = False

    def presume_silent(self, peer: str, since_ms: int) -> None:
        """Count the silence of ``peer`` from before its watch began."""
        watched = self.peers[peer]
        watched.seen_ms = min(watched.seen_ms, since_ms)
        self._next_search_ms = 0

    # --- sessions and signs of life

    def on_node_up(self, peer: str, now_ms: int, incarnation: int = 0, can_help: bool = True) -> list[Effect]:
        """Watch ``peer``. ``can_help``: it may be asked about other peers."""
        self.peers[peer] = WatchedPeer(incarnation, can_help, now_ms)
        return []

    def on_node_down(self, peer: str, now_ms: int) -> list[Effect]:
        """Stop watching ``peer``."""
        watched = self.peers.pop(peer, None)
        self.suspicions.pop(peer, None)
        self._ping_requests.drop_requester(peer)
        return self._answer_suspect(peer, watched.incarnation) if watched else []

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        """Handle a probe; ignore it if ``peer`` has no session."""
        watched = self.peers.get(peer)
        if watched is None:
            return []
        return HANDLERS[type(message)](self, peer, watched, message, now_ms)

    def on_data(self, peer: str, now_ms: int) -> list[Effect]:
        """Handle other data of ``peer``: a sign of life."""
        watched = self.peers.get(peer)
        return [] if watched is None else self._seen(peer, watched, now_ms)

    def on_udp_ack(self, peer: str, asked_ms: int, now_ms: int) -> list[Effect]:
        """Handle the ack of a UDP probe that was sent at ``asked_ms``: the peer was alive then.

        Without a frame for ``unacked_ms`` it no longer counts: datagrams carry no messages.
        """
        watched = self.peers.get(peer)
        if watched is None or not watched.seen_ms < asked_ms <= now_ms:
            return []
        if now_ms - watched.frame_ms > self._limits.unacked_ms:
            return []
        watched.seen_ms = asked_ms
        return self._refute(peer) if now_ms - asked_ms <= self._limits.suspect_ms else []

    def _seen(self, peer: str, watched: WatchedPeer, now_ms: int) -> list[Effect]:
        watched.seen_ms = watched.frame_ms = now_ms
        return self._refute(peer)

    def _refute(self, peer: str) -> list[Effect]:
        return [Emit(PeerRefuted(peer))] if self.suspicions.pop(peer, None) else []

    def on_heartbeat(self, peer: str, number: int, lag_ms: int, now_ms: int) -> list[Effect]:
        """Handle the ``number``-th heartbeat of ``peer``, whose loop turned ``lag_ms`` ago.

        Ignore it if ``peer`` has no session, or if a later one has arrived.
        """
        watched = self.peers.get(peer)
        if watched is None or number <= watched.heartbeat:
            return []
        watched.heartbeat = number
        watched.seen_ms = watched.frame_ms = now_ms
        is_stalled = lag_ms > self._limits.stalled_ms
        if not (is_stalled and watched.is_stalled):
            watched.turned = number
        elif self._is_hung(watched, lag_ms):
            return self._declare_hung(peer, watched, lag_ms)
        if is_stalled == watched.is_stalled and not self.suspicions and not self._ping_requests.by_target:
            return []  # fast path: nearly all that an idle node receives
        effects = self._refute(peer) + self._answer_alive(peer, watched)
        was_stalled, watched.is_stalled = watched.is_stalled, is_stalled
        if watched.is_stalled != was_stalled:
            effects.append(Emit(PeerStalled(peer, lag_ms) if watched.is_stalled else PeerResumed(peer)))
        return effects

    def _is_hung(self, watched: WatchedPeer, lag_ms: int) -> bool:
        """Whether the stall has lasted for longer than ``hung_ms``.

        The lag shows when the loop turned last, even if the heartbeat after that was lost.
        """
        beat_ms = self._limits.beat_ms
        watched.turned = max(watched.turned, watched.heartbeat - lag_ms // beat_ms)
        return (watched.heartbeat - watched.turned) * beat_ms > self._limits.hung_ms

    def _declare_hung(self, peer: str, watched: WatchedPeer, lag_ms: int) -> list[Effect]:
        effects = self._refute(peer) + self._answer_alive(peer, watched)
        del self.peers[peer]
        return [*effects, Emit(PeerHung(peer, lag_ms))]

    def _on_ping(self, peer: str, watched: WatchedPeer, ping: Ping, now_ms: int) -> list[Effect]:
        return [*self._seen(peer, watched, now_ms), Send(peer, Ack(ping.number))]

    def _on_ack(self, peer: str, watched: WatchedPeer, _: Ack, now_ms: int) -> list[Effect]:
        return self._seen(peer, watched, now_ms)

    # --- answers of helpers

    def _on_alive(self, helper: str, watched: WatchedPeer, alive: Alive, now_ms: int) -> list[Effect]:
        if suspicion := self._suspicion_of(alive.target, alive.incarnation):
            suspicion.on_alive(helper, alive.number, now_ms)
        return self._seen(helper, watched, now_ms)

    def _on_suspect(self, helper: str, watched: WatchedPeer, suspect: Suspect, now_ms: int) -> list[Effect]:
        if suspicion := self._suspicion_of(suspect.target, suspect.incarnation):
            suspicion.on_suspect(helper)
        return self._seen(helper, watched, now_ms)

    def _suspicion_of(self, target: str, incarnation: int) -> Suspicion | None:
        watched = self.peers.get(target)
        return self.suspicions.get(target) if watched and watched.incarnation == incarnation else None

    def _is_reliable(self, peer: str) -> bool:
        """Whether the answer of ``peer`` about others counts, and its silence too."""
        watched = self.peers.get(peer)
        return watched is not None and peer not in self.suspicions and not watched.is_stalled

    # --- this node as a helper

    def _on_ping_request(self, peer: str, watched: WatchedPeer, request: PingRequest, now_ms: int) -> list[Effect]:
        effects = self._seen(peer, watched, now_ms)
        target = self.peers.get(request.target)
        self._ping_requests.add(request.target, peer, request.number)
        if target is None or target.incarnation != request.incarnation or request.target in self.suspicions:
            return effects + self._answer_suspect(request.target, request.incarnation)
        return effects + self._answer_alive(request.target, target)

    def _answer_alive(self, target: str, watched: WatchedPeer) -> list[Effect]:
        """Answer Alive to the requests that the last heartbeat of ``target`` settles."""
        requesters = self._ping_requests.pop_answered(target, watched.heartbeat)
        return [Send(requester, Alive(target, watched.incarnation, watched.heartbeat)) for requester in requesters]

    def _answer_suspect(self, target: str, incarnation: int) -> list[Effect]:
        """Answer Suspect to all requests about ``target``, unless this node itself may be the cause of the silence."""
        requests = self._ping_requests.pop_all(target)
        if self.health.score:
            return []
        return [Send(requester, Suspect(target, incarnation, number)) for requester, number in requests]

    # --- time

    def on_tick(self, now_ms: int) -> list[Effect]:
        """Suspect peers that are silent, and declare down those that were silent for too long."""
        late_ms = self.health.on_tick(now_ms)
        if late_ms > self._limits.tick_ms:  # heartbeats may have arrived and not been read yet
            for watched in self.peers.values():
                watched.seen_ms = min(now_ms, watched.seen_ms + late_ms)
        if not self.suspicions and now_ms < self._next_search_ms:
            return []  # fast path
        return self._check_suspects(now_ms) + self._find_suspects(now_ms)

    def _check_suspects(self, now_ms: int) -> list[Effect]:
        """Declare down the suspects whose timeout has expired, and probe the others again."""
        effects: list[Effect] = []
        for peer, suspicion in list(self.suspicions.items()):
            watched = self.peers[peer]
            silent_ms = now_ms - watched.seen_ms
            if silent_ms > self._timeout_ms(suspicion, now_ms):
                effects += self._declare_silent(peer, suspicion, silent_ms, now_ms)
            elif now_ms >= suspicion.next_probe_ms:
                effects += self._probe(peer, watched, suspicion, now_ms)
        return effects

    def _find_suspects(self, now_ms: int) -> list[Effect]:
        """Suspect the peers that are silent for ``suspect_ms``. Skips ticks at which there can't be a new one."""
        if now_ms < self._next_search_ms:
            return []
        effects: list[Effect] = []
        timeout_ms = self._limits.suspect_ms * self.health.multiplier
        oldest_ms = now_ms
        for peer, watched in list(self.peers.items()):
            if not watched.is_watched or peer in self.suspicions:
                continue
            if now_ms - watched.seen_ms > timeout_ms:
                effects += self._suspect(peer, watched, now_ms - watched.seen_ms, now_ms)
            if watched.seen_ms < oldest_ms:
                oldest_ms = watched.seen_ms
        self._next_search_ms = oldest_ms + self._limits.suspect_ms
        return effects

    def _suspect(self, peer: str, watched: WatchedPeer, silent_ms: int, now_ms: int) -> list[Effect]:
        reliable = [
            other
            for other, known in self.peers.items()
            if other != peer and known.can_help and self._is_reliable(other)
        ]
        helpers = self._sample(reliable, min(self._limits.helpers_max, len(reliable)))
        suspicion = Suspicion(helpers, watched.heartbeat, fresh_ms=self._limits.suspect_ms)
        self.suspicions[peer] = suspicion
        event = Emit(PeerSuspected(peer, silent_ms, tuple(helpers)))
        return [event, *self._answer_suspect(peer, watched.incarnation), *self._probe(peer, watched, suspicion, now_ms)]

    def _probe(self, peer: str, watched: WatchedPeer, suspicion: Suspicion, now_ms: int) -> list[Effect]:
        suspicion.next_probe_ms = now_ms + self._limits.beat_ms - self._limits.tick_ms // 4  # ticks jitter
        request = PingRequest(peer, watched.incarnation, suspicion.number)
        return [Send(peer, Ping(now_ms)), *(Send(helper, request) for helper in suspicion.helpers)]

    def _timeout_ms(self, suspicion: Suspicion, now_ms: int) -> int:
        """Return for how long the suspected peer may be silent in total."""
        limits = self._limits
        suspicion_ms = suspicion.timeout_ms(
            now_ms,
            self._is_reliable,
            min_ms=limits.silence_ms - limits.suspect_ms,
            max_ms=limits.unreachable_ms - limits.suspect_ms,
        )
        return (limits.suspect_ms + suspicion_ms) * self.health.multiplier

    def _declare_silent(self, peer: str, suspicion: Suspicion, silent_ms: int, now_ms: int) -> list[Effect]:
        del self.peers[peer], self.suspicions[peer]
        return [Emit(PeerSilent(peer, silent_ms, suspicion.helpers, suspicion.heard_by(now_ms)))]

    def deadline_ms(self) -> int | None:
        """Return the time of the next tick. None may be skipped: a late tick shows that this node was paused."""
        return None if self.health.ticked_ms is None else self.health.ticked_ms + self._limits.tick_ms


HANDLERS: dict[type, Callable[[FailureDetector, str, WatchedPeer, Any, int], list[Effect]]] = {
    Ping: FailureDetector._on_ping,
    Ack: FailureDetector._on_ack,
    PingRequest: FailureDetector._on_ping_request,
    Alive: FailureDetector._on_alive,
    Suspect: FailureDetector._on_suspect,
}


# --- the timeouts of Lifeguard


class LocalHealth:
    """Local health of Lifeguard: a node that was paused itself suspects others later.

        a tick late by more than a heartbeat interval:   score + 1 for each silence_ms that it was late, at least 1
        a heartbeat interval without such a tick:        score - 1
        score 0: healthy       score 7: eight times the timeouts

    A process that was paused by the system (a stop, swapping, a busy machine) has missed messages of the others, and
    would mistake that for their silence.
    Source: Lifeguard, where failed probes count too. Here only pauses count: heartbeats that the network lost must not
    make every node slower.

    Args:
        tick_ms: the interval at which ``on_tick`` should be called.
        beat_ms: a tick that is late by more than this is a pause. After this long without one, the score falls by one.
        silence_ms: the score rises by one for each ``silence_ms`` of a pause.
    """

    def __init__(self, *, tick_ms: int, beat_ms: int, silence_ms: int) -> None:
        self.score = 0
        self.ticked_ms: int | None = None
        self._resumed_ms: int | None = None  # when the last long pause ended
        self._changed_ms = 0
        self._rest_ms = 0  # the next tick is postponed by this much
        self._tick_ms, self._beat_ms, self._silence_ms = tick_ms, beat_ms, silence_ms

    @property
    def multiplier(self) -> int:
        """The factor for all timeouts."""
        return self.score + 1

    def was_paused(self, now_ms: int) -> bool:
        """Return whether a pause of more than half of ``silence_ms`` is ending, or has ended less than that ago."""
        is_ending = self._is_long(self._late_ms(now_ms))
        return is_ending or (self._resumed_ms is not None and now_ms - self._resumed_ms < self._silence_ms // 2)

    def _late_ms(self, now_ms: int) -> int:
        return 0 if self.ticked_ms is None else now_ms - self.ticked_ms - self._tick_ms - self._rest_ms

    def _is_long(self, late_ms: int) -> bool:
        """A pause may have begun at any time during a rest, so after one a shorter delay of the tick is enough."""
        return late_ms > self._silence_ms // (4 if self._rest_ms else 2)

    def rest(self, rest_ms: int) -> None:
        """Record that the next tick is postponed by ``rest_ms``. It may also come earlier."""
        self._rest_ms = rest_ms

    def on_tick(self, now_ms: int) -> int:
        """Record a tick; return by how much it was late."""
        late_ms = self._late_ms(now_ms)
        self.ticked_ms = now_ms
        if late_ms > self._beat_ms:
            self.score = min(SCORE_MAX, self.score + max(1, late_ms // self._silence_ms))
            self._changed_ms = now_ms
            if self._is_long(late_ms):
                self._resumed_ms = now_ms
        elif self.score and now_ms - self._changed_ms >= self._beat_ms:
            self.score -= 1
            self._changed_ms = now_ms
        self._rest_ms = 0
        return late_ms if late_ms > 0 else 0


def suspicion_timeout_ms(confirmations: int, needed: int, *, min_ms: int, max_ms: int) -> int:
    """Return how long a suspicion lasts after ``confirmations`` of the ``needed``. This node's own does not count.

    The more helpers confirm a suspicion, the shorter it lasts:

        timeout = max - (max - min) × log(c + 1) / log(k + 1)         c of k helpers have confirmed
          c = 0     max ────────────────────────────┐
          c = 1          ───────────────────┐       │                 the first confirmation shortens it most
          c = k     min ───────────┐        │       │
        suspected ─────────────────┴────────┴───────┴──> down

    Invariant: the timeout lies between min and max. Without a helper (k = 0) it is min.
    Source: Lifeguard (arXiv 1707.00788), memberlist suspicion.go.
    """
    if needed <= 0 or confirmations >= needed:
        return min_ms
    share = log(confirmations + 1) / log(needed + 1)
    return max(min_ms, round(max_ms - (max_ms - min_ms) * share))


class Suspicion:
    """The suspicion of one peer, and the last answer of each helper.

        helper ──> when it reported a heartbeat that was new to us | None: it suspects the peer too | absent: no answer

    Args:
        helpers: the nodes that are asked.
        number: the last heartbeat of the peer that this node received.
        fresh_ms: how long a report that the peer is alive stays valid.
    """

    def __init__(self, helpers: Iterable[str], number: int, fresh_ms: int) -> None:
        self.helpers = tuple(helpers)
        self.number = number  # the last heartbeat that any node is known to have received
        self.next_probe_ms = 0
        self._fresh_ms = fresh_ms
        self._alive_ms: dict[str, int | None] = {}

    def on_alive(self, helper: str, number: int, now_ms: int) -> None:
        """Record that ``helper`` received the heartbeat ``number``. A stale one has no effect."""
        if helper in self.helpers and number > self.number:
            self.number = number
            self._alive_ms[helper] = now_ms

    def on_suspect(self, helper: str) -> None:
        """Record that ``helper`` suspects the peer too."""
        if helper in self.helpers:
            self._alive_ms[helper] = None

    def heard_by(self, now_ms: int) -> tuple[str, ...]:
        """Return the helpers that heard the peer within ``fresh_ms``."""
        return tuple(
            helper for helper, at_ms in self._alive_ms.items() if at_ms is not None and now_ms - at_ms <= self._fresh_ms
        )

    def timeout_ms(self, now_ms: int, is_reliable: Callable[[str], bool], *, min_ms: int, max_ms: int) -> int:
        """Return how long this suspicion lasts, given the answers so far.

        Args:
            is_reliable: whether a helper counts; one that is suspected or stalled itself does not.
        """
        if self.heard_by(now_ms):
            return max_ms
        reliable = [helper for helper in self.helpers if is_reliable(helper)]
        confirmations = sum(self._alive_ms.get(helper, 0) is None for helper in reliable)
        return suspicion_timeout_ms(confirmations, len(reliable), min_ms=min_ms, max_ms=max_ms)
