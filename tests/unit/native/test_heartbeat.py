"""The compiled heartbeat thread."""

from __future__ import annotations

import ctypes
import os
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
import zmq
from zmq.backend.cython import _zmq

from tests.support.node_process import ROOT
from zmqcluster.errors import AlreadyRunning
from zmqcluster.native.frame_io import load_library
from zmqcluster.native.heartbeat import HeartbeatThread
from zmqcluster.native.lease_table import ACK_PREFIX_BYTES
from zmqcluster.network.transport.security.login import key_refusal, zap_reply
from zmqcluster.support.system.clocks import lease_clock_ms

KEY, OTHER = bytes(range(32)), bytes(range(32, 64))
REQUEST = [b"1.0", b"7", b"zmqcluster", b"10.0.0.7", b"", b"CURVE", KEY]
TRAILER = struct.Struct(">QI")
WAIT_MS = 5_000
Socket = zmq.Socket[bytes]

LEASE_MS = 1_000  # longer than a busy machine stops a process


class ThreadSockets:
    """The sockets of a heartbeat thread, and their other ends: of the loop, a subscriber and a handshake."""

    def __init__(self, publisher: int = zmq.PUB) -> None:
        context: zmq.Context[Socket] = zmq.Context()
        self.context = context
        self.publisher, self.frames, self.zap_socket = map(context.socket, (publisher, zmq.PAIR, zmq.REP))
        self.subscriber, self.loop_frames, self.handshake = map(context.socket, (zmq.SUB, zmq.PAIR, zmq.REQ))
        self.subscriber.subscribe(b"")
        for bound, connected in zip(
            (self.publisher, self.frames, self.zap_socket),
            (self.subscriber, self.loop_frames, self.handshake),
            strict=True,
        ):
            bound.bind(f"inproc://{id(bound)}")
            connected.connect(f"inproc://{id(bound)}")
            connected.rcvtimeo = WAIT_MS
        assert load_library(_zmq.__file__)
        self.thread = HeartbeatThread(self.publisher, self.frames, self.zap_socket, KEY, self.wake)

    def wake(self) -> None:
        self.loop_frames.send(b"", zmq.NOBLOCK)

    def close(self) -> None:
        self.thread.stop()
        for socket in (self.publisher, self.frames, self.zap_socket, self.subscriber, self.loop_frames, self.handshake):
            socket.close(linger=0)
        self.context.term()


@pytest.fixture
def sockets() -> Iterator[ThreadSockets]:
    sockets = ThreadSockets()
    yield sockets
    sockets.close()


@pytest.fixture
def running(sockets: ThreadSockets) -> ThreadSockets:
    sockets.thread.start()
    return sockets


def test_frames_are_forwarded_in_order_and_wake_ups_are_not(running: ThreadSockets) -> None:
    sent = [b"%d" % number for number in range(600)]
    for frame in sent:
        running.loop_frames.send(frame)
        running.wake()
    assert [running.subscriber.recv() for _ in sent] == sent


def test_frames_sent_before_the_start_are_forwarded_after_it(sockets: ThreadSockets) -> None:
    sockets.loop_frames.send(b"early")
    sockets.thread.start()
    assert sockets.subscriber.recv() == b"early"


def test_heartbeats_have_the_prefix_and_are_numbered_from_one(running: ThreadSockets) -> None:
    running.thread.start_heartbeats(b"prefix", 1)
    heartbeats = [running.subscriber.recv() for _ in range(5)]
    assert [heartbeat[:6] for heartbeat in heartbeats] == [b"prefix"] * 5
    assert [TRAILER.unpack(heartbeat[6:])[0] for heartbeat in heartbeats] == [1, 2, 3, 4, 5]


def test_start_heartbeats_before_start(sockets: ThreadSockets) -> None:
    sockets.thread.start_heartbeats(b"", 1)
    sockets.thread.start()
    assert TRAILER.unpack(sockets.subscriber.recv())[0] == 1


def test_heartbeats_continue_while_another_thread_keeps_the_gil() -> None:
    """Also if the loop used the lease table when that thread got the GIL."""
    sockets, receive = ThreadSockets(), ctypes.PyDLL(_zmq.__file__).zmq_recv
    subscriber, missed = ctypes.c_void_p(sockets.subscriber.underlying), []
    sockets.thread.start()
    sockets.thread.start_heartbeats(b"", 1)

    def compute() -> None:
        """Wait for heartbeats without releasing the GIL."""
        while len(missed) < 100 and not any(missed):
            missed.append(receive(subscriber, None, ctypes.c_size_t(0), 0) < 0)

    other = threading.Thread(target=compute)
    other.start()
    while other.is_alive():
        sockets.thread.leases.deadline_ms()
    sockets.close()
    assert not any(missed)


def test_the_process_ends_with_its_lease_unless_the_loop_or_heartbeats_renew_it() -> None:
    program = "from tests.unit.native import test_heartbeat as test; test.block('{}')"
    blocked, turning, acknowledged = (
        subprocess.run([sys.executable, "-c", program.format(renewed)], cwd=ROOT, capture_output=True, timeout=60)
        for renewed in ("", "by the loop", "by heartbeats")
    )
    assert (blocked.returncode, turning.returncode, acknowledged.returncode) == (75, 0, 0)
    assert b"the event loop is blocked" in blocked.stderr


def block(renewed: str) -> None:
    """Hold a lease for longer than it lasts; the whole process of the test above."""
    sockets, acks = ThreadSockets(), b"a" * ACK_PREFIX_BYTES
    voter, reader = sockets.context.socket(zmq.PUB), sockets.context.socket(zmq.SUB)
    voter.bind("inproc://voter")
    reader.connect("inproc://voter")
    reader.subscribe(acks)
    thread, leases = sockets.thread, sockets.thread.leases
    leases.renew_while_blocked(60_000)
    thread.read_acks(reader)
    thread.start()
    thread.start_heartbeats(b"", 10)
    for turn in range(LEASE_MS // 8):  # of 10 ms at least
        if turn == 0 or renewed == "by the loop":
            leases.put("x", LEASE_MS, 1, [(acks, lease_clock_ms())], True)
            leases.set_lenders("x", [1])
        time.sleep(0.01)
        number, _ = TRAILER.unpack(sockets.subscriber.recv())
        if renewed == "by heartbeats":
            voter.send(acks + number.to_bytes(8, "big"))
    leases.remove("x")
    thread.read_acks(None)
    voter.close(linger=0)
    reader.close(linger=0)
    sockets.close()


def test_lag_grows_until_the_loop_turns(running: ThreadSockets) -> None:
    running.thread.start_heartbeats(b"", 5)

    def lag_ms() -> int:
        lag: int = TRAILER.unpack(running.subscriber.recv())[1]
        return lag

    while lag_ms() < 40:
        pass
    while lag_ms() >= 40:  # published before the turn, or by a thread that had to wait for a processor
        running.thread.turned()
    while lag_ms() < 40:
        pass


def test_a_rest_of_the_loop_is_no_lag(running: ThreadSockets) -> None:
    running.thread.turned(3_600.0)
    running.thread.start_heartbeats(b"", 5)
    assert [TRAILER.unpack(running.subscriber.recv())[1] for _ in range(10)] == [0] * 10


@pytest.mark.parametrize("prefix", [b"", b"\x10", b"\x10own"])
def test_heartbeats_on_demand_are_published_only_while_a_peer_subscribes_to_them(prefix: bytes) -> None:
    sockets = ThreadSockets(zmq.XPUB)
    subscriber, thread = sockets.subscriber, sockets.thread

    def let_the_thread_turn() -> None:
        """Each frame makes it read the subscriptions and publish a heartbeat that is due."""
        for _ in range(3):
            time.sleep(0.005)  # longer than the interval
            sockets.loop_frames.send(b"marker")
            while subscriber.recv() != b"marker":
                pass

    def publishes() -> bool:
        let_the_thread_turn()
        number = thread.leases.heartbeat
        let_the_thread_turn()
        return thread.leases.heartbeat != number

    with closing(sockets):
        subscriber.unsubscribe(b"")
        for other in (b"marker", b"\x10her", b"\x12"):
            subscriber.subscribe(other)
        thread.set_on_demand(True)
        thread.start()
        thread.start_heartbeats(b"\x10own", 1)
        assert not publishes()
        subscriber.subscribe(prefix)
        assert subscriber.recv().startswith(b"\x10own")
        assert publishes()
        subscriber.unsubscribe(prefix)
        assert not publishes()
        thread.set_on_demand(False)
        assert publishes()


def test_heartbeats_and_frames_are_published_on_one_socket(running: ThreadSockets) -> None:
    running.thread.start_heartbeats(b"heartbeat", 1)
    sent = [b"frame %d" % number for number in range(50)]
    for frame in sent:
        running.loop_frames.send(frame)
    received: list[bytes] = []
    while len([frame for frame in received if frame.startswith(b"heartbeat")]) < 3 or sent[-1] not in received:
        received.append(running.subscriber.recv())
    assert [frame for frame in received if frame.startswith(b"frame")] == sent


@pytest.mark.parametrize(
    "request_frames",
    [
        REQUEST,
        [*REQUEST[:6], bytes(32)],
        [*REQUEST[:6], KEY[:31]],
        [*REQUEST[:5], b"NULL"],
        [*REQUEST[:5], b"PLAIN", b"user", b"password"],
        [*REQUEST[:5], b"PLAIN", b"user", KEY],
        [*REQUEST[:5], b"PLAIN", KEY],
        [*REQUEST, KEY],
        [*REQUEST, b"", b"", b"", b""],
    ],
)
def test_zap_answers_are_those_of_the_zap_module(running: ThreadSockets, request_frames: list[bytes]) -> None:
    for _ in range(2):
        running.handshake.send_multipart(request_frames)
        assert running.handshake.recv_multipart() == zap_reply(request_frames, key_refusal(request_frames, {KEY}))


def admits(running: ThreadSockets, key: bytes) -> bool:
    running.handshake.send_multipart([*REQUEST[:6], key])
    return running.handshake.recv_multipart()[2] == b"200"


def test_admit_replaces_the_keys_of_a_running_thread(running: ThreadSockets) -> None:
    assert (admits(running, KEY), admits(running, OTHER)) == (True, False)
    running.thread.admit(KEY + OTHER)
    assert (admits(running, KEY), admits(running, OTHER)) == (True, True)
    running.thread.admit(OTHER)
    assert (admits(running, KEY), admits(running, OTHER)) == (False, True)


@pytest.mark.parametrize("keys", [b"", KEY[:31], KEY * 17])
def test_admit_accepts_one_to_sixteen_keys(keys: bytes) -> None:
    sockets = ThreadSockets()
    with pytest.raises(ValueError, match="1 to 16 keys"):
        sockets.thread.admit(keys)
    sockets.close()


def test_sockets_can_be_used_after_stop(running: ThreadSockets) -> None:
    running.thread.start_heartbeats(b"", 1)
    running.thread.stop()
    running.thread.stop()
    running.publisher.send(b"after stop")
    received = b""
    while received != b"after stop":
        received = running.subscriber.recv()
    assert not running.thread.is_running  # type: ignore[attr-defined]


def test_start_twice_raises(running: ThreadSockets) -> None:
    with pytest.raises(AlreadyRunning, match="thread"):
        running.thread.start()


def test_start_heartbeats_twice_raises(running: ThreadSockets) -> None:
    running.thread.start_heartbeats(b"", 100)
    with pytest.raises(AlreadyRunning, match="beats"):
        running.thread.start_heartbeats(b"", 100)


def test_interval_of_zero_raises(running: ThreadSockets) -> None:
    with pytest.raises(ValueError, match="at least 1 ms"):
        running.thread.start_heartbeats(b"", 0)


@pytest.mark.parametrize(("zap_socket", "keys"), [(object(), b""), (None, KEY)])
def test_zap_socket_without_keys_or_keys_without_zap_socket_raises(zap_socket: Any, keys: bytes) -> None:
    socket: Any = object()
    with pytest.raises(ValueError, match="32 bytes"):
        HeartbeatThread(socket, socket, zap_socket, keys, lambda: None)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_stop_in_a_forked_child_does_not_affect_the_parent() -> None:
    sockets = ThreadSockets()
    sockets.thread.start()
    child = os.fork()
    if child == 0:
        sockets.thread.stop()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    sockets.loop_frames.send(b"still forwarded")
    assert sockets.subscriber.recv() == b"still forwarded"
    sockets.close()


def test_heartbeats_are_published_at_multiples_of_the_interval(running: ThreadSockets) -> None:
    """The first one is published at once. On a busy machine many others may be late, but not all."""
    interval_ms = 100
    running.thread.start_heartbeats(b"", interval_ms)
    running.subscriber.recv()
    phases_ms = (time.time_ns() // 1_000_000 % interval_ms for _ in range(100) if running.subscriber.recv())
    assert any(phase_ms <= interval_ms // 4 for phase_ms in phases_ms)
