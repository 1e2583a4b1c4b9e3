"""Acceptor of direct ipc connections: it takes the place of the ROUTER for the nodes of this host.

run directories ──> HandshakeThread ──> StreamConnection, one for each dial ──frames──> frame_receiver
                                                 <──reply──
"""

import asyncio
import contextlib
import selectors
import socket
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from pathlib import Path

from zmqcluster.native.frame_io import FrameReceiver
from zmqcluster.network.transport.connection_guard import RefusalReports, handshakes_max
from zmqcluster.network.transport.direct_ipc.connection import StreamConnection, continue_handshake
from zmqcluster.network.transport.direct_ipc.frame_stream import StreamFrameSender
from zmqcluster.network.transport.direct_ipc.zmtp_handshake import Handshake
from zmqcluster.network.transport.listener import listen_privately
from zmqcluster.network.transport.zeromq.connection_fds import LOCAL_HOST
from zmqcluster.support.constants import SETUP_MS_MAX
from zmqcluster.support.system.sockets import SEND_FLAGS
from zmqcluster.support.system.threads import Thread

SOURCE_PREFIX = b"\x01"  # the automatic ids of a ROUTER begin with 0
SOURCE_NUMBER_BYTES = 8

PAUSE_S = 0.05  # after an accept that failed for lack of descriptors


class DirectAcceptor:
    """Accepts the nodes of this host, and reads their frames. See ``listener.Bindable`` for ``bind``.

    Args:
        new_handshake: returns the acceptor's end; called in another thread.
        frame_bytes_max: a longer frame ends its connection.
        on_refused: see ``interface.TransportHandler``.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        frame_receiver: FrameReceiver,
        new_handshake: Callable[[], Handshake],
        frame_bytes_max: int,
        on_refused: Callable[[str, str], None],
    ) -> None:
        self._loop = loop
        self._frame_receiver = frame_receiver
        self._frame_bytes_max = frame_bytes_max
        self._reports = RefusalReports(on_refused, loop.time)
        self._connections: dict[bytes, StreamConnection] = {}
        self._numbers = count(1)
        self._bound: set[Path] = set()
        self._admitted: deque[socket.socket] = deque()  # connections that the loop does not read yet
        self._thread = HandshakeThread(
            new_handshake, handshakes_max(), self._on_admitted, partial(self._call_on_loop, on_refused)
        )

    @property
    def is_reading(self) -> bool:
        """Whether a frame is being handled now."""
        return any(connection.is_reading for connection in self._connections.values())

    def bind(self, endpoint: str, fd: int) -> None:
        """Listen at an ipc endpoint. A new cookie needs no new listener, so a path that is there is kept."""
        path = Path(endpoint.removeprefix("ipc://"))
        if path in self._bound and path.exists():
            return
        listener = listen_privately(path)
        self._bound.add(path)
        self._thread.listen(listener)

    def has_issued(self, source: bytes) -> bool:
        """Return whether ``source`` is one of its own, and not of the ROUTER. Its connection may have ended."""
        return source.startswith(SOURCE_PREFIX)

    def reply(self, source: bytes, frame: bytes) -> bool:
        """See ``Transport.reply``."""
        connection = self._connections.get(source)
        return connection is not None and connection.frame_sender.push_bytes(frame)

    def catch_up(self) -> None:
        for connection in list(self._connections.values()):
            connection.catch_up()

    def close(self) -> None:
        self._thread.close()
        while self._admitted:
            self._admitted.popleft().close()
        for source in list(self._connections):
            self._connections.pop(source).close()

    def _on_admitted(self, connected: socket.socket) -> None:
        """Pass a connection from the handshake thread, which calls this, to the event loop."""
        self._admitted.append(connected)
        self._call_on_loop(self._read_admitted)

    def _call_on_loop(self, callback: Callable[..., object], *arguments: object) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(callback, *arguments)

    def _read_admitted(self) -> None:
        while self._admitted:
            source = SOURCE_PREFIX + next(self._numbers).to_bytes(SOURCE_NUMBER_BYTES, "big")
            self._connections[source] = StreamConnection(
                self._loop,
                self._admitted.popleft(),
                StreamFrameSender(),
                self._frame_receiver,
                source=source,
                frame_bytes_max=self._frame_bytes_max,
                on_writable=lambda: None,
                on_end=partial(self._on_end, source),
            )

    def _on_end(self, source: bytes, problem: str | None) -> None:
        self._connections.pop(source).close()
        if problem:
            self._reports.refused(LOCAL_HOST, problem)


# --- the handshake thread


class HandshakeThread:
    """Accepts connections and authenticates them, also while the event loop is blocked.

        listener ──accept──> pending handshake ──over──> on_admitted, on the loop
                                │ failed, too late, or the oldest of too many
                                └──> closed, and reported through ``on_refused`` at a limited rate

    This lets a peer distinguish a busy node from a dead one, as libzmq's thread does. Only the loop reads frames.

    Rule: only the thread uses the listeners and the pending connections, from ``listen`` on.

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
        on_refused: Callable[[str, str], None],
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
