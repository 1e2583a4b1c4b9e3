"""The way back to a peer that only dials: its own connection to the ROUTER, as a ``Dial``.

A ROUTER says neither whose connection has ended nor which one has room again. So a full connection is tried again by a
timer, and after any disconnection an empty frame finds those that are gone.
"""

import asyncio
from collections.abc import Callable

from zmqcluster.native.frame_io import SocketFrameSender
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.zeromq.router_socket import RouterSocket
from zmqcluster.support.constants import ACCEPTED

RETRY_S, RETRY_S_MAX = 0.002, 0.1  # the delay doubles while the connection stays full


class RouterAnswer:
    """See ``transport.interface.Dial``. Closing it leaves the connection to the peer."""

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
