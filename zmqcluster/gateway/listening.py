"""Binds the endpoints of the gateway. Without CURVE, only loopback addresses and ipc are allowed."""

from __future__ import annotations

import errno
import ipaddress
import re
import socket
from contextlib import ExitStack
from pathlib import Path

from zmqcluster.errors import ConfigError

__all__ = ["endpoint_of", "listen"]

TCP = re.compile(r"tcp://\[?(?P<host>[^\[\]]+)\]?:(?P<port>[0-9]{1,5}|\*)")
HOSTS = {"*": "0.0.0.0", "localhost": "127.0.0.1"}
EXAMPLES = "write tcp://127.0.0.1:5556, tcp://*:5556 or ipc:///run/factory/out"


def listen(endpoint: str, has_curve: bool, stack: ExitStack) -> socket.socket:
    """Return a listening socket, which ``stack`` closes. Raises ConfigError."""
    try:
        if endpoint.startswith("ipc://"):
            listener = _bind_ipc(endpoint.removeprefix("ipc://"), stack)
        else:
            listener = stack.enter_context(_bind_tcp(endpoint, has_curve))
        listener.listen(socket.SOMAXCONN)
    except OSError as error:
        raise ConfigError(f"{endpoint} cannot be bound: {error.strerror or error}") from None
    listener.setblocking(False)
    return listener


def endpoint_of(listener: socket.socket) -> str:
    address = listener.getsockname()
    if listener.family == socket.AF_UNIX:
        return f"ipc://{address}"
    if listener.family == socket.AF_INET6:
        return f"tcp://[{address[0]}]:{address[1]}"
    return f"tcp://{address[0]}:{address[1]}"


def _bind_tcp(endpoint: str, has_curve: bool) -> socket.socket:
    found = TCP.fullmatch(endpoint)
    if found is None:
        raise ConfigError(f"{endpoint!r} is not an endpoint: {EXAMPLES}")
    port = int(found["port"].replace("*", "0"))
    if port > 65_535:
        raise ConfigError(f"the port of {endpoint!r} is above 65535")
    try:
        host = ipaddress.ip_address(HOSTS.get(found["host"], found["host"]))
    except ValueError:
        raise ConfigError(f"{endpoint!r} has no IP address: {EXAMPLES}") from None
    if not host.is_loopback and not has_curve:
        raise ConfigError(f"other hosts can reach {endpoint}, so it needs CURVE: add --curve-key and --curve-clients")
    if host.version == 6:
        return socket.create_server((str(host), port), family=socket.AF_INET6)
    return socket.create_server((str(host), port))


def _bind_ipc(name: str, stack: ExitStack) -> socket.socket:
    if name in ("", "*") or name.startswith("@"):
        raise ConfigError(f"ipc://{name} does not name a file: {EXAMPLES}")
    path = Path(name)
    if path.is_socket() and _is_stale(name):
        path.unlink()
    listener = stack.enter_context(socket.socket(socket.AF_UNIX))
    listener.bind(name)
    stack.callback(path.unlink, missing_ok=True)
    return listener


def _is_stale(name: str) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return probe.connect_ex(name) == errno.ECONNREFUSED
