"""``FailureLimit``: bounds the log of failures that any publisher or caller of a Bus can cause.

A failure is logged with its traceback, unless too many of its kind and line, or of all kinds, were logged in the last
minute. Those that are left out are counted in one further line.
"""

import asyncio
import logging
import threading
from collections.abc import Hashable
from contextlib import suppress

from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.bus")

INTERVAL_S = 60
FAILURES_LOGGED_MAX = 10  # in an interval
REPEATS_MAX = 5  # for a handler: the tracebacks of one kind and line that are logged in an interval


class FailureLimit:
    """Chooses the failures to log, and logs how many it has left out.

    Args:
        subject: whose failures these are, as in "service 'price'".
        repeats_max: so many of one kind and line are logged in an interval.
        loop: that of the node.
        noun: what the line with their count calls them.
    """

    def __init__(self, subject: str, repeats_max: int, loop: asyncio.AbstractEventLoop, noun: str = "failures") -> None:
        self._noun = noun
        self._subject = subject
        self._repeats_max = repeats_max
        self._loop = loop
        self._lock = threading.RLock()
        self._limit = RateLimit(INTERVAL_S * 1000, FAILURES_LOGGED_MAX)
        self._left_out_count = 0
        self._timer: asyncio.TimerHandle | None = None

    def allows(self, kind_and_line: Hashable, count: int = 1) -> bool:
        """In any thread: return whether to log a failure. If not, it is counted ``count`` times."""
        now_ms = int(self._loop.time() * 1000)
        with self._lock:
            if any(self._limit.allows((kind_and_line, repeat), now_ms) for repeat in range(self._repeats_max)):
                return True
            is_first = self._left_out_count == 0
            self._left_out_count += count
        if is_first:
            with suppress(RuntimeError):  # the loop is closed, and the node gone
                self._loop.call_soon_threadsafe(self._start_timer)
        return False

    def _start_timer(self) -> None:
        if self._left_out_count and self._timer is None:
            self._timer = self._loop.call_later(INTERVAL_S, self.report_left_out)

    def report_left_out(self) -> None:
        """On the loop."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        with self._lock:
            count = self._left_out_count
            self._left_out_count = 0
        if count:
            log.warning("%s: %d more %s were not logged", self._subject, count, self._noun)
