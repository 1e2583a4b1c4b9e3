"""FrameReceiver and FrameSender, made of callables and of libzmq sockets."""

import errno
import signal
from collections.abc import Callable, Iterator

import pytest
import zmq
from zmq.backend.cython import _zmq

from tests.support.native.scheduler_network import Recorder as NetworkRecorder
from tests.support.native.scheduler_network import SchedulerNetwork
from zmqcluster import _core as core
from zmqcluster.native.frame_io import (
    CallableFrameReceiver,
    CallableFrameSender,
    FrameReceiver,
    FrameSender,
    SocketFrameSender,
    drain_raw,
    load_library,
)


class Recorder:
    """A frame receiver that records its calls."""

    def __init__(self) -> None:
        self.calls: list[object] = []
        self.frame_receiver = CallableFrameReceiver(
            self._feed, lambda: self.calls.append("begin"), lambda: self.calls.append("end")
        )

    def _feed(self, source: bytes, frame: bytes) -> None:
        self.calls.append(frame)

    @property
    def frames(self) -> list[bytes]:
        return [each for each in self.calls if isinstance(each, bytes)]


Socket = zmq.Socket[bytes]
OpenSocket = Callable[[int], Socket]


@pytest.fixture
def open_socket() -> Iterator[OpenSocket]:
    assert load_library(_zmq.__file__)
    sockets: list[Socket] = []
    context = zmq.Context()

    def open_one(kind: int) -> Socket:
        sockets.append(context.socket(kind))
        return sockets[-1]

    yield open_one
    for socket in sockets:
        socket.close(linger=0)
    context.term()


@pytest.fixture
def router(open_socket: OpenSocket) -> Socket:
    router = open_socket(zmq.ROUTER)
    router.bind("inproc://router")
    return router


@pytest.fixture
def dealer(open_socket: OpenSocket, router: Socket) -> Socket:
    """A DEALER that is full after a few frames."""
    router.rcvhwm = 1
    router.bind("inproc://narrow")
    dealer = open_socket(zmq.DEALER)
    dealer.sndhwm = 1
    dealer.connect("inproc://narrow")
    return dealer


def handle(socket: Socket) -> int:
    return int(socket.underlying)


def test_callable_receiver_gets_sources_and_frames_within_a_batch() -> None:
    calls: list[object] = []
    frame_receiver = CallableFrameReceiver(
        lambda *fed: calls.append(fed), lambda: calls.append("begin"), lambda: calls.append("end")
    )
    frame_receiver.begin_batch()
    frame_receiver.feed_bytes(b"\x00source", b"a frame\x00with zero")
    frame_receiver.feed_bytes(b"", b"")
    frame_receiver.end_batch()
    assert calls == ["begin", (b"\x00source", b"a frame\x00with zero"), (b"", b""), "end"]


def test_callable_receiver_without_batch_callbacks() -> None:
    calls: list[bytes] = []
    frame_receiver = CallableFrameReceiver(lambda source, frame: calls.append(frame))
    frame_receiver.begin_batch()
    frame_receiver.feed_bytes(b"source", b"frame")
    frame_receiver.end_batch()
    assert calls == [b"frame"]


def test_callable_receiver_raises_the_error_of_its_callable() -> None:
    def fail(source: bytes, frame: bytes) -> None:
        raise ValueError("planted")

    with pytest.raises(ValueError, match="planted"):
        CallableFrameReceiver(fail).feed_bytes(b"source", b"frame")


@pytest.mark.parametrize("method", ["begin_batch", "end_batch"])
def test_base_receiver_does_not_implement_batches(method: str) -> None:
    with pytest.raises(NotImplementedError):
        getattr(FrameReceiver(), method)()


def test_base_classes_do_not_implement_frames() -> None:
    with pytest.raises(NotImplementedError):
        FrameReceiver().feed_bytes(b"source", b"frame")
    with pytest.raises(NotImplementedError):
        FrameSender().push_bytes(b"frame")


@pytest.mark.parametrize("frame", ["text", None, bytearray(b"frame")])
def test_receiver_and_sender_accept_only_bytes(frame: object) -> None:
    with pytest.raises(TypeError):
        CallableFrameReceiver(lambda source, frame: None).feed_bytes(b"source", frame)  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        CallableFrameSender(lambda frame: True).push_bytes(frame)  # type: ignore[arg-type]


@pytest.mark.parametrize("is_sent", [True, False])
def test_callable_sender_returns_the_result_of_its_callable(is_sent: bool) -> None:
    pushed: list[bytes] = []
    frame_sender = CallableFrameSender(lambda frame: pushed.append(frame) or is_sent)
    assert frame_sender.push_bytes(b"frame") is is_sent
    assert pushed == [b"frame"]


class CheckedSender:
    """A SocketFrameSender, and how often it called ``check_events``."""

    def __init__(self, dealer: Socket) -> None:
        self.checks = 0
        self.frame_sender = SocketFrameSender(handle(dealer), self._check)

    def _check(self) -> None:
        self.checks += 1

    def fill(self) -> int:
        """Push numbers until the socket is full; return the one that was not sent."""
        number = 0
        while self.frame_sender.push_bytes(b"%d" % number):
            number += 1
        return number


def test_socket_sender_sends_until_the_socket_is_full_and_checks_events_once(router: Socket, dealer: Socket) -> None:
    sender = CheckedSender(dealer)
    sender.frame_sender.expect_no_replies()
    count = sender.fill()
    assert sender.frame_sender.blocked
    assert not sender.frame_sender.push_bytes(b"again")
    assert sender.checks == 1
    recorder = Recorder()
    drain_raw(handle(router), recorder.frame_receiver, 100)
    assert not sender.frame_sender.push_bytes(b"again")  # there is room, but unblock was not called
    sender.frame_sender.unblock()
    assert sender.frame_sender.push_bytes(b"again")
    drain_raw(handle(router), recorder.frame_receiver, 100)
    assert recorder.frames == [b"%d" % number for number in range(count)] + [b"again"]


def test_socket_sender_is_not_full_if_frames_were_received_meanwhile(router: Socket, dealer: Socket) -> None:
    sender = CheckedSender(dealer)
    recorder = Recorder()
    for number in range(100):
        assert sender.frame_sender.push_bytes(b"%d" % number)
        drain_raw(handle(router), recorder.frame_receiver, 100)
    assert len(recorder.frames) == 100


def test_socket_sender_reports_an_unread_reply_until_it_expects_none(router: Socket, dealer: Socket) -> None:
    sender = CheckedSender(dealer)
    assert sender.frame_sender.push_bytes(b"hello")
    assert sender.checks == 0
    router.send_multipart(router.recv_multipart())
    assert sender.frame_sender.push_bytes(b"again")
    assert sender.checks == 1
    sender.frame_sender.expect_no_replies()
    sender.fill()
    assert sender.checks == 2


def test_socket_sender_reports_an_unread_reply_although_signals_arrive(open_socket: OpenSocket, router: Socket) -> None:
    """A signal fails libzmq's query of the events, and the socket's descriptor never announces that reply again."""
    dealer = open_socket(zmq.DEALER)
    dealer.sndhwm = 0
    dealer.connect("inproc://router")
    sender = CheckedSender(dealer)
    sender.frame_sender.push_bytes(b"hello")
    router.send_multipart(router.recv_multipart())
    earlier_handler = signal.signal(signal.SIGALRM, lambda *_: None)
    earlier_timer = signal.setitimer(signal.ITIMER_REAL, 0.0001, 0.0001)
    try:
        for _ in range(50_000):
            sender.frame_sender.push_bytes(b"again")
    finally:
        signal.setitimer(signal.ITIMER_REAL, *earlier_timer)
        signal.signal(signal.SIGALRM, earlier_handler)
    assert sender.checks == 50_000


def test_long_frame_that_the_full_socket_refused_then_it_arrives_later(
    network: SchedulerNetwork, router: Socket, dealer: Socket
) -> None:
    """libzmq gets the memory of such a frame, and frees it when it refuses the frame."""
    frame_sender = SocketFrameSender(handle(dealer), lambda: None)
    connection, process = network["a"].open_connection("b"), NetworkRecorder(network["a"])
    network["a"].connection_up(connection, frame_sender, 77, b"b", network["b"].incarnation)
    with pytest.raises(zmq.Again):
        while True:
            dealer.send(b"filler", zmq.NOBLOCK)
    payload = bytes(range(256)) * 400
    process.run(core.send, ("sink", "b"), payload)
    recorder = Recorder()
    for _ in range(3):
        assert frame_sender.blocked
        frame_sender.unblock()
        connection.writable()
    drain_raw(handle(router), recorder.frame_receiver, 100)
    frame_sender.unblock()
    connection.writable()
    drain_raw(handle(router), recorder.frame_receiver, 100)
    assert [payload in frame for frame in recorder.frames if frame != b"filler"] == [True]


def test_detached_socket_sender_sends_nothing(dealer: Socket) -> None:
    sender = CheckedSender(dealer)
    sender.frame_sender.detach()
    dealer.close()
    assert not sender.frame_sender.push_bytes(b"frame")
    assert sender.checks == 0


def test_socket_sender_on_a_socket_that_cannot_send_raises(open_socket: OpenSocket) -> None:
    frame_sender = SocketFrameSender(handle(open_socket(zmq.SUB)), lambda: None)
    with pytest.raises(OSError, match="libzmq") as raised:
        frame_sender.push_bytes(b"frame")
    assert raised.value.errno == errno.ENOTSUP


@pytest.fixture
def ten_frames(open_socket: OpenSocket, router: Socket) -> Socket:
    dealer = open_socket(zmq.DEALER)
    dealer.connect("inproc://router")
    for number in range(10):
        dealer.send(b"%d" % number)
    return dealer


def test_drain_feeds_all_waiting_frames_as_one_batch(router: Socket, ten_frames: Socket) -> None:
    recorder = Recorder()
    assert drain_raw(handle(router), recorder.frame_receiver, 64)
    assert recorder.calls == ["begin", *(b"%d" % number for number in range(10)), "end"]


def test_drain_stops_at_frames_max_and_continues_with_the_next_frame(router: Socket, ten_frames: Socket) -> None:
    recorder = Recorder()
    assert not drain_raw(handle(router), recorder.frame_receiver, 4)
    assert recorder.calls == ["begin", b"0", b"1", b"2", b"3", "end"]
    assert drain_raw(handle(router), recorder.frame_receiver, 64)
    assert recorder.frames == [b"%d" % number for number in range(10)]


def test_drain_stops_when_the_receiver_ends_the_batch(router: Socket, ten_frames: Socket) -> None:
    calls: list[bytes] = []

    def feed(source: bytes, frame: bytes) -> bool:
        calls.append(frame)
        return frame == b"3"

    frame_receiver = CallableFrameReceiver(feed)
    assert not drain_raw(handle(router), frame_receiver, 64)
    assert calls == [b"0", b"1", b"2", b"3"]
    assert drain_raw(handle(router), frame_receiver, 64)
    assert calls == [b"%d" % number for number in range(10)]


def test_drain_without_frames_begins_no_batch(router: Socket) -> None:
    recorder = Recorder()
    assert drain_raw(handle(router), recorder.frame_receiver, 64)
    assert recorder.calls == []


def test_drain_passes_the_routing_id_of_each_frame(open_socket: OpenSocket, router: Socket) -> None:
    fed: list[tuple[bytes, bytes]] = []
    for identity in (b"one", b"two"):
        dealer = open_socket(zmq.DEALER)
        dealer.set(zmq.ROUTING_ID, identity)
        dealer.connect("inproc://router")
        dealer.send(b"from " + identity)
    drain_raw(handle(router), CallableFrameReceiver(lambda source, frame: fed.append((source, frame))), 64)
    assert sorted(fed) == [(b"one", b"from one"), (b"two", b"from two")]


def test_drain_drops_further_parts_of_a_message(router: Socket, ten_frames: Socket) -> None:
    recorder = Recorder()
    drain_raw(handle(router), recorder.frame_receiver, 64)
    ten_frames.send_multipart([b"first", b"second", b"third"])
    ten_frames.send(b"next")
    assert drain_raw(handle(router), recorder.frame_receiver, 64)
    assert recorder.frames[10:] == [b"first", b"next"]


def test_drain_ends_the_batch_and_raises_if_the_receiver_raises(router: Socket, ten_frames: Socket) -> None:
    calls: list[object] = []

    def feed(source: bytes, frame: bytes) -> None:
        calls.append(frame)
        if frame == b"2":
            raise ValueError("planted")

    frame_receiver = CallableFrameReceiver(feed, end=lambda: calls.append("end"))
    with pytest.raises(ValueError, match="planted"):
        drain_raw(handle(router), frame_receiver, 64)
    assert calls == [b"0", b"1", b"2", "end"]
    assert drain_raw(handle(router), frame_receiver, 64)
    assert calls[4:] == [b"%d" % number for number in range(3, 10)] + ["end"]


def test_load_library_ignores_the_path_once_libzmq_is_loaded() -> None:
    assert load_library(_zmq.__file__)
    assert load_library("/nowhere/libzmq.so")  # ignored
