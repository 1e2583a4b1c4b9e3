"""Transport builder: it opens the parts of a transport; each part is closed in the reverse order.

name lock ──> sockets ──> ZAP socket ──> ROUTER and PUB, each with listener and guard ──> gossip, router, UDP socket

With ``direct_ipc`` the ROUTER accepts tcp connections only, and a ``DirectAcceptor`` those of this host.
"""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial

from zmqcluster.native.heartbeat import HeartbeatThread
from zmqcluster.network.transport.addresses import tcp_address, tcp_endpoint
from zmqcluster.network.transport.connection_guard import ConnectionGuard
from zmqcluster.network.transport.interface import TransportHandler
from zmqcluster.network.transport.listener import Bindable, ListenAddress, SocketListener
from zmqcluster.network.transport.name_lock import NameLocks
from zmqcluster.network.transport.run_directory import FRAMES_SUFFIX, GOSSIP_SUFFIX, socket_path
from zmqcluster.network.transport.security.auth_mechanisms import Credentials
from zmqcluster.network.transport.security.login import TokenZapHandler, login_refusal
from zmqcluster.network.transport.security.policy import SecurityPolicy, accept_filters
from zmqcluster.network.transport.zeromq.gossip_sockets import (
    SUBSCRIPTION_EVENTS,
    GossipSockets,
    GossipSubscriptions,
    HeartbeatAcks,
)
from zmqcluster.network.transport.zeromq.router_socket import RouterSocket
from zmqcluster.network.transport.zeromq.sockets import (
    FRAME_BYTES_MAX,
    FRAMES_DOMAIN,
    GOSSIP_DOMAIN,
    PUB,
    ROUTER,
    SUB,
    ServerSocket,
    Socket,
    Sockets,
    ZmqFrameSocket,
    ZmqZapSocket,
    admitted_keys,
    allow_networks,
    authenticate_client,
)
from zmqcluster.network.transport.zeromq.udp_socket import UdpSocket
from zmqcluster.support.frozen import frozen

# Few nodes have ``direct_ipc``. Its acceptor loads all its modules at the start, so no dial causes an import.
lazy from zmqcluster.network.transport.direct_ipc import zmtp_handshake
lazy from zmqcluster.network.transport.direct_ipc.acceptor import DirectAcceptor

type OptionalAcceptor = DirectAcceptor | None  # an alias is not evaluated, while the annotation of a field would be


@frozen
class FrameServer:
    """See ``listener.Bindable``: libzmq accepts tcp connections, ``acceptor`` those of this host."""

    router: ServerSocket
    acceptor: Bindable

    def bind(self, endpoint: str, fd: int) -> None:
        server: Bindable = self.acceptor if endpoint.startswith("ipc://") else self.router
        server.bind(endpoint, fd)


@frozen
class ListeningSocket:
    """A ROUTER or PUB that peers connect to, and its listener."""

    socket: Socket
    server: ServerSocket
    listener: SocketListener
    guard: ConnectionGuard

    def renew(self, credentials: Credentials) -> None:
        """Require ``credentials`` from new connections."""
        self.server.require(credentials)
        self.listener.renew()


@frozen
class TransportParts:
    """The parts of an open transport. ``resources`` closes them in the reverse order of opening."""

    loop: asyncio.AbstractEventLoop
    names: NameLocks
    sockets: Sockets
    router: RouterSocket
    acceptor: OptionalAcceptor
    gossip: GossipSockets
    acks: HeartbeatAcks
    listening: tuple[ListeningSocket, ListeningSocket]  # for frames, for gossip
    udp: UdpSocket | None  # None: there are no ports
    resources: contextlib.ExitStack

    @property
    def is_receiving(self) -> bool:
        """Whether a frame is being handled now."""
        return self.router.is_draining or (self.acceptor is not None and self.acceptor.is_reading)

    def hide_paths(self, is_hidden: bool) -> None:
        """See ``SocketListener.hide``."""
        for listening_socket in self.listening:
            listening_socket.listener.hide(is_hidden)


def remove_sockets(names: NameLocks, node: str) -> None:
    """Remove the socket files where the node holds its name."""
    for run_dir in names.held:
        for suffix in (FRAMES_SUFFIX, GOSSIP_SUFFIX):
            with contextlib.suppress(OSError):
                socket_path(run_dir, node, suffix).unlink()


class TransportBuilder:
    """Opens the parts one by one. ``resources`` closes each of them, also after an error.

    Args:
        names: holds the node's name; the caller has put it into ``resources``.
        on_flood: called when a port has too many handshakes at once.
    """

    def __init__(
        self,
        address: ListenAddress,
        names: NameLocks,
        security: SecurityPolicy,
        handler: TransportHandler,
        resources: contextlib.ExitStack,
        *,
        dial_ms_max: int,
        on_flood: Callable[[], None],
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.resources = resources
        self.names = names
        resources.callback(remove_sockets, names, address.name)
        self.sockets = Sockets(dial_ms_max)
        resources.callback(self.sockets.close)
        self.address = address
        self._security = security
        self._handler = handler
        self._on_flood = on_flood

    def open_socket(self, kind: int) -> Socket:
        return self._closed_at_end(self.sockets.open(kind))

    def _closed_at_end(self, socket: Socket) -> Socket:
        self.resources.callback(socket.close, linger=0)
        return socket

    def open_zap_socket(self) -> Socket | None:
        """Open the socket on which libzmq asks whom to admit; None: there is no cookie, so it does not ask."""
        return self._closed_at_end(self.sockets.zap()) if self._security.keyring else None

    def open_token_handler(self, zap_socket: Socket | None) -> TokenZapHandler | None:
        """Open the ZAP handler for auth tokens; None: there are none, the heartbeat thread handles ZAP."""
        if zap_socket is None or self._security.tokens is None:
            return None
        token_handler = TokenZapHandler(self.loop, ZmqZapSocket(zap_socket), self._security.tokens)
        self.resources.callback(token_handler.close)
        return token_handler

    def open_acceptor(self) -> DirectAcceptor:
        """Open the acceptor of the nodes of this host, which takes the place of the ROUTER for them."""
        keyring, tokens = self._security.keyring, self._security.tokens
        refusal = partial(login_refusal, domain=FRAMES_DOMAIN, keyring=keyring, tokens=tokens) if keyring else None
        acceptor = DirectAcceptor(
            self.loop,
            self._handler.frame_receiver,
            lambda: zmtp_handshake.accept(refusal),
            FRAME_BYTES_MAX,
            self._handler.on_refused,
        )
        self.resources.callback(acceptor.close)
        return acceptor

    def open_frame_socket(
        self,
        token_handler: TokenZapHandler | None,
        acceptor: DirectAcceptor | None,
        after_disconnect: Callable[[], None],
    ) -> ListeningSocket:
        """Open the ROUTER. Its listener is not open yet."""
        return self._open_listening_socket(
            ROUTER, FRAMES_DOMAIN, FRAMES_SUFFIX, token_handler, acceptor, after_disconnect
        )

    def open_gossip_socket(self, token_handler: TokenZapHandler | None) -> ListeningSocket:
        """Open the PUB. Its listener is not open yet."""
        return self._open_listening_socket(PUB, GOSSIP_DOMAIN, GOSSIP_SUFFIX, token_handler, None)

    def _open_listening_socket(
        self,
        kind: int,
        domain: bytes,
        suffix: str,
        token_handler: TokenZapHandler | None,
        acceptor: DirectAcceptor | None,
        after_disconnect: Callable[[], None] = lambda: None,
    ) -> ListeningSocket:
        """Open a socket with its connection guard."""
        socket = self.open_socket(kind)
        server = ServerSocket(socket, self._security.server_credentials(), domain)
        allow_networks(socket, accept_filters(self._security.networks, self.address.bound), self.address.bound)
        listener = SocketListener(FrameServer(server, acceptor) if acceptor else server, self.address, suffix)
        self.resources.callback(listener.close)
        guard = ConnectionGuard(
            self.loop,
            partial(self.sockets.monitor, socket),
            self._handler.on_refused,
            mechanism=self._security.mechanism,
            networks=", ".join(map(str, self._security.networks)),
            token_problem=(lambda: token_handler.last_problem) if token_handler else None,
            after_disconnect=after_disconnect,
            on_flood=self._on_flood,
        )
        self.resources.callback(guard.close)
        return ListeningSocket(socket, server, listener, guard)

    def open_gossip(self, publisher: Socket, zap_socket: Socket | None) -> tuple[GossipSockets, HeartbeatAcks]:
        """Start the heartbeat thread, which owns ``publisher`` and ``zap_socket`` from now on."""
        subscriber, (loop_end, thread_end) = self.open_socket(SUB), self.sockets.queue()
        for socket in (loop_end, thread_end):
            self._closed_at_end(socket)
        monitor = self.sockets.monitor(subscriber, SUBSCRIPTION_EVENTS)
        self.resources.callback(monitor.close)
        subscriber.subscribe(b"")
        frame_socket, queue = ZmqFrameSocket(subscriber), ZmqFrameSocket(loop_end)
        subscriptions = GossipSubscriptions(
            self.loop,
            frame_socket,
            monitor,
            partial(authenticate_client, subscriber, domain=GOSSIP_DOMAIN),
            self._security.client_credentials,
        )
        keyring = self._security.keyring
        keys = admitted_keys(keyring.keys) if zap_socket and keyring else b""
        heartbeats = HeartbeatThread(publisher, thread_end, zap_socket, keys, lambda: queue.send(b""))

        def filter_prefix(prefix: bytes, is_wanted: bool) -> None:
            (subscriber.subscribe if is_wanted else subscriber.unsubscribe)(prefix)

        gossip = GossipSockets(
            self.loop, queue, frame_socket, subscriptions, heartbeats, self._handler.on_gossip, filter_prefix
        )
        self.resources.callback(gossip.close)
        acks = HeartbeatAcks(self.loop, self.sockets, heartbeats, self._security.client_credentials)
        self.resources.callback(acks.close)
        return gossip, acks

    def open_udp_socket(self, frame_endpoints: tuple[str, ...]) -> UdpSocket:
        """Open a UDP socket at the tcp port of ``frame_endpoints``."""
        (port,) = (address[1] for endpoint in frame_endpoints if (address := tcp_address(endpoint)))
        udp = UdpSocket(
            self.loop,
            tcp_endpoint(self.address.bound, port),
            self._handler.on_datagram,
            self._handler.on_datagram_threadsafe,
            self._security.networks,
            self._security.datagram_crypto,
            self._handler.on_refused,
        )
        self.resources.callback(udp.close)
        return udp

    def open_router(self, socket: Socket) -> RouterSocket:
        router = RouterSocket(self.loop, ZmqFrameSocket(socket), self._handler.frame_receiver)
        self.resources.callback(router.close)
        return router
