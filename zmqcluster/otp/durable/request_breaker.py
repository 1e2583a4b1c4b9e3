"""Circuit breaker for the servers whose requests keep timing out, in a store that works.

All servers of a node wait while such a request is tried. When it happens to a server twice in a row, its requests of
that sort fail at once for PAUSE_FACTOR times as long as the node has waited for it. Callers that retry in a loop
therefore take about a fifth of the node's time with the store.
"""

from __future__ import annotations

from collections.abc import Hashable

__all__ = ["RequestBreaker"]

PAUSE_FACTOR = 4
MEMORY_S = 600.0  # a timeout that is older counts no more
SUBJECTS_MAX = 1_000


class RequestBreaker:
    """A subject is a sort of request, with the key of a server. It is false while it knows of no timeout."""

    def __init__(self) -> None:
        self._timeouts: dict[Hashable, tuple[float, str]] = {}  # the end of its pause, and the cause; the oldest first

    def __bool__(self) -> bool:
        return bool(self._timeouts)

    def refusal(self, subject: Hashable, now_s: float) -> str | None:
        """Return why a request is not to be sent now; None if it is."""
        until_s, cause = self._timeouts.get(subject, (now_s, ""))
        if now_s < until_s:
            return f"the last ones of its server failed ({cause}), so none is sent for another {until_s - now_s:.1f} s"
        if now_s > until_s + MEMORY_S:
            del self._timeouts[subject]
        return None

    def on_timeout(self, subject: Hashable, cause: str, took_s: float, now_s: float) -> None:
        is_repeated = self._timeouts.pop(subject, None) is not None
        self._timeouts[subject] = (now_s + PAUSE_FACTOR * took_s if is_repeated else now_s, cause)
        if len(self._timeouts) > SUBJECTS_MAX:
            del self._timeouts[next(iter(self._timeouts))]

    def on_answer(self, subject: Hashable) -> None:
        self._timeouts.pop(subject, None)

    def expire(self, now_s: float) -> None:
        """Forget the oldest timeout if it is old enough, so that the requests of a healthy node skip the breaker."""
        self.refusal(next(iter(self._timeouts), None), now_s)
