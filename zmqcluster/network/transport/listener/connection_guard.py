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
from collections.abc import Callable

from zmqcluster.network.transport.listener.inbound_connections import (
    TOO_MANY_HANDSHAKES,
    InboundConnection,
    InboundConnections,
    RejectedConnection,
)
from zmqcluster.network.transport.listener.refusal_reports import RefusalReports
from zmqcluster.network.transport.security.auth_mechanisms import Mechanism
from zmqcluster.network.transport.zeromq.connection_fds import connection_info, set_linear_timeouts, shut_down
from zmqcluster.network.transport.zeromq.socket_protocols import MonitorEvent, SocketMonitor

HANDSHAKES_MAX = 128  # concurrent handshakes; at most an eighth of the descriptors, because there are two sockets
CHECK_S = 0.01  # interval between checks of the pending handshakes; a handshake takes a few milliseconds
PAUSE_S = 1.0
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
