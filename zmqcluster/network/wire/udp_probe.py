"""UDP probes: a PING to a suspected peer, and its ACK.

    u8 kind: PING 9, ACK 10 | u64 incarnation | u8 n | name | u64 number | 16 bytes MAC

The MAC is BLAKE2b of everything before it, with the epoch of the session as key. Only the two nodes of the session know
the epoch, so nobody else can answer. An ACK has the number of the PING. A number is used once, so a recorded ACK cannot
be replayed. Source: RFC 7693, keyed hashing.
"""

import struct
from hashlib import blake2b
from hmac import compare_digest
from typing import NamedTuple

from zmqcluster.errors import DecodeError
from zmqcluster.network.wire.frames import Kind

HEADER = struct.Struct(">BQB")  # kind, incarnation, length of the name
NUMBER = struct.Struct(">Q")
KEY = struct.Struct(">Q")
MAC_BYTES = 16


class UdpProbe(NamedTuple):
    """A PING or ACK. Its sender is not verified: see ``is_authentic``."""

    kind: Kind
    incarnation: int
    name: str
    number: int


def encode_udp_probe(probe: UdpProbe, epoch: int) -> bytes:
    """Return the datagram."""
    name = probe.name.encode()
    content = HEADER.pack(probe.kind, probe.incarnation, len(name)) + name + NUMBER.pack(probe.number)
    return content + _mac(content, epoch)


def decode_udp_probe(datagram: bytes) -> UdpProbe:
    """Return the probe in ``datagram``.

    Raises:
        DecodeError: it is malformed.
    """
    if len(datagram) < HEADER.size:
        raise DecodeError(len(datagram), "truncated before the name")
    kind, incarnation, name_bytes = HEADER.unpack_from(datagram)
    end = HEADER.size + name_bytes
    if kind not in (Kind.PING, Kind.ACK) or len(datagram) != end + NUMBER.size + MAC_BYTES:
        raise DecodeError(0, "not a PING or ACK, or of a wrong length")
    try:
        name = datagram[HEADER.size : end].decode()
    except UnicodeDecodeError:
        raise DecodeError(HEADER.size, "the name is not UTF-8") from None
    (number,) = NUMBER.unpack_from(datagram, end)
    return UdpProbe(Kind(kind), incarnation, name, number)


def is_authentic(datagram: bytes, epoch: int) -> bool:
    """Whether the sender of the datagram knows the epoch."""
    return compare_digest(datagram[-MAC_BYTES:], _mac(datagram[:-MAC_BYTES], epoch))


def _mac(content: bytes, epoch: int) -> bytes:
    return blake2b(content, digest_size=MAC_BYTES, key=KEY.pack(epoch)).digest()
