"""Connection guard of one accepting socket: it shuts down connections over a limit, and reports refusals.

    monitor of ROUTER or PUB ──accepted, disconnected──> InboundConnections ──over a limit──> shut down
                             └─a handshake failed──────> RefusalReports ────────────────────> handler.on_refused

No socket subscribes to HANDSHAKE_FAILED_PROTOCOL. libzmq 4.3.5 overwrites the error while it sends this event. Then a
connection on which a frame was changed stays open and unread forever. Instead, a handshake counts as failed if the
connection ends before it was admitted, and the peer did not close it.

The monitor must always be read: a full one stops libzmq's I/O thread, and with it all connections. ACCEPT_FAILED is
only subscribed to with an ``allow`` list. When there are no descriptors left, there are a hundred thousand of these
events a second, so the monitor is then closed for a second.
"""

import asyncio
import errno
import resource
from collections import Counter
from collections.abc import Callable

from zmqcluster.network.transport.security.auth_mechanisms import Mechanism
from zmqcluster.network.transport.zeromq.connection_fds import (
    ConnectionInfo,
    connection_info,
    set_linear_timeouts,
    shut_down,
)
from zmqcluster.network.transport.zeromq.socket_protocols import MonitorEvent, SocketMonitor
from zmqcluster.support.frozen import frozen, mutable

HANDSHAKES_MAX = 128  # concurrent handshakes; at most an eighth of the descriptors, because there are two sockets
CHECK_S = 0.01  # interval between checks of the pending handshakes; a handshake takes a few milliseconds
PAUSE_S = 1.0  # for which the monitor is closed when no descriptors are left
EVENTS_MAX = 64  # in one turn; then the loop's other callbacks run
NO_DESCRIPTORS = (errno.EMFILE, errno.ENFILE)
NOT_ALLOWED = "an address that is not allowed"
HANDSHAKE_FAILED = "its handshake failed: probably it has another cookie than ours, or none, or encryption= differs"

# What libzmq sends to a connection before it is admitted. Source: RFC 23 and 26, greeting and WELCOME.
ANSWERED_BYTES = {Mechanism.NULL: None, Mechanism.CHALLENGE: 64, Mechanism.CURVE: 64 + 170}

ACCEPT_EVENTS = (
    MonitorEvent.ACCEPTED
    | MonitorEvent.DISCONNECTED
    | MonitorEvent.HANDSHAKE_FAILED_NO_DETAIL
    | MonitorEvent.HANDSHAKE_FAILED_AUTH
    | MonitorEvent.HANDSHAKE_SUCCEEDED
)

CONNECTIONS_PER_ADDRESS_MAX = 512  # limits the nodes of one host, or of a network behind NAT
TOO_MANY_HANDSHAKES = "too many handshakes at once"
EARLY_BYTES_MAX = 4_096  # accepted before a handshake completes; a valid one needs fewer than 1,000

REPORTS_MAX = 10  # reports of refusals within REPORTS_WINDOW_S
REPORTS_WINDOW_S = 10.0
UNKNOWN_ADDRESS = "an unknown address"


class ConnectionGuard:
    """The guard of one accepting socket.

    Args:
        open_monitor: opens the socket's monitor for these events.
        on_refused: takes the address and the problem of a refused connection.
        mechanism: the authentication that the socket requires.
        networks: the allowed networks, as text; empty: all.
        token_problem: returns why the last auth token was refused.
        after_disconnect: called when an accepted connection has ended.
        on_flood: called before connections are shut down because there are too many handshakes.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        open_monitor: Callable[[int], SocketMonitor],
        on_refused: Callable[[str, str], None],
        *,
        mechanism: Mechanism,
        networks: str = "",
        token_problem: Callable[[], str] | None = None,
        after_disconnect: Callable[[], None] = lambda: None,
        on_flood: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_flood = on_flood
        self._after_disconnect = after_disconnect
        self._loop = loop
        self._open_monitor = open_monitor
        self._events = ACCEPT_EVENTS | (MonitorEvent.ACCEPT_FAILED if networks else 0)
        self._networks = networks
        self._token_problem = token_problem
        self._connections = InboundConnections(handshakes_max(), ANSWERED_BYTES[mechanism], connection_info)
        self._reports = RefusalReports(on_refused, loop.time)
        self._closed_by_peer = False  # the connection whose DISCONNECTED comes next
        self._check_timer: asyncio.TimerHandle | None = None
        self._resume_timer: asyncio.TimerHandle | None = None
        self._next_read: asyncio.Handle | None = None
        self._is_closed = False
        self._monitor: SocketMonitor | None = None
        self._start()

    def _start(self) -> None:
        self._monitor = self._open_monitor(self._events)
        self._loop.add_reader(self._monitor.fd, self._on_monitor)
        self._loop.call_soon(self._on_monitor)

    def close(self) -> None:
        self._is_closed = True
        self._stop()
        for timer in (self._check_timer, self._resume_timer):
            if timer:
                timer.cancel()

    def _stop(self) -> None:
        monitor, self._monitor = self._monitor, None
        if monitor:
            self._loop.remove_reader(monitor.fd)
            monitor.close()

    def _pause(self) -> None:
        """Close the monitor for a second, because there are no descriptors."""
        self._stop()
        self._resume_timer = self._loop.call_later(PAUSE_S, self._resume)

    def _resume(self) -> None:
        try:
            self._start()
        except OSError:
            self._pause()

    def _on_monitor(self) -> None:
        """Strangers that reconnect whenever they are shut down keep the monitor filled, so each turn has a limit."""
        for _ in range(EVENTS_MAX):
            if self._monitor is None or (received := self._monitor.next()) is None:
                return
            self._on_event(*received)
        if self._next_read is None:
            self._next_read = self._loop.call_soon(self._read_rest)

    def _read_rest(self) -> None:
        self._next_read = None
        self._on_monitor()

    def _on_event(self, event: MonitorEvent, value: int) -> None:
        match event:
            case MonitorEvent.ACCEPTED:
                set_linear_timeouts(value)
                self._shut_down(self._connections.on_accepted(value))
                self._check_later()
            case MonitorEvent.DISCONNECTED:
                self._on_disconnected(self._connections.on_closed(value))
                self._after_disconnect()
            case MonitorEvent.HANDSHAKE_SUCCEEDED:
                self._connections.on_handshake_succeeded()
            case MonitorEvent.HANDSHAKE_FAILED_AUTH:
                self._reports.failed(self._token_problem() if self._token_problem else HANDSHAKE_FAILED)
            case MonitorEvent.ACCEPT_FAILED if value in NO_DESCRIPTORS:
                self._reports.refused("everybody", "there are no file descriptors left")
                self._shut_down(self._connections.check_handshakes())
                self._pause()
            case MonitorEvent.ACCEPT_FAILED:
                self._reports.refused(NOT_ALLOWED, f"only {self._networks} may connect")
            case MonitorEvent.HANDSHAKE_FAILED_NO_DETAIL:  # also when a dialler is killed or times out
                self._closed_by_peer = True

    def _on_disconnected(self, connection: InboundConnection | None) -> None:
        if connection is not None and not connection.may_be_admitted and not self._closed_by_peer:
            self._reports.failed(HANDSHAKE_FAILED)
        self._closed_by_peer = False
        self._reports.ended(connection.address if connection else None)

    def _check_later(self) -> None:
        if self._check_timer is None and self._connections.has_pending:
            self._check_timer = self._loop.call_later(CHECK_S, self._check)

    def _check(self) -> None:
        self._check_timer = None
        if not self._is_closed:
            self._shut_down(self._connections.check_handshakes())
            self._check_later()

    def _shut_down(self, rejections: list[RejectedConnection]) -> None:
        if any(each.problem == TOO_MANY_HANDSHAKES for each in rejections):
            self._on_flood()
        for rejection in rejections:
            if shut_down(rejection.fd, rejection.address):
                self._reports.refused(rejection.address, rejection.problem)


def handshakes_max() -> int:
    """Return how many handshakes may be under way; the other descriptors are for connections and the program."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return HANDSHAKES_MAX if soft == resource.RLIM_INFINITY else max(4, min(HANDSHAKES_MAX, soft // 8))


# --- limits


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

        accepted ──> pending ──libzmq has answered the handshake──> admitted ──> closed
                        │ too many handshakes: the oldest; too many early bytes; too many connections of its address
                        └──> rejected

    libzmq accepts every connection, and its only limit is the time of a handshake. Before its handshake ends, a
    stranger can hold a descriptor and send a long command, so both are limited here. libzmq sends the last command of a
    handshake only to peers that it admits. The number of bytes that the peer has acknowledged thus shows the
    handshake's progress. Only the Linux kernel counts them; on other systems only the connections per address are
    limited.

    Invariant: a descriptor stands for the connection that was accepted with it, by the address of the peer. Its number
    may belong to another connection by now.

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


# --- reports


class RefusalReports:
    """Reports the connections or datagrams that one socket has refused, at a limited rate.

        failed(problem), ended(address)   ──┐
        refused(address, problem)         ──┴──at most 10 in 10 s──> report(address, problem)

    libzmq reports why a handshake failed, but not of which connection: it is the one that is closed next. The address
    is for the log; if the loop is slow it may be that of another peer.

    Args:
        report: takes the address and the problem.
        clock_s: returns the current time.
    """

    def __init__(self, report: Callable[[str, str], None], clock_s: Callable[[], float]) -> None:
        self._report = report
        self._clock_s = clock_s
        self._problem: str | None = None  # the problem of the connection that is closed next
        self._window_began_s = float("-inf")
        self._reports_count = 0
        self._dropped_count = 0

    def failed(self, problem: str) -> None:
        """The handshake of the connection that is closed next has failed. The first problem counts."""
        self._problem = self._problem or problem

    def ended(self, address: str | None) -> None:
        """A connection was closed, after a failed handshake or normally."""
        problem, self._problem = self._problem, None
        if problem is not None:
            self.refused(address or UNKNOWN_ADDRESS, problem)

    def refused(self, address: str, problem: str) -> None:
        """Report a refusal, or count it if there are too many."""
        if self._may_report():
            dropped, self._dropped_count = self._dropped_count, 0
            self._report(address, f"{problem} ({dropped} others were not reported)" if dropped else problem)
        else:
            self._dropped_count += 1

    def _may_report(self) -> bool:
        now_s = self._clock_s()
        if now_s - self._window_began_s >= REPORTS_WINDOW_S:
            self._window_began_s, self._reports_count = now_s, 0
        self._reports_count += 1
        return self._reports_count <= REPORTS_MAX
