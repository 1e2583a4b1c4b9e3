"""The gossip sockets: publishing through the heartbeat thread, and one SUB for the gossip of all peers.

    publish --PAIR--> heartbeat thread --PUB--> subscribers       peers' PUB --one SUB for all--> handler.on_gossip

Two more sockets are opened on need: that of ``HeartbeatAcks``, and that of ``GossipUplink``.
"""

import asyncio
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager
from functools import partial

from zmqcluster.errors import FrameTooLarge
from zmqcluster.native.frame_io import receive_raw
from zmqcluster.native.heartbeat import HeartbeatThread
from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.network.transport.interface import GOSSIP_BYTES_MAX
from zmqcluster.network.transport.security.auth_mechanisms import Credentials
from zmqcluster.network.transport.zeromq.socket_protocols import FrameSocket, MonitorEvent, SocketMonitor
from zmqcluster.network.transport.zeromq.sockets import (
    GOSSIP_DOMAIN,
    SUB,
    XSUB,
    Socket,
    Sockets,
    ZmqFrameSocket,
    authenticate_client,
)

READ_FRAMES_MAX = 64  # in one turn; then the loop's other callbacks run
READ_BYTES_MAX = 64 * 1024  # in one turn too: it takes milliseconds to decode so much

RETRY_S = 0.1  # the pause before a broken subscription is connected again
SUBSCRIPTION_EVENTS = int(MonitorEvent.DISCONNECTED)  # also comes after a failed handshake


class GossipSockets:
    """Starts and stops the heartbeat thread.

    Args:
        queue: the PAIR to the heartbeat thread.
        subscriber: the SUB that receives the gossip of all peers, and has subscribed to all frames.
        filter_prefix: subscribes that SUB to a prefix of frames, or unsubscribes it.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        queue: FrameSocket,
        subscriber: FrameSocket,
        subscriptions: GossipSubscriptions,
        heartbeats: HeartbeatThread,
        on_gossip: Callable[[bytes], None],
        filter_prefix: Callable[[bytes, bool], None],
    ) -> None:
        self.turned = heartbeats.turned
        self._loop = loop
        self._queue = queue
        self._subscriber = subscriber
        self._read, self._read_queue = (
            partial(self._read_from, partial(receive_raw, each.handle)) for each in (subscriber, queue)
        )
        self._subscriptions = subscriptions
        self.heartbeats = heartbeats
        self._on_gossip = on_gossip
        self._filter_prefix = filter_prefix
        self._prefixes: Set[bytes] = frozenset((b"",))
        self._is_closed = False
        heartbeats.start()
        loop.add_reader(subscriber.fd, self._read)
        loop.add_reader(queue.fd, self._read_queue)
        loop.call_soon(self._read_queue)

    @property
    def endpoints(self) -> list[str]:
        """The endpoints of all subscriptions."""
        return self._subscriptions.endpoints

    def start_heartbeats(self, prefix: bytes, interval_ms: int) -> None:
        self.heartbeats.start_heartbeats(prefix, interval_ms)
        self._loop.call_soon(self._read_queue)

    def set_heartbeats_on_demand(self, is_on_demand: bool) -> None:
        self.heartbeats.set_on_demand(is_on_demand)
        self._loop.call_soon(self._read_queue)

    def publish(self, frame: bytes) -> None:
        if len(frame) > GOSSIP_BYTES_MAX:
            raise FrameTooLarge(len(frame), GOSSIP_BYTES_MAX)
        self._queue.send(frame)  # lost if the queue to the heartbeat thread is full
        self._loop.call_soon(self._read_queue)  # sending may have consumed the event of its descriptor

    def subscribe(self, endpoint: str, node: str) -> None:
        self._subscriptions.connect(endpoint, node)
        self._loop.call_soon(self._read)

    def unsubscribe(self, endpoint: str) -> None:
        self._subscriptions.disconnect(endpoint)
        self._loop.call_soon(self._read)

    def select(self, prefixes: Set[bytes]) -> None:
        """Receive only frames that begin with one of ``prefixes``."""
        for prefix in sorted(prefixes - self._prefixes):
            self._filter_prefix(prefix, True)
        for prefix in sorted(self._prefixes - prefixes):
            self._filter_prefix(prefix, False)
        self._prefixes = prefixes

    def admit(self, keys: bytes) -> None:
        """Accept new connections only from peers that show one of these keys."""
        self.heartbeats.admit(keys)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Let the loop use the sockets of the heartbeat thread, which are not thread-safe."""
        self.heartbeats.pause()
        try:
            yield
        finally:
            self.heartbeats.start()
            self._loop.call_soon(self._read_queue)

    def close(self) -> None:
        """Stop the thread and stop reading. The caller that opened the sockets closes them."""
        self._is_closed = True
        self.heartbeats.stop()
        self._subscriptions.close()
        self._loop.remove_reader(self._subscriber.fd)
        self._loop.remove_reader(self._queue.fd)

    def _read_from(self, receive: Callable[[], bytes | None]) -> None:
        is_empty, read_bytes = False, 0
        try:
            for _ in range(READ_FRAMES_MAX):
                frame = None if self._is_closed else receive()
                if frame is None:
                    is_empty = True
                    return
                self._on_gossip(frame)
                read_bytes += len(frame)
                if read_bytes > READ_BYTES_MAX:
                    return
        finally:
            if not is_empty:
                self._loop.call_soon(self._read_from, receive)


class GossipSubscriptions:
    """The connections of one SUB to the gossip endpoints of peers.

        connect ──credentials 1──> connection ──broken or refused──> credentials 2, or 1 again ──> connection

    After a break libzmq would reconnect by itself, but with the old key, and after some failed handshakes not at all.
    By then the peer may have a new cookie, and an auth token is valid once. This class therefore disconnects the SUB
    and reconnects it.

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


# --- further sockets of the heartbeat thread


class AckSocket(ZmqFrameSocket):
    """A socket that the heartbeat thread uses too, so the loop holds the lock of ``leases`` for each call."""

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
    """Subscribes the heartbeat thread to the acks by which voters renew leases while the loop is blocked.

        heartbeat thread ──PUB──> voter ──PUB──> SUB ──> heartbeat thread ──> LeaseTable

    The SUB is opened for the first lease that other nodes renew: most nodes need none. Invariant: the loop uses it only
    ``with leases``, because the heartbeat thread reads it.

    Args:
        credentials: returns the credentials for a node and an endpoint, the best first.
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


class GossipUplink:
    """The gossip of a peer that only dials. Nobody can subscribe to it, so it sends its frames to the gossip ports.

        heartbeat thread ──XSUB──> the XPUB of each node ──> its heartbeat thread ──PAIR──> its loop

    Invariant: the loop uses the XSUB only ``with leases``, as it uses the SUB of ``HeartbeatAcks``.
    """

    def __init__(
        self, sockets: Sockets, heartbeats: HeartbeatThread, credentials: Callable[[str, str], Sequence[Credentials]]
    ) -> None:
        self._heartbeats = heartbeats
        socket = self._socket = AckSocket(sockets.open(XSUB), heartbeats.leases)
        self._monitor = sockets.monitor(socket.socket, SUBSCRIPTION_EVENTS)
        loop = asyncio.get_running_loop()
        self.connections = GossipSubscriptions(loop, socket, self._monitor, socket.authenticate, credentials)
        heartbeats.publish_on(socket.socket)

    def close(self) -> None:
        self._heartbeats.publish_on(None)
        self.connections.close()
        self._monitor.close()
        self._socket.close()
