"""Addresses of the ZeroMQ transport: name resolution, endpoints and ports.

    orders@db7.local:7101  --resolve, once-->  tcp://10.0.0.7:7101      and on the same host  ipc:///run/.../4c1f….ipc

Rule: libzmq gets IP addresses only. It resolves names in its I/O thread, where a DNS server that does not answer stops
every connection (libzmq #2961). Names are resolved here first, and an endpoint with a host name is refused.
"""

import contextlib
import hashlib
import ipaddress
import re
import socket
from collections.abc import Iterator, Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

from zmqcluster.errors import ConfigError, ConnectionFailed
from zmqcluster.ids import NodeName
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.host_lookup import look_up
from zmqcluster.support.system.sockets import SOCKET_PATH_BYTES_MAX

DISCARD_PORT = 9  # any port will do: no datagram is sent
# Ports that the transport chooses itself. They are below the ephemeral range, where a DEALER that retries a port
# without a listener could connect to itself.
FREE_PORT_MIN, FREE_PORT_MAX = 20_000, 32_000
FREE_PORT_TRIES_MAX = 100
GOSSIP_PORT_OFFSET = 10_000  # fixed, so that a firewall rule can name the port. Source: the bus port of Redis Cluster
PORT_MAX = 65_535
ADDRESSES_MAX = 4_096  # size of the caches of parsed addresses; in a mesh every peer sends the addresses of all
IPC_PATH_BYTES_MAX = 100  # peers refuse a longer endpoint, so it is the same on all systems

assert IPC_PATH_BYTES_MAX <= SOCKET_PATH_BYTES_MAX
assert FREE_PORT_MAX < 32_768  # net.ipv4.ip_local_port_range of Linux begins here
assert not FREE_PORT_MIN <= DEFAULT_PORT <= FREE_PORT_MAX

_TCP = re.compile(r"tcp://(?:\[(?P<six>[^\]]+)\]|(?P<four>[0-9.]+)):(?P<port>[0-9]{1,5})")


async def resolve(host: str) -> str:
    """Return the first IP address of ``host``; an IP address is returned unchanged.

    Raises:
        ConnectionFailed: the name is unknown, or no name server answered.
    """
    try:
        addresses = await look_up(host)
    except OSError as error:
        raise ConnectionFailed(host, f"its name cannot be resolved: {error.strerror or error}") from error
    return addresses[0]


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


@lru_cache(ADDRESSES_MAX)
def is_loopback(address: str) -> bool:
    """Return whether only this host can reach the IP address."""
    return ipaddress.ip_address(address).is_loopback


def own_address(host: str) -> str:
    """Return the address of this host from which ``host`` is reached; sends nothing."""
    own = None
    with contextlib.suppress(OSError):
        own = source_address(socket.getaddrinfo(host, DISCARD_PORT, type=socket.SOCK_DGRAM)[0][4])
    if own is None:
        return "127.0.0.1"  # unknown host or no route: connecting will fail with the reason
    if is_loopback(own):
        own = host if host.startswith("127.") else own
    return f"[{own}]" if ":" in own else own


def source_address(address: tuple[Any, ...]) -> str | None:
    """Return the IP address from which this host reaches a socket address; None: there is no route. Sends nothing."""
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect(address)
        return str(probe.getsockname()[0])
    return None


def tcp_endpoint(address: str, port: int) -> str:
    """Return ``tcp://10.0.0.7:7101``, or ``tcp://[::1]:7101`` for IPv6."""
    return f"tcp://[{address}]:{port}" if ":" in address else f"tcp://{address}:{port}"


@lru_cache(ADDRESSES_MAX)
def tcp_address(endpoint: str) -> tuple[str, int] | None:
    """Return address and port of a tcp endpoint, None for any other endpoint."""
    match = _TCP.fullmatch(endpoint)
    if match is None or int(match["port"]) > PORT_MAX or not _is_address(match["six"] or match["four"]):
        return None
    return match["six"] or match["four"], int(match["port"])


def check_endpoint(endpoint: str) -> None:
    """Check that libzmq may be given ``endpoint``.

    Raises:
        ConfigError: it is neither ``tcp://`` with an IP address and a port nor ``ipc://`` with a short absolute path.
    """
    path = endpoint.removeprefix("ipc://")
    if endpoint.startswith("ipc:///") and len(path.encode()) <= IPC_PATH_BYTES_MAX:
        return
    if tcp_address(endpoint) is None:
        raise ConfigError(f"endpoint {endpoint!r} is not tcp://<IP address>:<port> nor ipc://<path up to 100 bytes>")


def parse_listen_address(listen: str) -> tuple[str, int | None]:
    """Return host and port of ``listen``: ``host``, ``host:port`` or ``[v6]:port``.

    Raises:
        ConfigError: ``listen`` is malformed.
    """
    try:
        parsed = NodeName.parse(f"listen@{listen}")
    except ConfigError as error:
        raise ConfigError(f"listen={listen!r} is not 'host:port', such as '0.0.0.0:7101'") from error
    return parsed.host, parsed.port


def gossip_ports(name: str, frame_port: int) -> Iterator[int]:
    """Yield the ports to try for the gossip of the node ``name``, first ``frame_port`` + 10,000."""
    if frame_port + GOSSIP_PORT_OFFSET <= FREE_PORT_MAX:
        yield frame_port + GOSSIP_PORT_OFFSET
    yield from free_ports(name, "gossip")


def published_ports_advice(dialled: str) -> str:
    """Return how a node in a container can be reached under the name ``dialled``."""
    port = NodeName.parse(dialled).port or DEFAULT_PORT
    return (
        f"behind published ports, as in Docker, start that node with name='{dialled}' and listen='0.0.0.0:{port}', "
        f"and publish the ports {port} and {next(gossip_ports(dialled, port))} under the same numbers"
    )


def free_ports(name: str, purpose: str) -> Iterator[int]:
    """Yield the ports to try for ``purpose`` of the node ``name``, in the same order at each start."""
    digest = hashlib.blake2b(f"{purpose} {name}".encode(), digest_size=8).digest()
    first, span = int.from_bytes(digest, "big"), FREE_PORT_MAX - FREE_PORT_MIN
    for step in range(FREE_PORT_TRIES_MAX):
        yield FREE_PORT_MIN + (first + step) % span


# --- the addresses of this host


def is_of_this_host(address: IPv4Address | IPv6Address) -> bool:
    """Return whether an interface has the address; that of a container may be known to its host alone."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.bind((str(address), 0))
    except OSError:
        return False
    return True


def without_second_names(found: Mapping[str, str], own_name: str) -> list[str]:
    """Return the names, each of which has its address; if this host is dual-stack, only those of our name's family.

    A lookup finds a node on a dual-stack host twice, at an IPv4 and at an IPv6 address, but the node has one name:

        shop@10.0.0.5     this node, so nodes are named after IPv4 addresses
        shop@[fd00::5]    this host too, so it is dual-stack: names with IPv6 addresses are second names
    """
    if own_name not in found:
        return list(found)
    addresses = {name: ip_address(address) for name, address in found.items()}
    family = [name for name, address in addresses.items() if address.version == addresses[own_name].version]
    is_dual_stack = any(is_of_this_host(addresses[name]) for name in addresses.keys() - set(family))
    return family if is_dual_stack else list(found)
