"""The log of a server's failed requests. Its rate is bounded, because any caller can make requests fail.

A failure is logged with its traceback, unless one of the same kind and line was logged in the last minute. Those that
are left out are counted in one further line.
"""

from __future__ import annotations

import asyncio
import logging

from zmqcluster.errors import RemoteError
from zmqcluster.node_log import RateLimit

__all__ = ["FailureLog"]

log = logging.getLogger("zmqcluster.bus")

INTERVAL_S = 60
FAILURES_LOGGED_MAX = 10  # in an interval
FRAME_START = '  File "'
FAILED = "service %r: a request failed with %s: %.200r"
FAILED_WITH_TRACE = f"{FAILED}\n%s"


class FailureLog:
    """That of one member of the service ``name``. It is used only on the node's loop."""

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        self._name = name
        self._loop = loop
        self._limit = RateLimit(INTERVAL_S * 1000, FAILURES_LOGGED_MAX)
        self._left_out_count = 0
        self._timer: asyncio.TimerHandle | None = None

    def add(self, failure: RemoteError) -> None:
        _, has_frames, last_frame = failure.trace.rpartition(FRAME_START)
        line = last_frame.partition("\n")[0] if has_frames else ""
        if not self._limit.allows((failure.kind, line), int(self._loop.time() * 1000)):
            self._left_out_count += 1
            self._timer = self._timer or self._loop.call_later(INTERVAL_S, self.report_left_out)
            return
        from zmqcluster.secret_text import masked_text  # slow to import

        summary = (self._name, failure.kind, masked_text(failure.text))
        if has_frames:
            log.warning(FAILED_WITH_TRACE, *summary, masked_text(failure.trace.rstrip()))
        else:
            log.warning(FAILED, *summary)

    def report_left_out(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            log.warning("service %r: %d more failed requests were not logged", self._name, self._left_out_count)
            self._left_out_count = 0
