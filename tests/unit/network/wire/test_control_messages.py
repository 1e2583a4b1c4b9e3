"""Control frames: fields, limits and malformed ones."""

from typing import Any

import pytest

from zmqcluster.errors import DecodeError, FrameTooLarge
from zmqcluster.network.protocol.session.handshake import (
    Control,
    Goodbye,
    GoodbyeAck,
    Hello,
    Neighbour,
    Neighbours,
    NodeDescription,
    Ready,
    Refused,
    Welcome,
)
from zmqcluster.network.wire.control_messages import decode_control, encode_control
from zmqcluster.network.wire.frames import Kind
from zmqcluster.network.wire.msgpack_codec import pack, unpack
from zmqcluster.support.constants import CONTROL_BYTES_MAX

NAME = "b@10.0.0.2:7100"
NODE = NodeDescription(
    NAME, 2**64 - 1, "c", (1, 3), ("x",), ("ipc:///run/b.ipc", "tcp://10.0.0.2:7100"), ("tcp://x:1",)
)

MESSAGES: list[Control] = [
    Hello(NODE, "a@10.0.0.1", 2**64 - 1, 1),
    Welcome(NODE, "a@10.0.0.1", 0, 2**63, 5),
    Refused(5, "cluster", "this is cluster 'x'"),
    Ready(NAME, 9),
    Goodbye(9),
    GoodbyeAck(9),
    Neighbours(9, (Neighbour(NAME, 2**64 - 1, NODE.endpoints), Neighbour("c@10.0.0.3", 1, ()))),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_decoded_message_is_equal(message: Control) -> None:
    frame = encode_control(message)
    assert decode_control(frame) == message
    assert Kind(frame[0]).name.replace("_", "").lower() == type(message).__name__.lower()


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_decode_names_a_missing_field(message: Control) -> None:
    frame = encode_control(message)
    fields = unpack(frame[1:])
    for field in fields:
        rest = {key: value for key, value in fields.items() if key != field}
        with pytest.raises(DecodeError, match=f"field '{field}' is missing"):
            decode_control(frame[:1] + pack(rest))


def test_decode_ignores_an_unknown_field() -> None:
    frame = encode_control(MESSAGES[0])
    assert decode_control(frame[:1] + pack(unpack(frame[1:]) | {"zeal": 11})) == MESSAGES[0]


def test_decode_accepts_a_thousand_capabilities() -> None:
    frame = encode_control(MESSAGES[0])
    capabilities = tuple(f"c{number}" for number in range(1_000))
    hello = decode_control(frame[:1] + pack(unpack(frame[1:]) | {"capabilities": capabilities}))
    assert hello.node.capabilities == capabilities


WRONG: list[tuple[str, Any]] = [
    ("name", "no name"),
    ("name", "x@" + "h" * 254),
    ("name", 5),
    ("incarnation", -1),
    ("incarnation", 2**64 - 1.0),
    ("epoch", True),
    ("cluster", "x" * 1_001),
    ("cluster", None),
    ("versions", [1]),
    ("versions", [3, 1]),
    ("versions", ["1", "2"]),
    ("links", "tcp://x"),
    ("links", [1]),
    ("links", ["x"] * 33),
    ("capabilities", ["x"] * 1_001),
    ("to", b"bytes"),
]


@pytest.mark.parametrize(("field", "value"), WRONG)
def test_decode_names_a_malformed_field(field: str, value: object) -> None:
    frame = encode_control(MESSAGES[0])
    with pytest.raises(DecodeError, match=f"field '{field}' is "):
        decode_control(frame[:1] + pack(unpack(frame[1:]) | {field: value}))


@pytest.mark.parametrize(
    "nodes",
    ["x", [["c@10.0.0.3", 1]], [["c@10.0.0.3", -1, []]], [["no name", 1, []]], [["c@10.0.0.3", 1, [5]]], [[]] * 1_001],
)
def test_decode_of_malformed_neighbours_raises(nodes: object) -> None:
    with pytest.raises(DecodeError, match="field 'nodes' is"):
        decode_control(bytes([Kind.NEIGHBOURS]) + pack({"epoch": 1, "nodes": nodes}))


@pytest.mark.parametrize(
    "frame",
    [b"", b"\x01", b"\x63\x80", b"\x02", b"\x02\x90", b"\x02\x80\x80", b"\x02" + b"\x80" * CONTROL_BYTES_MAX],
)
def test_decode_of_a_malformed_frame_raises(frame: bytes) -> None:
    with pytest.raises(DecodeError):
        decode_control(frame)


def test_decode_of_a_truncated_frame_raises() -> None:
    frame = encode_control(MESSAGES[1])
    for length in range(len(frame)):
        with pytest.raises(DecodeError):
            decode_control(frame[:length])


def test_encode_beyond_the_limit_raises() -> None:
    def hello(links: int) -> Hello:
        return Hello(NodeDescription(NAME, 1, "c", endpoints=("tcp://" + "x" * 900,) * links), "a@h", 1, 1)

    assert len(encode_control(hello(17))) <= CONTROL_BYTES_MAX
    with pytest.raises(FrameTooLarge):
        encode_control(hello(19))
