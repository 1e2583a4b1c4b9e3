"""UDP probes: their layout, and that only a node of the session can make them."""

import pytest

from zmqcluster.errors import DecodeError
from zmqcluster.network.wire.frames import Kind
from zmqcluster.network.wire.udp_probe import UdpProbe, decode_udp_probe, encode_udp_probe, is_authentic

EPOCH = 0x1122_3344_5566_7788
PING = UdpProbe(Kind.PING, 2**64 - 1, "orders@10.0.0.7:7101", 12_345)


def test_decoded_probe_is_equal_and_authentic() -> None:
    datagram = encode_udp_probe(PING, EPOCH)
    assert decode_udp_probe(datagram) == PING and is_authentic(datagram, EPOCH)


def test_probe_of_another_session_is_not_authentic() -> None:
    assert not is_authentic(encode_udp_probe(PING, EPOCH), EPOCH ^ 1)


def test_probe_with_a_changed_bit_is_not_authentic() -> None:
    datagram = encode_udp_probe(PING, EPOCH)
    for position in range(len(datagram)):
        changed = bytearray(datagram)
        changed[position] ^= 0x40
        assert not is_authentic(bytes(changed), EPOCH), position


@pytest.mark.parametrize("size", range(54))
def test_decode_of_a_truncated_probe_raises(size: int) -> None:
    datagram = encode_udp_probe(PING, EPOCH)
    assert len(datagram) > size
    with pytest.raises(DecodeError):
        decode_udp_probe(datagram[:size])


@pytest.mark.parametrize(
    "datagram",
    [
        encode_udp_probe(PING, EPOCH) + b"!",
        encode_udp_probe(PING._replace(kind=Kind.BEAT), EPOCH),
        encode_udp_probe(PING, EPOCH).replace(b"orders", b"\xff\xfe\xfd\xfc\xfb\xfa"),
    ],
)
def test_decode_of_a_malformed_probe_raises(datagram: bytes) -> None:
    with pytest.raises(DecodeError):
        decode_udp_probe(datagram)
