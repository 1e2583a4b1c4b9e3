"""File descriptors of libzmq's connections: kernel information, socket options, and shutdown.

Rule: the descriptors belong to libzmq, so only a forked child closes them here. After libzmq has reported a descriptor,
its number may be given to another connection. ``shut_down`` therefore also takes the address of the peer, and does
nothing if that differs.

``set_linear_timeouts`` makes the kernel retransmit lost packets at even intervals:

    by default       lost ── 0.2 ── 0.4 ── 0.8 ── 1.6 ── 3.2 s ──> ...      five losses in a row: silent for 6 s
    linear timeouts  lost ── 0.2 ── 0.2 ── 0.2 ── 0.2 ── 0.2 ── 0.2 ──> then doubled, at most 1 s if the kernel can

The exponential backoff keeps many long transfers from congesting a network. Heartbeats and control frames are a few
bytes a second: to hold them back saves nothing, and the silence would look like a dead node. The kernel does this only
while fewer than four packets are in flight. Source: Linux, Documentation/networking/tcp-thin.rst.
"""

import contextlib
import socket
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.support.constants import IPC_SEND_BUFFER_BYTES
from zmqcluster.support.system.descriptors import open_fds, replace_by_null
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


# --- after a fork


class InheritedSockets:
    """Finds and closes the ZeroMQ sockets that a forked child has inherited from one node.

    If the child kept them and outlived the node, the node's port would stay in use, and its peers would not see their
    connections close. libzmq does not expose its descriptors, so they are found by their addresses.

    Args:
        run_dirs: the directories of the node's ipc sockets and of those it connects to.
        own: the endpoints at which the node listens.
        peers: the endpoints to which it is connected.
    """

    def __init__(self, run_dirs: Iterable[Path], own: Iterable[str], peers: Iterable[str]) -> None:
        self._run_dirs = tuple(f"{run_dir.absolute()}/" for run_dir in run_dirs)
        self._ports = {address[1] for endpoint in own if (address := tcp_address(endpoint))}
        self._peers = {address for endpoint in peers if (address := tcp_address(endpoint))}

    def close(self) -> None:
        """Close these sockets and no other descriptor."""
        replace_by_null([fd for fd in open_fds() if self._is_inherited(fd)])

    def _is_inherited(self, fd: int) -> bool:
        with borrowed_socket(fd) as found:
            if found is None:
                return False
            own, peer = _address(found.getsockname), _address(found.getpeername)
            if found.family == socket.AF_UNIX:
                return any(isinstance(path, str) and path.startswith(self._run_dirs) for path in (own, peer))
            if found.family in (socket.AF_INET, socket.AF_INET6):
                return own[1] in self._ports or (peer[0].removeprefix("::ffff:"), peer[1]) in self._peers
        return False


def _address(get_name: Callable[[], Any]) -> Any:
    """Return the address of one end of a socket; an address that matches none if the socket has none."""
    try:
        return get_name()
    except OSError:
        return ("", 0)
