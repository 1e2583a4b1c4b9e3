"""Frames from peers: invalid ones, and those that take long."""

import asyncio
import struct
import time

import pytest

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork, outcome, start_echo
from zmqcluster import _core as core
from zmqcluster.native.codec import encode, encode_varint
from zmqcluster.support import constants
from zmqcluster.support.constants import BATCH_NS_MAX

MEBIBYTE = bytes(1024 * 1024)


def header(
    network: SchedulerNetwork, sender: str, receiver: str, sequence: int, acked: tuple[int, int] = (0, 0)
) -> bytes:
    connection = network.connection(receiver, sender)
    numbers = (connection.epoch, sequence, *acked)
    return b"\x01" + b"".join(number.to_bytes(8, "big") for number in numbers)


class Forger:
    """Sends envelopes that no node would send, in valid frames of the session from ``sender`` to ``receiver``."""

    def __init__(self, network: SchedulerNetwork, sender: str, receiver: str) -> None:
        self.network, self.sender, self.receiver = network, sender, receiver
        self.connection = network.connection(receiver, sender)
        self.sequence = 1 if self.connection.received_bytes else 0  # at most one real frame has arrived

    def send(self, *envelopes: bytes) -> None:
        self.sequence += 1
        acked = (self.connection.acked_bytes, self.connection.acked_count)
        body = b"".join(len(envelope).to_bytes(4, "big") + envelope for envelope in envelopes)
        frame = header(self.network, self.sender, self.receiver, self.sequence, acked) + body
        self.network.deliver(self.sender, self.receiver, [frame])
        self.network.turn()


def test_frames_of_another_epoch_or_source_then_dropped_and_counted(connected: SchedulerNetwork) -> None:
    receiver = Recorder(connected["b"])
    envelope = bytes([1]) + encode_varint(receiver.pid.id) + b"\x2a"
    body = len(envelope).to_bytes(4, "big") + envelope
    good = header(connected, "a", "b", 1) + body
    other = bytearray(good)
    other[8] ^= 1
    connected.deliver("a", "b", [bytes(other)])
    connected.deliver("c", "b", [good])
    connected.deliver("a", "b", [good[:20]])
    connected.run()
    assert receiver.messages == []
    assert connected["b"].foreign_frames == 3
    connected.deliver("a", "b", [good])
    connected.run()
    assert receiver.messages == [42]


@pytest.mark.parametrize("sequence", [2, 0x7FFF])
def test_gap_in_the_sequence_then_the_connection_is_broken(connected: SchedulerNetwork, sequence: int) -> None:
    connected.deliver("a", "b", [header(connected, "a", "b", sequence)])
    [(connection, problem)] = connected.hooks["b"].named("on_connection_broken")
    assert connection is connected.connection("b", "a")
    assert str(sequence) in problem


@pytest.mark.parametrize("tail", [b"\x00", b"\x00\x00\x00\x00\x00", b"\x00\x00\x00\x09\x01", b"\xff\xff\xff\xff\x01"])
def test_malformed_envelope_then_the_connection_is_broken(connected: SchedulerNetwork, tail: bytes) -> None:
    connected.deliver("a", "b", [header(connected, "a", "b", 1) + tail])
    assert len(connected.hooks["b"].named("on_connection_broken")) == 1


def test_acknowledgement_of_unsent_bytes_then_the_connection_is_broken(connected: SchedulerNetwork) -> None:
    connected.deliver("a", "b", [header(connected, "a", "b", 0, (1, 0))])
    connected.deliver("a", "b", [header(connected, "a", "b", 0, (0, 1))])
    assert len(connected.hooks["b"].named("on_connection_broken")) == 2


@pytest.mark.parametrize("kind", [0, 15, 33, 63, 128 + 2, 128 + 8])
def test_envelope_of_an_unknown_kind_then_it_alone_is_dropped(connected: SchedulerNetwork, kind: int) -> None:
    receiver = Recorder(connected["b"])
    varint = encode_varint(receiver.pid.id)
    Forger(connected, "a", "b").send(bytes([kind]) + varint + b"\x01\x01", bytes([1]) + varint + b"\x2a")
    assert receiver.messages == [42]
    assert len(connected.hooks["b"].named("on_undecodable")) == 1


def test_reply_with_an_unknown_number_then_ignored(connected: SchedulerNetwork) -> None:
    call = connected["a"].call(start_echo(connected["b"]), "hold", None)
    connected.run()
    forger = Forger(connected, "b", "a")
    for number in (0, 2, 1 << 63):
        forger.send(bytes([6]) + encode_varint(number) + b"\x01")
    assert not call.done()
    assert connected.connection("b", "a").state == "up"
    forger.send(bytes([6, 1, 7]))
    assert outcome(call) == 7


def test_malformed_failures_then_the_calls_still_fail(connected: SchedulerNetwork) -> None:
    server = start_echo(connected["b"])
    calls = [connected["a"].call(server, "hold", None) for _ in range(5)]
    connected.run()
    forger = Forger(connected, "b", "a")
    failures = [("error", ("ProcessExit", (1,))), ("error", ("ServerExited", ())), ("error", 7), ("refused", 7), (9, 9)]
    for number, (code, detail) in enumerate(failures, 1):
        forger.send(bytes([7]) + encode_varint(number) + encode(code) + encode(detail))
    assert all(isinstance(outcome(call), Exception) for call in calls)


def test_connection_down_in_a_hook_then_the_rest_of_the_frame_is_dropped(connected: SchedulerNetwork) -> None:
    receiver = Recorder(connected["b"])

    def on_undecodable(*_: object) -> None:
        connected["b"].connection_down(connected.connection("b", "a"))

    connected.hooks["b"].on_undecodable = on_undecodable  # type: ignore[method-assign]
    varint = encode_varint(receiver.pid.id)
    Forger(connected, "a", "b").send(bytes([1]) + varint + b"\xc1", bytes([1]) + varint + b"\x2a")
    assert receiver.messages == []
    assert connected["b"].connection_to("a") is None


def test_parts_without_a_last_one_then_their_bytes_are_limited(connected: SchedulerNetwork) -> None:
    Recorder(connected["b"])
    connection, count = connected.connection("b", "a"), constants.MESSAGE_BYTES_MAX // len(MEBIBYTE)
    for sequence in range(1, count + 1):
        connected.deliver("a", "b", [part(connection, sequence, bytes([7, 0]) + MEBIBYTE)])
        assert not connected.hooks["b"].named("on_connection_broken")
    connected.deliver("a", "b", [part(connection, count + 1, bytes([7, 0, 1]))])
    [(_, problem)] = connected.hooks["b"].named("on_connection_broken")
    assert "in parts" in problem
    connected["b"].connection_down(connection, problem)


@pytest.mark.parametrize("content", [b"", b"\x80", b"\x07", b"\x07\x01", b"\xff" * 11])
def test_malformed_part_then_the_connection_is_broken(connected: SchedulerNetwork, content: bytes) -> None:
    connection = connected.connection("b", "a")
    connected.deliver("a", "b", [part(connection, 1, content)])
    assert len(connected.hooks["b"].named("on_connection_broken")) == 1
    connected["b"].connection_down(connection, None)


def part(connection: core.PeerConnection, sequence: int, content: bytes) -> bytes:
    envelope = struct.pack(">IB", len(content) + 1, 15) + content
    return struct.pack(">BQQQQ", 1, connection.epoch, sequence, 0, 0) + envelope


class SlowHooks:
    """Hooks that need as long for a frame as a batch may take."""

    def on_control(self, source: bytes, frame: bytes) -> None:
        began_s = time.monotonic()
        while time.monotonic() - began_s < BATCH_NS_MAX / 1e9:
            pass


def test_frame_takes_long_then_the_batch_is_to_end() -> None:
    loop = asyncio.new_event_loop()
    node = core.Scheduler(loop, "a@127.0.0.1", 1, SlowHooks())
    node.begin_batch()
    assert node.feed_bytes(b"x", b"\x02control")
    node.end_batch()
    node.close()
    loop.close()
