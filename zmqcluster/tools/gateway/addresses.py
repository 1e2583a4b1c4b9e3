"""The addresses of endpoints, as ZeroMQ writes them. Without CURVE, only loopback and ipc are allowed."""

import ipaddress
import re
from dataclasses import dataclass

from zmqcluster.errors import ConfigError

CONNECT = "connect:"
TCP = re.compile(r"tcp://\[?(?P<host>[^\[\]]+)\]?:(?P<port>[0-9]{1,5}|\*)")
HOST_NAME = re.compile(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?")
HOSTS = {"*": "0.0.0.0", "localhost": "127.0.0.1"}
EXAMPLES = "write tcp://127.0.0.1:5556, tcp://*:5556, ipc:///run/factory/out or connect:tcp://127.0.0.1:5556"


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
