"""``SocketDial``: the ``DialEvent`` for each event of a DEALER, with a fake socket and a fake monitor."""

import asyncio
import socket
from collections import deque
from pathlib import Path

import pytest
import zmq

from tests.support.transport.fake_sockets import FakeMonitor, ReadableFd
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.zeromq.dial import SocketDial, final_event
from zmqcluster.network.transport.zeromq.socket_protocols import MonitorEvent


class FakeDealer(ReadableFd):
    """A ``FrameSocket``. Frames are sent on the real socket ``handle``, if any."""

    def __init__(self, handle: int) -> None:
        super().__init__()
        self.handle = handle
        self.replies: deque[bytes] = deque()
        self.is_full = False
        self.is_open = True
        self.calls: list[str] = []

    def connect(self, endpoint: str) -> None:
        self.calls.append("connect")

    def disconnect(self, endpoint: str) -> None:
        self.calls.append("disconnect")

    def receive(self) -> bytes | None:
        assert self.is_open
        return self.replies.popleft() if self.replies else None

    def has_room(self) -> bool:
        assert self.is_open
        return not self.is_full

    def close(self) -> None:
        assert self.is_open
        self.is_open = False
        super().close()


class DealerMonitor(FakeMonitor):
    def __init__(self, dealer: FakeDealer) -> None:
        super().__init__()
        self._dealer = dealer

    def close(self) -> None:
        assert self._dealer.is_open, "the monitor is closed after its socket"
        super().close()


class Bench:
    """A dial on fakes; ``reported`` has its events and replies in order."""

    def __init__(self, endpoint: str = "ipc:///nowhere.ipc", handle: int = 0) -> None:
        self.reported: list[object] = []
        self.socket = FakeDealer(handle)
        self.monitor = DealerMonitor(self.socket)
        self.dial = SocketDial(
            asyncio.get_running_loop(),
            endpoint,
            self.socket,
            self.monitor,
            on_event=self.reported.append,
            on_reply=self.reported.append,
            on_closed=lambda dial: self.reported.append("closed"),
        )

    async def turn(self) -> None:
        """Let the loop read the fakes."""
        for _ in range(3):
            await asyncio.sleep(0)


CONNECTED = (MonitorEvent.HANDSHAKE_SUCCEEDED, 0)
ENDED = (MonitorEvent.DISCONNECTED, 9)
RETRIED = (MonitorEvent.CONNECT_RETRIED, 10_000)


def reported(*steps: object) -> list[object]:
    """Run a dial through the steps: an event of the monitor, a reply, "close" or "established"."""

    async def scenario() -> list[object]:
        bench = Bench()
        for step in steps:
            if isinstance(step, tuple):
                bench.monitor.events.append(step)
            elif isinstance(step, bytes):
                bench.socket.replies.append(step)
            else:
                getattr(bench.dial, str(step))()
            await bench.turn()
        before_close = list(bench.reported)
        bench.dial.close()
        return before_close

    return asyncio.run(scenario())


def test_connection_that_ends_after_the_handshake_is_connected_then_disconnected() -> None:
    assert reported(CONNECTED, ENDED) == [DialEvent.CONNECTED, "closed", DialEvent.DISCONNECTED]


def test_no_event_follows_disconnected() -> None:
    events = reported(CONNECTED, ENDED, "close", "established")
    assert events == [DialEvent.CONNECTED, "closed", DialEvent.DISCONNECTED]


def test_no_event_follows_close() -> None:
    assert reported("close", "close") == ["closed"]


def test_reply_is_reported_after_the_handshake() -> None:
    assert reported(CONNECTED, b"refused") == [DialEvent.CONNECTED, b"refused"]


def test_each_retry_at_an_endpoint_without_a_listener_is_refused() -> None:
    assert reported(RETRIED, RETRIED) == [DialEvent.REFUSED, DialEvent.REFUSED]


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([RETRIED], ["connect", "disconnect", "connect"]),
        ([(MonitorEvent.CONNECT_RETRIED, 0)], ["connect"]),  # its pause is over
        ([RETRIED, (MonitorEvent.CONNECTED, -1)], ["connect"]),
    ],
)
def test_retry_when_the_peer_listens_meanwhile_then_it_is_dialled_at_once(
    events: list[tuple[MonitorEvent, int]], expected: list[str], tmp_path: Path
) -> None:
    async def scenario(endpoint: str) -> tuple[list[str], list[object]]:
        bench = Bench(endpoint)
        bench.monitor.events.extend(events)
        await bench.turn()
        bench.dial.close()
        return bench.socket.calls, bench.reported

    with socket.socket(socket.AF_UNIX) as server:
        server.bind(f"{tmp_path}/peer.ipc")
        server.listen()
        assert asyncio.run(scenario(f"ipc://{tmp_path}/peer.ipc")) == (expected, ["closed"])


@pytest.mark.parametrize(
    ("event", "was_connected", "expected"),
    [
        (MonitorEvent.DISCONNECTED, True, DialEvent.DISCONNECTED),
        (MonitorEvent.DISCONNECTED, False, DialEvent.HANDSHAKE_FAILED),
        (MonitorEvent.HANDSHAKE_FAILED_AUTH, False, DialEvent.AUTH_FAILED),
        (MonitorEvent.HANDSHAKE_FAILED_NO_DETAIL, False, DialEvent.HANDSHAKE_FAILED),
    ],
)
def test_final_event_depends_on_the_handshake(event: MonitorEvent, was_connected: bool, expected: DialEvent) -> None:
    assert final_event(event, was_connected) is expected


def test_last_replies_are_reported_before_disconnected() -> None:
    async def scenario() -> list[object]:
        bench = Bench()
        bench.monitor.events.append(CONNECTED)
        await bench.turn()
        bench.socket.replies.append(b"refused")
        bench.monitor.events.append(ENDED)
        await bench.turn()
        return bench.reported

    assert asyncio.run(scenario()) == [DialEvent.CONNECTED, b"refused", "closed", DialEvent.DISCONNECTED]


def test_full_socket_takes_no_frame_until_writable_is_reported_once() -> None:
    async def scenario() -> list[object]:
        bench = Bench(handle=sender.underlying)
        bench.dial.established()
        bench.socket.is_full = True
        push = bench.dial.frame_sender.push_bytes
        assert [push(b"1"), push(b"2"), push(b"3"), push(b"3")] == [True, True, False, False]
        await bench.turn()
        assert bench.reported == []
        assert [peer.recv(), peer.recv()] == [b"1", b"2"]
        bench.socket.is_full = False
        assert not push(b"3")  # not before WRITABLE
        await bench.turn()
        await bench.turn()
        assert push(b"3") and peer.recv() == b"3"
        bench.dial.close()
        return bench.reported

    with zmq.Context() as context, context.socket(zmq.PUSH) as sender, context.socket(zmq.PULL) as peer:
        sender.sndhwm = peer.rcvhwm = 1
        peer.bind("inproc://peer")
        sender.connect("inproc://peer")
        assert asyncio.run(scenario()) == [DialEvent.WRITABLE, "closed"]


def test_established_dial_does_not_read_replies() -> None:
    async def scenario() -> list[object]:
        bench = Bench()
        bench.dial.established()
        bench.socket.replies.append(b"late reply")
        await bench.turn()
        before_close = list(bench.reported)
        bench.dial.close()
        return before_close

    assert asyncio.run(scenario()) == []
