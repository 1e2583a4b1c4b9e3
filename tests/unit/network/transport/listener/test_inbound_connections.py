"""Inbound connections: limits on handshakes, on early bytes, and on connections per address."""

from zmqcluster.network.transport.connection_guard import (
    CONNECTIONS_PER_ADDRESS_MAX,
    EARLY_BYTES_MAX,
    InboundConnections,
)
from zmqcluster.network.transport.zeromq.connection_fds import ConnectionInfo

ANSWERED_BYTES = 234
PENDING_MAX = 8


class FakeKernel:
    """The kernel's information on each descriptor."""

    def __init__(self) -> None:
        self.infos: dict[int, ConnectionInfo] = {}

    def connect(
        self, fd: int, host: str = "10.0.0.7", received_bytes: int = 0, acknowledged_bytes: int | None = 64
    ) -> int:
        self.infos[fd] = ConnectionInfo(host, 40_000 + fd, received_bytes, acknowledged_bytes)
        return fd

    def connection_info(self, fd: int) -> ConnectionInfo | None:
        return self.infos.get(fd)


def new_connections(answered_bytes: int | None = ANSWERED_BYTES) -> tuple[FakeKernel, InboundConnections]:
    kernel = FakeKernel()
    return kernel, InboundConnections(PENDING_MAX, answered_bytes, kernel.connection_info)


def test_handshake_is_pending_until_libzmq_has_answered_it() -> None:
    kernel, connections = new_connections()
    assert connections.on_accepted(kernel.connect(5)) == []
    assert connections.check_handshakes() == []
    assert connections.has_pending
    kernel.connect(5, received_bytes=600, acknowledged_bytes=ANSWERED_BYTES + 60)
    assert connections.check_handshakes() == []
    assert not connections.has_pending
    closed = connections.on_closed(5)
    assert closed is not None
    assert (closed.address, closed.may_be_admitted) == ("10.0.0.7:40005", True)
    assert len(connections) == 0


def test_reported_handshake_may_be_that_of_any_open_connection() -> None:
    kernel, connections = new_connections()
    for fd in (5, 6):
        connections.on_accepted(kernel.connect(fd, "this host", 0, None))
    connections.on_handshake_succeeded()
    connections.on_accepted(kernel.connect(7, "this host", 0, None))
    closed = [connections.on_closed(fd) for fd in (5, 6, 7)]
    assert [each and each.may_be_admitted for each in closed] == [True, True, False]
    connections.on_handshake_succeeded()  # there is no connection left


def test_reported_handshake_does_not_end_the_check_of_early_bytes() -> None:
    kernel, connections = new_connections()
    connections.on_accepted(kernel.connect(5))
    connections.on_handshake_succeeded()
    kernel.connect(5, received_bytes=EARLY_BYTES_MAX + 1)
    assert [rejection.fd for rejection in connections.check_handshakes()] == [5]


def test_admitted_connection_has_no_limit_on_bytes() -> None:
    kernel, connections = new_connections()
    connections.on_accepted(kernel.connect(5, acknowledged_bytes=ANSWERED_BYTES + 60))
    connections.check_handshakes()
    kernel.connect(5, received_bytes=10**9, acknowledged_bytes=10**6)
    assert connections.check_handshakes() == []


def test_connection_with_too_many_early_bytes_is_rejected() -> None:
    kernel, connections = new_connections()
    connections.on_accepted(kernel.connect(5, received_bytes=EARLY_BYTES_MAX))
    assert connections.check_handshakes() == []
    kernel.connect(5, received_bytes=EARLY_BYTES_MAX + 1)
    (rejection,) = connections.check_handshakes()
    assert (rejection.fd, rejection.address) == (5, "10.0.0.7:40005")
    assert "before its handshake was over" in rejection.problem
    assert connections.check_handshakes() == []


def test_oldest_of_too_many_handshakes_are_rejected() -> None:
    kernel, connections = new_connections()
    rejections = [each for fd in range(PENDING_MAX + 1) for each in connections.on_accepted(kernel.connect(fd))]
    assert [rejection.fd for rejection in rejections] == [0, 1, 2]
    assert {rejection.problem for rejection in rejections} == {"too many handshakes at once"}


def test_finished_handshakes_are_removed_before_any_is_rejected() -> None:
    kernel, connections = new_connections()
    for fd in range(PENDING_MAX):
        connections.on_accepted(kernel.connect(fd))
        kernel.connect(fd, acknowledged_bytes=ANSWERED_BYTES + 60)
    assert connections.on_accepted(kernel.connect(PENDING_MAX)) == []


def test_connections_are_limited_for_each_host() -> None:
    kernel, connections = new_connections(answered_bytes=None)
    for fd in range(CONNECTIONS_PER_ADDRESS_MAX):
        assert connections.on_accepted(kernel.connect(fd)) == []
    (rejection,) = connections.on_accepted(kernel.connect(1000))
    assert (rejection.fd, "more than" in rejection.problem) == (1000, True)
    assert connections.on_accepted(kernel.connect(1001, host="10.0.0.8")) == []
    connections.on_closed(1000)
    connections.on_closed(0)
    assert connections.on_accepted(kernel.connect(1002)) == []


def test_ipc_connections_are_not_limited() -> None:
    kernel, connections = new_connections()
    count = CONNECTIONS_PER_ADDRESS_MAX + PENDING_MAX + 10
    assert [connections.on_accepted(kernel.connect(fd, "this host", 0, None)) for fd in range(count)] == [[]] * count


def test_descriptor_that_belongs_to_another_connection_now_is_not_rejected() -> None:
    kernel, connections = new_connections()
    connections.on_accepted(kernel.connect(5))
    kernel.infos[5] = ConnectionInfo("10.0.0.9", 1, EARLY_BYTES_MAX * 2, 64)
    assert connections.check_handshakes() == []
    assert not connections.has_pending


def test_descriptor_that_is_accepted_again_counts_once() -> None:
    kernel, connections = new_connections()
    for _ in range(3):
        connections.on_accepted(kernel.connect(5))
    assert len(connections) == 1
    assert connections.on_closed(5) is not None
    assert connections.on_closed(5) is None


def test_connection_that_is_closed_before_it_is_reported_has_an_unknown_address() -> None:
    _, connections = new_connections()
    assert connections.on_accepted(5) == []
    assert not connections.has_pending
    closed = connections.on_closed(5)
    assert closed is not None
    assert (closed.address, closed.may_be_admitted) == ("an unknown address", False)
    assert len(connections) == 0
