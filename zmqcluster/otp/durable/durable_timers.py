"""DurableTimers: the attempts of alarms and of the timeouts of a state machine, by the rules of agenda.py.

A timer stays saved until its handler has returned. One that comes due while its server runs has had no attempt yet, so
it needs no mark, and costs one commit. Those that were overdue at the server's start are marked together, and after
a loss one by one.
"""

from __future__ import annotations

import logging
from itertools import islice
from typing import Any, ClassVar

from zmqcluster.exits import Crashed
from zmqcluster.otp.durable.agenda import Feature, is_failure
from zmqcluster.otp.durable.due_times import ALARMS, MARKS, RETRIES, attempts_of
from zmqcluster.otp.durable.retry_rules import BACKOFF_MS_MAX, backoff_ms, spread_backoff_ms
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["DurableTimers"]

log = logging.getLogger("zmqcluster.durable")

MARKED_MAX = 100  # in one commit
LOGGED_EVERY = 100  # attempts between two log lines: about eight hours
FAILED = (
    "%s %r: attempt %d of the %s %r has failed, and is retried with pauses that grow to %d s. "
    "Such errors of other servers are not logged for a minute: %r\n%s"
)
LOST = "%s %r: the %s %r was lost with its worker or node %d times, and may be the cause. It is retried in %d s"


class DurableTimers(Feature):
    """The timers in the entry ``table`` of a state; ``noun`` names one in the log."""

    __slots__ = ("_attempted", "_may_loop", "_overdue", "_state")
    table: ClassVar[str]
    noun: ClassVar[str]

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._overdue: dict[str, bool] | None = None  # at the start of the server: whether it has marked them
        self._attempted: tuple[str, int] | None = None  # the name and the time of the last one
        # Whether the restart itself may reset the failing timer. Then there is no backoff, so max_restarts must apply.
        self._may_loop = False

    @property
    def _saved(self) -> dict[str, Any]:
        saved: dict[str, Any] = self._state.extra_fields.get(self.table, {})
        return saved

    def _due_ms(self, name: str) -> int:
        due_ms: int = self._saved[name] if self.table == ALARMS else self._saved[name][0]
        return due_ms

    def begin(self) -> None:
        state, now_ms = self._state, self._state.writer.clock.unix_ms()
        for table in (RETRIES[self.table], MARKS[self.table]):  # an older release may have left them behind
            for name, (due_ms, *_) in list(state.extra_fields.get(table, {}).items()):
                if name not in self._saved or self._due_ms(name) != due_ms:
                    state.put(table, name, None)
        overdue = [name for name in self._saved if self._due_ms(name) <= now_ms]
        self._overdue = dict.fromkeys(sorted(overdue, key=self._due_ms), False) or None

    def _reset(self, name: str, entry: Any) -> None:
        self._state.put(self.table, name, entry)
        self._forget_attempts(name)

    def _forget_attempts(self, name: str) -> None:
        for table in (RETRIES[self.table], MARKS[self.table]):
            if table in self._state.extra_fields:
                self._state.put(table, name, None)
        if self._overdue:
            self._overdue.pop(name, None)

    # --- before an attempt

    def _needs_mark(self, name: str) -> bool:
        if self._overdue and name in self._overdue:
            return not self._overdue[name]
        return name in self._state.extra_fields.get(MARKS[self.table], ())

    async def _prepare(self, server: Any, name: str) -> bool:
        """Commit the mark, or else check the revision. Return whether the attempt may begin."""
        state, table = self._state, MARKS[self.table]
        if self._needs_mark(name):
            marks, overdue = state.extra_fields.get(table, {}), self._overdue or {}
            _, losses, is_running = marks.get(name, (0, 0, False))[:3]
            if is_running and state.agenda.yields():
                return False
            losses += is_running and not state.agenda.has_rival
            if is_running and (delay_ms := spread_backoff_ms(losses, (state.key, name))):
                self._on_lost(name, losses, delay_ms)
                return False
            unmarked = (each for each in overdue if not overdue[each] and each not in marks)
            for each in [name] if name in marks else [name, *islice(unmarked, MARKED_MAX)]:
                state.put(table, each, [self._due_ms(each), losses, True])
                overdue[each] = True
            state.take_state(server)
        return await state.is_current()

    def _on_attempt(self, name: str) -> None:
        agenda, self._attempted = self._state.agenda, (name, self._due_ms(name))
        agenda.attempting, agenda.has_attempted = self, True

    # --- after one that has not returned

    def _on_lost(self, name: str, losses: int, delay_ms: int) -> None:
        state = self._state
        self._retry_after(name, delay_ms, 0)
        state.put(MARKS[self.table], name, [self._due_ms(name), losses, False])
        if state.writer.may_log((state.store_key.kind, LOST)):
            log.warning(LOST, *state.store_key, self.noun, name, losses, round(delay_ms / 1000))

    def on_failure(self, server: Any, reason: Any) -> Any:
        if self._attempted is None or not is_failure(reason):
            return reason
        state, (name, due_ms) = self._state, self._attempted
        settled = state.agenda.roll_back(server)
        if name not in self._saved or self._due_ms(name) != due_ms:
            return reason  # the timer was handled; the crash has another cause
        attempt = attempts_of(state.extra_fields, self.table, name, due_ms)[1] + 1
        self._retry_after(name, backoff_ms(attempt), 1)
        uncounted = state.agenda.commit_failure(settled, reason)
        if type(reason) is not Crashed or (attempt == 1 and self._may_loop):
            return reason
        if (attempt == 1 or not attempt % LOGGED_EVERY) and state.writer.may_log((state.store_key.kind, reason.kind)):
            log.error(FAILED, *state.store_key, attempt, self.noun, name, BACKOFF_MS_MAX // 1000, reason, reason.trace)
        return uncounted

    def _retry_after(self, name: str, delay_ms: int, new_failures: int) -> None:
        state = self._state
        at_ms, failures = attempts_of(state.extra_fields, self.table, name, self._due_ms(name))
        retry_ms = state.writer.clock.unix_ms() + delay_ms
        self._saved[name] = retry_ms if self.table == ALARMS else (retry_ms, self._saved[name][1])
        self._forget_attempts(name)
        state.put(RETRIES[self.table], name, [retry_ms, at_ms, failures + new_failures])
