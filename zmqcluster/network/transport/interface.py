"""The transport interface of a node: it moves bytes, and knows no names, sessions or values.

    frames       this node --Dial--> the peer's listener   in order, at most once per dial; one dial is one session
    gossip       this node --publish--> all subscribers    in order per publisher; any frame may be lost
    UDP probes   this node --datagram--> another node      no order and no connection; anybody may send one

A transport makes no decisions. It reports each change of a connection as a ``DialEvent``, and gives each received frame
to the node's ``TransportHandler``. Everything runs on the node's event loop, except the heartbeats: they continue
while the loop is blocked.

Implementations: ``zeromq`` (sockets) and ``memory`` (the simulator's network). One contract test runs on both.
"""

from collections.abc import Callable, Mapping, Set
from enum import Enum
from typing import Protocol

from zmqcluster.native.frame_io import FrameReceiver, FrameSender
from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.support.frozen import frozen

GOSSIP_BYTES_MAX = 1024 * 1024  # maximum size of a published frame


class DialEvent(Enum):
    """An event of a dial. Those marked "over" are final: close the dial, and dial again."""

    CONNECTED = "connected"  # authenticated, and the peer's process answered: frames may be pushed
    WRITABLE = "writable"  # there is room again after a push that was not taken
    REFUSED = "refused"  # no process listens at the endpoint; the transport keeps trying
    DISCONNECTED = "disconnected"  # over: the connection broke; the last frames may or may not have arrived
    AUTH_FAILED = "auth_failed"  # over: the peer has another cookie
    HANDSHAKE_FAILED = "handshake_failed"  # over: the peer closed the connection or timed out; often another cookie too


@frozen
class Endpoints:
    """The endpoints at which other nodes reach this one, the preferred one first.

    ``is_everywhere``: it listens at all addresses of its host, so a peer elsewhere may get another one.
    """

    frames: tuple[str, ...]
    gossip: tuple[str, ...]
    is_everywhere: bool = False


class Dial(Protocol):
    """One outgoing connection. It is never used for a second session."""

    @property
    def endpoint(self) -> str: ...

    @property
    def frame_sender(self) -> FrameSender: ...

    def established(self, source: bytes = b"") -> None:
        """The session is up. The peer can no longer refuse it, so the transport stops reading replies.

        With ``source`` it is duplex: what the peer sends back goes to the ``frame_receiver``, under that source.
        """

    def close(self) -> None:
        """Close the connection. Idempotent. No event follows, and ``frame_sender`` takes no more frames."""


class TransportHandler(Protocol):
    """The callbacks that a node gives its transport. They run on the node's loop, except ``on_datagram_threadsafe``."""

    @property
    def frame_receiver(self) -> FrameReceiver:
        """Takes the frames of all peers. Their source is the opaque id of the connection, to be used for ``reply``."""
        ...

    def on_gossip(self, frame: bytes) -> None:
        """Take one frame of a publisher that this node subscribed to."""

    def on_datagram(self, datagram: bytes, source: str) -> None:
        """Take a datagram from the endpoint ``source``; anybody may have sent it."""

    def on_datagram_threadsafe(self, datagram: bytes, source: str) -> None:
        """Take a datagram in another thread, because the loop is blocked."""

    def on_refused(self, address: str, problem: str) -> None:
        """Log a connection that was refused. The rate of calls is limited."""


class Transport(Protocol):
    """The network of one node. It is opened once and closed once."""

    async def open(self, handler: TransportHandler) -> Endpoints:
        """Start accepting connections.

        Raises:
            NameInUse: another process has this node's address; nothing is left open.
            ConfigError: the address cannot be used; the message says why.
        """
        ...

    @property
    def is_private(self) -> bool:
        """Whether it connects only to the programs of this user on this host, because it has no cookie."""
        ...

    def usable_endpoint(self, endpoints: tuple[str, ...]) -> str | None:
        """Return the first of a peer's endpoints that this node can connect to."""
        ...

    def is_local(self, endpoint: str) -> bool:
        """Return whether a connection to ``endpoint`` stays on this host, whose kernel reports the peer's death."""
        ...

    def dial(
        self,
        endpoint: str,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
        node: str = "",
        is_duplex: bool = False,
    ) -> Dial:
        """Connect to one of a peer's ``Endpoints.frames``; ``on_reply`` takes what the peer's ``reply`` sends back.

        Args:
            node: the expected peer; ``Keyring.set_cookie`` may have given it a cookie of its own.
            is_duplex: whether the peer may ``answer`` on this connection. Such a dial need not retry after REFUSED.
        """
        ...

    def answer(self, source: bytes, on_event: Callable[[DialEvent], None], node: str = "") -> Dial:
        """Return the way back on an accepted tcp connection, in place of a dial to its peer."""
        ...

    def admits(self, source: bytes, frame: bytes) -> bool:
        """Return whether the session layer may read a control frame.

        False: its connection is not authenticated yet, or the frame belongs to the authentication and was handled here.
        """
        ...

    def identity(self, source: bytes) -> tuple[str, int] | None:
        """Return the authenticated name and incarnation of the peer behind an accepted connection.

        None: the connection proves only that the peer has the cookie.
        """
        ...

    def reply(self, source: bytes, frame: bytes) -> bool:
        """Send one frame back over an accepted connection; return whether the connection still existed. Best effort."""
        ...

    @property
    def authenticates_in_loop(self) -> bool:
        """Whether a peer cannot subscribe to this node while its loop is blocked."""
        ...

    def subscribe(self, endpoint: str, node: str = "") -> None:
        """Receive what ``node`` publishes at one of its ``Endpoints.gossip``. Idempotent."""

    def publish_to(self, endpoint: str, node: str = "") -> None:
        """Send all that this node publishes to ``node``, which cannot subscribe to it, until ``unsubscribe``."""

    def unsubscribe(self, endpoint: str) -> None:
        """Stop receiving from ``endpoint``. Idempotent."""

    def select_gossip(self, prefixes: Set[bytes]) -> None:
        """From now on receive only gossip frames that begin with one of ``prefixes``; by default all.

        The publishers filter, so other frames do not reach this node. A change takes effect when it reaches them.
        """

    def publish(self, frame: bytes) -> None:
        """Send to all subscribers, after all frames published before; the frame may be lost.

        Raises:
            FrameTooLarge: the frame is longer than ``GOSSIP_BYTES_MAX``; subscribers would close the connection.
        """

    def send_udp_probe(self, endpoint: str, datagram: bytes) -> None:
        """Send one datagram to one of a peer's ``Endpoints.frames``, outside of any connection; it may be lost."""

    def answer_udp_probes(self) -> None:
        """Read the received datagrams in another thread, because the loop is blocked."""

    def start_heartbeats(self, prefix: bytes, interval_ms: int) -> None:
        """Publish ``prefix``, a u64 number from 1 and the u32 ``lag_ms``, big endian, now and at every interval.

        Heartbeats go out even while the loop is blocked; ``lag_ms`` is the time since the last call of ``turned``.
        Call this once.
        """

    def set_heartbeats_on_demand(self, is_on_demand: bool) -> None:
        """Allow the transport to publish heartbeats only while a peer subscribes to them, or forbid that again."""

    @property
    def leases(self) -> LeaseTable | None:
        """The leases of this node, at whose deadline the OS process exits; None: the transport is not open."""
        ...

    def select_acks(self, name: str, publishers: Mapping[bytes, tuple[str, str]]) -> None:
        """Give ``leases`` the acks of heartbeats for the lease ``name``, also while the loop is blocked.

        Args:
            publishers: maps the prefix of each ack to the gossip endpoint and name of the node that sends it. It
                replaces the mapping of the last call; an empty one ends the lease.
        """

    def turned(self) -> None:
        """Record that the loop turns. Cheap; called at each tick of the node."""

    def rest(self, rest_s: float) -> None:
        """Record that the loop turns, and postpones its next tick by ``rest_s``, which heartbeats report as no lag."""

    def loop_lag_ms(self, node: str) -> int | None:
        """Return the time since ``node``, of this host, last called ``turned``; None: it is unknown."""
        ...

    async def close(self) -> None:
        """Close every dial and socket. Idempotent, also after an ``open`` that failed."""
