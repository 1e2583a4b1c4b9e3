"""Log records of a node: fields for programs that read logs, limits for repeated lines, and the text of tracebacks.

    log_fields.zmqcluster == {"event": "node.down", "node": "a@10.0.0.1", "peer": "b@10.0.0.2", "reason": "silence"}

    node.up       node peer node_type incarnation version capabilities links
    node.down     node peer reason unacked_count     unacked_count: messages sent and not confirmed
    node.refused  node peer reason detail by_peer    reasons: those of the handshake, and "cookie"
    node.unreachable  node peer problem failing_ms   connecting has failed for this long; INFO, later WARNING
    node.unheard  node peer endpoint                 the session is up, and no heartbeats come from there
    node.alone    node reasons                       its topologies have not found a first peer
    door.refused  node address problem               a connection that failed before the peer said its name
    node.stalled  node peer lag_ms                   the peer's loop is blocked; then node.resumed: node peer
    node.suspect  node peer silent_ms helpers        the peer is silent; then node.refuted: node peer, or node.down
    loop.stalled  node lag_ms stack                  this node's loop is blocked; the stack of its callback, or ""
    threads.full  threads_max waiting_count          a function has waited a second for a thread of asyncio.to_thread

All of these events go to the logger ``zmqcluster.node``.
"""

import asyncio
import logging
import threading
import traceback
from collections.abc import Hashable
from contextlib import suppress
from types import CodeType
from typing import Any

log = logging.getLogger("zmqcluster.bus")

INTERVAL_S = 60
INTERVAL_MS = INTERVAL_S * 1000
KEYS_MAX = 200
FAILURES_LOGGED_MAX = 10  # in an interval
REPEATS_MAX = 5  # for a handler: the tracebacks of one kind and line that are logged in an interval
STACKS_MAX = 64  # whose texts are cached

Stack = tuple[tuple[CodeType, str, int, int], ...]  # equal code may be in several files

_texts: dict[Stack, str] = {}


def log_fields(event: str, **fields: Any) -> dict[str, Any]:
    """Return the ``extra=`` of a logging call."""
    return {"zmqcluster": {"event": event, **fields}}


class RateLimit:
    """Allows each key once per interval, and at most ``keys_max`` keys in that time.

    Without the second limit a peer that claims a new name each time would fill the log.
    """

    def __init__(self, interval_ms: int = INTERVAL_MS, keys_max: int = KEYS_MAX) -> None:
        self._interval_ms = interval_ms
        self._keys_max = keys_max
        self._allowed_ms: dict[Hashable, int] = {}  # the oldest first

    def allows(self, key: Hashable, now_ms: int) -> bool:
        """Return whether ``key`` is allowed now; if so, it counts."""
        allowed_ms, expired_ms = self._allowed_ms, now_ms - self._interval_ms
        while allowed_ms and allowed_ms[oldest := next(iter(allowed_ms))] <= expired_ms:
            del allowed_ms[oldest]
        if key in allowed_ms or len(allowed_ms) >= self._keys_max:
            return False
        allowed_ms[key] = now_ms
        return True


class FailureLimit:
    """Bounds the log of failures that any publisher or caller of a Bus can cause.

    A failure is logged with its traceback, unless too many of its kind and line, or of all kinds, were logged in the
    last minute. The failures that are left out are counted in one further line.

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
        self._limit = RateLimit(INTERVAL_MS, FAILURES_LOGGED_MAX)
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


def trace_of(error: BaseException) -> str:
    """Return the text of ``traceback.format_exception``, quickly if bad messages cause the same error again and again.

    Python parses the source of each frame to underline the failing expression, which takes longer than the restart of a
    server. So the text of the frames is cached.
    """
    is_chained = error.__cause__ is not None or error.__context__ is not None or isinstance(error, BaseExceptionGroup)
    has_hint = isinstance(error, NameError | AttributeError | ImportError)  # which Python finds in the last frame
    if is_chained or has_hint or error.__traceback__ is None:
        return "".join(traceback.format_exception(error))
    places = []
    entry = error.__traceback__
    while True:
        code = entry.tb_frame.f_code
        places.append((code, code.co_filename, entry.tb_lasti, entry.tb_lineno))
        if entry.tb_next is None:
            break
        entry = entry.tb_next
    stack = tuple(places)
    text = _texts.get(stack)
    if text is None:
        if len(_texts) >= STACKS_MAX:
            _texts.clear()
        text = _texts[stack] = "".join(traceback.format_tb(error.__traceback__))
    return f"Traceback (most recent call last):\n{text}{''.join(traceback.format_exception_only(error))}"
