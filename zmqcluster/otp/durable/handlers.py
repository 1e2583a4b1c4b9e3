"""Wrappers around the user's handlers of a durable server: see native/process/durable_server.pxi."""

from __future__ import annotations

import inspect
from typing import Any

from zmqcluster.core import Exit, Stop
from zmqcluster.exits import NameConflict, Shutdown, Superseded, is_expected
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.otp.durable.alarm_retries import retry_later
from zmqcluster.otp.durable.alarm_timers import AlarmDue, ring
from zmqcluster.otp.durable.jobs.attempt import Attempt
from zmqcluster.otp.durable.jobs.server_jobs import JobsDue, jobs_of
from zmqcluster.otp.durable.lost_casts import lost_casts
from zmqcluster.otp.durable.mail.inbox import LetterDue, find_inbox, inbox_of
from zmqcluster.otp.durable.mail.posting import MailHint
from zmqcluster.otp.durable.saved_state import DUPLICATE, NO_QUORUM, Forgotten, SavedState

__all__ = ["begin_to_end", "handle_info", "wait_until_saved"]

JOB_MESSAGES = (Attempt, JobsDue)


def handle_info(server: Any, message: Any) -> Any:
    """``handle_info`` of a durable server."""
    state: SavedState = server._saved
    if isinstance(message, AlarmDue):
        return _ring_if_current(server, message) if state.may_be_stale() else ring(server, message)
    if isinstance(message, LetterDue):
        return inbox_of(state).on_turn(server, message)
    if isinstance(message, MailHint):
        return inbox_of(state).on_hint()
    if isinstance(message, JOB_MESSAGES):
        return jobs_of(state).on_message(message)
    if isinstance(message, Exit) and state.is_kept_by(message.pid):
        return Stop(message.reason)  # also if it traps exits
    if isinstance(message, Forgotten):
        return state.on_answer(False)
    return server.handle_info(message)


async def _ring_if_current(server: Any, due: AlarmDue) -> Any:
    """Check the revision first: another instance may have handled the alarm, and it has no reply to hold back."""
    if not await server._saved.is_current():
        return None  # the server ends
    result = ring(server, due)
    return await result if inspect.iscoroutine(result) else result


def begin_to_end(server: Any, message: Any, reason: Any) -> Any:
    """Called before ``terminate``, with the message that has ended the server. Return its exit reason."""
    state: SavedState = server._saved
    if (inbox := find_inbox(state)) is not None:
        reason = inbox.on_crash(server, reason)
    if not is_expected(reason):
        reason = retry_later(server, reason)
        state.has_crashed = True
    is_ordered = isinstance(reason, Shutdown | Superseded)
    is_own_message = isinstance(message, AlarmDue | LetterDue)
    state.ends_by_itself = not (is_ordered or isinstance(reason, TimerFailed) or is_own_message)
    return reason


async def wait_until_saved(server: Any, reason: Any) -> None:
    """Commit the last changes of a durable server that is stopping."""
    state: SavedState | None = getattr(server, "_saved", None)  # None: its state could not be loaded
    if state is None:
        return
    if state.has_begun and (count := server._count_postponed_casts()):
        why = f"it had postponed them, and has exited with {reason!r}"
        lost_casts().report(state.store_key.kind, state.key, count, why)
    is_duplicate = reason == DUPLICATE or isinstance(reason, NameConflict)
    if is_expected(reason):  # a crash leaves the last good state
        state.check_init(server)  # which may have returned Ignore or Stop
        if state.jobs is not None and not is_duplicate and reason != NO_QUORUM:  # a change would make the other stale
            state.jobs.on_shutdown()
        state.settle(server, None, None)
    if state.has_unsaved():
        await state.wait()
    if is_duplicate:
        state.writer.on_duplicate_ended()
