"""Handlers of durable servers, around those of the user: see native/process/durable_server.pxi."""

from __future__ import annotations

import inspect
from typing import Any

from zmqcluster.core import Exit, ServerAction, Stop
from zmqcluster.errors import NoSuchMethod, Refusal, UsageError
from zmqcluster.exits import is_expected
from zmqcluster.otp.durable.alarm_timers import AlarmDue, ring
from zmqcluster.otp.durable.saved_state import MISSING, SavedState

__all__ = ["call_once", "handle_info", "wait_until_saved"]


def handle_info(server: Any, message: Any) -> Any:
    """``handle_info`` of a durable server."""
    if isinstance(message, AlarmDue):
        return ring(server, message)
    if isinstance(message, Exit) and server._saved.is_kept_by(message.pid):
        return Stop(message.reason)  # also if it traps exits
    return server.handle_info(message)


def call_once(calls: dict[str, Any], server: Any, name: str, key: str, /, *arguments: Any, **keywords: Any) -> Any:
    """Call a method, unless it has replied to a call with this key already."""
    reply = server._saved.reply_of(key)
    if reply is not MISSING:
        return reply
    if name not in calls:
        raise Refusal(NoSuchMethod(type(server).__qualname__, "call", name))
    try:
        reply = calls[name](server, *arguments, **keywords)
    except TypeError as error:
        if error.__traceback__ is not None and error.__traceback__.tb_next is None:  # the method has not begun
            raise Refusal(error.with_traceback(None)) from None
        raise
    if inspect.iscoroutine(reply):
        return _keep_later_reply(server, key, reply)
    return _keep_reply(server, key, reply)


async def _keep_later_reply(server: Any, key: str, reply: Any) -> Any:
    server._saved.is_in_once = True
    try:
        return _keep_reply(server, key, await reply)
    finally:
        server._saved.is_in_once = False


def _keep_reply(server: Any, key: str, reply: Any) -> Any:
    if isinstance(reply, ServerAction):
        raise UsageError(f"a call that counts once returns its reply, not {reply!r}")
    server._saved.keep_reply(key, reply)
    return reply


async def wait_until_saved(server: Any, reason: Any) -> None:
    """Called when a durable server is told to end."""
    state: SavedState | None = getattr(server, "_saved", None)  # None: its state could not be loaded
    if state is None:
        return
    if is_expected(reason):  # a crash leaves the last good state
        state.check_init(server)  # which may have returned Ignore or Stop
        state.settle(server, None, None)
    await state.wait()
