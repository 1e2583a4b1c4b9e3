"""File descriptors of libzmq's connections: kernel information, socket options, and shutdown.

Rule: the descriptors belong to libzmq, so they are never closed here. After libzmq has reported a descriptor, its
number may be given to another connection. ``shut_down`` therefore also takes the address of the peer, and does nothing
if that differs.

``set_linear_timeouts`` makes the kernel retransmit lost packets at even intervals:

    by default       lost ── 0.2 ── 0.4 ── 0.8 ── 1.6 ── 3.2 s ──> ...      five losses in a row: silent for 6 s
    linear timeouts  lost ── 0.2 ── 0.2 ── 0.2 ── 0.2 ── 0.2 ── 0.2 ──> then doubled, at most 1 s if the kernel can

The exponential backoff keeps many long transfers from congesting a network. Heartbeats and control frames are a few
bytes a second: to hold them back saves nothing, and the silence would look like a dead node. The kernel does this only
while fewer than four packets are in flight. Source: Linux, Documentation/networking/tcp-thin.rst.
"""

import contextlib
import socket
from collections.abc import Iterator
from typing import NamedTuple

from zmqcluster.support.constants import IPC_SEND_BUFFER_BYTES
from zmqcluster.support.system.sockets import byte_counts, retransmit_evenly

LOCAL_HOST = "this host"


class ConnectionInfo(NamedTuple):
    """The address of the peer and the bytes of both directions.

    ``acknowledged_bytes`` are those that the peer's system has acknowledged; None if it is unknown. The number of bytes
    sent would not do: it counts each retransmission, so it also grows for a peer that answers nothing.
    """

    host: str
    port: int
    received_bytes: int
    acknowledged_bytes: int | None

    @property
    def is_local(self) -> bool:
        """Whether the connection came over the run directory, which only this user can open."""
        return self.host == LOCAL_HOST

    @property
    def address(self) -> str:
        if self.is_local:
            return LOCAL_HOST
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def connection_info(fd: int) -> ConnectionInfo | None:
    """Return the kernel's information; None if the connection is closed, or ``fd`` is no connection."""
    with borrowed_socket(fd) as connection:
        if connection is None:
            return None
        try:
            if connection.family == socket.AF_UNIX:
                return ConnectionInfo(LOCAL_HOST, 0, 0, None)
            host, port = connection.getpeername()[:2]
            received, acknowledged = byte_counts(connection)
        except (OSError, ValueError):
            return None
        return ConnectionInfo(host.removeprefix("::ffff:"), port, received, acknowledged)
    return None


def shut_down(fd: int, address: str) -> bool:
    """End the connection if its peer is still ``address``; libzmq then notices the end, and closes the descriptor."""
    with borrowed_socket(fd) as connection, contextlib.suppress(OSError):
        info = connection_info(fd)
        if connection is not None and info is not None and info.address == address:
            connection.shutdown(socket.SHUT_RDWR)
            return True
    return False


def set_linear_timeouts(fd: int) -> None:
    """Retransmit at even intervals. Do nothing if the connection is closed or not TCP, or the system is not Linux."""
    with contextlib.suppress(OSError), borrowed_socket(fd) as connection:
        if connection is not None:
            retransmit_evenly(connection)


def enlarge_send_buffer(fd: int) -> None:
    """Let a connection within this host take long messages in fewer parts. Do nothing if it is closed."""
    with contextlib.suppress(OSError), borrowed_socket(fd) as connection:
        if connection is not None and connection.family == socket.AF_UNIX:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, IPC_SEND_BUFFER_BYTES)


@contextlib.contextmanager
def borrowed_socket(fd: int) -> Iterator[socket.socket | None]:
    """Yield a socket object for a descriptor and leave the descriptor open; None if it is no socket."""
    try:
        connection = socket.socket(fileno=fd)
    except OSError:
        yield None
        return
    try:
        yield connection
    finally:
        connection.detach()
