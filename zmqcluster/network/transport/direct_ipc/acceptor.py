"""Acceptor of direct ipc connections: it takes the place of the ROUTER for the nodes of this host.

run directories ──> HandshakeThread ──> StreamConnection, one for each dial ──frames──> frame_receiver
                                                 <──reply──
"""

import asyncio
import contextlib
import socket
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from pathlib import Path

from zmqcluster.native.frame_io import FrameReceiver
from zmqcluster.network.transport.direct_ipc.connection import StreamConnection
from zmqcluster.network.transport.direct_ipc.frame_stream import StreamFrameSender
from zmqcluster.network.transport.direct_ipc.handshake_thread import HandshakeThread
from zmqcluster.network.transport.direct_ipc.zmtp_handshake import Handshake
from zmqcluster.network.transport.listener.connection_guard import handshakes_max
from zmqcluster.network.transport.listener.refusal_reports import RefusalReports
from zmqcluster.network.transport.listener.unix_socket import listen_privately
from zmqcluster.network.transport.zeromq.connection_fds import LOCAL_HOST

SOURCE_PREFIX = b"\x01"  # the automatic ids of a ROUTER begin with 0
SOURCE_NUMBER_BYTES = 8


class DirectAcceptor:
    """See ``listener.Bindable`` for ``bind``.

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
        self._admitted: deque[socket.socket] = deque()  # those that the loop does not read yet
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
        """Called in the thread."""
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
