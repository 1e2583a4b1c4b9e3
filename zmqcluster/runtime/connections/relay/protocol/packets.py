"""The packet in a RELAY frame. ``peer`` is its receiver on the way to the node, and its sender from there on."""

from typing import Any, NamedTuple

__all__ = ["ACK", "DATA", "DIED", "DOWN", "MISSING", "PROBE", "REPLY", "UP", "Packet"]

DATA = 1  # the frame ``number`` of a tunnel, from 0: one of its session, or gossip
ACK = 2  # all before ``number`` have arrived
PROBE = 3  # all before ``number`` were sent
MISSING = 4  # the answer to that, if the frame ``number`` has not arrived
REPLY = 5  # a frame against the direction of the tunnel; it may be lost
UP = 6  # from the node itself: it has a session with the incarnation ``number``. The body is [capabilities, endpoints]
DOWN = 7  # and that has ended
DIED = 8  # and the incarnation ``number`` has not returned, see lost_peers.py


class Packet(NamedTuple):
    kind: int
    peer: str
    tunnel: int = 0
    number: int = 0
    body: Any = b""
