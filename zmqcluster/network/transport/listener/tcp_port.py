"""TCP port: its listening sockets are opened here, so that libzmq can change its key and keep its connections.

    port 7101 ──> listening socket for key 1 ──> its connections stay open
        └─renew─> listening socket for key 2 ──> all new connections

libzmq fixes the key when it begins to listen, and closes the accepted connections when it stops. A new key therefore
needs a second listening socket at the same port. Both are in one SO_REUSEPORT group of the kernel, and a filter gives
all new connections to the latest. Linux only: other systems cannot choose the socket that gets a connection.

Rule: the first socket of a port is bound without SO_REUSEPORT, so two nodes never share a port by mistake.
"""

import contextlib
import socket

from zmqcluster.errors import ConfigError
from zmqcluster.support.system.sockets import CAN_CHOOSE_LISTENER, choose_listener

BACKLOG = 512


class TcpPort:
    """One bound port. A duplicate of ``socket`` is for libzmq, which closes it.

    Args:
        address: an IP address of this machine.
    Raises:
        OSError: EADDRINUSE, or the address cannot be bound.
    """

    def __init__(self, address: str, port: int) -> None:
        self._family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self._address = (address, port)
        self._sockets_count = 1
        self.socket = self._open_socket(shares_port=False)

    def renew(self) -> None:
        """Replace ``socket`` by a new one that gets all new connections.

        Raises:
            ConfigError: this system cannot do it.
        """
        if not CAN_CHOOSE_LISTENER:
            raise ConfigError("only Linux can change the key of an open port: restart the nodes one by one instead")
        try:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            with contextlib.ExitStack() as undo:
                renewed = undo.enter_context(self._open_socket(shares_port=True))
                choose_listener(renewed, self._sockets_count)
                undo.pop_all()
        except OSError as error:
            raise ConfigError(f"the key of port {self._address[1]} cannot be changed: {error.strerror}") from error
        self._sockets_count += 1
        self.socket.close()
        self.socket = renewed

    def close(self) -> None:
        self.socket.close()

    def _open_socket(self, *, shares_port: bool) -> socket.socket:
        opened = socket.socket(self._family, socket.SOCK_STREAM)
        try:
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if self._family == socket.AF_INET6:
                opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            if shares_port:
                opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            opened.bind(self._address)
            opened.listen(BACKLOG)
        except BaseException:
            opened.close()
            raise
        return opened
