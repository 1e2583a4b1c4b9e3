"""The wire format is frozen: what is in wire_v1.txt is what nodes of version 1 write, and what every later one reads.

When this fails, the change would part the nodes of one cluster that are not upgraded at the same moment. What is new
may be added (``python -m tests.support.native.wire_samples`` regenerates the files), for peers that said they know it;
what is there stays. See docs/internals/wire-format.md.
"""

import re
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.native.broadcast_ends import RecordingRoutes, RecordingSource
from tests.support.native.scheduler_network import Recorder, SchedulerNetwork
from tests.support.native.wire_samples import (
    CONTROL,
    EPOCH,
    UDP_PROBES,
    VALUES,
    A,
    SharingSample,
    from_lines,
    message_lines,
    name_of,
    samples,
)
from zmqcluster.core import decode
from zmqcluster.errors import DecodeError
from zmqcluster.native import extension_types
from zmqcluster.network.wire.control_messages import decode_control
from zmqcluster.network.wire.frames import Kind, decode_gossip
from zmqcluster.network.wire.udp_probe import decode_udp_probe, is_authentic
from zmqcluster.runtime.connections.relay import protocol

ROOT = Path(__file__).parents[2]
NEW_ON_THE_WIRE = "new on the wire: python -m tests.support.native.wire_samples"
FROZEN = from_lines((Path(__file__).parent / "wire_v1.txt").read_text("ascii"))
PAGE = (ROOT / "docs/internals/wire-format.md").read_text("utf-8")
PACKET_KINDS = {name: value for name, value in vars(protocol).items() if name.isupper() and "BYTES" not in name}
HEAD = struct.Struct(">BQQQQ")


@pytest.mark.always
def test_every_sample_has_the_bytes_it_always_had() -> None:
    made = samples()
    assert [name for name in made if name not in FROZEN] == [], NEW_ON_THE_WIRE
    changed = [name for name in FROZEN if made.get(name) != FROZEN[name]]
    assert changed == []


@pytest.mark.always
def test_every_message_of_the_framework_has_the_tag_and_the_fields_it_always_had() -> None:
    frozen = (Path(__file__).parent / "wire_v1_messages.txt").read_text("ascii").splitlines()
    made = message_lines()
    assert [line for line in frozen if line not in made] == []
    assert [line for line in made if line not in frozen] == [], NEW_ON_THE_WIRE


def test_every_kind_of_frame_envelope_and_value_has_a_sample() -> None:
    frames = {kind.name for kind in Kind} - {"DATA", "LOST_GOSSIP", "BEAT", "BEAT_ACK", "DELTA", "RELAY"}
    assert {name.removeprefix("control ") for name in FROZEN if name.startswith("control ")} == frames
    assert {name.removeprefix("relay ") for name in FROZEN if name.startswith("relay ")} == set(PACKET_KINDS)
    sampled = " ".join(name for name in FROZEN if name.startswith("envelope "))
    assert [kind for kind in envelope_kinds() if not re.search(rf"\b{kind}\b", sampled)] == []
    extensions = {content[index + 2] for content in FROZEN.values() for index in find(content, b"\xc7")}
    numbers = {number for name, number in vars(extension_types).items() if name.startswith("EXT_")}
    assert numbers <= extensions


def find(content: bytes, tag: bytes) -> list[int]:
    return [index for index in range(len(content) - 2) if content[index : index + 1] == tag]


FLAGS = 32  # the lowest flag in a kind


def envelope_kinds() -> dict[str, int]:
    """The kinds of envelopes without their flags, read from the source of the core."""
    source = (ROOT / "zmqcluster" / "native" / "connection" / "peer_connection.pxi").read_text("utf-8")
    body = source.partition("cdef enum Kind:\n")[2].partition("\n\n")[0]
    kinds = {name: int(number) for name, number in re.findall(r"^    ([A-Z_]+) = (\d+)", body, re.MULTILINE)}
    return {name: number for name, number in kinds.items() if number < FLAGS}


def test_the_page_has_every_kind_and_extension_with_its_number() -> None:
    rows = re.findall(r"^\| (\d+) \| `([A-Za-z_ ]+)`", PAGE, re.MULTILINE)
    told = {(int(number), name) for number, name in rows}
    kinds = {(int(kind), kind.name.removesuffix("_GOSSIP")) for kind in Kind}
    assert kinds <= told
    assert {(number, name) for name, number in PACKET_KINDS.items()} <= told
    assert {(number, name) for name, number in envelope_kinds().items()} <= told
    extensions = [number for name, number in vars(extension_types).items() if name.startswith("EXT_")]
    assert [number for number in extensions if f"| ext {number} |" not in PAGE] == []


def test_frozen_control_and_gossip_are_understood() -> None:
    for each in CONTROL:
        assert decode_control(FROZEN[f"control {name_of(each)}"]) == each
    for name, frame in FROZEN.items():
        if name.startswith("gossip "):
            assert decode_gossip(frame).name == A


def test_frozen_datagrams_are_understood_and_proven() -> None:
    for knock in UDP_PROBES:
        datagram = FROZEN[f"datagram {knock.kind.name}"]
        assert decode_udp_probe(datagram) == knock
        assert is_authentic(datagram, EPOCH) and not is_authentic(datagram, EPOCH + 1)


@pytest.mark.parametrize("name", VALUES)
@pytest.mark.always
def test_frozen_value_is_understood(name: str) -> None:
    value = decode(FROZEN[f"value {name}"])
    assert value == VALUES[name] and repr(value) == repr(VALUES[name])


@pytest.fixture
def network() -> Iterator[SchedulerNetwork]:
    network = SchedulerNetwork("a", "b")
    network.connect("a", "b")
    yield network
    network.close()


def session(network: SchedulerNetwork) -> tuple[int, bytes]:
    """The epoch of the session, and the connection whose frames ``b`` takes."""
    return network.connection("b", "a").epoch, b"a>b"


def test_frozen_envelopes_are_understood(network: SchedulerNetwork) -> None:
    network.connection("b", "a").share_memory(SharingSample())
    box = Recorder(network["b"], name="far")
    epoch, source = session(network)
    names = [name for name in FROZEN if name.startswith("envelope ") and "PART" not in name]
    for sequence, name in enumerate(names, 1):
        network["b"].feed_bytes(source, HEAD.pack(1, epoch, sequence, 0, 0) + FROZEN[name])
        network["b"].drain()
    assert network.hooks["b"].named("on_connection_broken") == network.hooks["b"].named("on_undecodable") == []
    assert {"n": 7} in box.messages


def test_frozen_frame_is_understood(network: SchedulerNetwork) -> None:
    """The sample is of another session: its epoch is made this one's."""
    box = Recorder(network["b"])
    epoch, source = session(network)
    frame = FROZEN["frame DATA"]
    assert HEAD.unpack_from(frame)[0::2] == (1, 1, 0)
    network["b"].feed_bytes(source, frame[:1] + epoch.to_bytes(8, "big") + frame[9:])
    network["b"].drain()
    assert box.messages == ["hello"]


def test_planted_change_then_it_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(VALUES, "tuple", [1, (2,)])
    made = samples()
    assert [name for name in FROZEN if made.get(name) != FROZEN[name]] == ["value tuple"]
    with pytest.raises(DecodeError):
        decode_control(FROZEN["control HELLO"][:-1])


def test_frozen_stamps_are_understood(network: SchedulerNetwork) -> None:
    routes = RecordingRoutes(network["b"], "zmqcluster.pubsub:events")
    RecordingSource(network.connection("b", "a")).uptime_ms = 250
    for name in ("BROADCAST with a stamp", "BROADCAST with an uptime and a stamp", "BROADCAST"):
        network.connection("a", "b").send_broadcast(FROZEN[f"envelope {name}"][5:])  # without its length and its kind
    network.run()
    stamped = ("prices", "hello", 0x0102030405060708, 1_700_000_000 * 10**9)
    arrived = [(each.topic, decode(each.payload), each.number, each.time_ns) for each in routes.take()]
    assert arrived == [stamped, stamped, ("prices", "hello", 0, 0)]
