"""A proxy to PostgreSQL whose client goes silent in the middle of a request or an answer.

The server sees what it would see of a frozen process, or of a network that drops packets: an open connection on which
nothing more happens. The sockets are Unix sockets, so no keepalive comes to the rescue.
"""

from __future__ import annotations

import select
import socket
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress

from psycopg.conninfo import conninfo_to_dict

from tests.support.stores.counting_proxy import SOCKET

# It gets the next bytes, and whether the client has sent them. It returns how many pass before the stall, or None.
StallRule = Callable[[bytes, bool], int | None]


class StallingProxy:
    """Forwards everything until ``stall`` is called. Clients connect to ``url``."""

    def __init__(self, server_url: str) -> None:
        self._target = str(conninfo_to_dict(server_url)["host"])
        self._folder = tempfile.TemporaryDirectory(prefix="pg")
        self.url = server_url.replace(self._target, self._folder.name)
        self.stalls_left = 0
        self._rule: StallRule = lambda *_: None
        self._client_gives_up = False
        self._is_healed = threading.Event()
        self._lock = threading.Lock()
        self._listener = socket.create_server(f"{self._folder.name}/{SOCKET}", family=socket.AF_UNIX)
        threading.Thread(target=self._accept, daemon=True).start()

    def stall(self, rule: StallRule, count: int = 1, *, client_gives_up: bool = False) -> None:
        """Stall ``count`` connections. A client that gives up loses its connection, which the server does not learn."""
        self._is_healed.clear()
        self._rule = rule
        self._client_gives_up = client_gives_up
        self.stalls_left = count

    def heal(self) -> None:
        """Deliver what was held back, however late that is."""
        self.stalls_left = 0
        self._is_healed.set()

    def close(self) -> None:
        self.heal()
        with self._listener, self._folder, suppress(OSError):  # macOS refuses to shut down a listener
            self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with suppress(OSError):  # the proxy is closed
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._link, args=[client], daemon=True).start()

    def _link(self, client: socket.socket) -> None:
        with client, socket.socket(socket.AF_UNIX) as server, suppress(ConnectionError):
            server.connect(f"{self._target}/{SOCKET}")
            while True:
                source = select.select([server, client], [], [])[0][0]
                target = server if source is client else client
                if not (data := source.recv(2**16)):
                    return
                if (position := self._stall_position(data, source is client)) is not None:
                    target.sendall(data[:position])
                    data = data[position:]
                    if self._client_gives_up:
                        client.shutdown(socket.SHUT_RDWR)
                    self._is_healed.wait()
                target.sendall(data)

    def _stall_position(self, data: bytes, is_request: bool) -> int | None:
        with self._lock:
            position = self._rule(data, is_request) if self.stalls_left else None
            self.stalls_left -= position is not None
        return position
