"""The packets of tunnels, and their retransmission."""

from collections import deque
from typing import Any, NamedTuple

# The kinds of packets.
DATA = 1  # the frame ``number`` of a tunnel, from 0: one of its session, or gossip
ACK = 2  # all frames before ``number`` have arrived
PROBE = 3  # all frames before ``number`` were sent
MISSING = 4  # the answer to PROBE, if the frame ``number`` has not arrived
REPLY = 5  # a frame against the direction of the tunnel; it may be lost
UP = 6  # from the node itself: it has a session with the incarnation ``number``. The body is [capabilities, endpoints]
DOWN = 7  # from the node itself: its session with the peer has ended
DIED = 8  # from the node itself: the incarnation ``number`` has not returned, see lost_peers.py

WINDOW_BYTES = 1024 * 1024  # that a tunnel may have sent without an ACK
FRAME_BYTES = 1024  # counted for each frame, which bounds their number


class Packet(NamedTuple):
    """The content of a RELAY frame. ``peer`` is its receiver on the way to the node, and its sender from there on."""

    kind: int
    peer: str
    tunnel: int = 0
    number: int = 0
    body: Any = b""


class SendWindow:
    """The sending end of a tunnel: go-back-N. The receiver takes only the frame that it expects.

    A timeout sends a probe, and only its answer causes a retransmission. So a blocked receiver gets no copies.
    """

    def __init__(self) -> None:
        self.acked_count = 0
        self.unacked: deque[bytes] = deque()
        self._size_bytes = 0

    @property
    def sent_count(self) -> int:
        return self.acked_count + len(self.unacked)

    @property
    def has_room(self) -> bool:
        return self._size_bytes < WINDOW_BYTES

    def add(self, frame: bytes) -> int:
        """Keep a frame, and return its number."""
        self.unacked.append(frame)
        self._size_bytes += FRAME_BYTES + len(frame)
        return self.sent_count - 1

    def on_ack(self, count: int) -> None:
        while self.acked_count < count and self.unacked:
            self._size_bytes -= FRAME_BYTES + len(self.unacked.popleft())
            self.acked_count += 1
