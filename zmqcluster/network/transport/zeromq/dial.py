"""One dial of the ZeroMQ transport: a DEALER, its monitor, and the ``DialEvent`` for each of their events.

    connecting ──HANDSHAKE_SUCCEEDED──> CONNECTED ──full──> blocked ──room──> WRITABLE
        │ CONNECT_RETRIED: libzmq will try again after a pause; check now whether a process listens
        │                  no: REFUSED    yes: connect at once    unknown: wait for libzmq
        └──────── DISCONNECTED, or a failed handshake: the event, and the dial is over

Invariant: one connection per dial. When it ends, the sockets are closed before libzmq can connect them to the next
process that listens there. No event and no reply follows after ``close``.

The loop watches the DEALER's descriptor as long as the peer may refuse the session, that is until ``established``, and
while the socket is blocked. At other times the descriptor signals every few sent frames, and the selector would spin if
nobody consumed those events. In a duplex session the peer's frames come on this socket, so it is always read.
"""

import asyncio
import errno
import socket
from collections.abc import Callable

from zmqcluster.native.frame_io import FrameReceiver, SocketFrameSender
from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.zeromq.connection_fds import enlarge_send_buffer, set_linear_timeouts
from zmqcluster.network.transport.zeromq.router_socket import RouterSocket
from zmqcluster.network.transport.zeromq.socket_protocols import FrameSocket, MonitorEvent, SocketMonitor
from zmqcluster.support.constants import ACCEPTED, WINDOW_BYTES_MAX
from zmqcluster.support.system.sockets import has_no_listener

RETRY_S, RETRY_S_MAX = 0.002, 0.1  # of ``RouterAnswer``: the delay doubles while the connection stays full


class SocketDial:
    """A ``Dial`` on a DEALER of its own.

    Args:
        socket, monitor: a new DEALER that is not connected yet, and its monitor; the dial closes both.
        on_closed: called once, when the sockets are closed.
        read_inbound: called before the end of a session's connection is reported. The peer's last frames and its
            goodbye arrive on another connection, and a busy node would otherwise take a graceful stop for a crash.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        endpoint: str,
        socket: FrameSocket,
        monitor: SocketMonitor,
        *,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
        on_closed: Callable[[SocketDial], None],
        frame_receiver: FrameReceiver | None = None,
        read_inbound: Callable[[], None] = lambda: None,
    ) -> None:
        self._read_inbound = read_inbound
        self._frame_receiver = frame_receiver
        self._reader: RouterSocket | None = None
        self.endpoint = endpoint
        self.is_held = False
        self.frame_sender = SocketFrameSender(socket.handle, self._on_pushed)
        if endpoint.startswith("ipc://"):
            self.frame_sender.allow_long_parts(WINDOW_BYTES_MAX)
        self._loop = loop
        self._socket = socket
        self._monitor = monitor
        self._on_event = on_event
        self._on_reply = on_reply
        self._on_closed = on_closed
        self._refusal_check = RefusalCheck(loop, endpoint, self._on_refused, self._on_accepted)
        self._pause_ends_s = 0.0  # when libzmq tries again
        self._is_established = False
        self._was_connected = False
        self._is_closed = False
        loop.add_reader(monitor.fd, self._on_monitor)
        socket.connect(endpoint)
        self._watch()
        loop.call_soon(self._on_monitor)  # events from before the descriptor was watched are not signalled again

    def hold(self) -> None:
        """Send nothing until ``release``, as if the network lost every packet. Idempotent, as ``release``."""
        self.is_held = True
        self.frame_sender.detach()

    def release(self) -> None:
        if self.is_held and not self._is_closed:
            self.is_held = False
            self.frame_sender.attach(self._socket.handle)
            self._on_event(DialEvent.WRITABLE)

    @property
    def is_receiving(self) -> bool:
        return self._reader is not None and self._reader.is_draining

    def established(self, source: bytes = b"") -> None:
        self._is_established = True
        if source and self._frame_receiver is not None and not self._is_closed:
            parts = self._loop, self._socket, self._frame_receiver
            self._reader = RouterSocket(*parts, source=source, on_drained=self._on_drained)
            return
        self.frame_sender.expect_no_replies()
        if not self._is_closed:
            self._watch()

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self.frame_sender.detach()
        self._refusal_check.close()
        self._loop.remove_reader(self._monitor.fd)
        self._loop.remove_reader(self._socket.fd)
        self._monitor.close()
        if self._reader is not None:
            self._reader.close()
        if not self.is_receiving:
            self._on_drained()

    def _on_drained(self) -> None:
        if self._is_closed:
            self._socket.close()
            self._on_closed(self)
        elif self.frame_sender.blocked:
            self._check_room()

    def _check_room(self) -> None:
        """One look for both, because each look may consume the event of the other."""
        has_frame, has_room = self._socket.events() if self._reader else (False, self._socket.has_room())
        if has_frame and self._reader is not None:
            self._reader.drain_soon()
        if has_room:
            self.frame_sender.unblock()
            self._watch()
            self._on_event(DialEvent.WRITABLE)

    def _watch(self) -> None:
        if self._reader is not None:
            return
        if not self._is_established or self.frame_sender.blocked:
            self._loop.add_reader(self._socket.fd, self._on_ready)
        else:
            self._loop.remove_reader(self._socket.fd)

    def _on_pushed(self) -> None:
        """A push was not taken, or it may have consumed an event that the descriptor was about to signal."""
        self._watch()
        self._loop.call_soon(self._on_ready)

    def _on_ready(self) -> None:
        """The DEALER has a frame, or room, or its connection came up or broke."""
        while not self._is_closed and self._reader is None and (frame := self._socket.receive()) is not None:
            self._on_reply(frame)
        if self._reader is not None:
            self._reader.drain()
        elif not self._is_closed and self.frame_sender.blocked:
            self._check_room()

    def _on_monitor(self) -> None:
        while not self._is_closed and (received := self._monitor.next()) is not None:
            self._on_monitor_event(*received)

    def _on_monitor_event(self, event: MonitorEvent, value: int) -> None:
        if event is MonitorEvent.CONNECT_RETRIED:
            self._pause_ends_s = self._loop.time() + value / 1000
            self._refusal_check.start()
        elif event is MonitorEvent.CONNECTED:
            self._pause_ends_s = 0.0
            set_linear_timeouts(value)
            enlarge_send_buffer(value)
        elif event is MonitorEvent.HANDSHAKE_SUCCEEDED:
            self._refusal_check.close()
            self._was_connected = True
            self._socket.has_room()  # lets libzmq process the new connection, so that the first push finds it
            self._loop.call_soon(self._on_ready)  # the descriptor may not signal that event any more
            self._on_event(DialEvent.CONNECTED)
        else:
            self._on_ready()  # the last replies may say why the connection ended
            while self._reader is not None and not self._is_closed and self._socket.events()[0]:
                self._reader.drain()  # at most a window of frames
            if self._is_established and self._reader is None and not self._is_closed:
                self._read_inbound()
            self._end(final_event(event, self._was_connected))

    def _on_refused(self) -> None:
        self._on_event(DialEvent.REFUSED)

    def _on_accepted(self) -> None:
        """The peer has begun to listen since libzmq tried. Two nodes that start together would wait for its pause."""
        self._on_monitor()  # it may have connected meanwhile
        if not self._is_closed and self._loop.time() < self._pause_ends_s:
            self._pause_ends_s = 0.0
            self._socket.disconnect(self.endpoint)
            self._socket.connect(self.endpoint)

    def _end(self, event: DialEvent) -> None:
        if not self._is_closed:
            self.close()
            self._on_event(event)


def final_event(event: MonitorEvent, was_connected: bool) -> DialEvent:
    """Return the event of a dial whose connection ended with ``event``."""
    if was_connected:
        return DialEvent.DISCONNECTED
    return DialEvent.AUTH_FAILED if event is MonitorEvent.HANDSHAKE_FAILED_AUTH else DialEvent.HANDSHAKE_FAILED


class RefusalCheck:
    """One connection attempt of our own, after libzmq failed to connect, to see whether the peer refused.

        refused          no process listens there: the peer's process has exited, and its supervisor may act at once
        accepted         a process listens there now: it has just started
        anything else    (no route, no answer, a full backlog)      no event: libzmq tries again

    libzmq does not say why it could not connect. The difference matters: a refusal proves that the peer's process has
    exited; silence proves nothing.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        endpoint: str,
        on_refused: Callable[[], None],
        on_accepted: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._address = tcp_address(endpoint) or endpoint.removeprefix("ipc://")
        self._on_refused = on_refused
        self._on_accepted = on_accepted
        self._socket: socket.socket | None = None

    def start(self) -> None:
        """Begin to connect; the callback is called now or from the loop. Do nothing while an attempt is under way."""
        if self._socket is not None:
            return
        if isinstance(self._address, str):
            family = socket.AF_UNIX
        else:
            family = socket.AF_INET6 if ":" in self._address[0] else socket.AF_INET
        try:
            self._socket = socket.socket(family, socket.SOCK_STREAM)
        except OSError:  # no descriptors left, so nothing is known of the peer
            return
        self._socket.setblocking(False)
        error_number = self._socket.connect_ex(self._address)
        if error_number == errno.EINPROGRESS:
            self._loop.add_writer(self._socket.fileno(), self._on_writable)
        else:
            self._finish(error_number)

    def _on_writable(self) -> None:
        if self._socket is not None:
            self._finish(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))

    def _finish(self, error_number: int) -> None:
        self.close()
        if has_no_listener(self._address, error_number):
            self._on_refused()
        elif error_number == 0:
            self._on_accepted()

    def close(self) -> None:
        """End the attempt; no callback is called after this. Idempotent."""
        if self._socket is not None:
            self._loop.remove_writer(self._socket.fileno())
            self._socket.close()
            self._socket = None


class RouterAnswer:
    """The way back to a peer that only dials: that peer's own connection to the ROUTER, as a ``Dial``.

    A ROUTER says neither whose connection has ended nor which one has room again. So a full connection is tried again
    by a timer, and after any disconnection an empty frame finds the connections that are gone.
    Closing this dial leaves the connection open.
    """

    endpoint = ACCEPTED

    def __init__(
        self,
        router: RouterSocket,
        source: bytes,
        *,
        on_event: Callable[[DialEvent], None],
        on_closed: Callable[[RouterAnswer], object],
    ) -> None:
        self.frame_sender = SocketFrameSender(router.socket.handle, self._on_pushed, source)
        self._loop = asyncio.get_running_loop()
        self._router, self._source = router, source
        self._on_event, self._on_closed = on_event, on_closed
        self._timer: asyncio.Handle = self._loop.call_soon(on_event, DialEvent.CONNECTED)
        self._retry_s = RETRY_S
        self._is_closed = self._is_held = False

    def hold(self) -> None:
        """See ``SocketDial.hold``."""
        self._is_held = True
        self.frame_sender.detach()

    def release(self) -> None:
        if self._is_held and not self._is_closed:
            self._is_held = False
            self.frame_sender.attach(self._router.socket.handle)
            self._on_event(DialEvent.WRITABLE)

    def established(self, source: bytes = b"") -> None:
        """Nothing to do."""

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._timer.cancel()
            self.frame_sender.detach()
            self._on_closed(self)

    def check(self) -> None:
        """End the dial if its connection is gone."""
        if self._is_closed or not self._router.is_gone(self._source):
            return
        self._router.catch_up()  # its last frames may be unread, and a goodbye among them
        self._end()

    def _end(self) -> None:
        if not self._is_closed:
            self.close()
            self._on_event(DialEvent.DISCONNECTED)

    def _on_pushed(self) -> None:
        self._router.drain_soon()
        if self.frame_sender.blocked:
            self._timer = self._loop.call_later(self._retry_s, self._retry)

    def _retry(self) -> None:
        self.check()
        if not self._is_closed:
            self._retry_s = min(2 * self._retry_s, RETRY_S_MAX)
            self.frame_sender.unblock()
            self._on_event(DialEvent.WRITABLE)
            if not self.frame_sender.blocked:
                self._retry_s = RETRY_S
