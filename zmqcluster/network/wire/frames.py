"""Kinds of frames, and the layout of gossip frames. All numbers are big endian.

    DATA      1   u8 kind | u64 epoch | ... envelopes                              decoded by the core
    control 2-15  u8 kind | msgpack map                                            see control_messages.py
    BEAT     16   u8 kind | u64 incarnation | u8 n | name | u64 number | u32 lag_ms
    DELTA    17   u8 kind | u64 incarnation | u8 n | name | u8 n | topic | message
    LOST     18   u8 kind | u64 incarnation | u8 n | name | u64 epoch | target
    BEAT_ACK 19   u8 kind | 16 bytes, a hash of the lease | u64 number            only to subscribers of that lease

DATA and control frames are sent on connections. The others are gossip: published to all subscribers, and possibly lost.
Rule: a frame is parsed completely and once. If it is malformed, ``DecodeError`` has the offset.
"""

import struct
from enum import IntEnum
from hashlib import blake2b
from typing import NamedTuple

from zmqcluster.core import encode
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.ids import Pid
from zmqcluster.native.lease_table import ACK_PREFIX_BYTES
from zmqcluster.support.constants import NODE_NAME_BYTES_MAX


class Kind(IntEnum):
    """The first byte of a frame."""

    DATA = 1
    HELLO = 2
    WELCOME = 3
    REFUSED = 4
    READY = 5
    GOODBYE = 6
    GOODBYE_ACK = 7
    NEIGHBOURS = 8
    PING = 9
    ACK = 10
    PING_REQUEST = 11
    ALIVE = 12
    SUSPECT = 13
    LOST = 14
    WATCH = 15
    BEAT = 16
    DELTA = 17
    LOST_GOSSIP = 18
    BEAT_ACK = 19
    RELAY = 20  # on connections


HEADER = struct.Struct(">BQB")  # kind, incarnation, length of the name
HEARTBEAT_TRAILER = struct.Struct(">QI")  # number, lag_ms
LOST_TRAILER = struct.Struct(">Q")  # epoch
ACK_TRAILER = struct.Struct(">Q")  # number
TOPIC_BYTES_MAX = 255

assert NODE_NAME_BYTES_MAX < 2**8  # one byte of length in HEADER


class HeartbeatFrame(NamedTuple):
    """A heartbeat of one incarnation of a node."""

    name: str
    incarnation: int
    number: int
    lag_ms: int


class DeltaFrame(NamedTuple):
    """A message published to a topic, still encoded."""

    name: str
    incarnation: int
    topic: str
    message: bytes


class LostFrame(NamedTuple):
    """``name`` has ended its session ``epoch`` with ``target``, because it did not respond."""

    name: str
    incarnation: int
    epoch: int
    target: str


def heartbeat_prefix(name: str, incarnation: int) -> bytes:
    """Return a BEAT frame without its trailer, which the heartbeat thread appends."""
    return _header(Kind.BEAT, name, incarnation)


def heartbeat_ack_prefix(scope: str, voter: str, owner: Pid, start_ms: int | None) -> bytes:
    """Return the prefix of the acks with which ``voter`` renews the lease that ``owner`` began at ``start_ms``."""
    lease = encode((scope, voter, owner, start_ms))
    return bytes((Kind.BEAT_ACK,)) + blake2b(lease, digest_size=ACK_PREFIX_BYTES - 1).digest()


def heartbeat_ack(prefix: bytes, number: int) -> bytes:
    """Return a BEAT_ACK frame for the heartbeat ``number``."""
    return prefix + ACK_TRAILER.pack(number)


def delta_frame(name: str, incarnation: int, topic: str, message: bytes) -> bytes:
    """Return a DELTA frame.

    Raises:
        ConfigError: ``topic`` is longer than 255 bytes.
    """
    encoded = topic.encode()
    if len(encoded) > TOPIC_BYTES_MAX:
        raise ConfigError(f"a topic has at most {TOPIC_BYTES_MAX} bytes, not {len(encoded)}: {topic[:40]!r}...")
    return b"".join((_header(Kind.DELTA, name, incarnation), bytes((len(encoded),)), encoded, message))


def lost_frame(name: str, incarnation: int, target: str, epoch: int) -> bytes:
    """Return a LOST frame."""
    return b"".join((_header(Kind.LOST_GOSSIP, name, incarnation), LOST_TRAILER.pack(epoch), target.encode()))


def _header(kind: Kind, name: str, incarnation: int) -> bytes:
    encoded = name.encode()
    return HEADER.pack(kind, incarnation, len(encoded)) + encoded


def decode_gossip(frame: bytes) -> HeartbeatFrame | DeltaFrame | LostFrame:
    """Return the content of a gossip frame.

    Raises:
        DecodeError: it is truncated, too long or of another kind.
    """
    if len(frame) < HEADER.size:
        raise DecodeError(len(frame), "truncated before the name")
    kind, incarnation, name_bytes = HEADER.unpack_from(frame)
    name, end = _text(frame, HEADER.size, name_bytes)
    if kind == Kind.BEAT:
        if len(frame) != end + HEARTBEAT_TRAILER.size:
            raise DecodeError(end, f"a heartbeat ends with {HEARTBEAT_TRAILER.size} bytes, not {len(frame) - end}")
        return HeartbeatFrame(name, incarnation, *HEARTBEAT_TRAILER.unpack_from(frame, end))
    if kind == Kind.DELTA:
        if len(frame) <= end:
            raise DecodeError(end, "truncated before the topic")
        topic, start = _text(frame, end + 1, frame[end])
        return DeltaFrame(name, incarnation, topic, frame[start:])
    if kind == Kind.LOST_GOSSIP:
        start = end + LOST_TRAILER.size
        if not 0 < len(frame) - start <= NODE_NAME_BYTES_MAX:
            raise DecodeError(end, "an epoch and a node name must follow")
        (epoch,) = LOST_TRAILER.unpack_from(frame, end)
        return LostFrame(name, incarnation, epoch, _text(frame, start, len(frame) - start)[0])
    raise DecodeError(0, f"kind {kind} is not a gossip frame")


def _text(frame: bytes, start: int, size: int) -> tuple[str, int]:
    end = start + size
    if end > len(frame):
        raise DecodeError(len(frame), "truncated inside a name")
    try:
        return frame[start:end].decode(), end
    except UnicodeDecodeError as error:
        raise DecodeError(start + error.start, "the name is not UTF-8") from None
