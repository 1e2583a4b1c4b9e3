"""Acks of heartbeats, by which voters renew the leases of this node while its loop is blocked.

    heartbeat thread ──PUB──> voter ──PUB──> SUB ──> heartbeat thread ──> LeaseTable

The SUB is opened for the first lease that other nodes renew: most nodes need none. Invariant: the loop uses it only
``with leases``, because the heartbeat thread reads it.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence

from zmqcluster.native.heartbeat import HeartbeatThread
from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.network.transport.security.auth_mechanisms import Credentials
from zmqcluster.network.transport.zeromq.gossip_subscriptions import SUBSCRIPTION_EVENTS, GossipSubscriptions
from zmqcluster.network.transport.zeromq.socket_protocols import SocketMonitor
from zmqcluster.network.transport.zeromq.sockets import (
    GOSSIP_DOMAIN,
    SUB,
    Socket,
    Sockets,
    ZmqFrameSocket,
    authenticate_client,
)


class AckSocket(ZmqFrameSocket):
    """The SUB, as the loop uses it."""

    def __init__(self, socket: Socket, leases: LeaseTable) -> None:
        super().__init__(socket)
        self._leases = leases

    def connect(self, endpoint: str) -> None:
        with self._leases:
            super().connect(endpoint)

    def disconnect(self, endpoint: str) -> None:
        with self._leases:
            super().disconnect(endpoint)

    def authenticate(self, credentials: Credentials) -> None:
        with self._leases:
            authenticate_client(self.socket, credentials, GOSSIP_DOMAIN)

    def filter(self, prefix: bytes, is_wanted: bool) -> None:
        with self._leases:
            (self.socket.subscribe if is_wanted else self.socket.unsubscribe)(prefix)


class HeartbeatAcks:
    """Subscribes the heartbeat thread of a node to the acks of its heartbeats.

    Args:
        credentials: returns those for a node and an endpoint, the best first.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sockets: Sockets,
        heartbeats: HeartbeatThread,
        credentials: Callable[[str, str], Sequence[Credentials]],
    ) -> None:
        self.leases = heartbeats.leases
        self._loop = loop
        self._sockets = sockets
        self._heartbeats = heartbeats
        self._credentials = credentials
        self._publishers: dict[str, Mapping[bytes, tuple[str, str]]] = {}  # by lease
        self._prefixes: set[bytes] = set()
        self._open: tuple[AckSocket, SocketMonitor, GossipSubscriptions] | None = None

    def select(self, name: str, publishers: Mapping[bytes, tuple[str, str]]) -> None:
        """See ``Transport.select_acks``."""
        if publishers == self._publishers.get(name, {}):
            return
        self._publishers[name] = publishers
        wanted = {prefix: publisher for each in self._publishers.values() for prefix, publisher in each.items()}
        endpoints = dict(wanted.values())
        self._open = self._open or self._open_socket()
        socket, _, subscriptions = self._open
        for endpoint in set(subscriptions.endpoints) - endpoints.keys():
            subscriptions.disconnect(endpoint)
        for endpoint, node in endpoints.items():
            subscriptions.connect(endpoint, node)
        for prefix in wanted.keys() ^ self._prefixes:
            socket.filter(prefix, prefix in wanted)
        self._prefixes = set(wanted)

    def _open_socket(self) -> tuple[AckSocket, SocketMonitor, GossipSubscriptions]:
        subscriber = self._sockets.open(SUB)
        monitor = self._sockets.monitor(subscriber, SUBSCRIPTION_EVENTS)
        socket = AckSocket(subscriber, self.leases)
        subscriptions = GossipSubscriptions(self._loop, socket, monitor, socket.authenticate, self._credentials)
        self._heartbeats.read_acks(subscriber)
        return socket, monitor, subscriptions

    def close(self) -> None:
        """Close the SUB, while the heartbeat thread still runs."""
        if self._open is not None:
            socket, monitor, subscriptions = self._open
            self._heartbeats.read_acks(None)
            subscriptions.close()
            monitor.close()
            socket.close()
