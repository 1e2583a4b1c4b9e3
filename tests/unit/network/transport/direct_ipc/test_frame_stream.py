"""Frames of a stream: the parser without I/O, then sender and reader on a pair of sockets."""

import socket
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.transport import zmtp
from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.network.transport.direct_ipc.frame_stream import (
    FrameError,
    FrameParser,
    StreamFrameReader,
    StreamFrameSender,
)

FRAME_BYTES_MAX = 1_000_000


@given(
    st.lists(st.one_of(st.binary(max_size=20), st.integers(250, 3_000).map(bytes)), max_size=8),
    st.lists(st.integers(1, 2_000), min_size=1, max_size=5),
)
def test_frames_are_the_same_however_the_stream_is_split(frames: list[bytes], sizes: list[int]) -> None:
    stream = b"".join(map(zmtp.frame, frames))
    parser, parsed = FrameParser(FRAME_BYTES_MAX), []
    while stream:
        for size_bytes in sizes:
            parsed += parser.parse(stream[:size_bytes])
            stream = stream[size_bytes:]
    assert parsed == frames


def test_commands_and_further_parts_are_dropped() -> None:
    stream = (
        zmtp.command(b"PING", b"\0\0") + zmtp.frame(b"1", more=True) + zmtp.frame(b"2", more=True) + zmtp.frame(b"3")
    )
    assert FrameParser(FRAME_BYTES_MAX).parse(stream + zmtp.frame(b"4")) == [b"1", b"4"]


def test_frame_longer_than_the_buffer_arrives() -> None:
    parser, frame = FrameParser(FRAME_BYTES_MAX), bytes(range(256)) * 3_900
    assert parser.parse(zmtp.frame(b"before") + zmtp.frame(frame) + zmtp.frame(b"after")) == [
        b"before",
        frame,
        b"after",
    ]


@pytest.mark.parametrize(
    ("stream", "problem"),
    [
        (zmtp.header(FRAME_BYTES_MAX + 1), "1000001 bytes"),
        (zmtp.header(2**64 - 1), "18446744073709551615 bytes"),
        (b"\x08\x00", "flags 0x8"),
        (b"\xff" * 9, "flags 0xff"),
    ],
)
def test_malformed_frame_is_an_error_before_it_is_stored(stream: bytes, problem: str) -> None:
    parser = FrameParser(FRAME_BYTES_MAX)
    assert parser.parse(zmtp.frame(b"good")) == [b"good"]
    with pytest.raises(FrameError, match=problem):
        parser.parse(stream)


class Connection:
    """A sender and a reader at the ends of a pair of sockets; a test runs the loop manually."""

    def __init__(self) -> None:
        self.sending, self.receiving = socket.socketpair()
        for end in (self.sending, self.receiving):
            end.setblocking(False)
        self.full_count = 0
        self.sender = StreamFrameSender()
        self.sender.attach(self.sending.fileno(), self._on_full)
        self.frames: list[bytes] = []
        self.ends: list[str | None] = []
        self.scheduled: list[object] = []
        self.is_enough = lambda: False
        receiver = CallableFrameReceiver(self._feed)
        self.reader = StreamFrameReader(
            self.receiving.fileno(), b"source", receiver, FRAME_BYTES_MAX, self.ends.append, self.scheduled.append
        )

    def _on_full(self) -> None:
        self.full_count += 1

    def _feed(self, source: bytes, frame: bytes) -> bool:
        assert source == b"source"
        self.frames.append(frame)
        return self.is_enough()

    def close(self) -> None:
        self.sending.close()
        self.receiving.close()


@pytest.fixture
def connection() -> Iterator[Connection]:
    made = Connection()
    yield made
    made.close()


def test_frames_of_all_lengths_arrive(connection: Connection) -> None:
    frames = [bytes(size_bytes) for size_bytes in (0, 1, 255, 256, 4_095, 4_096, 4_097, 100_000)]
    for frame in frames:
        assert connection.sender.push_bytes(frame)
        connection.reader.on_readable()
    assert connection.frames == frames
    assert connection.full_count == 0


def test_frame_that_the_kernel_takes_in_part_is_sent_and_its_rest_comes_first(connection: Connection) -> None:
    long, short = bytes(range(250)) * 4_000, b"after"
    assert connection.sender.push_bytes(long)
    assert (connection.sender.blocked, connection.full_count) == (True, 1)
    assert not connection.sender.push_bytes(short)
    while not connection.sender.resume():
        connection.reader.on_readable()
    assert connection.sender.push_bytes(short)
    while len(connection.frames) < 2:
        connection.reader.on_readable()
    assert connection.frames == [long, short]


def test_full_socket_takes_no_frame(connection: Connection) -> None:
    count = 0
    while connection.sender.push_bytes(b"%d" % count):
        count += 1
    assert connection.full_count == 1
    while len(connection.frames) < count:
        connection.reader.on_readable()
    assert connection.sender.resume()
    assert connection.frames == [b"%d" % number for number in range(count)]


def test_held_or_detached_sender_takes_nothing(connection: Connection) -> None:
    connection.sender.hold()
    assert not connection.sender.push_bytes(b"held")
    connection.sender.release()
    assert connection.sender.push_bytes(b"released")
    connection.sender.detach()
    assert not connection.sender.push_bytes(b"detached")
    connection.reader.on_readable()
    assert connection.frames == [b"released"]


def test_frames_left_when_the_batch_ends_are_fed_in_the_next_turn(connection: Connection) -> None:
    connection.is_enough = lambda: True
    for frame in (b"1", b"2", b"3"):
        assert connection.sender.push_bytes(frame)
    for number in (1, 2, 3):
        connection.reader.on_readable()
        assert len(connection.frames) == number
        assert connection.scheduled.pop() == connection.reader.on_readable


def test_exception_of_the_receiver_costs_one_frame(connection: Connection) -> None:
    def fail() -> bool:
        raise ValueError("planted")

    assert connection.sender.push_bytes(b"1")
    assert connection.sender.push_bytes(b"2")
    connection.is_enough = fail
    with pytest.raises(ValueError, match="planted"):
        connection.reader.on_readable()
    assert len(connection.scheduled) == 1  # nothing else signals what was received already
    connection.is_enough = lambda: False
    connection.reader.on_readable()
    assert connection.frames == [b"1", b"2"]


def test_closed_connection_ends_after_its_last_frames(connection: Connection) -> None:
    assert connection.sender.push_bytes(b"last")
    connection.sending.close()
    connection.reader.on_readable()
    connection.reader.on_readable()
    assert (connection.frames, connection.ends) == ([b"last"], [None])


def test_malformed_frame_ends_the_connection_with_the_reason(connection: Connection) -> None:
    connection.sending.sendall(zmtp.frame(b"good") + b"\x80\x00" + zmtp.frame(b"never read"))
    connection.reader.on_readable()
    assert connection.frames == [b"good"]
    assert connection.ends == ["a frame with the flags 0x80"]


def test_detached_reader_reads_nothing_and_reports_no_end(connection: Connection) -> None:
    assert connection.sender.push_bytes(b"late")
    connection.reader.detach()
    connection.reader.on_readable()
    assert (connection.frames, connection.ends) == ([], [])
