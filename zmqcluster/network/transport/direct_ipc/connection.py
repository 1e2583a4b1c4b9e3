"""Connected socket between two nodes of one host: the handshake on it, then its frames on the event loop."""

import asyncio
import contextlib
import socket
from collections.abc import Callable

from zmqcluster.native.frame_io import FrameReceiver
from zmqcluster.network.transport.direct_ipc.frame_stream import StreamFrameReader, StreamFrameSender
from zmqcluster.network.transport.direct_ipc.zmtp_handshake import Handshake
from zmqcluster.network.transport.zeromq.router_socket import CATCH_UP_BATCHES_MAX
from zmqcluster.support.constants import IPC_SEND_BUFFER_BYTES
from zmqcluster.support.system.sockets import SEND_FLAGS


def continue_handshake(connection: socket.socket, handshake: Handshake) -> bool:
    """Exchange what can be exchanged now; return whether the handshake is over.

    Raises:
        OSError: the peer closed the connection.
    """
    while handshake.missing_bytes:
        try:
            received = connection.recv(handshake.missing_bytes)
        except BlockingIOError:
            return False
        if not received:
            raise ConnectionResetError("the peer closed the connection")
        answer = handshake.receive(received)
        with contextlib.suppress(OSError):  # the peer has closed, and what it sent before may say why
            connection.sendall(answer, SEND_FLAGS)  # shorter than the buffer of any socket
    return True


class TurnScheduler:
    """Calls one callback in the next turn of the loop, once, however often ``call_soon`` is called in this one.

    The selector signals a connection with frames left too. If both batches scheduled another, the turns would grow
    without end while the peer sends.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.calls_count = 0
        self._loop = loop
        self._is_scheduled = False

    def call_soon(self, callback: Callable[[], object]) -> None:
        self.calls_count += 1
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._call, callback)

    def _call(self, callback: Callable[[], object]) -> None:
        self._is_scheduled = False
        callback()


class StreamConnection:
    """Reads and writes the frames of ``connected``, whose handshake is over.

    Args:
        frame_sender: sends on this connection from now on.
        source: names the connection to ``frame_receiver``.
        frame_bytes_max: a longer frame ends the connection.
        on_writable: ``frame_sender`` takes frames again after it was full.
        on_end: the connection is over, and has to be closed; it takes what the peer did wrong, if anything.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        connected: socket.socket,
        frame_sender: StreamFrameSender,
        frame_receiver: FrameReceiver,
        *,
        source: bytes = b"",
        frame_bytes_max: int,
        on_writable: Callable[[], object],
        on_end: Callable[[str | None], object],
    ) -> None:
        self.frame_sender = frame_sender
        self._loop = loop
        self._socket = connected
        self._on_writable = on_writable
        with contextlib.suppress(OSError):  # macOS refuses it if the peer has closed; its last frames are still read
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, IPC_SEND_BUFFER_BYTES)
        fd = connected.fileno()
        frame_sender.attach(fd, self._on_full)
        self._turns = TurnScheduler(loop)
        self._reader = StreamFrameReader(fd, source, frame_receiver, frame_bytes_max, on_end, self._turns.call_soon)
        loop.add_reader(fd, self._reader.on_readable)

    @property
    def is_reading(self) -> bool:
        """Whether a frame is being handled now."""
        return self._reader.is_reading

    def catch_up(self) -> None:
        """Read the frames that have arrived, without waiting for further turns."""
        for _ in range(CATCH_UP_BATCHES_MAX):
            calls_count = self._turns.calls_count
            self._reader.on_readable()
            has_frames_left = self._turns.calls_count > calls_count
            if not (has_frames_left or self._has_unread_bytes()):
                return

    def _has_unread_bytes(self) -> bool:
        try:
            return bool(self._socket.recv(1, socket.MSG_PEEK))
        except OSError:  # it would block, or has been closed
            return False

    def close(self) -> None:
        """Close the connection. Nothing is called after this."""
        self.frame_sender.detach()
        self._reader.detach()
        self._loop.remove_reader(self._socket.fileno())
        self._loop.remove_writer(self._socket.fileno())
        self._socket.close()

    def _on_full(self) -> None:
        self._loop.add_writer(self._socket.fileno(), self._resume)

    def _resume(self) -> None:
        if self.frame_sender.resume():
            self._loop.remove_writer(self._socket.fileno())
            self._on_writable()
