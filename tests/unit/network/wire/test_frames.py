"""Gossip frames: their bytes, and malformed ones."""

import pytest

from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.network.wire.frames import DeltaFrame, HeartbeatFrame, decode_gossip, delta_frame, heartbeat_prefix

NAME = "b@10.0.0.2:7100"
TRAILER = (7).to_bytes(8, "big") + (30).to_bytes(4, "big")


def test_bytes_of_a_heartbeat() -> None:
    assert heartbeat_prefix("b@h", 258) + TRAILER == bytes.fromhex(
        "10 0000000000000102 03 624068 0000000000000007 0000001e"
    )


def test_bytes_of_a_published_message() -> None:
    assert delta_frame("b@h", 1, "é", b"\xc0") == bytes.fromhex("11 0000000000000001 03 624068 02 c3a9 c0")


def test_decoded_gossip_is_equal() -> None:
    assert decode_gossip(heartbeat_prefix(NAME, 2**64 - 1) + TRAILER) == HeartbeatFrame(NAME, 2**64 - 1, 7, 30)
    assert decode_gossip(delta_frame(NAME, 1, "topic", b"xyz")) == DeltaFrame(NAME, 1, "topic", b"xyz")
    assert decode_gossip(delta_frame(NAME, 1, "", b"")) == DeltaFrame(NAME, 1, "", b"")


def test_topic_beyond_255_bytes_raises() -> None:
    assert decode_gossip(delta_frame(NAME, 1, "x" * 255, b"")).name == NAME
    with pytest.raises(ConfigError, match="at most 255 bytes, not 256"):
        delta_frame(NAME, 1, "x" * 256, b"")


@pytest.mark.parametrize("frame", [heartbeat_prefix(NAME, 1) + TRAILER, delta_frame(NAME, 1, "topic", b"")])
def test_decode_of_truncated_gossip_raises(frame: bytes) -> None:
    for length in range(len(frame)):
        with pytest.raises(DecodeError) as raised:
            decode_gossip(frame[:length])
        assert raised.value.offset <= length


@pytest.mark.parametrize(
    ("frame", "problem"),
    [
        (heartbeat_prefix(NAME, 1) + TRAILER + b"!", "a heartbeat ends with 12 bytes"),
        (b"\x63" + heartbeat_prefix(NAME, 1)[1:] + TRAILER, "kind 99"),
        (b"\x10" + bytes(8) + b"\x01\xff" + TRAILER, "not UTF-8"),
        (b"", "truncated"),
    ],
)
def test_decode_of_malformed_gossip_raises(frame: bytes, problem: str) -> None:
    with pytest.raises(DecodeError, match=problem):
        decode_gossip(frame)
