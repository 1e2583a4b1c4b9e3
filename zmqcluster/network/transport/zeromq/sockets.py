"""ZeroMQ sockets with the options that the transport needs. This is the only file that imports zmq.

These options prevent measured faults of libzmq 4.3.5:
  - no receive limit and no ZMTP heartbeats on a network socket: if a peer dies at the limit, libzmq aborts our process
  - a new DEALER per dial, and IMMEDIATE: otherwise frames for a dead peer go to the next process at its address
  - automatic routing ids only: with a fixed one, frames are lost silently after a reconnect
  - no limit on a monitor either, and it is always read: a full one stops the I/O thread, and with it the heartbeats
  - IP addresses only, see ``addresses``
Flow control is left to each session's window of unacknowledged bytes.
"""

import contextlib
import errno
import functools
import logging
import os
import struct
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

import zmq
import zmq.backend
from zmq.utils import z85
lazy from zmq.auth import load_certificate

from zmqcluster.errors import ConfigError
from zmqcluster.native.frame_io import load_library
from zmqcluster.network.transport.interface import GOSSIP_BYTES_MAX
from zmqcluster.network.transport.listener import BACKLOG, listen_privately
from zmqcluster.network.transport.security.auth_mechanisms import Credentials, Mechanism
from zmqcluster.network.transport.security.keyring import CookieKey
from zmqcluster.network.transport.security.login import make_login
from zmqcluster.network.transport.zeromq.socket_protocols import MonitorEvent
from zmqcluster.support.constants import (
    LONG_ENVELOPE_BYTES,
    PAYLOADS_BYTES_FLUSH,
    SETUP_MS_MAX,
    WINDOW_BYTES_MAX,
)
from zmqcluster.support.system.threads import Thread

log = logging.getLogger("zmqcluster.transport")

Socket = zmq.Socket[bytes]
DEALER, PUB, ROUTER, SUB, XSUB = zmq.DEALER, zmq.XPUB, zmq.ROUTER, zmq.SUB, zmq.XSUB  # see gossip_sockets.py
PULL = zmq.PULL

# In the queue of a DEALER. With fewer, the loop is woken too often to fill it. The limit on bytes is the window.
CONNECTION_FRAMES_MAX = 32
ANSWER_FRAMES_MAX = 1_024  # of the ROUTER, for each connection: more, because only a timer notices room there
GOSSIP_FRAMES_MAX = 1_000  # in the queue to the heartbeat thread, or to one subscriber; further frames are lost
UPLINK_UNACKED_MS_MAX = 10_000  # then an XSUB reconnects, as a SUB does after its keepalive probes
GATEWAY_QUEUE_MAX = 256  # messages of one connection, in each direction
GATEWAY_LINGER_MS = 60_000  # longer than a graceful stop
DESTROY_S_MAX = 5.0  # it usually takes less than a millisecond
Z85_KEY_LENGTH = 40
NEVER_MS = 2**29  # six days
ZERO_COPY_RECV = 10  # a context option that pyzmq does not name. If it is on, a queued frame of 50 bytes holds 8 KiB
SOCKETS_MAX = 16_384  # per context; a dial has three, so libzmq's default of 1,023 allows 340 peers
HANDSHAKE_BYTES_MAX = 4_096  # of a handshake command, and CURVE's overhead on any frame
# Long messages are sent in parts of a quarter of a window. A stranger can make libzmq allocate this much by one
# command.
FRAME_BYTES_MAX = WINDOW_BYTES_MAX // 4 + HANDSHAKE_BYTES_MAX

assert PAYLOADS_BYTES_FLUSH + LONG_ENVELOPE_BYTES < FRAME_BYTES_MAX // 2  # no batch is longer when it is flushed

ALL: dict[int, int] = {zmq.LINGER: 0, zmq.RCVHWM: 0, zmq.HANDSHAKE_IVL: SETUP_MS_MAX}
CONNECTING: dict[int, int] = ALL | {zmq.RECONNECT_IVL: 100, zmq.RECONNECT_IVL_MAX: 2_000}
ACCEPTING: dict[int, int] = ALL | {
    zmq.BACKLOG: BACKLOG,
    zmq.TCP_KEEPALIVE: 1,  # frees the connections of a lost host after a minute and a half
    zmq.TCP_KEEPALIVE_IDLE: 60,
    zmq.TCP_KEEPALIVE_INTVL: 10,
    zmq.TCP_KEEPALIVE_CNT: 3,
}
# A SUB is silent, so nothing else tells it that a NAT or firewall has forgotten its connection.
SUBSCRIBING: dict[int, int] = CONNECTING | {
    zmq.TCP_KEEPALIVE: 1,
    zmq.TCP_KEEPALIVE_IDLE: 5,
    zmq.TCP_KEEPALIVE_INTVL: 1,
    zmq.TCP_KEEPALIVE_CNT: 5,
}
OPTIONS: dict[int, dict[int, int]] = {
    zmq.DEALER: CONNECTING | {zmq.IMMEDIATE: 1, zmq.SNDHWM: CONNECTION_FRAMES_MAX, zmq.MAXMSGSIZE: FRAME_BYTES_MAX},
    # The SUB sends only its subscriptions: one for each topic and peer. None may be lost.
    zmq.SUB: SUBSCRIBING | {zmq.SNDHWM: 0, zmq.MAXMSGSIZE: GOSSIP_BYTES_MAX + HANDSHAKE_BYTES_MAX},
    zmq.ROUTER: ACCEPTING
    | {
        zmq.ROUTER_MANDATORY: 1,  # else a reply to a closed connection is lost without an error
        zmq.SNDHWM: ANSWER_FRAMES_MAX,
        zmq.MAXMSGSIZE: FRAME_BYTES_MAX,
    },
    zmq.XPUB: ACCEPTING | {zmq.SNDHWM: GOSSIP_FRAMES_MAX, zmq.MAXMSGSIZE: GOSSIP_BYTES_MAX + HANDSHAKE_BYTES_MAX},
    zmq.XSUB: CONNECTING
    | {zmq.SNDHWM: GOSSIP_FRAMES_MAX, zmq.MAXMSGSIZE: HANDSHAKE_BYTES_MAX, zmq.TCP_MAXRT: UPLINK_UNACKED_MS_MAX},
    zmq.PAIR: {zmq.LINGER: 0, zmq.SNDHWM: GOSSIP_FRAMES_MAX, zmq.RCVHWM: GOSSIP_FRAMES_MAX},
    zmq.REP: {zmq.LINGER: 0},
}
# As plain numbers: with enums, a look at the events takes twice as long, and there is one for each frame of gossip.
EVENTS, POLLIN, POLLOUT = int(zmq.EVENTS), int(zmq.POLLIN), int(zmq.POLLOUT)
NOBLOCK = int(zmq.NOBLOCK)
SNDMORE = int(zmq.SNDMORE)
SRCFD = int(zmq.SRCFD)
EVENT = struct.Struct("=HI")  # number and value of a monitor event, in native order
QUEUE_ADDRESS = "inproc://gossip"
ZAP_ADDRESS = "inproc://zeromq.zap.01"  # Source: RFC 27
FRAMES_DOMAIN, GOSSIP_DOMAIN = b"zmqcluster links", b"zmqcluster gossip"  # ZAP domains: they name the socket


def descriptor(socket: Socket) -> int:
    """Return the file descriptor to watch, for reading only."""
    fd = socket.get(zmq.FD)
    assert isinstance(fd, int)
    return fd


class ZmqFrameSocket:
    """See ``socket_protocols.FrameSocket``."""

    def __init__(self, socket: Socket) -> None:
        self.fd = descriptor(socket)
        self.handle = int(socket.underlying)
        self.socket = socket

    def connect(self, endpoint: str) -> None:
        self.socket.set(zmq.IPV6, int("[" in endpoint))
        self.socket.connect(endpoint)

    def disconnect(self, endpoint: str) -> None:
        with contextlib.suppress(zmq.ZMQError):  # libzmq forgets the endpoint after a failed handshake
            self.socket.disconnect(endpoint)

    def receive(self) -> bytes | None:
        if not int(self.socket.get(EVENTS)) & POLLIN:  # an exception would cost ten times as much
            return None
        frame = self.socket.recv(zmq.NOBLOCK)
        while self.socket.get(zmq.RCVMORE):  # drop any further parts
            self.socket.recv(zmq.NOBLOCK)
        return frame

    def send(self, frame: bytes) -> bool:
        return self._try_send(frame) or (self.has_room() and self._try_send(frame))  # see SocketFrameSender.push_two

    def _try_send(self, frame: bytes) -> bool:
        try:
            self.socket.send(frame, zmq.NOBLOCK)
        except zmq.Again:
            return False
        return True

    def send_to(self, source: bytes, frame: bytes) -> bool:
        try:
            self.socket.send(source, zmq.NOBLOCK | zmq.SNDMORE)
            self.socket.send(frame, zmq.NOBLOCK)
        except zmq.ZMQError as error:
            if error.errno in (errno.EAGAIN, errno.EHOSTUNREACH):
                return False
            raise
        return True

    def is_gone(self, source: bytes) -> bool:
        self.has_room()  # lets libzmq process the ends of connections
        try:
            self.socket.send_multipart([source, b""], zmq.NOBLOCK)
        except zmq.ZMQError as error:
            if error.errno not in (errno.EAGAIN, errno.EHOSTUNREACH):
                raise
            return error.errno == errno.EHOSTUNREACH
        return False

    def events(self) -> tuple[bool, bool]:
        events = int(self.socket.get(EVENTS))
        return bool(events & POLLIN), bool(events & POLLOUT)

    def has_room(self) -> bool:
        return bool(int(self.socket.get(EVENTS)) & POLLOUT)

    def close(self) -> None:
        self.socket.close(linger=0)


class ZmqSocketMonitor:
    """See ``socket_protocols.SocketMonitor``. Close it before the socket it watches.

    Otherwise libzmq's I/O thread could wait forever to send the last events.
    """

    def __init__(self, watched: Socket, socket: Socket) -> None:
        self.fd = descriptor(socket)
        self.endpoint = ""
        self._watched = watched
        self._socket = socket

    def next(self) -> tuple[MonitorEvent, int] | None:
        try:
            event, value = EVENT.unpack(self._socket.recv(zmq.NOBLOCK))
        except zmq.Again:
            return None
        self.endpoint = self._socket.recv(zmq.NOBLOCK).decode()
        return MonitorEvent(event), value

    def close(self) -> None:
        self._watched.disable_monitor()
        self._socket.close(linger=0)


class ZmqZapSocket:
    """See ``socket_protocols.ZapSocket``."""

    def __init__(self, socket: Socket) -> None:
        self.fd = descriptor(socket)
        self._socket = socket

    def receive(self) -> list[bytes] | None:
        try:
            return self._socket.recv_multipart(zmq.NOBLOCK)
        except zmq.Again:
            return None

    def reply(self, frames: list[bytes]) -> None:
        self._socket.send_multipart(frames)


@functools.lru_cache(maxsize=64)
def curve_pair(key: CookieKey) -> tuple[bytes, bytes]:
    """Return the secret and the public key in libzmq's encoding."""
    secret = z85.encode(key.curve)
    return secret, zmq.curve_public(secret)


def admitted_keys(keys: Iterable[CookieKey]) -> bytes:
    """Return the public keys and passwords that ZAP requests may show, concatenated."""
    return b"".join(z85.decode(curve_pair(key)[1]) + key.local for key in keys)


def authenticate_client(socket: Socket, credentials: Credentials, domain: bytes) -> None:
    """Set the credentials for the next connection of ``socket``, to a socket of the ZAP domain ``domain``."""
    key = credentials.key
    if key is None:
        return
    if credentials.mechanism is Mechanism.CURVE:
        secret, public = curve_pair(key)
        socket.set(zmq.CURVE_SECRETKEY, secret)
        socket.set(zmq.CURVE_PUBLICKEY, public)
        socket.set(zmq.CURVE_SERVERKEY, public)
    elif login := make_login(credentials, domain):
        socket.set(zmq.PLAIN_USERNAME, login.user)
        socket.set(zmq.PLAIN_PASSWORD, login.password)


def authenticate_server(socket: Socket, credentials: Credentials, domain: bytes) -> None:
    """Require the mechanism of ``credentials`` from the connections to the next endpoint that is bound."""
    if credentials.key is None:
        return
    if credentials.mechanism is Mechanism.CURVE:
        socket.set(zmq.CURVE_SECRETKEY, curve_pair(credentials.key)[0])
        socket.set(zmq.CURVE_SERVER, 1)
    else:
        socket.set(zmq.PLAIN_SERVER, 1)
    socket.set(zmq.ZAP_DOMAIN, domain)
    socket.set(zmq.ZAP_ENFORCE_DOMAIN, 1)  # else libzmq admits every peer while there is no ZAP handler


def _destroy(context: zmq.Context[Socket]) -> None:
    """Close the remaining sockets and the context. libzmq's wait for its threads has no deadline of its own."""
    thread = Thread(target=context.destroy, args=(0,), name="zmqcluster-close", daemon=True)
    try:
        thread.start()
    except RuntimeError:  # no thread can start, as at the exit of some versions of Python
        context.destroy(linger=0)
        return
    thread.join(DESTROY_S_MAX)
    if thread.is_alive():
        log.warning("libzmq has not stopped within %.0f s, so its threads are left behind", DESTROY_S_MAX)


class Sockets:
    """Opens the sockets of one node, each with its options, and closes all that are left.

    Args:
        dial_ms_max: redial if a tcp connection is not established within this time.
    """

    def __init__(self, dial_ms_max: int) -> None:
        self._context: zmq.Context[Socket] = zmq.Context()
        self._context.set(zmq.MAX_SOCKETS, SOCKETS_MAX)
        self._context.set(ZERO_COPY_RECV, 0)
        self._dial_ms_max = dial_ms_max
        self._monitors_count = 0

    def open(self, kind: int) -> Socket:
        """Raises OSError: there are no descriptors left."""
        try:
            socket = self._context.socket(kind)
        except zmq.ZMQError as error:
            raise OSError(error.errno, error.strerror) from error
        for option, value in OPTIONS[kind].items():
            socket.set(option, value)
        if kind in (DEALER, SUB, XSUB):
            socket.set(zmq.CONNECT_TIMEOUT, self._dial_ms_max)
        return socket

    def monitor(self, watched: Socket, events: int) -> ZmqSocketMonitor:
        """Monitor a socket that is not yet bound or connected. Raises OSError, as ``open``."""
        self._monitors_count += 1
        address = f"inproc://monitor-{self._monitors_count}"
        socket = self.open(zmq.PAIR)
        try:
            watched.monitor(address, events)
        except zmq.ZMQError as error:
            socket.close(linger=0)
            raise OSError(error.errno, error.strerror) from error
        socket.set(zmq.RCVHWM, 0)
        socket.connect(address)
        return ZmqSocketMonitor(watched, socket)

    def queue(self) -> tuple[Socket, Socket]:
        """Return the two ends of a queue between threads: of the loop and of the heartbeat thread."""
        loop_end, thread_end = self.open(zmq.PAIR), self.open(zmq.PAIR)
        thread_end.bind(QUEUE_ADDRESS)
        loop_end.connect(QUEUE_ADDRESS)
        return loop_end, thread_end

    def zap(self) -> Socket:
        """Return the socket on which libzmq asks the ZAP handler."""
        socket = self.open(zmq.REP)
        socket.bind(ZAP_ADDRESS)
        return socket

    def close(self) -> None:
        _destroy(self._context)


class ServerSocket:
    """See ``listener.Bindable``: a socket that accepts connections, and authenticates them.

    Args:
        credentials: required from connections, until ``require`` replaces them.
        domain: the ZAP domain of the socket.
    """

    def __init__(self, socket: Socket, credentials: Credentials, domain: bytes) -> None:
        self._credentials = credentials
        self._exclusive: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext
        self._socket = socket
        self._domain = domain

    def require(self, credentials: Credentials) -> None:
        """Require other credentials at the endpoints that are bound from now on."""
        self._credentials = credentials

    def share_with_thread(self, paused: Callable[[], contextlib.AbstractContextManager[None]]) -> None:
        """Another thread uses the socket from now on, so each bind takes place within ``paused()``."""
        self._exclusive = paused

    def bind(self, endpoint: str, fd: int) -> None:
        """Bind ``endpoint``. ``fd`` is a listening socket for libzmq, which closes it, or -1 for ipc."""
        with self._exclusive():
            self._bind(endpoint, fd)

    def _bind(self, endpoint: str, fd: int) -> None:
        authenticate_server(self._socket, self._credentials.for_endpoint(endpoint), self._domain)
        self._socket.set(zmq.IPV6, int("[" in endpoint))
        if fd < 0:
            fd = listen_privately(Path(endpoint.removeprefix("ipc://"))).detach()
        self._socket.set(zmq.USE_FD, fd)
        try:
            self._socket.bind(endpoint)
        except zmq.ZMQError as error:
            os.close(fd)
            raise OSError(error.errno, error.strerror) from error
        finally:
            self._socket.set(zmq.USE_FD, -1)


def allow_networks(socket: Socket, filters: Iterable[str], bound: str) -> None:
    """Close connections from outside of ``filters``. Call this before ``socket`` is bound to the address ``bound``."""
    for each in filters:
        socket.set(zmq.IPV6, int(":" in bound))
        socket.set(zmq.TCP_ACCEPT_FILTER, each.encode())


def connect_once(socket: Socket) -> None:
    """Keep a DEALER from reconnecting, and keep its unread frames when its connection ends.

    Otherwise the frames of the next process at that address would count as the authenticated peer's. libzmq discards
    unread frames with IMMEDIATE, and with an interval of -1.
    """
    socket.set(zmq.IMMEDIATE, 0)
    socket.set(zmq.RECONNECT_IVL, NEVER_MS)
    socket.set(zmq.RECONNECT_IVL_MAX, 0)


def limit_unacked(socket: Socket, ms: int) -> None:
    """End a connection if sent data is not acknowledged within ``ms``."""
    socket.set(zmq.TCP_MAXRT, ms)


def load_libzmq() -> None:
    """Look up libzmq's functions through pyzmq's extension module, for the compiled code. Raises ConfigError."""
    backend = sys.modules[zmq.backend.Socket.__module__].__file__ or ""
    if not load_library(backend):
        raise ConfigError(
            f"zmqcluster calls libzmq directly, but cannot find its functions through this build of pyzmq ({backend}). "
            "Unset PYZMQ_BACKEND, or install a wheel: pip install --force-reinstall --only-binary :all: pyzmq"
        )


# --- the gateway


class MultipartSocket:
    """Sends and receives whole messages, and never blocks."""

    def __init__(self, socket: Socket) -> None:
        self.fd = descriptor(socket)
        self.socket = socket
        self.added_frames_count = int(socket.type == ROUTER)  # the routing id

    def is_readable(self) -> bool:
        return bool(int(self.socket.get(EVENTS)) & POLLIN)

    def receive(self, count_max: int, bytes_max: int) -> dict[int, list[list[bytes]]]:
        """Return the waiting messages up to one of the limits, by the descriptor of their connection, or else -1."""
        messages: dict[int, list[list[bytes]]] = {}
        count = 0
        frames = []
        size_bytes = 0
        while True:
            try:
                frame = self.socket.recv(NOBLOCK, copy=False)  # asking a Frame for ``more`` is faster than RCVMORE
            except zmq.Again:
                return messages
            frames.append(frame.bytes)
            size_bytes += len(frames[-1])
            if not frame.more:
                try:
                    source: int = frame.get(SRCFD)
                except zmq.ZMQError:  # libzmq has made the message
                    source = -1
                messages.setdefault(source, []).append(frames)
                count += 1
                frames = []
                if count >= count_max or size_bytes >= bytes_max:
                    return messages

    def send(self, frames: list[bytes]) -> bool:
        """Return whether there was room. Raises ConnectionError if the peer of a ROUTER has gone."""
        send = zmq.backend.Socket.send  # without the wrapper in Python
        try:
            for frame in frames[:-1]:
                send(self.socket, frame, NOBLOCK | SNDMORE)
            send(self.socket, frames[-1], NOBLOCK)
        except zmq.Again:
            return False
        except zmq.ZMQError as error:
            if error.errno == errno.EHOSTUNREACH:
                raise ConnectionError from error
            raise
        return True

    def close(self) -> None:
        self.socket.disable_monitor()
        self.socket.close()


class GatewaySockets:
    """Opens the sockets of a gateway. They can have a receive limit, because only tools/gateway/relay.py connects."""

    def __init__(self) -> None:
        self._context: zmq.Context[Socket] = zmq.Context()

    def bind(self, kind: int, path: str, frame_bytes_max: int, secret_key: bytes | None) -> MultipartSocket:
        socket = self._context.socket(kind)
        socket.set(zmq.MAXMSGSIZE, frame_bytes_max + HANDSHAKE_BYTES_MAX)
        socket.set(zmq.RCVHWM, GATEWAY_QUEUE_MAX)
        socket.set(zmq.SNDHWM, GATEWAY_QUEUE_MAX)
        socket.set(zmq.BACKLOG, BACKLOG)
        socket.set(zmq.HANDSHAKE_IVL, SETUP_MS_MAX)
        socket.set(zmq.LINGER, GATEWAY_LINGER_MS)
        if kind == PUB:
            socket.set(zmq.XPUB_NODROP, 1)
            socket.set(zmq.XPUB_VERBOSER, 1)
            socket.set(zmq.MAXMSGSIZE, HANDSHAKE_BYTES_MAX)
        elif kind == SUB:
            socket.set(zmq.SUBSCRIBE, b"")  # so that forbidden topics are counted
        elif kind == ROUTER:
            socket.set(zmq.ROUTER_MANDATORY, 1)
        if secret_key is not None:
            socket.set(zmq.CURVE_SECRETKEY, secret_key)
            socket.set(zmq.CURVE_SERVER, 1)
            socket.set(zmq.ZAP_DOMAIN, b"zmqcluster gateway")
            socket.set(zmq.ZAP_ENFORCE_DOMAIN, 1)
        socket.bind(f"ipc://{path}")
        return MultipartSocket(socket)

    def subscribe(self, subscriber: MultipartSocket, prefix: bytes) -> None:
        subscriber.socket.set(zmq.SUBSCRIBE, prefix)

    def failed_handshakes(self, watched: MultipartSocket) -> MultipartSocket:
        """Return a socket that gets a message for each. Close it after ``watched``."""
        address = f"inproc://monitor-{watched.fd}"
        refusals = zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL | zmq.EVENT_HANDSHAKE_FAILED_AUTH
        watched.socket.monitor(address, refusals | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL)
        socket = self._context.socket(zmq.PAIR)
        socket.set(zmq.RCVHWM, 0)
        socket.connect(address)
        return MultipartSocket(socket)

    def zap(self) -> MultipartSocket:
        """Return a ROUTER on which libzmq asks the ZAP handler."""
        socket = self._context.socket(ROUTER)
        socket.set(zmq.LINGER, 0)
        socket.bind(ZAP_ADDRESS)
        return MultipartSocket(socket)

    def close(self) -> None:
        _destroy(self._context)


def read_certificate(path: os.PathLike[str]) -> tuple[bytes, bytes | None]:
    """Return the public key of a certificate, and its secret key if it has one. Raises OSError or ValueError."""
    try:
        public, secret = load_certificate(path)
        if len(public) != Z85_KEY_LENGTH or (secret is not None and len(secret) != Z85_KEY_LENGTH):
            raise ValueError("a key has the wrong length")
        if secret is None:
            return z85.decode(public), None
        return z85.decode(public), z85.decode(secret)
    except (LookupError, struct.error):
        raise ValueError("a key is malformed") from None
