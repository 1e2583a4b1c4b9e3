"""Retries of alarms and timeouts whose handler has failed.

    the handler raises ──> the last settled state is saved with a later time for the timer ──> the server ends
                           ──> its supervisor starts it again ──> it serves calls until that time

The server exits as after any other crash, so no partial change of the handler survives, in memory or in the store.
"""

from __future__ import annotations

import logging
from types import SimpleNamespace
from typing import Any

from zmqcluster.core import current_scheduler
from zmqcluster.exits import Crashed, Killed, Superseded, is_expected
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.node_local import NodeKey
from zmqcluster.node_log import RateLimit
from zmqcluster.otp.durable.alarm_tables import ALARMS, RETRIES, attempts_of
from zmqcluster.otp.durable.tracked_state import TrackedState

__all__ = ["PAUSE_MS_MAX", "last_settled", "pause_ms", "retry_later", "roll_back"]

log = logging.getLogger("zmqcluster.durable")

PAUSE_MS_MAX = 300_000
LOGGED_EVERY = 100  # attempts between two log lines: about eight hours
LOGGED: NodeKey[RateLimit] = NodeKey("durable.failed_timers")
FAILED = (
    "%s %r: attempt %d of the %s %r has failed, and is retried with pauses that grow to %d s. "
    "Such errors of other servers are not logged for a minute: %r\n%s"
)


def pause_ms(failures: int) -> int:
    """Return the backoff: none after the first failure, which a restart may fix; then 2 s, 4 s, 8 s and so on."""
    return 0 if failures == 1 else min(1_000 << min(failures - 1, 20), PAUSE_MS_MAX)


def last_settled(server: Any) -> tuple[Any, dict[str, Any]]:
    """Return a stand-in for a server with its last settled attributes, and the extra fields of that state."""
    settled = SimpleNamespace(_durable=server._durable)  # leaves the server's attributes to ``terminate``
    return settled, server._durable.load(settled, server._saved.encoded)


def roll_back(state: TrackedState, extra_fields: dict[str, Any]) -> None:
    """Drop what the failed handler has written beside the attributes."""
    state.extra_fields.clear()
    state.extra_fields.update(extra_fields)
    if state.rows is not None:
        state.rows.discard()


def retry_later(server: Any, reason: Any) -> Any:
    """Called when a durable server crashes. If a timer is the cause, save its next attempt. Return the exit reason."""
    state = server._saved
    alarms = state.alarms
    if alarms is None or alarms.last_fired is None or is_expected(reason) or isinstance(reason, Superseded | Killed):
        return reason
    (table, name, due_ms), alarms.last_fired = alarms.last_fired, None
    settled, extra_fields = last_settled(server)
    entry = extra_fields.get(table, {}).get(name)
    if entry is None or (entry if table == ALARMS else entry[0]) != due_ms:
        return reason  # the timer was handled; the crash has another cause
    at_ms, failures = attempts_of(extra_fields, table, name, due_ms)
    retry_ms = state.writer.clock.unix_ms() + pause_ms(failures + 1)
    extra_fields[table][name] = retry_ms if table == ALARMS else (retry_ms, entry[1])
    extra_fields.setdefault(RETRIES[table], {})[name] = [retry_ms, at_ms, failures + 1]
    roll_back(state, extra_fields)
    state.settle(settled, None, None)
    state.has_crashed = True
    if type(reason) is not Crashed or (failures == 0 and alarms.may_loop):
        return reason
    _log_failure(state, "alarm" if table == ALARMS else "timeout", name, failures + 1, reason)
    return TimerFailed(reason.kind, reason.text, reason.trace, reason.exception)


def _log_failure(state: TrackedState, what: str, name: str, attempt: int, reason: Crashed) -> None:
    if attempt != 1 and attempt % LOGGED_EVERY:
        return
    logged = current_scheduler().node_local.setdefault(LOGGED, RateLimit())
    if logged.allows((state.store_key.kind, reason.kind), state.writer.clock.unix_ms()):
        log.error(FAILED, *state.store_key, attempt, what, name, PAUSE_MS_MAX // 1000, reason, reason.trace)
