"""RELAY frames: their encoding, and the queue of those that a full connection has not taken."""

from collections import deque
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.errors import DecodeError
from zmqcluster.network.transport.interface import Dial
from zmqcluster.network.wire.frames import Kind
from zmqcluster.runtime.connections.relay.protocol import DOWN, UP, Packet

RELAY = bytes((Kind.RELAY,))
QUEUED_BYTES_MAX = 16 * 1024 * 1024  # for one peer. Further packets are dropped, and their tunnels repeat them


def encode_packet(packet: Packet) -> bytes:
    return RELAY + encode(list(packet))


def decode_packet(frame: bytes) -> Packet:
    """Raises DecodeError."""
    fields: Any = decode(frame[1:])
    if type(fields) is not list or tuple(map(type, fields[:4])) != (int, str, int, int) or len(fields) < 5:
        raise DecodeError(1, "a relayed packet is malformed")
    packet = Packet(*fields[:5])
    if not (_is_description(packet.body) if packet.kind == UP else type(packet.body) is bytes):
        raise DecodeError(1, "the body of a relayed packet is malformed")
    return packet


def _is_description(body: Any) -> bool:
    is_pair = type(body) is list and list(map(type, body[:2])) == [list, list]
    return is_pair and all(type(each) is str for each in (*body[0], *body[1]))


class RelayOutbox:
    """The packets for one session. They stay in order."""

    def __init__(self, dial: Dial) -> None:
        self._sender = dial.frame_sender
        self._frames: deque[bytes] = deque()
        self._size_bytes = 0

    def send(self, packet: Packet) -> None:
        if self._size_bytes < QUEUED_BYTES_MAX or packet.kind in (UP, DOWN):
            self._frames.append(encode_packet(packet))
            self._size_bytes += len(self._frames[-1])
            self.flush()

    def flush(self) -> None:
        while self._frames and self._sender.push_bytes(self._frames[0]):
            self._size_bytes -= len(self._frames.popleft())
