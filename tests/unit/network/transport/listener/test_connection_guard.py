"""Connection guard: the refusals it reports, the connections it shuts down, and its pause without descriptors."""

import asyncio
import errno
import functools
from collections import deque
from collections.abc import Awaitable, Callable

import pytest

from tests.support.transport.fake_sockets import FakeMonitor
from zmqcluster.network.transport import connection_guard
from zmqcluster.network.transport.connection_guard import (
    HANDSHAKE_FAILED,
    NOT_ALLOWED,
    ConnectionGuard,
    handshakes_max,
)
from zmqcluster.network.transport.security.auth_mechanisms import Mechanism
from zmqcluster.network.transport.zeromq.connection_fds import ConnectionInfo
from zmqcluster.network.transport.zeromq.socket_protocols import MonitorEvent

ACCEPTED, DISCONNECTED = MonitorEvent.ACCEPTED, MonitorEvent.DISCONNECTED
SUCCEEDED, CLOSED_BY_PEER = MonitorEvent.HANDSHAKE_SUCCEEDED, MonitorEvent.HANDSHAKE_FAILED_NO_DETAIL
FAILED_AUTH, ACCEPT_FAILED = MonitorEvent.HANDSHAKE_FAILED_AUTH, MonitorEvent.ACCEPT_FAILED
PEER = "10.0.0.7:40005"


class Bench:
    """A guard on fakes; descriptor 5 is a connection of ``PEER``."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.events: deque[tuple[MonitorEvent, int]] = deque()
        self.reports: list[tuple[str, str]] = []
        self.shut_down: list[tuple[int, str]] = []
        self.received_bytes = 0
        self.monitored: list[int] = []  # the events of each monitor that was opened
        self.problem: OSError | None = None
        patch.setattr(connection_guard, "connection_info", self._connection_info)
        patch.setattr(connection_guard, "shut_down", lambda *rejected: self.shut_down.append(rejected) or True)
        patch.setattr(connection_guard, "PAUSE_S", 0.01)
        self.guard: ConnectionGuard | None = None

    def start(self, networks: str = "", token_problem: Callable[[], str] | None = None) -> None:
        self.guard = ConnectionGuard(
            asyncio.get_running_loop(),
            self._open_monitor,
            lambda *report: self.reports.append(report),
            mechanism=Mechanism.CURVE,
            networks=networks,
            token_problem=token_problem,
        )

    def _open_monitor(self, events: int) -> FakeMonitor:
        self.monitored.append(events)
        if self.problem:
            raise self.problem
        return FakeMonitor(self.events)

    def _connection_info(self, fd: int) -> ConnectionInfo | None:
        return ConnectionInfo("10.0.0.7", 40_000 + fd, self.received_bytes, 64) if fd < 1_000 else None

    async def send(self, *events: tuple[MonitorEvent, int]) -> None:
        self.events.extend(events)
        await self.until(lambda: not self.events)

    async def until(self, predicate: Callable[[], object]) -> None:
        async with asyncio.timeout(5):
            while not predicate():
                await asyncio.sleep(0.001)


def on_loop(test: Callable[[Bench], Awaitable[None]]) -> Callable[[pytest.MonkeyPatch], None]:
    @functools.wraps(test)
    def run(monkeypatch: pytest.MonkeyPatch) -> None:
        async def with_bench() -> None:
            bench = Bench(monkeypatch)
            try:
                await test(bench)
            finally:
                if bench.guard:
                    bench.guard.close()

        asyncio.run(with_bench())

    del run.__wrapped__  # type: ignore[attr-defined]  # pytest would look for a fixture "bench"
    return run


@on_loop
async def test_connection_that_ends_before_it_is_admitted_is_reported(bench: Bench) -> None:
    bench.start()
    await bench.send((ACCEPTED, 5), (DISCONNECTED, 5))
    assert bench.reports == [(PEER, HANDSHAKE_FAILED)]


@on_loop
async def test_connection_that_the_peer_closes_during_its_handshake_is_not_reported(bench: Bench) -> None:
    bench.start()
    await bench.send((ACCEPTED, 5), (CLOSED_BY_PEER, 0), (DISCONNECTED, 5))
    await bench.send((ACCEPTED, 5), (SUCCEEDED, 0), (DISCONNECTED, 5))
    assert bench.reports == []
    await bench.send((ACCEPTED, 5), (DISCONNECTED, 5))
    assert len(bench.reports) == 1


@on_loop
async def test_peer_that_overtakes_a_dialler_that_gives_up_is_not_reported(bench: Bench) -> None:
    """libzmq does not say whose handshake has succeeded, so it may have been that of either connection."""
    bench.start()
    await bench.send((ACCEPTED, 5), (ACCEPTED, 6), (SUCCEEDED, 0))
    await bench.send((CLOSED_BY_PEER, 0), (DISCONNECTED, 5), (DISCONNECTED, 6))
    assert bench.reports == []


@on_loop
async def test_short_connection_that_overtakes_an_older_handshake_is_not_reported(bench: Bench) -> None:
    """After a network outage, handshakes overlap, and a peer closes some connections as soon as they are admitted."""
    bench.start()
    await bench.send((ACCEPTED, 5), (ACCEPTED, 6), (SUCCEEDED, 0), (DISCONNECTED, 6), (SUCCEEDED, 0))
    assert bench.reports == []
    await bench.send((DISCONNECTED, 5), (ACCEPTED, 5), (DISCONNECTED, 5))
    assert bench.reports == [(PEER, HANDSHAKE_FAILED)]


@on_loop
async def test_problem_of_the_auth_token_is_reported(bench: Bench) -> None:
    bench.start(token_problem=lambda: "a replay")
    await bench.send((ACCEPTED, 5), (FAILED_AUTH, 400), (DISCONNECTED, 5))
    assert bench.reports == [(PEER, "a replay")]


@on_loop
async def test_refused_key_is_reported_as_a_failed_handshake(bench: Bench) -> None:
    bench.start()
    await bench.send((ACCEPTED, 5), (FAILED_AUTH, 400), (DISCONNECTED, 5))
    assert bench.reports == [(PEER, HANDSHAKE_FAILED)]


@on_loop
async def test_connection_with_too_many_early_bytes_is_shut_down(bench: Bench) -> None:
    bench.start()
    await bench.send((ACCEPTED, 5))
    bench.received_bytes = 1_000_000
    await bench.until(lambda: bench.shut_down)
    assert bench.shut_down == [(5, PEER)]
    assert "before its handshake was over" in bench.reports[0][1]


@on_loop
async def test_oldest_of_too_many_handshakes_are_shut_down(bench: Bench) -> None:
    bench.start()
    await bench.send(*((ACCEPTED, fd) for fd in range(handshakes_max() + 1)))
    assert (0, "10.0.0.7:40000") in bench.shut_down
    assert len(bench.shut_down) < handshakes_max()


@on_loop
async def test_connection_from_another_network_is_reported_with_the_allowed_ones(bench: Bench) -> None:
    bench.start(networks="10.0.0.0/8")
    assert bench.monitored[0] & ACCEPT_FAILED
    await bench.send((ACCEPT_FAILED, errno.EAGAIN))
    assert bench.reports == [(NOT_ALLOWED, "only 10.0.0.0/8 may connect")]


@on_loop
async def test_without_allowed_networks_accept_failed_is_not_monitored(bench: Bench) -> None:
    bench.start()
    assert not bench.monitored[0] & ACCEPT_FAILED


@on_loop
async def test_without_descriptors_the_monitor_is_closed_for_a_while(bench: Bench) -> None:
    bench.start(networks="10.0.0.0/8")
    bench.problem = OSError(errno.EMFILE, "Too many open files")
    await bench.send((ACCEPT_FAILED, errno.EMFILE))
    await bench.until(lambda: len(bench.monitored) > 2)
    assert bench.reports == [("everybody", "there are no file descriptors left")]
    bench.problem = None
    before = len(bench.monitored)
    await bench.until(lambda: len(bench.monitored) > before)
    await bench.send((ACCEPTED, 5), (DISCONNECTED, 5))
    assert len(bench.reports) == 2


@on_loop
async def test_closed_guard_reports_nothing(bench: Bench) -> None:
    bench.start()
    await bench.send((ACCEPTED, 5))
    assert bench.guard
    check_timer = bench.guard._check_timer
    bench.guard.close()
    assert check_timer and check_timer.cancelled()
    bench.events.append((DISCONNECTED, 5))
    await asyncio.sleep(0)
    assert bench.reports == []


@on_loop
async def test_other_callbacks_run_while_the_monitor_stays_filled(bench: Bench) -> None:
    """Strangers that reconnect at once would otherwise block the loop for as long as they like."""
    bench.events.extend([(ACCEPTED, 5), (DISCONNECTED, 5)] * 5 * connection_guard.EVENTS_MAX)
    bench.start()
    await asyncio.sleep(0)
    assert len(bench.events) == 9 * connection_guard.EVENTS_MAX
    await bench.until(lambda: not bench.events)
