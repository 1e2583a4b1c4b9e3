"""``Multicast``: a topology for the nodes of one network. Each announces itself in UDP datagrams.

    find() ──> send my heartbeat ──> the group ──> other nodes: one more to connect to, wake up, find() ──> ...

A new node and the existing ones discover each other within two datagrams. A heartbeat is

    "zmqcluster/discovery/1 " + JSON {"node": ..., "incarnation": ..., "endpoints": [...]}

and is signed with the cookie, see datagram_crypto.py. A node without a cookie opens no datagram socket, because any
account of the host could read and forge its heartbeats. Such a node finds others only through ``Local``.

Source: libcluster's Gossip strategy, whose heartbeats have no signature and can be replayed by anybody.
"""

import asyncio
import json
import logging
import socket
import struct
import time
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any, Unpack

from zmqcluster.errors import ConfigError, DatagramRefused
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.discovery import Address, Discovery, DiscoveryOptions, Host
from zmqcluster.network.discovery.local import Local
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport import run_directory
from zmqcluster.network.transport.addresses import is_loopback, is_of_this_host, tcp_address, tcp_endpoint
from zmqcluster.network.transport.security.cookie import GENERATE_ADVICE
from zmqcluster.network.transport.security.datagram_crypto import DatagramCrypto
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.support.frozen import frozen
from zmqcluster.support.node_log import RateLimit
from zmqcluster.support.system.sockets import share_udp_port

PORT = 45892
GROUP = "233.252.1.32"
HEADER = b"zmqcluster/discovery/1 "
DATAGRAM_BYTES_MAX = 1400
NODES_MAX = 1000  # limit of the nodes that are remembered
SILENT_INTERVALS = 4  # a node that was not heard for this many intervals is no longer found
REPEATS_S = (0.25, 1.0, 2.0)  # after the start. A heartbeat may be lost, and a script ends before the next regular one
WARNING_S = 30.0  # as for a node without any peer
LISTED_MAX = 4  # interfaces, senders or nodes in one message
ANY = IPv4Address("0.0.0.0")

log = logging.getLogger("zmqcluster.discovery")


@frozen
class _Heard:
    address: Address
    at_s: float


class Multicast(Discovery):
    """Discovers the nodes on the local network through UDP multicast. All nodes must use this topology, and have the
    same cookie.

    A Bus with this topology and a cookie listens on free ports of the network interface, so it needs no address in its
    name. Without a cookie, a Bus finds only the Buses of its own host and user, and a node needs ``Local`` to start.

    Args:
        port: The UDP port, which must be the same on all nodes. Defaults to 45892.
        multicast_addr: The IPv4 or IPv6 address of the multicast group. Defaults to 233.252.1.32.
        multicast_ttl: The number of routers that a datagram may pass, plus one. Defaults to 1.
        interface: The name of a network interface, such as ``eth0``, or an IPv4 address of this host. Defaults to the
            interface with the IPv4 address in the node's name. If there is none, the system chooses.
        broadcast: If True, send to all hosts of the network instead of a group, for switches that drop multicast.
            Defaults to False.
        secret: A string, bytes or a ``Keyring`` that signs the datagrams. Defaults to the node's cookie.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.
    Raises:
        ConfigError: An argument is invalid.

    Source: libcluster's Gossip strategy.
    """

    def __init__(
        self,
        *,
        port: int = PORT,
        multicast_addr: str = GROUP,
        multicast_ttl: int = 1,
        interface: str | None = None,
        broadcast: bool = False,
        secret: str | bytes | Keyring | None = None,
        **options: Unpack[DiscoveryOptions],
    ) -> None:
        super().__init__(**options)
        try:
            self._group = ip_address("255.255.255.255" if broadcast else multicast_addr)
        except ValueError:
            raise ConfigError(f"multicast_addr is an address such as {GROUP}, not {multicast_addr!r}") from None
        if not broadcast and not self._group.is_multicast:
            raise ConfigError(f"multicast_addr {multicast_addr} is not the address of a group, such as {GROUP}")
        if not isinstance(port, int) or not 0 < port < 65536:
            raise ConfigError(f"port is a number from 1 to 65535, not {port!r}")
        if interface is not None and self._group.version == 6 and _is_address(interface):
            raise ConfigError(f"interface of an IPv6 group is a name such as eth0, not {interface!r}")
        if interface is not None and broadcast and not _is_address(interface):
            raise ConfigError(f"interface for broadcast=True is an address of this host, not {interface!r}")
        self._destination = str(self._group), port
        self._port, self._ttl, self._interface, self._is_broadcast = port, multicast_ttl, interface, broadcast
        self._secret = secret if secret is None or isinstance(secret, Keyring) else Keyring(secret)
        self._crypto: DatagramCrypto | None = None  # None without a cookie
        self._heartbeat = b""
        self._transport: asyncio.DatagramTransport | None = None  # hears the group
        self._sender: socket.socket | None = None
        self._heard: dict[str, _Heard] = {}  # by node, the last heard at the end
        self._news = asyncio.Event()
        self.refused_count = 0  # datagrams that were not heartbeats of this cluster
        self._refusals = RateLimit()
        self._refused: dict[str, str] = {}  # the problem by sender, of the last few
        self._timers: list[asyncio.TimerHandle] = []
        self._has_met_other_host = False
        self._answers_due_s = 0.0

    @property
    def is_joining(self) -> bool:
        """The first ``find`` only sends a heartbeat, so a node also waits one round trip for those of its peers."""
        return super().is_joining or asyncio.get_running_loop().time() < self._answers_due_s

    async def announce(self, host: Host) -> None:
        """Heartbeats begin with the first ``find``, so a network that is not there yet does not fail the start.

        Raises:
            ConfigError: the node has neither a cookie nor ``Local``, which each Bus has.
        """
        if host.keyring is None and not any(isinstance(each, Local) for each in getattr(host, "topologies", ())):
            raise ConfigError(
                f"Multicast needs a cookie: {GENERATE_ADVICE}. "
                "Nodes of one host and user need no cookie with topologies=[zc.Local()]"
            )
        keyring = host.keyring and (self._secret or host.keyring)
        self._crypto = DatagramCrypto(keyring, lambda: int(time.time() * 1000)) if keyring else None
        fields = {"node": host.name, "incarnation": host.incarnation, "endpoints": host.endpoints}
        self._heartbeat = HEADER + json.dumps(fields, separators=(",", ":")).encode()
        self._host_address = NodeName(host.name).host
        self._news = asyncio.Event()  # a Bus may start again, on another loop
        loop = asyncio.get_running_loop()
        if getattr(host, "is_of_bus", False):
            self._timers = [loop.call_later(delay_s, self._news.set) for delay_s in REPEATS_S]
            self._timers.append(loop.call_later(WARNING_S, self._warn_unless_hosts_have_met))
        elif self._crypto is not None:
            self._answers_due_s = loop.time() + getattr(host, "timing", Timing.lan()).round_trip_ms / 1000

    async def withdraw(self) -> None:
        while self._timers:
            self._timers.pop().cancel()
        if self._transport is not None:
            self._transport.close()
        if self._sender is not None:
            self._sender.close()
        self._transport = self._sender = None

    async def find(self) -> Collection[Address]:
        """Send a heartbeat, and return those that were heard.

        Raises:
            OSError: the network cannot be used now.
        """
        self._news.clear()
        if self._crypto is None:
            return []
        if self._transport is None or self._transport.is_closing():
            await self._open()
        now_s = asyncio.get_running_loop().time()
        silent_s = self.interval_s * SILENT_INTERVALS
        self._heard = {node: heard for node, heard in self._heard.items() if now_s - heard.at_s < silent_s}
        try:
            self._send(self._crypto.seal(self._heartbeat))
        except OSError:
            if not self._heard:  # else this node connects to the others, which need not hear it then
                raise
        return [heard.address for heard in self._heard.values()]

    async def wait(self) -> None:
        """Return when a node was heard for the first time, or after about ``interval_s``."""
        await self.wait_for(self._news)

    def nobody(self) -> str:
        nobody = super().nobody()
        return "; ".join([nobody, *self._obstacles()]) if nobody else ""

    def _obstacles(self) -> list[str]:
        """Return what may keep this node from those of other hosts, as text."""
        if self._crypto is None:
            return [f"without a cookie it searches only this host: {GENERATE_ADVICE}"]
        obstacles = [f"it has refused a datagram from {sender}: {problem}" for sender, problem in self._refused.items()]
        interfaces = self._interfaces()
        chosen = self._interface or self._host_address
        if self._interface is None and not _is_address(chosen):
            chosen = str(self._address_of(0))
        others = sorted(set(interfaces.values()) - {interfaces.get(chosen, chosen)})[:LISTED_MAX]
        searched = f"it searches only the interface {chosen}"
        if others:
            searched += f", and not {', '.join(others)}: choose another as in Multicast(interface={others[0]!r})"
        obstacles.append(searched)
        if not self._refused:
            obstacles.append(f"firewalls, routers and the networks of containers may drop UDP port {self._port}")
        return obstacles

    def _warn_unless_hosts_have_met(self) -> None:
        """The Buses of one host always meet, so their nodes do not warn that they are alone."""
        peers = self._connected_nodes()
        if peers and not self._has_met_other_host:
            reasons = [f"{node}: {problem}" for node in self._known if (problem := self._node.last_problem(node))]
            text = "%s has not found a program of another host with %s in %.0f s; %s"
            obstacles = "; ".join([*reasons[:LISTED_MAX], *self._obstacles()])
            log.warning(text, self._node.name, self.label, WARNING_S, obstacles)

    def _on_event(self, event: NodeUp | NodeDown) -> None:
        if not run_directory.is_of_this_host(NodeName(event.node), self._host_address):
            self._has_met_other_host = True
        super()._on_event(event)

    # --- interfaces

    def own_address(self, resolved: str) -> str:
        """Return the address for a client's name: that of ``interface``, or ``resolved`` unless that is loopback."""
        if self._interface is not None and self._interface != str(ANY):  # nobody could dial that address
            is_address = _is_address(self._interface)
            return self._interface if is_address else self._interfaces().get(self._interface, resolved)
        if not is_loopback(resolved.strip("[]")):
            return resolved
        default = self._address_of(0)  # the system chooses, which fails in a network without a default route
        return str(default) if _is_external(default) else next(iter(self._interfaces().values()), resolved)

    def _interfaces(self) -> dict[str, str]:
        """Return the IPv4 address of each external interface, by its name. One that has none borrows another's."""
        addresses = {}
        with suppress(OSError):  # the list needs netlink, which a unit of systemd may forbid
            addresses = {name: self._address_of(index) for index, name in socket.if_nameindex() if name != "lo"}
        return {name: str(address) for name, address in addresses.items() if _is_external(address)}

    def _address_of(self, index: int) -> IPv4Address:
        """Return the source address of datagrams on an interface; ANY if it is down. Sends nothing."""
        group = self._group
        if self._is_broadcast or group.version == 6:
            group = IPv4Address(GROUP)
        interface = struct.pack("4s4si", group.packed, ANY.packed, index)
        try:
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
                probe.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, interface)
                probe.connect((str(group), self._port))
                return IPv4Address(probe.getsockname()[0])
        except OSError:
            return ANY

    # --- datagrams

    def on_datagram(self, datagram: bytes, sender: str) -> None:
        """Remember the node that has sent a heartbeat. All others are dropped, and logged once a minute."""
        assert self._crypto is not None
        try:
            address = _parse(self._crypto.open(datagram))
        except (DatagramRefused, ValueError) as error:
            self.refused_count += 1
            problem = error.problem if isinstance(error, DatagramRefused) else error
            self._refused[sender] = str(problem)
            if len(self._refused) > LISTED_MAX:
                del self._refused[next(iter(self._refused))]
            if self._refusals.allows(str(problem), int(asyncio.get_running_loop().time() * 1000)):
                log.info("%s: a datagram from %s is not a heartbeat of this cluster: %s", self.label, sender, problem)
            return
        address = _as_seen_from_here(address, sender)
        before = self._heard.pop(address.node, None)
        if len(self._heard) < NODES_MAX:
            self._heard[address.node] = _Heard(address, asyncio.get_running_loop().time())
        if before is None or before.address != address:
            self._news.set()

    def _send(self, datagram: bytes) -> None:
        """Raises OSError. The next call uses a new socket then, because the addresses of this host may have changed."""
        sender, self._sender = self._sender or self._sending_socket(), None
        try:
            sender.sendto(datagram, self._destination)
        except OSError:
            sender.close()
            raise
        self._sender = sender

    async def _open(self) -> None:
        sock = self._receiving_socket()
        try:
            loop = asyncio.get_running_loop()
            self._transport, _ = await loop.create_datagram_endpoint(lambda: _Receiver(self), sock=sock)
        except BaseException:
            sock.close()
            raise

    def _receiving_socket(self) -> socket.socket:
        """Return a socket that hears the group, as any other program of this host can too."""
        with self._new_socket() as sock:
            share_udp_port(sock)
            sock.bind(("", self._port))
            address, index = self._local_interface()
            if isinstance(self._group, IPv6Address):
                membership = self._group.packed + struct.pack("@I", index)
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, membership)
            elif not self._is_broadcast:
                membership = struct.pack("4s4si", self._group.packed, address.packed, index)  # struct ip_mreqn
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
            return sock.dup()  # the block closes ``sock``, also after an error

    def _sending_socket(self) -> socket.socket:
        with self._new_socket() as sock:
            address, index = self._local_interface()
            if self._is_broadcast:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
                sock.bind((str(address), 0))  # Linux sends a broadcast by the interface with this address
            elif self._group.version == 4:
                interface = struct.pack("4s4si", self._group.packed, address.packed, index)
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, interface)
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, self._ttl)
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 1)
            else:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, index)
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, self._ttl)
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 1)
            return sock.dup()

    def _new_socket(self) -> socket.socket:
        sock = socket.socket(socket.AF_INET if self._group.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM)
        sock.setblocking(False)
        return sock

    def _local_interface(self) -> tuple[IPv4Address, int]:
        """Return the interface by an address and an index, of which one is 0; both: the system chooses.

        Raises:
            OSError: there is no interface of this name.
        """
        try:
            address = IPv4Address(self._interface or self._host_address)
        except ValueError:
            return ANY, socket.if_nametoindex(self._interface) if self._interface else 0
        return (address, 0) if self._interface or is_of_this_host(address) else (ANY, 0)


def _is_external(address: IPv4Address) -> bool:
    return address != ANY and not address.is_loopback


def _is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


class _Receiver(asyncio.DatagramProtocol):
    def __init__(self, topology: Multicast) -> None:
        self._topology = topology

    def datagram_received(self, data: bytes, addr: tuple[str | Any, int]) -> None:
        self._topology.on_datagram(data, addr[0])


def _as_seen_from_here(address: Address, sender: str) -> Address:
    """A node that is named after its host may announce 127.0.1.1, although it listens at all addresses."""
    tcp = tcp_address(address.endpoints[-1]) if address.endpoints else None
    if tcp is None or not is_loopback(tcp[0]) or run_directory.is_of_this_host(address.node):
        return address
    if is_of_this_host(ip_address(sender)):
        return address
    return Address(address.node, (tcp_endpoint(sender, tcp[1]),), address.incarnation)


def _parse(content: bytes) -> Address:
    """Return the address in a heartbeat. Raises ValueError."""
    if not content.startswith(HEADER) or len(content) > DATAGRAM_BYTES_MAX:
        raise ValueError("it has another format")
    try:
        fields = json.loads(content[len(HEADER) :])
        endpoints = tuple(str(endpoint) for endpoint in fields["endpoints"])
        return Address(NodeName.parse(fields["node"]), endpoints, int(fields["incarnation"]))
    except (KeyError, TypeError, ValueError, ConfigError) as error:
        raise ValueError(f"it has another format: {error}") from error
