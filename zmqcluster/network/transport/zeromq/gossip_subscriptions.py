"""Gossip subscriptions: one SUB socket, connected to the gossip endpoint of each peer.

    connect ──credentials 1──> connection ──broken or refused──> credentials 2, or 1 again ──> connection

After a break libzmq would reconnect by itself, but with the old key, and after some failed handshakes not at all. By
then the peer may have a new cookie, and an auth token is valid once. This module therefore disconnects the SUB and
reconnects it.
"""

import asyncio
import itertools
from collections.abc import Callable, Iterator, Sequence

from zmqcluster.network.transport.security.auth_mechanisms import Credentials
from zmqcluster.network.transport.zeromq.socket_protocols import FrameSocket, MonitorEvent, SocketMonitor

RETRY_S = 0.1
SUBSCRIPTION_EVENTS = int(MonitorEvent.DISCONNECTED)  # also comes after a failed handshake


class GossipSubscriptions:
    """The connections of one SUB to the publishers.

    Args:
        socket, monitor: a SUB that subscribed to all topics, and its DISCONNECTED events; the caller closes both.
        authenticate: sets the credentials for the socket's next connection.
        credentials: returns the credentials for a node and an endpoint, the best first. Called again after the last.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        socket: FrameSocket,
        monitor: SocketMonitor,
        authenticate: Callable[[Credentials], object],
        credentials: Callable[[str, str], Sequence[Credentials]],
    ) -> None:
        self._loop = loop
        self._socket = socket
        self._monitor = monitor
        self._authenticate = authenticate
        self._credentials = credentials
        self._untried: dict[str, Iterator[Credentials]] = {}  # by endpoint; endless
        self._retries: dict[str, asyncio.TimerHandle] = {}
        self._is_closed = False
        loop.add_reader(monitor.fd, self._on_monitor)
        loop.call_soon(self._on_monitor)

    @property
    def endpoints(self) -> list[str]:
        return list(self._untried)

    def connect(self, endpoint: str, node: str) -> None:
        """Subscribe to the publisher at ``endpoint``. Idempotent."""
        if endpoint not in self._untried:
            self._untried[endpoint] = self._cycle(node, endpoint)
            self._connect(endpoint)

    def disconnect(self, endpoint: str) -> None:
        """End the subscription. Idempotent."""
        if self._untried.pop(endpoint, None) is None:
            return
        if retry := self._retries.pop(endpoint, None):
            retry.cancel()
        else:
            self._socket.disconnect(endpoint)

    def close(self) -> None:
        self._is_closed = True
        self._loop.remove_reader(self._monitor.fd)
        for retry in self._retries.values():
            retry.cancel()

    def _cycle(self, node: str, endpoint: str) -> Iterator[Credentials]:
        return itertools.chain.from_iterable(self._credentials(node, endpoint) for _ in itertools.repeat(None))

    def _connect(self, endpoint: str) -> None:
        self._retries.pop(endpoint, None)
        self._authenticate(next(self._untried[endpoint]))
        self._socket.connect(endpoint)

    def _on_monitor(self) -> None:
        while not self._is_closed and self._monitor.next() is not None:
            endpoint = self._monitor.endpoint
            if endpoint in self._untried and endpoint not in self._retries:
                self._socket.disconnect(endpoint)
                self._retries[endpoint] = self._loop.call_later(RETRY_S, self._connect, endpoint)
