"""Handshake thread: it accepts connections and authenticates them, also while the event loop is blocked.

    listener ──accept──> PendingHandshake ──over──> on_admitted, on the loop
                            │ failed, too late, or the oldest of too many
                            └──> closed, and reported through ``on_refused`` at a limited rate

This lets a peer distinguish a busy node from a dead one, as libzmq's thread does. Only the loop reads frames.

Rule: only the thread uses the listeners and the pending connections, from ``listen`` on.
"""

import contextlib
import selectors
import socket
import time
from collections.abc import Callable
from functools import partial

from zmqcluster.network.transport.direct_ipc.connection import continue_handshake
from zmqcluster.network.transport.direct_ipc.zmtp_handshake import Handshake
from zmqcluster.network.transport.listener.refusal_reports import RefusalReports
from zmqcluster.network.transport.zeromq.connection_fds import LOCAL_HOST
from zmqcluster.support.constants import SETUP_MS_MAX
from zmqcluster.support.system.sockets import SEND_FLAGS
from zmqcluster.support.system.threads import Thread

PAUSE_S = 0.05  # after an accept that failed for lack of descriptors

Report = Callable[[str, str], None]


class HandshakeThread:
    """The thread, which starts with the first listener.

    Args:
        new_handshake: returns the acceptor's end.
        pending_max: handshakes that may be under way at once.
        on_admitted: takes each connection whose handshake is over; called in the thread, as ``on_refused``.
        on_refused: see ``interface.TransportHandler``.
    """

    def __init__(
        self,
        new_handshake: Callable[[], Handshake],
        pending_max: int,
        on_admitted: Callable[[socket.socket], object],
        on_refused: Report,
    ) -> None:
        self._new_handshake = new_handshake
        self._pending_max = pending_max
        self._on_admitted = on_admitted
        self._reports = RefusalReports(on_refused, time.monotonic)
        self._selector = selectors.DefaultSelector()
        self._pending: dict[socket.socket, tuple[Handshake, float]] = {}  # with the deadline, the oldest first
        self._listeners: list[socket.socket] = []
        self._new_listeners: list[socket.socket] = []
        self._wake_sender, self._wake_receiver = socket.socketpair()
        self._is_closed = False
        self._thread: Thread | None = None

    def listen(self, listener: socket.socket) -> None:
        """Accept connections of ``listener``, which the thread closes at its end."""
        listener.setblocking(False)
        self._new_listeners.append(listener)
        self._wake_sender.send(b"\0")
        if self._thread is None:
            self._thread = Thread(target=self._run, name="zmqcluster-handshakes", daemon=True)
            self._thread.start()

    def close(self) -> None:
        """Close the listeners and the pending connections, and wait for the end of the thread."""
        self._is_closed = True
        self._wake_sender.send(b"\0")
        if self._thread:
            self._thread.join()
        for each in (*self._listeners, *self._new_listeners, *self._pending, self._wake_sender, self._wake_receiver):
            each.close()
        self._selector.close()

    # --- in the thread

    def _run(self) -> None:
        self._selector.register(self._wake_receiver, selectors.EVENT_READ, self._add_listeners)
        while not self._is_closed:
            for key, _ in self._selector.select(self._wait_s()):
                key.data()
            for connection, (_, deadline_s) in list(self._pending.items()):
                if time.monotonic() < deadline_s:
                    break
                self._drop(connection)

    def _wait_s(self) -> float | None:
        """Return the time until the oldest handshake is late; None: there is none."""
        oldest = next(iter(self._pending.values()), None)
        return None if oldest is None else max(0.0, oldest[1] - time.monotonic())

    def _add_listeners(self) -> None:
        self._wake_receiver.recv(64)
        while self._new_listeners:
            listener = self._new_listeners.pop()
            self._listeners.append(listener)
            self._selector.register(listener, selectors.EVENT_READ, partial(self._accept, listener))

    def _accept(self, listener: socket.socket) -> None:
        try:
            connection, _ = listener.accept()
        except BlockingIOError:  # the peer has given up
            return
        except OSError as error:
            self._reports.refused("everybody", f"a connection cannot be accepted: {error.strerror}")
            time.sleep(PAUSE_S)  # the listener stays readable, and nobody else can be accepted either
            return
        connection.setblocking(False)
        handshake = self._new_handshake()
        self._pending[connection] = handshake, time.monotonic() + SETUP_MS_MAX / 1000
        self._selector.register(connection, selectors.EVENT_READ, partial(self._continue, connection, handshake))
        with contextlib.suppress(OSError):  # the end of the connection is readable
            connection.sendall(handshake.to_send, SEND_FLAGS)
        if len(self._pending) > self._pending_max:
            self._refuse(next(iter(self._pending)), "too many handshakes at once")

    def _continue(self, connection: socket.socket, handshake: Handshake) -> None:
        if connection not in self._pending:  # it was readable, but an earlier event has evicted it
            return
        try:
            if not continue_handshake(connection, handshake):
                return
        except OSError:  # the peer was killed, or gave up
            self._drop(connection)
            return
        if handshake.problem:
            self._refuse(connection, f"its handshake failed: {handshake.problem}")
            return
        self._forget(connection)
        self._on_admitted(connection)

    def _refuse(self, connection: socket.socket, problem: str) -> None:
        self._drop(connection)
        self._reports.refused(LOCAL_HOST, problem)

    def _drop(self, connection: socket.socket) -> None:
        self._forget(connection)
        connection.close()

    def _forget(self, connection: socket.socket) -> None:
        del self._pending[connection]
        self._selector.unregister(connection)
