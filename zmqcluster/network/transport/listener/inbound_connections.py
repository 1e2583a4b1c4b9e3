"""Inbound connections of one socket, with limits on handshakes, early bytes and connections per address.

    accepted ──> pending ──libzmq has answered the handshake──> admitted ──> closed
                    │ too many handshakes: the oldest; too many early bytes; too many connections of its address
                    └──> rejected

libzmq accepts every connection, and its only limit is the time of a handshake. Before its handshake ends, a stranger
can hold a descriptor and send a long command, so both are limited here. libzmq sends the last command of a handshake
only to peers that it admits. The number of bytes that the peer has acknowledged thus shows the handshake's progress.
Only the Linux kernel counts them; on other systems only the connections per address are limited.

Invariant: a descriptor stands for the connection that was accepted with it, by the address of the peer. Its number may
belong to another connection by now.
"""

from collections import Counter
from collections.abc import Callable

from zmqcluster.network.transport.listener.refusal_reports import UNKNOWN_ADDRESS
from zmqcluster.network.transport.zeromq.connection_fds import ConnectionInfo
from zmqcluster.support.frozen import frozen, mutable

CONNECTIONS_PER_ADDRESS_MAX = 512  # limits the nodes of one host, or of a network behind NAT
TOO_MANY_HANDSHAKES = "too many handshakes at once"
EARLY_BYTES_MAX = 4_096  # accepted before a handshake completes; a valid one needs fewer than 1,000


@frozen
class RejectedConnection:
    """A connection to be shut down, and the reason."""

    fd: int
    address: str
    problem: str


@mutable
class InboundConnection:
    """One connection, by the address of its peer; connections are counted by ``host``.

    ``may_be_admitted`` is only for the log: libzmq reports that a handshake succeeded, but not whose. The kernel's
    numbers decide what is pending.
    """

    address: str
    host: str
    may_be_admitted: bool


class InboundConnections:
    """The connections of one socket, in the order in which they were accepted.

    Args:
        pending_max: handshakes that may be under way at once.
        answered_bytes: the most that libzmq sends to a connection that is not admitted; None: there is no
            authentication, so all are admitted.
        connection_info: returns the kernel's information on a descriptor; None if it is no connection.
    """

    def __init__(
        self, pending_max: int, answered_bytes: int | None, connection_info: Callable[[int], ConnectionInfo | None]
    ) -> None:
        self.answered_bytes = answered_bytes
        self._pending_max = pending_max
        self._connection_info = connection_info
        self._connections: dict[int, InboundConnection] = {}
        self._pending: dict[int, InboundConnection] = {}
        self._hosts: Counter[str] = Counter()

    @property
    def has_pending(self) -> bool:
        return bool(self._pending)

    def __len__(self) -> int:
        return len(self._connections)

    def on_accepted(self, fd: int) -> list[RejectedConnection]:
        """Add a connection; return those to be shut down."""
        self.on_closed(fd)  # of an earlier connection with this descriptor, whose end was not reported
        info = self._connection_info(fd)
        if info is None:  # it is already closed
            self._connections[fd] = InboundConnection(UNKNOWN_ADDRESS, UNKNOWN_ADDRESS, may_be_admitted=False)
            return []
        connection = self._connections[fd] = InboundConnection(info.address, info.host, may_be_admitted=False)
        self._hosts[connection.host] += 1
        if self._hosts[connection.host] > CONNECTIONS_PER_ADDRESS_MAX and not info.is_local:
            reason = f"it has more than {CONNECTIONS_PER_ADDRESS_MAX} connections"
            return [RejectedConnection(fd, connection.address, reason)]
        if self.answered_bytes is not None and info.acknowledged_bytes is not None:
            self._pending[fd] = connection
        return self.check_handshakes() if len(self._pending) > self._pending_max else []

    def on_handshake_succeeded(self) -> None:
        """libzmq does not say whose handshake it was, so it may have been that of any open connection.

        A guess would blame the cookie of a healthy peer after a network outage, when many handshakes overlap. A peer
        with a wrong cookie dials again, and is reported when its handshake overlaps no successful one.
        """
        for connection in self._connections.values():
            connection.may_be_admitted = True

    def on_closed(self, fd: int) -> InboundConnection | None:
        """Remove a connection and return it."""
        self._pending.pop(fd, None)
        connection = self._connections.pop(fd, None)
        if connection is not None and connection.host in self._hosts:
            self._hosts[connection.host] -= 1
            if not self._hosts[connection.host]:
                del self._hosts[connection.host]
        return connection

    def check_handshakes(self) -> list[RejectedConnection]:
        """Check all handshakes under way; return the connections to be shut down."""
        pending = list(self._pending.items())
        rejections = [rejection for fd, connection in pending if (rejection := self._check(fd, connection))]
        surplus = len(self._pending) - self._pending_max
        if surplus > 0:  # reject a quarter more, or the next connection would cause another check of all
            oldest = list(self._pending.items())[: surplus + self._pending_max // 4]
            rejections += [RejectedConnection(fd, each.address, TOO_MANY_HANDSHAKES) for fd, each in oldest]
        for rejection in rejections:
            self._pending.pop(rejection.fd, None)
        return rejections

    def _check(self, fd: int, connection: InboundConnection) -> RejectedConnection | None:
        info = self._connection_info(fd)
        if info is None or info.address != connection.address or self.answered_bytes is None:
            del self._pending[fd]
        elif info.acknowledged_bytes is None or info.acknowledged_bytes > self.answered_bytes:
            del self._pending[fd]
            connection.may_be_admitted = True
        elif info.received_bytes > EARLY_BYTES_MAX:
            problem = f"it sent {info.received_bytes} bytes before its handshake was over"
            return RejectedConnection(fd, connection.address, problem)
        return None
