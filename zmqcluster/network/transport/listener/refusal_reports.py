"""Reports of refused connections and datagrams, at a limited rate.

    failed(problem), ended(address)   ──┐
    refused(address, problem)         ──┴──at most 10 in 10 s──> report(address, problem)

libzmq reports why a handshake failed, but not of which connection: it is the one that is closed next. The address is
for the log; if the loop is slow it may be that of another peer.
"""

from collections.abc import Callable

REPORTS_MAX = 10
WINDOW_S = 10.0
UNKNOWN_ADDRESS = "an unknown address"


class RefusalReports:
    """The reports of one socket.

    Args:
        report: takes the address and the problem.
        clock_s: returns the current time.
    """

    def __init__(self, report: Callable[[str, str], None], clock_s: Callable[[], float]) -> None:
        self._report = report
        self._clock_s = clock_s
        self._problem: str | None = None  # of the connection that is closed next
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
        if now_s - self._window_began_s >= WINDOW_S:
            self._window_began_s, self._reports_count = now_s, 0
        self._reports_count += 1
        return self._reports_count <= REPORTS_MAX
