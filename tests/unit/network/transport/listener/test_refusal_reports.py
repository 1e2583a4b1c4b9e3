"""Refusal reports: they name the address, and their rate is limited."""

from zmqcluster.network.transport.connection_guard import REPORTS_MAX, REPORTS_WINDOW_S, RefusalReports

PEER = "10.0.0.7:40312"


class Log:
    """Reports with a clock that a test sets."""

    def __init__(self) -> None:
        self.now_s = 100.0
        self.entries: list[tuple[str, str]] = []
        self.reports = RefusalReports(self._add, lambda: self.now_s)

    def _add(self, address: str, problem: str) -> None:
        self.entries.append((address, problem))

    def fail_handshake(self, address: str | None) -> None:
        self.reports.failed("wrong cookie")
        self.reports.ended(address)


def test_failed_handshake_is_reported_with_the_address() -> None:
    log = Log()
    log.fail_handshake(PEER)
    assert log.entries == [(PEER, "wrong cookie")]


def test_orderly_end_is_not_reported() -> None:
    log = Log()
    log.reports.ended(PEER)
    assert log.entries == []


def test_failed_handshake_is_reported_once() -> None:
    log = Log()
    log.fail_handshake(PEER)
    log.reports.ended("10.0.0.8:40312")
    assert len(log.entries) == 1


def test_connection_without_an_address_is_reported_as_unknown() -> None:
    log = Log()
    log.fail_handshake(None)
    assert log.entries == [("an unknown address", "wrong cookie")]


def test_refusal_without_a_handshake_is_reported_at_once() -> None:
    log = Log()
    log.reports.refused(PEER, "too many")
    assert log.entries == [(PEER, "too many")]


def test_reports_above_the_rate_are_counted_in_the_next_one() -> None:
    log = Log()
    for _ in range(REPORTS_MAX + 25):
        log.fail_handshake("peer")
    assert len(log.entries) == REPORTS_MAX
    log.now_s += REPORTS_WINDOW_S
    log.fail_handshake("peer")
    log.fail_handshake("peer")
    assert log.entries[REPORTS_MAX:] == [
        ("peer", "wrong cookie (25 others were not reported)"),
        ("peer", "wrong cookie"),
    ]
