"""Agenda: all that one durable server does later. It has one timer, for the feature whose work is due first.

    an attempt returns ─────────────────> the commit of its change removes the work
    it raises ──────────────────────────> the last settled state is committed with a retry, and the server restarts
    it is lost with its node ───────────> the next instance finds its mark, and commits a retry
    its instance is stale ──────────────> it does not begin; if it has begun, it does not count
    this release lacks what it needs ───> it is held, and retried; a new instance tries it at once

Work may be what kills its node, so an attempt that may not be the first commits a *mark* before it begins. The pauses
are in retry_rules.py. A server that does not run is started for its work by cluster/workers/waker.py.

In a partition a mark may be that of a live *rival*, and each instance would interrupt the other's attempt. A node
learns this when the store refuses its instance. Its next instances then leave marked work alone for a growing time.

Rules for the retries of alarms, timeouts, letters and jobs: the backoff, and whether a release fits the work.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Awaitable, Callable
from functools import lru_cache
from types import CoroutineType, SimpleNamespace
from typing import Any

from zmqcluster.core import (
    CommitTracker,
    UndroppableMessage,
    current_scheduler,
    hash64,
    hide_from_collector,
    is_exiting,
    put_first,
)
from zmqcluster.errors import find_process_exit
from zmqcluster.exits import Crashed, Killed, Superseded, is_expected
from zmqcluster.ids import Ref
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.feature import Feature, Work
from zmqcluster.runtime.process import cancel_timer, send_after
from zmqcluster.stores.store import Key

__all__ = [
    "BACKOFF_MS_MAX",
    "SKEW_MS",
    "Agenda",
    "AgendaDue",
    "Feature",
    "Work",
    "backoff_ms",
    "is_failure",
    "is_misfit_error",
    "misfit",
    "spread_backoff_ms",
]

BACKOFF_MS_MAX = 300_000
SKEW_MS = 1_000  # tolerated clock skew: between two hosts, or between the wall clock and the timers' clock
YIELD_S_MIN, YIELD_S_MAX = 60.0, BACKOFF_MS_MAX / 1000
YIELD_CHECK_MS = 2_000  # how soon an instance that yields notices the end of the partition
RIVALS_MAX = 100_000
# Until when this node yields, by the clock of its loop, and for how long. The oldest entry is the first.
RIVALS: NodeKey[dict[Key, tuple[float, float]]] = NodeKey("durable.rivals")


class AgendaDue(UndroppableMessage):
    """Message of the timer. It may be early or repeated."""


DUE = AgendaDue()


class Agenda:
    """``attempting`` is the feature that has last run a handler; ``has_attempted`` is also true after a job's start."""

    __slots__ = (
        *("_due_ms", "_message", "_round", "_state", "_timer", "_writer"),
        *("attempting", "features", "has_attempted", "yields_until_ms"),
    )

    def __init__(self, state: CommitTracker, writer: Committer) -> None:
        self._state = state
        self._writer = writer
        self._timer: Ref | None = None
        self._due_ms: int | None = None  # of the timer
        self._message = DUE  # a new one with each round, which outdates those in the mailbox
        self._round: list[Work] | None = None  # the next is the last
        self.features: dict[object, Feature] = {}  # by class
        self.attempting: Feature | None = None
        self.has_attempted = False
        self.yields_until_ms = 0

    def hide(self) -> None:
        """Hide it from the garbage collector. Only the state may refer to it, which lets go of it at its exit."""
        for each in (self, self.features, DUE):
            hide_from_collector(each)

    # --- the timer

    def plan(self, due_ms: int | None = None) -> None:
        """Set the timer for the first work. With ``due_ms``, only make sure that it is no later than that."""
        if due_ms is None:
            times = [time_ms for each in self.features.values() if (time_ms := each.next_due_ms()) is not None]
            self._set_timer(max(min(times), self.yields_until_ms) if times else None)
        elif self._due_ms is None or due_ms < self._due_ms:
            self._set_timer(due_ms)

    def run_first(self) -> None:
        """Run what is due before the messages in the mailbox."""
        put_first([self._message])

    def on_due(self, server: Any, message: AgendaDue) -> Any:
        """Handle ``AgendaDue``. All that is due makes one round, each piece a handler, ahead of other messages."""
        if message is not self._message:
            return None
        if not self._round:
            self._message = AgendaDue()
            hide_from_collector(self._message)
            now_ms, timer_ms = self._writer.clock.unix_ms(), self._due_ms or 0
            if self._timer is not None and cancel_timer(self._timer) is None and timer_ms - now_ms <= SKEW_MS:
                now_ms = max(now_ms, timer_ms)  # else the clock was set back, or the time is too far for one timer
            self._timer = self._due_ms = None
            if now_ms >= self.yields_until_ms:
                self.yields_until_ms = 0
                self._round = [work for each in self.features.values() for work in each.due_work(now_ms)][::-1]
        if self._round and len(self._round) > 1:
            self.run_first()  # before the handler, so that an exit that is put first meanwhile stays ahead
        result = self._round.pop()(server) if self._round else None
        if not isinstance(result, CoroutineType):
            self.proceed()
        return result

    def proceed(self) -> None:
        if self._state.is_refused or self.yields_until_ms or not self._round:
            self._round = None
            self._set_timer(None)  # it may have fired during the round
            self.plan()

    def on_clock_jump(self) -> None:
        self.yields_until_ms = 0
        self._set_timer(None)
        self.plan()
        for feature in self.features.values():
            feature.on_clock_jump()

    def _set_timer(self, due_ms: int | None) -> None:
        if due_ms == self._due_ms:
            return
        if self._timer is not None:
            cancel_timer(self._timer)
        self._timer, self._due_ms = None, due_ms
        if due_ms is not None:
            delay_s = max(0, due_ms - self._writer.clock.unix_ms()) / 1000
            self._timer = send_after(delay_s, self._state.pid, self._message)

    # --- a handler that fails

    async def watch(self, server: Any, handler: Awaitable[Any]) -> Any:
        """Await the handler of an attempt. An exit signal fails it too, such as the crash of a linked task."""
        try:
            return await handler
        except BaseException as error:
            if (end := find_process_exit(error)) is not None and is_exiting() and is_failure(end.reason):
                self.on_end(server, end.reason)
            raise

    def on_end(self, server: Any, reason: Any) -> Any:
        """The server ends. If an attempt is the cause, commit its retry. Return the exit reason."""
        if self.attempting is None or self._state.has_crashed or isinstance(reason, Superseded):
            return reason
        return self.attempting.on_failure(server, reason)

    def roll_back(self, server: Any) -> object:
        """Drop the failed handler's writes. Return the last settled attributes; its own are left to ``terminate``."""
        state, settled = self._state, SimpleNamespace()
        entries = server._durable.load(settled, state.encoded)
        state.extra_fields.clear()
        state.extra_fields.update(entries)
        if state.rows is not None:
            state.rows.discard()
        return settled

    def commit_failure(self, settled: object, reason: Any) -> Any:
        """Commit what was written since ``roll_back``, and no more. Return a reason that no supervisor counts."""
        self._state.take_state(settled)
        self._state.has_crashed = True
        if type(reason) is Crashed:
            return TimerFailed(reason.kind, reason.text, reason.trace, reason.exception)
        return reason

    # --- the mark of another instance

    @property
    def has_rival(self) -> bool:
        """Whether the store has lately refused this node's instance. A lost attempt then does not count."""
        return self._yield_left_s() > -YIELD_S_MAX

    def yields(self) -> bool:
        """Return whether to leave marked work to a rival. If so, the agenda rests until ``yields_until_ms``."""
        is_yielding = self._yield_left_s() > 0
        self.yields_until_ms = self._writer.clock.unix_ms() + YIELD_CHECK_MS if is_yielding else 0
        return is_yielding

    def _yield_left_s(self) -> float:
        entry = current_scheduler().node_local.get(RIVALS, {}).get(self._state.store_key)
        if entry is None:
            return -YIELD_S_MAX
        left_s = entry[0] - self._writer.now_s()
        return left_s if self._writer.is_cut_off_since(entry[0] - entry[1]) else min(left_s, 0.0)

    def on_superseded(self) -> None:
        """The store has refused this instance."""
        if not self.has_attempted or self._yield_left_s() > 0:
            return
        rivals = current_scheduler().node_local.setdefault(RIVALS, {})
        key, now_s = self._state.store_key, self._writer.now_s()
        yield_s = min(2 * rivals[key][1], YIELD_S_MAX) if self.has_rival and rivals[key][0] <= now_s else YIELD_S_MIN
        rivals.pop(key, None)
        rivals[key] = now_s + yield_s, yield_s
        while rivals[oldest := next(iter(rivals))][0] < now_s - YIELD_S_MAX or len(rivals) > RIVALS_MAX:
            del rivals[oldest]

    def on_exit(self) -> None:
        self._set_timer(None)
        for feature in self.features.values():
            feature.on_exit()


def is_failure(reason: Any) -> bool:
    """Whether the running handler may be the cause of this exit reason."""
    return not (is_expected(reason) or isinstance(reason, Superseded | Killed))


def backoff_ms(count: int) -> int:
    """Return the pause after ``count`` failures: none after the first, which a restart may fix; then 2 s, 4 s, ..."""
    return 0 if count <= 1 else min(1_000 << min(count - 1, 20), BACKOFF_MS_MAX)


def spread_backoff_ms(count: int, work: object) -> int:
    """Return half to all of the backoff, so that work which kills its node does not take the same others along."""
    delay_ms = backoff_ms(count)
    return delay_ms and delay_ms - hash64(f"{work!a} {count}".encode()) % (delay_ms // 2)


@lru_cache(maxsize=1024)
def misfit(method: Callable[..., object], count: int, /, *keywords: str) -> str:
    """Return why a method does not take ``count`` arguments after its first, and these keywords; "" if it does."""
    try:
        inspect.signature(method).bind(*range(1 + count), **dict.fromkeys(keywords))
    except TypeError as error:
        return str(error)
    return ""


def is_misfit_error(error: Exception, method: Callable[..., object]) -> bool:
    """Whether Python has raised ``error`` for the arguments of a method. On another node only its text tells."""
    name = re.escape(getattr(method, "__qualname__", "?").rpartition("<locals>.")[2])
    return isinstance(error, TypeError) and bool(re.search(rf"\b{name}\(\) (got|takes|missing) ", str(error)))
