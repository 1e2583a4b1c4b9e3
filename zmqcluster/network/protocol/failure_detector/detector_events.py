"""The vocabulary of the failure detector: its limits, its events, and the probes that nodes exchange.

    heartbeats ─> FailureDetector ──> PeerStalled, PeerResumed      the peer's event loop
                         ├──────────> PeerSuspected, PeerRefuted    suspicion
                         └──────────> PeerSilent, PeerHung          down: its session must end

Probes are control frames on the connections between nodes:

    A hears nothing from C for a while         A ── PING ──────────────────> C
                                                 <───────────────── ACK ──        C is up
    A asks healthy helpers                     A ── PING_REQUEST(C, 57) ──> B     have you heard C after heartbeat 57?
                                                 <─ ALIVE(C, 58) ──────────       yes: only A can't hear it
                                                 <─ SUSPECT(C, 57) ────────       no
    A has ended its session with C             A ── LOST(A, C, epoch) ──> B ──> C
    A, a watcher of C in a large cluster       A ── WATCH(C) ──> all others        see ``watch_list``

Invariant: an answer names an incarnation and a heartbeat, so a stale answer has no effect.
Source: ping, ping-req and ack of SWIM. The helper need not ping C, because it receives the heartbeats of C.
"""

from typing import Literal

from zmqcluster.support.frozen import frozen

NodeState = Literal["up", "stalled", "suspect", "down"]


@frozen
class DetectorLimits:
    """The time limits of the detector. ``Timing`` explains them and derives them from each other."""

    beat_ms: int
    tick_ms: int
    stalled_ms: int
    hung_ms: int
    suspect_ms: int
    silence_ms: int
    unreachable_ms: int
    unacked_ms: int
    helpers_max: int
    all_to_all_max: int


@frozen
class PeerStalled:
    """The peer sends heartbeats, but its event loop has been blocked for ``lag_ms``."""

    peer: str
    lag_ms: int


@frozen
class PeerResumed:
    """The event loop of a stalled peer has resumed."""

    peer: str


@frozen
class PeerSuspected:
    """Nothing came from the peer for ``silent_ms``. ``helpers`` are asked whether they hear it."""

    peer: str
    silent_ms: int
    helpers: tuple[str, ...]


@frozen
class PeerRefuted:
    """A sign of life came from a suspected peer."""

    peer: str


@frozen
class PeerSilent:
    """The peer is down: nothing came from it for ``silent_ms``. ``heard_by`` are the ``helpers`` that still hear it."""

    peer: str
    silent_ms: int
    helpers: tuple[str, ...] = ()
    heard_by: tuple[str, ...] = ()


@frozen
class PeerHung:
    """The peer is down: it sends heartbeats, but its event loop has been blocked for ``lag_ms``."""

    peer: str
    lag_ms: int


# --- probes


@frozen
class Ping:
    """Question to a suspected peer, which answers ``Ack``."""

    number: int


@frozen
class Ack:
    """Answer to the ``Ping`` with the same number."""

    number: int


@frozen
class PingRequest:
    """Question to a helper. It answers when it hears ``target`` after heartbeat ``number``, or suspects it too."""

    target: str
    incarnation: int
    number: int


@frozen
class Alive:
    """Answer of a helper that has received heartbeat ``number`` of ``target``."""

    target: str
    incarnation: int
    number: int


@frozen
class Suspect:
    """Answer of a helper that has received nothing from ``target`` after heartbeat ``number`` either."""

    target: str
    incarnation: int
    number: int


@frozen
class Lost:
    """The node ``by`` has ended its session ``epoch`` with ``target``. A helper forwards this to ``target``."""

    by: str
    target: str
    epoch: int


@frozen
class Watch:
    """Request that the node ``to`` watches ``target``, which is silent or else stalled. Needs the capability WATCH."""

    to: str
    target: str
    incarnation: int
    is_silent: bool


Probe = Ping | Ack | PingRequest | Alive | Suspect | Lost | Watch
