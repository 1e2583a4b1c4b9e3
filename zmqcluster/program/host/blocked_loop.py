"""The wait of another thread for a node's stop. A loop that responds keeps its own deadline; a blocked one cannot."""

import asyncio
import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress

from zmqcluster.runtime.introspection import calls_of
from zmqcluster.runtime.lifecycle.shutdown import REPORT_S
from zmqcluster.runtime.node_loop import thread_of

log = logging.getLogger("zmqcluster.node")

TURN_S = 0.5  # at the deadline, a loop that does not respond within this time counts as blocked


def waits_for_stop(find_loop: Callable[[], asyncio.AbstractEventLoop | None], limit_s: float) -> Iterator[float]:
    """Yield the seconds for which to wait next. The iteration ends if the loop is still blocked after ``limit_s``.

    ``find_loop`` returns None while the thread has yet to make its loop.
    """
    left_s = limit_s  # counted down, because a test may have frozen the clock
    while True:
        loop = find_loop()
        has_turned = threading.Event()
        if loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(has_turned.set)
        is_last_wait = left_s <= 0
        wait_s = min(REPORT_S, max(TURN_S, left_s))
        left_s = max(0.0, left_s - wait_s)
        yield wait_s
        if loop is None or has_turned.is_set():
            continue
        if is_last_wait:
            log.error("stopping: the node is abandoned, its loop is blocked at %s", _place_of(loop))
            return
        log.warning("stopping: the loop is blocked at %s, waiting at most %.0f s more", _place_of(loop), left_s)


def _place_of(loop: asyncio.AbstractEventLoop) -> str:
    calls = calls_of(thread_of(loop) or 0)
    if not calls:
        return "its end"
    frame, line = calls[0]
    return f"{frame.f_code.co_filename}:{line}"
