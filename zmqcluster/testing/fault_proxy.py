"""TCP proxy that injects faults between a store and its server. A packet is what one read returns.

    store ──> 127.0.0.1:port ──> server        hold(...): from one packet on, a connection delivers nothing

It runs in threads, so it works whatever the store does to its event loop.
"""

import socket
import threading
from contextlib import suppress
from typing import Literal

from zmqcluster.support.system.threads import Thread

ServerAddress = tuple[str, int] | str  # host and port, or the path of a Unix socket
Direction = Literal["request", "answer"]
PACKET_BYTES_MAX = 1 << 16


class _Connection:
    """A connection of the store, and the one to the server that belongs to it."""

    def __init__(self, client: socket.socket, server: socket.socket) -> None:
        self.client, self.server = client, server
        self.held: bytes | None = None  # requests that the server has not got; None while they are delivered
        self.has_ended = threading.Event()  # the server has closed its side


class FaultProxy:
    """Forwards the connections to ``port`` of 127.0.0.1 to ``address``. While ``is_down`` it closes new ones."""

    def __init__(self, address: ServerAddress) -> None:
        self.is_down = False
        self._address = address
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._lock = threading.Lock()
        self._connections: list[_Connection] = []
        self._plan: tuple[Direction, int] | None = None
        self._is_closed = False
        self._forwarders: list[Thread] = []
        self._acceptor = Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    @property
    def is_holding(self) -> bool:
        return any(each.held is not None for each in self._open())

    @property
    def open_count(self) -> int:
        return len(self._open())

    def hold(self, direction: Direction, passed_count: int) -> None:
        """Deliver ``passed_count`` more packets of ``direction``; the connection of the next one falls silent."""
        with self._lock:
            self._plan = direction, passed_count

    def cut(self) -> None:
        """End the store's side of all connections, and hold no further one. The server keeps those that are held."""
        with self._lock:
            self._plan = None
        for connection in self._open():
            _shut(connection.client)

    def begin_outage(self) -> None:
        """Cut all connections, and close new ones until ``end_outage``."""
        self.is_down = True
        self.cut()

    def end_outage(self) -> None:
        self.is_down = False

    def release(self, timeout_s: float) -> None:
        """Deliver the held requests; block until the server has read them and closed their connections."""
        for connection in self._open():
            if connection.held is not None:
                with suppress(OSError):  # the server has closed the connection
                    connection.server.sendall(connection.held)
                    connection.server.shutdown(socket.SHUT_WR)
                if not connection.has_ended.wait(timeout_s):
                    raise TimeoutError("the server does not close a connection that has ended")

    def close(self) -> None:
        self._is_closed = True
        socket.create_connection(("127.0.0.1", self.port)).close()  # wakes the acceptor
        self._acceptor.join()
        sockets = [each for connection in self._connections for each in (connection.client, connection.server)]
        for each in sockets:
            _shut(each)
        for thread in self._forwarders:
            thread.join()
        for each in (self._listener, *sockets):
            each.close()

    def _open(self) -> list[_Connection]:
        return [each for each in tuple(self._connections) if not each.has_ended.is_set()]

    def _accept(self) -> None:
        while not self._is_closed:
            client, _ = self._listener.accept()
            server = None if self.is_down or self._is_closed else _connect(self._address)
            if server is None:
                client.close()
                continue
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._connections.append(connection := _Connection(client, server))
            for forward in (self._forward_requests, self._forward_answers):
                self._forwarders.append(Thread(target=forward, args=(connection,), daemon=True))
                self._forwarders[-1].start()

    def _forward_requests(self, connection: _Connection) -> None:
        with suppress(OSError):  # a reset is an end like any other
            while packet := connection.client.recv(PACKET_BYTES_MAX):
                if self._passes(connection, "request", packet):
                    connection.server.sendall(packet)
        if connection.held is None:
            _shut(connection.server)

    def _forward_answers(self, connection: _Connection) -> None:
        with suppress(OSError):
            while packet := connection.server.recv(PACKET_BYTES_MAX):
                if self._passes(connection, "answer", b""):
                    connection.client.sendall(packet)
        _shut(connection.client)
        connection.has_ended.set()

    def _passes(self, connection: _Connection, direction: Direction, kept: bytes) -> bool:
        """Return whether a packet is delivered now; if not, ``kept`` is held for ``release``."""
        with self._lock:
            if connection.held is not None:
                connection.held += kept
            elif self._plan == (direction, 0):
                self._plan, connection.held = None, kept
            elif self._plan is not None and self._plan[0] == direction:
                self._plan = direction, self._plan[1] - 1
            return connection.held is None


def _connect(address: ServerAddress) -> socket.socket | None:
    """Return a connection to the server, or None if it is down: the store sees its own connection end."""
    if isinstance(address, str):
        server = socket.socket(socket.AF_UNIX)
        if server.connect_ex(address) == 0:
            return server
        server.close()
        return None
    try:
        server = socket.create_connection(address)
    except OSError:
        return None
    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return server


def _shut(connection: socket.socket) -> None:
    with suppress(OSError):  # it has ended already
        connection.shutdown(socket.SHUT_RDWR)
