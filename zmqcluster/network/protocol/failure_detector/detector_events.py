"""Limits and events of the failure detector.

heartbeats ─> FailureDetector ──> PeerStalled, PeerResumed      the peer's event loop
                     ├──────────> PeerSuspected, PeerRefuted    suspicion
                     └──────────> PeerSilent, PeerHung          down: its session must end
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
