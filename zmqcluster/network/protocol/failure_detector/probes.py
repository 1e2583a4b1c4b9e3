"""Probes of the failure detector: control frames on the connections between nodes.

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

from zmqcluster.support.frozen import frozen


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
