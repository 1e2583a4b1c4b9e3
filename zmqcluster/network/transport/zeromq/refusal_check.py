"""Refusal check: one connection attempt of our own, after libzmq failed to connect, to see whether the peer refused.

    refused          no process listens there: the peer's process has exited, and its supervisor may act at once
    accepted         a process listens there now: it has just started
    anything else    (no route, no answer, a full backlog)      no event: libzmq tries again

libzmq does not say why it could not connect. The difference matters: a refusal proves that the peer's process has
exited; silence proves nothing.
"""

import asyncio
import errno
import socket
from collections.abc import Callable

from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.support.system.sockets import has_no_listener


class RefusalCheck:
    """Checks one endpoint, with one connection attempt at a time."""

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
