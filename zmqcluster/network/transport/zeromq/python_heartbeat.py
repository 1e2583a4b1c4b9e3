"""The heartbeat thread in Python, used in place of ``HeartbeatThread`` if libzmq cannot be called directly.

It has the same duties, order and frames (see ``heartbeat.pyx``), and uses pyzmq's sockets. The difference: it
needs the GIL. A callback that computes delays the heartbeats by the switch interval, and one that never releases the
GIL stops them.
"""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from zmqcluster.errors import AlreadyRunning
from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.network.transport.security.zap_handler import key_refusal, zap_reply
from zmqcluster.support.system.clocks import lease_clock_ms
from zmqcluster.support.system.threads import Thread

if TYPE_CHECKING:
    import zmq

__all__ = ["PythonHeartbeatThread"]

TRAILER = struct.Struct(">QI")  # number, lag_ms
KEY_BYTES = 32
LAG_MS_MAX = 2**32 - 1
FORWARD_MAX = 256  # frames forwarded between checks of the clock
GRACE_MS = 100  # time for the loop to turn after a freeze of the whole process
BLOCKED_STATUS = 75  # EX_TEMPFAIL: the process may be started again
BLOCKED_TEXT = b"zmqcluster: the event loop is blocked, and the lease of its strong names is over: exit 75\n"
POLLOUT = 2
IDLE_MS = 1_000  # one wait while there are no heartbeats; an empty frame ends it


class PythonHeartbeatThread:
    """The interface of ``HeartbeatThread``; ``wait(ms)`` returns when ``frames`` or ``zap`` can be read."""

    def __init__(
        self,
        gossip: zmq.Socket[bytes],
        frames: zmq.Socket[bytes],
        zap: zmq.Socket[bytes] | None,
        keys: bytes,
        wake: Callable[[], object],
        wait: Callable[[int], object],
    ) -> None:
        self._gossip = gossip
        self._frames = frames
        self._zap = zap
        self._keys: frozenset[bytes] = frozenset()
        self.admit(keys)
        self._wake = wake
        self._wait = wait
        self._turned_ns = time.monotonic_ns()
        self._is_stopping = False
        self._heartbeat: tuple[bytes, int] | None = None  # prefix, interval in ns
        self._next_ns = 0
        self._number = 0
        self._thread: Thread | None = None
        self.leases = LeaseTable()
        self._acks: zmq.Socket[bytes] | None = None
        self._uplink: zmq.Socket[bytes] | None = None
        self._near_ms = 0

    @property
    def is_running(self) -> bool:
        return self._thread is not None

    def start(self) -> None:
        if self._thread is not None:
            raise AlreadyRunning("the heartbeat thread")
        self.turned()
        self._is_stopping = False
        self._thread = Thread(target=self._run, name="zmqcluster-heartbeat", daemon=True)
        self._thread.start()

    def start_heartbeats(self, prefix: bytes, interval_ms: int) -> None:
        if self._heartbeat is not None:
            raise AlreadyRunning("the heartbeats")
        if interval_ms < 1:
            raise ValueError("the interval of the heartbeats is at least 1 ms")
        self._heartbeat = (prefix, interval_ms * 1_000_000)
        self._wake()

    def admit(self, keys: bytes) -> None:
        self._keys = frozenset(keys[start : start + KEY_BYTES] for start in range(0, len(keys), KEY_BYTES))

    def set_on_demand(self, is_on_demand: bool) -> None:
        """Do nothing: this thread publishes heartbeats whether or not a peer subscribes to them."""

    def turned(self, rest_s: float = 0) -> None:
        self._turned_ns = time.monotonic_ns() + round(rest_s * 1e9)

    def read_acks(self, socket: zmq.Socket[bytes] | None) -> None:
        with self.leases:
            self._acks = socket

    def publish_on(self, socket: zmq.Socket[bytes] | None) -> None:
        with self.leases:
            self._uplink = socket

    def stop(self) -> None:
        self.pause()

    def pause(self) -> None:
        if self._thread is not None:
            self._is_stopping = True
            self._wake()
            self._thread.join()
            self._thread = None

    def _run(self) -> None:
        while not self._is_stopping:
            self._wait(self._wait_ms())
            self._forward()
            self._forward_to_loop()
            if self._zap is not None and self._zap.poll(0):
                request = self._zap.recv_multipart()
                self._zap.send_multipart(zap_reply(request, key_refusal(request, self._keys)))
            self._publish_heartbeat()
            self._check_deadline()

    def _wait_ms(self) -> int:
        """Return the time until the next heartbeat, rounded up."""
        if self._heartbeat is None:
            return IDLE_MS
        left_ms = max(0, (self._next_ns - time.monotonic_ns() + 999_999) // 1_000_000)
        return min(left_ms, GRACE_MS // 10) if self._near_ms else left_ms

    def _check_deadline(self) -> None:
        """Exit the process if its leases have expired, and the loop had ``GRACE_MS`` to renew them."""
        for ack in self._take_acks():
            self.leases.note_ack(ack)
        now_ms, deadline_ms = lease_clock_ms(), self.leases.deadline_ms()
        interval_ms = self._heartbeat[1] // 1_000_000 if self._heartbeat else 0
        if not deadline_ms or now_ms + interval_ms * 5 // 4 + GRACE_MS < deadline_ms:
            self._near_ms = 0
            return
        self._near_ms = self._near_ms or now_ms
        if now_ms >= max(deadline_ms, self._near_ms + GRACE_MS):
            os.write(2, BLOCKED_TEXT)
            os._exit(BLOCKED_STATUS)

    def _take_acks(self) -> list[bytes]:
        acks = []
        with self.leases:
            while self._acks is not None and self._acks.poll(0):
                acks.append(self._acks.recv())
        return acks

    def _forward(self) -> None:
        for _ in range(FORWARD_MAX):
            if not self._frames.poll(0):
                return
            frame = self._frames.recv()
            if frame:
                self._publish(frame)

    def _forward_to_loop(self) -> None:
        for _ in range(FORWARD_MAX):
            if not self._gossip.poll(0):
                return
            if (frame := self._gossip.recv())[:1] > b"\x01" and self._frames.poll(0, POLLOUT):
                self._frames.send(frame)

    def _publish(self, frame: bytes) -> None:
        self._gossip.send(frame)
        with self.leases:
            if self._uplink is not None:
                self._uplink.send(frame)

    def _publish_heartbeat(self) -> None:
        now_ns = time.monotonic_ns()
        if self._heartbeat is None or now_ns < self._next_ns:
            return
        prefix, interval_ns = self._heartbeat
        self._next_ns = now_ns + until_heartbeat_ns(interval_ns, time.time_ns())
        self._number += 1
        lag_ms = min(max(0, now_ns - self._turned_ns) // 1_000_000, LAG_MS_MAX)
        self.leases.note_heartbeat(self._number, lease_clock_ms(), lag_ms)
        self._publish(prefix + TRAILER.pack(self._number, lag_ms))


def until_heartbeat_ns(interval_ns: int, now_ns: int) -> int:
    """Return the time to the next multiple of the interval by the wall clock, at least a quarter of the interval.

    ``heartbeat.pyx`` says why.
    """
    left_ns = interval_ns - now_ns % interval_ns
    return left_ns if left_ns > interval_ns // 4 else left_ns + interval_ns
