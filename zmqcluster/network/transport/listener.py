"""Listener of one accepting socket: a tcp port for all nodes, and ipc paths for those of this host and user.

    SocketListener ──> TcpPort ────────its listening socket──> libzmq       tcp
        └────────────> run directories ──a path in each──────> libzmq       ipc

A client, a command and a node without a cookie have no tcp port.

``renew`` binds all again, because a new key of the socket applies only to endpoints that are bound after it is set.
``keep`` binds a path again that a cleanup job removed. libzmq keeps the old descriptor for its open connections.
"""

import contextlib
import errno
import logging
import os
import socket
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Protocol

from zmqcluster.errors import ConfigError, NameInUse
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.addresses import is_loopback, published_ports_advice, tcp_endpoint
from zmqcluster.network.transport.run_directory import socket_path
from zmqcluster.network.transport.security.cookie import GENERATE_ADVICE
from zmqcluster.support.frozen import frozen
from zmqcluster.support.system.sockets import CAN_CHOOSE_LISTENER, choose_listener

log = logging.getLogger("zmqcluster.transport")

HIDDEN_SUFFIX = ".hidden"
REBOUND_MAX = 100  # paths that are bound again; each costs a descriptor. After that, only a tcp port is left

BACKLOG = 512  # connections that the kernel holds until they are accepted

ALL_ADDRESSES = ("0.0.0.0", "::")
DEBIAN_ADDRESS = "127.0.1.1"
LOOPBACK_NAMES = ("localhost", "ip6-localhost", "ip6-loopback")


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
        self.port = 0  # the number of the tcp port, once it is open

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


# --- listening sockets


class TcpPort:
    """One bound port. Its sockets are opened here, so that libzmq can change its key and keep its connections.

    A duplicate of ``socket`` is for libzmq, which closes it.

        port 7101 ──> listening socket for key 1 ──> its connections stay open
            └─renew─> listening socket for key 2 ──> all new connections

    libzmq fixes the key when it begins to listen, and closes the accepted connections when it stops. A new key
    therefore needs a second listening socket at the same port. Both are in one SO_REUSEPORT group of the kernel, and a
    filter gives all new connections to the latest. Linux only: other systems cannot choose the socket that gets a
    connection.

    Rule: the first socket of a port is bound without SO_REUSEPORT, so two nodes never share a port by mistake.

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


def listen_privately(path: Path) -> socket.socket:
    """Return a socket that listens at ``path``, and to which only this user can connect. Raises OSError.

    Without a cookie, the mode of the file is all that keeps other users out.
    """
    with contextlib.ExitStack() as undo:
        listener = undo.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        path.unlink(missing_ok=True)  # the node holds its name, so this is its own socket or that of a killed process
        listener.bind(str(path))
        path.chmod(0o600)  # before ``listen``, because until now the umask decides who may connect
        listener.listen(BACKLOG)
        undo.pop_all()
    return listener


# --- the address to listen at


def listen_address(name: NodeName, address: str, port: int | None, *, has_cookie: bool) -> str:
    """Return the address to listen at. Log a warning if other hosts cannot reach it, although the name says so.

    A node that is named after its host is reachable, even if that name is a loopback address there:

        /etc/hosts of box1        127.0.1.1 box1        written by Debian and Ubuntu
        a@box1 listens at         0.0.0.0               and not at 127.0.1.1, which other hosts cannot reach
        it advertises to a peer   the address from which it dials that peer

    Rules: this applies only to a host's own name. Another name with a loopback address, as ``127.0.0.1 orders.local``
    for tests, is meant to be one. Without a cookie a node listens at no address. If other hosts cannot reach the node,
    a warning at its start says why.
    Source: hostname(1) of Debian; 127.0.1.1 stands for a host without a permanent address.

    Args:
        address: what the host in ``name`` resolves to here.
        port: None: any free one.
    """
    if not is_loopback(address) or name.host in (address, *LOOPBACK_NAMES) or name.host.endswith(".localhost"):
        return address
    everywhere = ALL_ADDRESSES[":" in address]
    if not has_cookie:
        problem = f"without a cookie it opens no port: {GENERATE_ADVICE}"
    elif address != DEBIAN_ADDRESS and not _is_own_name(name.host):
        problem = "name it by an address or, if the name is right elsewhere, use listen='0.0.0.0'"
    elif port is not None and not _is_free(everywhere, port):
        problem = f"port {port} of the other addresses is taken by another process"
    else:
        log.info("%s listens at all addresses, because %s is %s here", name, name.host, address)
        return everywhere
    text = "%s: other hosts cannot reach this node: %s is the loopback address %s here, see /etc/hosts; %s"
    log.warning(text, name, name.host, address, problem)
    return address


def _is_own_name(host: str) -> bool:
    """Return whether ``host`` is the name of this host, with or without its domain."""
    return host.partition(".")[0].lower() == socket.gethostname().partition(".")[0].lower()


def _is_free(address: str, port: int) -> bool:
    try:
        TcpPort(address, port).close()
    except OSError:
        return False
    return True
