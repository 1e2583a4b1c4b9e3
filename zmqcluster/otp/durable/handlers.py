"""Handlers of durable servers, around those of the user: see native/process/durable_server.pxi."""

from __future__ import annotations

import inspect
from typing import Any

from zmqcluster.core import Exit, Stop
from zmqcluster.exits import NameConflict, is_expected
from zmqcluster.otp.durable.alarm_timers import AlarmDue, ring
from zmqcluster.otp.durable.saved_state import DUPLICATE, Forgotten, SavedState

__all__ = ["handle_info", "wait_until_saved"]


def handle_info(server: Any, message: Any) -> Any:
    """``handle_info`` of a durable server."""
    state: SavedState = server._saved
    if isinstance(message, AlarmDue):
        return _ring_if_current(server, message) if state.may_be_stale() else ring(server, message)
    if isinstance(message, Exit) and state.is_kept_by(message.pid):
        return Stop(message.reason)  # also if it traps exits
    if isinstance(message, Forgotten):
        return state.on_answer(False)
    return server.handle_info(message)


async def _ring_if_current(server: Any, due: AlarmDue) -> Any:
    """An alarm has no reply to hold back, and another instance may have handled or cancelled it."""
    if not await server._saved.is_current():
        return None  # the server ends
    result = ring(server, due)
    return await result if inspect.iscoroutine(result) else result


async def wait_until_saved(server: Any, reason: Any) -> None:
    """Called when a durable server is told to end."""
    state: SavedState | None = getattr(server, "_saved", None)  # None: its state could not be loaded
    if state is None:
        return
    if is_expected(reason):  # a crash leaves the last good state
        state.check_init(server)  # which may have returned Ignore or Stop
        state.settle(server, None, None)
    await state.wait()
    if reason == DUPLICATE or isinstance(reason, NameConflict):
        state._keeper.on_duplicate_ended()
