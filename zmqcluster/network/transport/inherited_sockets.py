"""``InheritedSockets``: finds and closes the ZeroMQ sockets that a forked child has inherited from a node.

If the child kept them and outlived the node, the node's port would stay in use, and its peers would not see their
connections close. libzmq does not expose its descriptors, so they are found by their addresses.
"""

import socket
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.network.transport.zeromq.connection_fds import borrowed_socket
from zmqcluster.support.system.descriptors import open_fds, replace_by_null


class InheritedSockets:
    """The sockets of one node among all descriptors of a forked child.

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
