"""Direct connection between two nodes of one host: its dial, its handshake, and then its frames on the event loop."""

import asyncio
import contextlib
import socket
from collections.abc import Callable

from zmqcluster.native.frame_io import CallableFrameReceiver, FrameReceiver
from zmqcluster.network.transport.direct_ipc.frame_stream import StreamFrameReader, StreamFrameSender
from zmqcluster.network.transport.direct_ipc.zmtp_handshake import Handshake
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.zeromq.router_socket import CATCH_UP_BATCHES_MAX
from zmqcluster.support.constants import CONTROL_BYTES_MAX, IPC_SEND_BUFFER_BYTES, SETUP_MS_MAX, WINDOW_BYTES_MAX
from zmqcluster.support.system.sockets import SEND_FLAGS, has_no_listener

RETRY_S_MIN, RETRY_S_MAX = 0.1, 2.0  # pauses between attempts to connect, as a DEALER has them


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


# --- dialling


class DirectDial:
    """A ``Dial`` to a node of this host, on a socket of its own: it does what ``SocketDial`` does with a DEALER.

        connecting ──handshake──> CONNECTED ──full──> blocked ──room──> WRITABLE
            │ no process listens: REFUSED, and another try after a pause
            └──────── a failed handshake, or the end of the connection: the event, and the dial is over

    Invariant: one connection per dial. No event and no reply follows after ``close``.

    Args:
        endpoint: an ipc endpoint.
        new_handshake: returns the dialler's end.
        on_closed: called once, when the socket is closed.
        read_inbound: see ``SocketDial``.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        endpoint: str,
        new_handshake: Callable[[], Handshake],
        *,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
        on_closed: Callable[[DirectDial], object],
        read_inbound: Callable[[], None] = lambda: None,
    ) -> None:
        self.endpoint = endpoint
        self.frame_sender = StreamFrameSender()
        self.frame_sender.allow_long_parts(WINDOW_BYTES_MAX)
        self._loop = loop
        self._new_handshake = new_handshake
        self._on_event = on_event
        self._on_reply = on_reply
        self._on_closed = on_closed
        self._read_inbound = read_inbound
        self._socket: socket.socket | None = None  # until the handshake is over
        self._connection: StreamConnection | None = None
        self._retry_s = RETRY_S_MIN
        self._timer: asyncio.Handle = loop.call_soon(self._connect)
        self._is_closed = False

    # --- interface.Dial

    def established(self, source: bytes = b"") -> None:
        """Replies are still read, because that is how the end of the connection is noticed."""

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self._timer.cancel()
        self._drop_socket()
        if self._connection:
            self._connection.close()
        self._on_closed(self)

    def hold(self) -> None:
        """See ``SocketDial.hold``."""
        self.frame_sender.hold()

    def release(self) -> None:
        if self.frame_sender.is_held and not self._is_closed:
            self.frame_sender.release()
            self._on_event(DialEvent.WRITABLE)

    # --- until the connection is up

    def _connect(self) -> None:
        try:
            connecting = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        except OSError:  # no descriptors left, so nothing is known of the peer
            self._retry_later()
            return
        connecting.setblocking(False)
        path = self.endpoint.removeprefix("ipc://")
        problem = connecting.connect_ex(path)
        if problem:
            connecting.close()
            self._retry_later()
            if has_no_listener(path, problem):  # else its backlog is full: it is alive, but busy
                self._on_event(DialEvent.REFUSED)
            return
        self._socket = connecting
        self._begin_handshake(connecting)

    def _retry_later(self) -> None:
        self._timer = self._loop.call_later(self._retry_s, self._connect)
        self._retry_s = min(2 * self._retry_s, RETRY_S_MAX)

    def _begin_handshake(self, connecting: socket.socket) -> None:
        handshake = self._new_handshake()
        self._timer = self._loop.call_later(SETUP_MS_MAX / 1000, self._end, DialEvent.HANDSHAKE_FAILED)
        try:
            connecting.sendall(handshake.to_send, SEND_FLAGS)
        except OSError:
            self._end(DialEvent.HANDSHAKE_FAILED)
            return
        self._loop.add_reader(connecting.fileno(), self._continue_handshake, connecting, handshake)

    def _continue_handshake(self, connecting: socket.socket, handshake: Handshake) -> None:
        try:
            if not continue_handshake(connecting, handshake):
                return
        except OSError:
            self._end(DialEvent.HANDSHAKE_FAILED)
            return
        if handshake.problem:
            self._end(DialEvent.AUTH_FAILED if handshake.is_denied else DialEvent.HANDSHAKE_FAILED)
            return
        self._timer.cancel()
        self._socket = None
        self._connection = StreamConnection(
            self._loop,
            connecting,
            self.frame_sender,
            CallableFrameReceiver(lambda _, frame: self._on_reply(frame)),
            frame_bytes_max=CONTROL_BYTES_MAX,
            on_writable=lambda: self._on_event(DialEvent.WRITABLE),
            on_end=self._on_disconnected,
        )
        self._on_event(DialEvent.CONNECTED)

    def _on_disconnected(self, _problem: str | None) -> None:
        self._read_inbound()
        self._end(DialEvent.DISCONNECTED)

    def _drop_socket(self) -> None:
        connecting, self._socket = self._socket, None
        if connecting:
            self._loop.remove_reader(connecting.fileno())
            connecting.close()

    def _end(self, event: DialEvent) -> None:
        if not self._is_closed:
            self.close()
            self._on_event(event)
