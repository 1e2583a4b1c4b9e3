"""The endpoints of a gateway. Each binds or connects, and gives its connections with peers to its relay.

Addresses are written as in ZeroMQ. Without CURVE, only loopback and ipc are allowed.
"""

import asyncio
import errno
import ipaddress
import os
import re
import socket
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.support.host_lookup import look_up
from zmqcluster.support.system.sockets import SOCKET_PATH_BYTES_MAX, has_no_listener, set_keepalive_times
from zmqcluster.tools.gateway.relay import Relay

CONNECT = "connect:"
TCP = re.compile(r"tcp://\[?(?P<host>[^\[\]]+)\]?:(?P<port>[0-9]{1,5}|\*)")
HOST_NAME = re.compile(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?")
HOSTS = {"*": "0.0.0.0", "localhost": "127.0.0.1"}
EXAMPLES = "write tcp://127.0.0.1:5556, tcp://*:5556, ipc:///run/factory/out or connect:tcp://127.0.0.1:5556"

ACCEPT_RETRY_S = 0.1

RECONNECT_S = 0.1  # ZeroMQ's default
CONNECT_S_MAX = 3.0


# --- addresses


@dataclass(frozen=True, slots=True)
class IpcAddress:
    path: str


@dataclass(frozen=True, slots=True)
class TcpAddress:
    host: str
    port: int


def parse_address(endpoint: str, has_curve: bool) -> IpcAddress | TcpAddress:
    """Raises ConfigError. Only an endpoint that begins with ``connect:`` may have a host name."""
    address = endpoint.removeprefix(CONNECT)
    if address.startswith("ipc://"):
        path = address.removeprefix("ipc://")
        if path in ("", "*") or path.startswith("@"):
            raise ConfigError(f"{endpoint} does not name a file: {EXAMPLES}")
        return IpcAddress(path)
    found = TCP.fullmatch(address)
    if found is None:
        raise ConfigError(f"{endpoint!r} is not an endpoint: {EXAMPLES}")
    host = HOSTS.get(found["host"], found["host"])
    port = int(found["port"].replace("*", "0"))
    if port > 65_535:
        raise ConfigError(f"the port of {endpoint!r} is above 65535")
    if endpoint.startswith(CONNECT):
        _check_connected(endpoint, TcpAddress(host, port), has_curve)
    else:
        _check_bound(endpoint, host, has_curve)
    return TcpAddress(host, port)


def _check_bound(endpoint: str, host: str, has_curve: bool) -> None:
    ip = _ip_address(host)
    if ip is None:
        raise ConfigError(f"{endpoint!r} has no IP address: {EXAMPLES}")
    if not ip.is_loopback and not has_curve:
        raise ConfigError(f"other hosts can reach {endpoint}, so it needs CURVE: add --curve-key and --curve-clients")


def _check_connected(endpoint: str, address: TcpAddress, has_curve: bool) -> None:
    ip = _ip_address(address.host)
    is_malformed = ip is None and HOST_NAME.fullmatch(address.host) is None
    is_any_host = ip is not None and ip.is_unspecified
    if is_malformed or is_any_host or address.port == 0:
        raise ConfigError(f"{endpoint!r} must name the peer's host and port, as in connect:tcp://127.0.0.1:5556")
    is_loopback = ip is not None and ip.is_loopback
    if not is_loopback and not has_curve:
        raise ConfigError(f"{endpoint} may be another host, so it needs CURVE: add --curve-key and --curve-clients")


def _ip_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


# --- a bound endpoint, which accepts the connections of peers


class GatewayListener:
    """Binds ``endpoint`` at once, and ``stack`` closes it. Raises ConfigError."""

    def __init__(self, endpoint: str, has_curve: bool, stack: ExitStack) -> None:
        address = parse_address(endpoint, has_curve)
        try:
            if isinstance(address, IpcAddress):
                self._socket = _bind_ipc(address.path, stack)
            else:
                self._socket = stack.enter_context(_bind_tcp(address))
            self._socket.listen(socket.SOMAXCONN)
        except OSError as error:
            raise ConfigError(f"{endpoint} cannot be bound: {error.strerror or error}") from None
        self._socket.setblocking(False)
        self.endpoint = _endpoint_of(self._socket)

    async def run(self, relay: Relay, tasks: asyncio.TaskGroup) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                outer, address = await loop.sock_accept(self._socket)
                await relay.admit(outer, address, tasks)
            except OSError as error:
                relay.counts.add("overloaded", f"a connection was not accepted: {error}")
                await asyncio.sleep(ACCEPT_RETRY_S)
            await asyncio.sleep(0)


def _endpoint_of(listener: socket.socket) -> str:
    address = listener.getsockname()
    if listener.family == socket.AF_UNIX:
        return f"ipc://{address}"
    host, port = address[:2]
    if listener.family == socket.AF_INET6:
        return f"tcp://[{host}]:{port}"
    return f"tcp://{host}:{port}"


def _bind_tcp(address: TcpAddress) -> socket.socket:
    if ":" in address.host:
        return socket.create_server((address.host, address.port), family=socket.AF_INET6)
    return socket.create_server((address.host, address.port))


def _bind_ipc(name: str, stack: ExitStack) -> socket.socket:
    path = Path(name)
    if path.is_socket() and _is_stale(name):
        path.unlink(missing_ok=True)
    listener = stack.enter_context(socket.socket(socket.AF_UNIX))
    listener.bind(name)
    stack.callback(path.unlink, missing_ok=True)
    return listener


def _is_stale(name: str) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return has_no_listener(name, probe.connect_ex(name))


# --- a ``connect:`` endpoint, which keeps one connection to a peer that binds
#
# ZeroMQ's protocol does not depend on who has connected, so the relay treats this connection like an accepted one.


class Dialer:
    """Raises ConfigError for an invalid ``endpoint``, but not for a peer that is absent."""

    def __init__(self, endpoint: str, has_curve: bool) -> None:
        self.endpoint = endpoint
        self._address = parse_address(endpoint, has_curve)
        if isinstance(self._address, IpcAddress) and len(os.fsencode(self._address.path)) > SOCKET_PATH_BYTES_MAX:
            limit = f"a socket's has at most {SOCKET_PATH_BYTES_MAX} bytes"
            raise ConfigError(f"the path of {endpoint} is too long: {limit}")

    async def run(self, relay: Relay, tasks: asyncio.TaskGroup) -> None:
        """Connect again whenever the connection has ended. An outage counts once; each new cause is reported."""
        reported_cause = None
        while True:
            try:
                outer, address = await self._connect()
                await relay.admit(outer, address, tasks)
            except OSError as error:
                cause = _cause_of(error)
                detail = f"{cause}. The gateway keeps trying"
                if reported_cause is None:
                    relay.counts.add("unreachable", detail)
                elif cause != reported_cause:
                    relay.counts.note("unreachable", detail)
                reported_cause = cause
            else:
                if reported_cause is not None:
                    relay.counts.note("connected", "the peer is reachable now")
                reported_cause = None
                await relay.wait_for_connections()
            await asyncio.sleep(RECONNECT_S)

    async def _connect(self) -> tuple[socket.socket, str | tuple[str, int]]:
        """Return a connection and the address of its peer. Raises OSError."""
        if isinstance(self._address, IpcAddress):
            return _connect_ipc(self._address.path), self._address.path
        *preferred, last = [(host, self._address.port) for host in await look_up(self._address.host)]
        for address in preferred:
            with suppress(OSError):  # the error of the last address is reported
                return await _connect_tcp(address), address
        return await _connect_tcp(last), last


def _connect_ipc(path: str) -> socket.socket:
    with ExitStack() as stack:
        outer = stack.enter_context(socket.socket(socket.AF_UNIX))
        outer.setblocking(False)
        outer.connect(path)  # an ipc connection succeeds or fails at once
        stack.pop_all()
    return outer


async def _connect_tcp(address: tuple[str, int]) -> socket.socket:
    host, _ = address
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with ExitStack() as stack:
        outer = stack.enter_context(socket.socket(family))
        outer.setblocking(False)
        outer.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # the peer can bind a port that this has used
        # A gateway that only receives would otherwise not notice for hours that the peer's host has restarted.
        set_keepalive_times(outer, idle_s=10, interval_s=5, probes_count=12)
        async with asyncio.timeout(CONNECT_S_MAX):
            await asyncio.get_running_loop().sock_connect(outer, address)
        if outer.getsockname() == outer.getpeername():  # nobody listens, and the kernel chose that port for this end
            raise OSError(errno.ECONNREFUSED, "connected to itself")
        stack.pop_all()
    return outer


def _cause_of(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return "The peer's host does not answer"
    if isinstance(error, socket.gaierror) or error.errno is None:
        return f"The host name cannot be resolved: {error.strerror or error}"
    return os.strerror(error.errno)  # asyncio's own text omits the cause
