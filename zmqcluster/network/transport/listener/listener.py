"""Listener of one accepting socket: a tcp port for all nodes, and ipc paths for those of this host and user.

    SocketListener ──> TcpPort ────────its listening socket──> libzmq       tcp
        └────────────> run directories ──a path in each──────> libzmq       ipc

A client, a command and a node without a cookie have no tcp port.

``renew`` binds all again, because a new key of the socket applies only to endpoints that are bound after it is set.
``keep`` binds a path again that a cleanup job removed. libzmq keeps the old descriptor for its open connections.
"""

import contextlib
import errno
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Protocol

from zmqcluster.errors import ConfigError, NameInUse
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.addresses import published_ports_advice, tcp_endpoint
from zmqcluster.network.transport.listener.tcp_port import TcpPort
from zmqcluster.network.transport.run_directory import socket_path
from zmqcluster.support.frozen import frozen

HIDDEN_SUFFIX = ".hidden"
REBOUND_MAX = 100  # paths that are bound again; each costs a descriptor. After that, only a tcp port is left


class Bindable(Protocol):
    """A socket that can be bound to endpoints."""

    def bind(self, endpoint: str, fd: int) -> None:
        """Listen at ``endpoint``, with the listening socket ``fd``, which is -1 for ipc. Raises OSError."""


@frozen
class ListenAddress:
    """The addresses of a node. ``bound`` and ``advertised`` differ if the node is behind a forwarded port."""

    name: NodeName
    run_dirs: tuple[Path, ...]
    bound: str
    advertised: str


class SocketListener:
    """The endpoints of one socket.

    Args:
        suffix: the suffix of its ipc paths.
    """

    def __init__(self, socket: Bindable, address: ListenAddress, suffix: str) -> None:
        self._socket = socket
        self._address = address
        self._suffix = suffix
        self._paths = [socket_path(run_dir, address.name, suffix) for run_dir in address.run_dirs]
        self._rebound_count = 0
        self._tcp_endpoint = ""
        self._tcp_port: TcpPort | None = None
        self._is_hidden = False
        self.port = 0  # its number, once it is open

    def open(self, ports: Iterable[int] | None) -> tuple[str, ...]:
        """Listen at the first free port and in the run directories; return an ipc and the advertised tcp endpoint.

        If ``ports`` is None, it listens only in the run directories.

        Raises:
            NameInUse: another process has the only port, or the path.
            ConfigError: the address does not belong to this machine, or may not be used.
        """
        ipc_endpoint = f"ipc://{self._paths[0]}"
        if ports is None:
            self._bind_all()
            return (ipc_endpoint,)
        self.port, self._tcp_port = self._open_port(ports)
        self._tcp_endpoint = tcp_endpoint(self._address.bound, self.port)
        self._bind_all()
        return ipc_endpoint, tcp_endpoint(self._address.advertised, self.port)

    def _open_port(self, ports: Iterable[int]) -> tuple[int, TcpPort]:
        problem = "no port to listen at"
        for port in ports:
            try:
                return port, TcpPort(self._address.bound, port)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise self._unusable(tcp_endpoint(self._address.bound, port), error) from error
                problem = (
                    f"port {port} of {self._address.bound} is taken by another process; give the name a port of its "
                    f"own, as in @host:{port + 1}, or use topologies=[Local()], which takes any that is free"
                )
        raise NameInUse(self._address.name, problem)

    def renew(self) -> None:
        """Bind all endpoints again, for new connections.

        Raises:
            ConfigError: this system cannot do it; nothing has changed.
        """
        if self._tcp_port is not None:
            self._tcp_port.renew()
        self._bind_all()

    def _bind_all(self) -> None:
        if self._tcp_port is not None:
            self._bind(self._tcp_endpoint, os.dup(self._tcp_port.socket.fileno()))
        for path in self._paths:
            self._bind(f"ipc://{path}", -1)
        self._is_hidden = False

    @property
    def has_path(self) -> bool:
        """Whether a peer of this host can connect now: no cleanup job has removed the paths, nor are they hidden."""
        return any(path.exists() for path in self._paths)

    def keep(self, run_dirs: Sequence[Path]) -> None:
        """Listen in the run directories where there is no path of this node: the directory is new, or was cleaned."""
        if self._is_hidden:
            return
        bound = {path for path in self._paths if path.exists()}
        self._paths = [socket_path(run_dir, self._address.name, self._suffix) for run_dir in run_dirs]
        for path in self._paths:
            if path not in bound and self._rebound_count < REBOUND_MAX:
                self._rebound_count += 1
                with contextlib.suppress(ConfigError):  # the next check tries again
                    self._bind(f"ipc://{path}", -1)

    def _bind(self, endpoint: str, fd: int) -> None:
        try:
            self._socket.bind(endpoint, fd)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise NameInUse(self._address.name, f"{endpoint} is taken by another process") from error
            raise self._unusable(endpoint, error) from error

    def _unusable(self, endpoint: str, error: OSError) -> ConfigError:
        problem = f"cannot listen at {endpoint}: {error.strerror}; listen= chooses another address"
        if error.errno == errno.EADDRNOTAVAIL:
            problem += f"; {published_ports_advice(self._address.name)}"
        return ConfigError(problem)

    def hide(self, is_hidden: bool) -> None:
        """Hide the ipc paths or show them again. Meanwhile peers connect over tcp, or retry; connections stay open."""
        if is_hidden == self._is_hidden:
            return
        self._is_hidden = is_hidden
        for path in self._paths:
            hidden_path = path.with_suffix(HIDDEN_SUFFIX)
            with contextlib.suppress(FileNotFoundError):  # the run directory was cleaned up
                os.rename(*((path, hidden_path) if is_hidden else (hidden_path, path)))

    def close(self) -> None:
        """Close the port. libzmq has closed its duplicate before."""
        self.hide(False)
        if self._tcp_port:
            self._tcp_port.close()
