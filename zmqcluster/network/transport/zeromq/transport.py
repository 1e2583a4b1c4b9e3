"""The transport on ZeroMQ sockets, with one context per node.

    frames       dial: a DEALER ────────────────────> the peer's ROUTER      data and control frames
                 dial: a DEALER <──────reply───────── the peer's ROUTER      to refuse a session; all, if it is duplex
    gossip       loop ──PAIR──> heartbeat thread ──PUB──> the peers' SUB
    UDP probes   see ``udp_socket``

With ``direct_ipc`` the event loop reads and writes the frames to nodes of this host itself: ``DirectDial`` and
``DirectAcceptor`` take the places of DEALER and ROUTER there. Each end may do so alone, because the bytes are the same.

Without a cookie the transport is *private*: it listens and dials only in the user's run directories.

``sockets`` holds the socket options, ``builder`` opens the parts.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from functools import partial
from pathlib import Path

from zmqcluster.errors import AlreadyRunning, ConfigError, ConnectionFailed, UsageError
from zmqcluster.ids import NodeName
from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.network.transport.addresses import (
    check_endpoint,
    free_ports,
    gossip_ports,
    is_loopback,
    parse_listen_address,
    resolve,
)
from zmqcluster.network.transport.connection_guard import ACCEPT_EVENTS
from zmqcluster.network.transport.fd_limit import (
    OPENED_PER_S_MAX,
    has_room_for,
    raise_fd_limit,
    release_fd_limit,
    restore_fd_limit,
    spare_fds,
)
from zmqcluster.network.transport.interface import Dial, DialEvent, Endpoints, TransportHandler
from zmqcluster.network.transport.listener import ALL_ADDRESSES, BACKLOG, ListenAddress, listen_address
from zmqcluster.network.transport.name_lock import KEEP_S, NameLocks, acquire_name, read_loop_lag_ms
from zmqcluster.network.transport.run_directory import (
    RunDirectories,
    is_in_run_directory,
    socket_path,
    usable_endpoint,
)
from zmqcluster.network.transport.security.auth_mechanisms import Credentials, Encryption, Mechanism
from zmqcluster.network.transport.security.cookie import GENERATE_ADVICE
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.network.transport.security.login import make_login
from zmqcluster.network.transport.security.mutual_auth import AuthenticatedDial, Identity
from zmqcluster.network.transport.security.policy import SecurityPolicy
from zmqcluster.network.transport.zeromq.builder import TransportBuilder, TransportParts
from zmqcluster.network.transport.zeromq.connection_fds import InheritedSockets
from zmqcluster.network.transport.zeromq.dial import RouterAnswer, SocketDial
from zmqcluster.network.transport.zeromq.gossip_sockets import GossipUplink
from zmqcluster.network.transport.zeromq.socket_protocols import MonitorEvent
from zmqcluster.network.transport.zeromq.sockets import (
    DEALER,
    FRAMES_DOMAIN,
    ZmqFrameSocket,
    admitted_keys,
    authenticate_client,
    connect_once,
    limit_unacked,
    load_libzmq,
)
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.forks import on_fork
lazy from zmqcluster.network.transport.direct_ipc import zmtp_handshake
lazy from zmqcluster.network.transport.direct_ipc.connection import DirectDial

DIAL_MS_MAX = 500  # for nodes of one host or data centre
FLOOD_S = 30.0  # after too many handshakes at once, more such bursts are expected for this long
GONE_CHECK_S = 0.02  # from the end of a connection until the ROUTER has dropped it
DIAL_EVENTS = (ACCEPT_EVENTS & ~MonitorEvent.ACCEPTED) | MonitorEvent.CONNECTED | MonitorEvent.CONNECT_RETRIED


class ZmqTransport:
    """See ``interface.Transport``.

    Args:
        name: the name of the node; others dial its host and port.
        cookie: the secret that all nodes of the cluster share, or a keyring; None: no port is opened or dialled.
        listen: ``host:port`` to listen at if that differs from the name, such as ``0.0.0.0:7101``.
        run_dirs: hold the ipc sockets; by default those of the user.
        any_port: if the name has no port, take a free one instead of the default.
        unacked_ms_max: end a connection if sent data is not acknowledged within this time. There is no other sign that
            a peer no longer receives. None: as the kernel does, after a quarter of an hour on Linux.
        dial_ms_max: redial if a tcp connection is not established within this time.
        encryption: see ``auth_mechanisms``.
        allow: the networks that may connect; empty: all.
        incarnation: the node's incarnation; peers verify it if the connection is not encrypted.
        direct_ipc: exchange frames with nodes of this host without libzmq, see ``direct_ipc``.
    Raises:
        ConfigError: the cookie is empty, ``encryption`` or ``allow`` is malformed, or pyzmq hides libzmq's functions.
    """

    def __init__(
        self,
        name: NodeName,
        *,
        cookie: str | bytes | Keyring | None,
        listen: str | None = None,
        run_dirs: RunDirectories | None = None,
        any_port: bool = False,
        unacked_ms_max: int | None = None,
        dial_ms_max: int = DIAL_MS_MAX,
        encryption: Encryption = "curve",
        allow: Sequence[str] = (),
        incarnation: int = 0,
        direct_ipc: bool = False,
    ) -> None:
        load_libzmq()
        keyring = cookie if cookie is None or isinstance(cookie, Keyring) else Keyring(cookie)
        self.name = name
        self.is_private = keyring is None
        self.raises_fd_limit = True
        self._security = SecurityPolicy(Identity(name, incarnation), keyring, encryption, allow)
        self._only_dials = False
        self._listen = listen
        self._run_dirs = run_dirs or RunDirectories()
        self._any_port = any_port
        self._unacked_ms_max = unacked_ms_max
        self._dial_ms_max = dial_ms_max
        self._direct_ipc = direct_ipc
        self._dials: dict[SocketDial | DirectDial, None] = {}
        self._answers: dict[RouterAnswer, str] = {}  # with the name of each peer
        self._answers_check: asyncio.TimerHandle | None = None
        self._uplink: GossipUplink | None = None
        self._server_credentials: Credentials | None = None  # those that both listening sockets require
        self._parts: TransportParts | None = None
        self._has_raised_fd_limit = False
        self._count_fds_s = 0.0  # when to count the free descriptors again
        self._flood_ends_s = 0.0  # until when strangers may use up the descriptors at any moment
        self._keep_s = 0.0  # when to check the files in the run directories again

    @property
    def has_ports(self) -> bool:
        return not (self.is_private or self._only_dials)

    def listen_without_ports(self, *, raises_fd_limit: bool) -> None:
        """Before ``open``: listen at no TCP or UDP port, only over ipc.

        Without ``raises_fd_limit``, the limit of open files rises only for many peers.
        """
        self._only_dials = True
        self.raises_fd_limit = raises_fd_limit

    def listen_at_free_ports(self) -> None:
        """Before ``open``, for a client that announces its ports. The limit of open files rises only for many peers."""
        self._any_port = True
        self.raises_fd_limit = False

    # --- open and close

    async def open(self, handler: TransportHandler) -> Endpoints:
        if self._parts is not None:
            raise AlreadyRunning(f"the transport of {self.name}")
        host, port = parse_listen_address(self._listen) if self._listen else (self.name.host, None)
        try:
            bound, advertised = await resolve(host), await resolve(self.name.host)
        except ConnectionFailed as error:
            given = f"node name {self.name!r}" if error.node == self.name.host else f"listen={self._listen!r}"
            advice = "write an address, such as 127.0.0.1 where all nodes run on this host"
            raise ConfigError(f"{given}: {error.problem}; {advice}") from error
        port = port or self.name.port or (None if self._any_port else DEFAULT_PORT)
        if self._listen is None:
            bound = listen_address(self.name, bound, port, has_cookie=not self.is_private)
        if self.is_private:
            self._refuse_network(bound)
        with contextlib.ExitStack() as resources:
            resources.callback(self._release_fd_limit)
            if self.raises_fd_limit:
                self._raise_fd_limit()
            names = NameLocks(self.name, self._run_dirs.open, self._own_files)
            await acquire_name(names.acquire)
            resources.callback(names.release)
            address = ListenAddress(self.name, names.held, bound, advertised)
            builder = TransportBuilder(
                address,
                names,
                self._security,
                handler,
                resources,
                dial_ms_max=self._dial_ms_max,
                on_flood=self._on_flood,
            )
            ports = free_ports(self.name, "links") if port is None else (port,)
            self._parts, endpoints = self._build(builder, ports if self.has_ports else None)
        return endpoints

    def _refuse_network(self, bound: str) -> None:
        """Raise ConfigError if the settings of a node without a cookie show that it is meant to use TCP."""
        advice = f"{GENERATE_ADVICE}. Or give one with cookie= or ZMQCLUSTER_COOKIE"
        if not is_loopback(bound):
            action = "connect from" if self._only_dials else "listen at"
            raise ConfigError(f"{self.name} would {action} {bound} without a cookie: {advice}, or use 127.0.0.1")
        if self._listen is not None and not self._only_dials:
            raise ConfigError(f"listen={self._listen!r} needs a cookie, because it opens a port: {advice}")

    def _raise_fd_limit(self) -> None:
        if not self._has_raised_fd_limit:
            self._has_raised_fd_limit = True
            raise_fd_limit()

    def _release_fd_limit(self) -> None:
        if self._has_raised_fd_limit:
            self._has_raised_fd_limit = False
            release_fd_limit()

    def _own_files(self, run_dir: Path) -> list[Path]:
        """Return the files of this node, whoever wrote them."""
        return list(run_dir.glob(f"{socket_path(run_dir, self.name, '').name}*"))

    def _build(self, builder: TransportBuilder, ports: Iterable[int] | None) -> tuple[TransportParts, Endpoints]:
        """Open all parts. If this raises, the caller closes ``builder.resources``."""
        zap_socket = builder.open_zap_socket()  # before a peer can connect
        token_handler = builder.open_token_handler(zap_socket)
        acceptor = builder.open_acceptor() if self._direct_ipc else None
        frames = builder.open_frame_socket(token_handler, acceptor, after_disconnect=self._check_answers_soon)
        gossip = builder.open_gossip_socket(token_handler)
        if self._unacked_ms_max is not None:
            limit_unacked(frames.socket, self._unacked_ms_max)
        frame_endpoints = frames.listener.open(ports)
        ports_of_gossip = None if ports is None else gossip_ports(self.name, frames.listener.port)
        gossip_endpoints = gossip.listener.open(ports_of_gossip)
        endpoints = Endpoints(frame_endpoints, gossip_endpoints, builder.address.bound in ALL_ADDRESSES)
        builder.names.write_holder(" ".join(frame_endpoints), has_cookie=not self.is_private)
        gossip_sockets, acks = builder.open_gossip(gossip.socket, None if token_handler else zap_socket)
        gossip.server.share_with_thread(gossip_sockets.paused)
        router = builder.open_router(frames.socket)
        udp = None if ports is None else builder.open_udp_socket(frame_endpoints)
        if keyring := self._security.keyring:
            self._server_credentials = self._security.server_credentials()
            builder.resources.callback(keyring.watch(self._on_keyring_changed))
        builder.resources.callback(on_fork(partial(self._close_in_child, endpoints)))
        parts = TransportParts(
            loop=builder.loop,
            names=builder.names,
            sockets=builder.sockets,
            router=router,
            acceptor=acceptor,
            gossip=gossip_sockets,
            acks=acks,
            listening=(frames, gossip),
            udp=udp,
            resources=builder.resources.pop_all(),
        )
        return parts, endpoints

    def _close_in_child(self, own: Endpoints) -> None:
        """Close the inherited sockets in a forked child. The node runs in the parent, so nothing else is closed."""
        parts = self._opened()
        parts.resources.pop_all()
        for dial in self._dials:
            dial.frame_sender.detach()
        for answer in self._answers:
            answer.frame_sender.detach()
        peers = (*(dial.endpoint for dial in self._dials), *parts.gossip.endpoints)
        InheritedSockets(self._run_dirs.seen, (*own.frames, *own.gossip), peers).close()
        restore_fd_limit()

    def _on_keyring_changed(self) -> None:
        """Admit the new keys, and listen with the new primary key."""
        parts, keyring, credentials = self._opened(), self._security.keyring, self._security.server_credentials()
        if keyring is None or credentials.mechanism is not Mechanism.CURVE:
            return  # auth tokens and mutual authentication read the keyring each time
        parts.gossip.admit(admitted_keys(keyring.keys))
        if credentials != self._server_credentials:
            self._server_credentials = None  # unknown until both sockets are renewed
            for listening_socket in parts.listening:
                listening_socket.renew(credentials)
            self._server_credentials = credentials

    async def close(self) -> None:
        """Close every dial and socket. Frames that have not left yet are dropped."""
        parts, self._parts = self._parts, None
        if parts is None:
            return
        while parts.is_receiving or any(isinstance(each, SocketDial) and each.is_receiving for each in self._dials):
            await asyncio.sleep(0)  # close() was called from a receive callback; wait until it returns
        if self._answers_check is not None:
            self._answers_check.cancel()
        for answer in list(self._answers):
            answer.close()
        for dial in list(self._dials):
            dial.close()
        parts.resources.close()

    def _opened(self) -> TransportParts:
        if self._parts is None:
            raise UsageError(f"the transport of {self.name} is not open")
        return self._parts

    # --- frames

    def usable_endpoint(self, endpoints: tuple[str, ...]) -> str | None:
        if self.is_private:  # any user of the host may listen at a port, and nothing would authenticate that peer
            endpoints = tuple(filter(self.is_local, endpoints))
        elif self._only_dials and not self._can_be_dialled_back():  # over tcp the peer answers on this connection
            endpoints = tuple(each for each in endpoints if not each.startswith("ipc://"))
        return usable_endpoint(endpoints, self._run_dirs.paths)

    def is_local(self, endpoint: str) -> bool:
        return endpoint.startswith("ipc://")

    def _can_be_dialled_back(self) -> bool:
        """Return whether the peers of this host find this transport's own sockets."""
        return self._parts is not None and all(each.listener.has_path for each in self._parts.listening)

    def _check(self, endpoint: str) -> None:
        self._opened()
        check_endpoint(endpoint)
        if self.is_private and not self.is_local(endpoint):
            raise ConfigError(f"{self.name} needs a cookie to connect to {endpoint}: {GENERATE_ADVICE}")
        if endpoint.startswith("ipc://") and not is_in_run_directory(endpoint, self._run_dirs.paths):
            raise ConfigError(f"{endpoint} is not in a run directory of {self.name}: {self._run_dirs}")

    def dial(
        self,
        endpoint: str,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
        node: str = "",
        is_duplex: bool = False,
    ) -> Dial:
        self._check(endpoint)
        if not has_room_for(len(self._dials) + 1):
            self._raise_fd_limit()
        credentials = self._security.client_credentials(node, endpoint)
        open_dial = partial(self._open_dial, endpoint, is_duplex)
        if len(credentials) == 1 and credentials[0].mechanism is not Mechanism.CHALLENGE:
            return open_dial(credentials[0], on_event, on_reply)
        on_accepted = partial(self._security.on_accepted, node)
        return AuthenticatedDial(open_dial, credentials, self._security.own, on_event, on_reply, on_accepted)

    def _open_dial(
        self,
        endpoint: str,
        is_duplex: bool,
        credentials: Credentials,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
    ) -> SocketDial | DirectDial:
        if self._direct_ipc and endpoint.startswith("ipc://"):
            return self._open_direct_dial(endpoint, credentials, on_event, on_reply)
        parts = self._opened()
        socket = parts.sockets.open(DEALER)
        try:
            authenticate_client(socket, credentials, FRAMES_DOMAIN)
            if is_duplex:
                connect_once(socket)
            if self._unacked_ms_max is not None:
                limit_unacked(socket, self._unacked_ms_max)
            monitor = parts.sockets.monitor(socket, DIAL_EVENTS)
        except BaseException:
            socket.close(linger=0)
            raise
        dial = SocketDial(
            parts.loop,
            endpoint,
            ZmqFrameSocket(socket),
            monitor,
            on_event=on_event,
            on_reply=on_reply,
            on_closed=self._dials.pop,
            frame_receiver=parts.router.frame_receiver,
            read_inbound=parts.router.catch_up,
        )
        self._dials[dial] = None
        return dial

    def _open_direct_dial(
        self,
        endpoint: str,
        credentials: Credentials,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
    ) -> DirectDial:
        dial = DirectDial(
            self._opened().loop,
            endpoint,
            lambda: zmtp_handshake.dial(make_login(credentials, FRAMES_DOMAIN)),
            on_event=on_event,
            on_reply=on_reply,
            on_closed=self._dials.pop,
            read_inbound=self.catch_up,
        )
        self._dials[dial] = None
        return dial

    def answer(self, source: bytes, on_event: Callable[[DialEvent], None], node: str = "") -> Dial:
        router = self._opened().router
        answer = RouterAnswer(router, source, on_event=on_event, on_closed=self._answers.pop)
        self._answers[answer] = node
        return answer

    def _check_answers_soon(self) -> None:
        if self._answers and self._answers_check is None and self._parts is not None:
            self._answers_check = self._parts.loop.call_later(GONE_CHECK_S, self._check_answers)

    def _check_answers(self) -> None:
        self._answers_check = None
        for answer in list(self._answers):
            answer.check()

    def reply(self, source: bytes, frame: bytes) -> bool:
        if self._parts is None:
            return False
        acceptor = self._parts.acceptor
        if acceptor and acceptor.has_issued(source):
            return acceptor.reply(source, frame)
        return self._parts.router.reply(source, frame)

    def admits(self, source: bytes, frame: bytes) -> bool:
        return self._security.admits(source, frame, self.reply)

    def identity(self, source: bytes) -> tuple[str, int] | None:
        return self._security.identity(source)

    # --- gossip and UDP probes

    @property
    def authenticates_in_loop(self) -> bool:
        return self._security.tokens is not None

    def subscribe(self, endpoint: str, node: str = "") -> None:
        self._check(endpoint)
        self._opened().gossip.subscribe(endpoint, node)

    def publish_to(self, endpoint: str, node: str = "") -> None:
        self._check(endpoint)
        if self._uplink is None:
            parts = self._opened()
            self._uplink = GossipUplink(parts.sockets, parts.gossip.heartbeats, self._security.client_credentials)
            parts.resources.callback(self._uplink.close)
        self._uplink.connections.connect(endpoint, node)

    def unsubscribe(self, endpoint: str) -> None:
        if self._parts is not None:
            self._parts.gossip.unsubscribe(endpoint)
            if self._uplink is not None:
                self._uplink.connections.disconnect(endpoint)

    def select_gossip(self, prefixes: Set[bytes]) -> None:
        if self._parts is not None:
            self._parts.gossip.select(prefixes)

    def publish(self, frame: bytes) -> None:
        if self._parts is not None:
            self._parts.gossip.publish(frame)

    def send_udp_probe(self, endpoint: str, datagram: bytes) -> None:
        if self._parts is not None and self._parts.udp is not None:
            self._parts.udp.send(endpoint, datagram)

    def answer_udp_probes(self) -> None:
        if self._parts is not None and self._parts.udp is not None:
            self._parts.udp.read_threadsafe()

    def start_heartbeats(self, prefix: bytes, interval_ms: int) -> None:
        self._opened().gossip.start_heartbeats(prefix, interval_ms)

    def set_heartbeats_on_demand(self, is_on_demand: bool) -> None:
        if self._parts is not None:
            self._parts.gossip.set_heartbeats_on_demand(is_on_demand)

    @property
    def leases(self) -> LeaseTable | None:
        return None if self._parts is None else self._parts.acks.leases

    def select_acks(self, name: str, publishers: Mapping[bytes, tuple[str, str]]) -> None:
        if self._parts is not None:
            self._parts.acks.select(name, publishers)

    def catch_up(self) -> None:
        """Deliver the frames that have arrived, and still wait because this node is overloaded."""
        if (parts := self._parts) is None:
            return
        parts.router.catch_up()
        if parts.acceptor is not None:
            parts.acceptor.catch_up()

    def turned(self) -> None:
        if (parts := self._parts) is None:
            return
        parts.gossip.turned()
        parts.names.write_turned()
        now_s = parts.loop.time()
        if now_s >= self._count_fds_s:
            spare_count = spare_fds()
            self._count_fds_s = now_s + min(spare_count / OPENED_PER_S_MAX, KEEP_S)
            parts.hide_paths(not spare_count or now_s < self._flood_ends_s)
        if now_s >= self._keep_s:
            self._keep_s = now_s + KEEP_S
            self._keep_files(parts)

    def _on_flood(self) -> None:
        """Hide the ipc sockets if a flood can use up the descriptors between two counts. See ``fd_limit`` for why."""
        if (parts := self._parts) is not None and spare_fds() < len(parts.listening) * BACKLOG:
            self._flood_ends_s = parts.loop.time() + FLOOD_S
            parts.hide_paths(True)

    def rest(self, rest_s: float) -> None:
        if self._parts is not None:
            self._parts.gossip.turned(rest_s)

    def loop_lag_ms(self, node: str) -> int | None:
        return read_loop_lag_ms(self._run_dirs.paths, node)

    def _keep_files(self, parts: TransportParts) -> None:
        """Write the files in the run directories again that a cleanup job removed, or that a new directory lacks."""
        parts.names.keep()
        for listening_socket in parts.listening:
            listening_socket.listener.keep(parts.names.held)
