"""Calls that count once: the method runs unless it has replied to the key, and its change commits with its reply.

    "@once"   (method, key, *arguments)              the first try, and any that the program makes
    "@again"  (method, key, began_ms, *arguments)    a retry by ``Workers`` of a call that may have run

A retry runs only if it is certain that the first try has not. It also gets a refusal again that came after a change.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Coroutine
from typing import Any

from zmqcluster import _core
from zmqcluster.core import ServerAction
from zmqcluster.errors import CallTimeout, NoSuchMethod, Refusal, UsageError
from zmqcluster.native.notes import Undecoded
from zmqcluster.otp.durable.kept_replies import MISSING, KeptReplies, hash_of_arguments
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["TOO_LATE", "call_again", "call_once"]

log = logging.getLogger("zmqcluster.durable")

TOO_LATE = "a server that has dropped the replies of that time"  # ``server`` of the CallTimeout that refuses a retry
OTHER_ARGUMENTS = "%s %r: %s.once(%.100r) came again with other arguments. It did not run, and got the first reply"


def call_once(calls: dict[str, Any], server: Any, name: str, key: str, /, *arguments: Any, **keywords: Any) -> Any:
    """Call a method, unless it has replied to a call with this key already."""
    state: SavedState = server._saved
    hashed = hash_of_arguments(arguments, keywords)
    reply, record = KeptReplies(state._others).find(name, key)
    if reply is not MISSING:
        if record is not None and record.arguments != hashed and state._keeper.may_log((state._key.kind, name)):
            log.warning(OTHER_ARGUMENTS, *state._key, name, key)
        if type(reply) is Undecoded and reply.error is not None:  # this release lacks its class: the call has counted
            raise Refusal(reply.error)
        return reply
    if name not in calls:
        raise Refusal(NoSuchMethod(type(server).__qualname__, "call", name))
    state.is_in_once = True  # it stays so after any other end than a reply or a refusal: then nothing is saved
    try:
        reply = calls[name](server, *arguments, **keywords)
    except Refusal as refusal:
        _keep_refusal(server, name, key, hashed, refusal)
        raise
    except TypeError as error:
        if error.__traceback__ is not None and error.__traceback__.tb_next is None:  # the method has not begun
            state.is_in_once = False
            raise Refusal(error.with_traceback(None)) from None
        raise
    if inspect.iscoroutine(reply):
        return _keep_later(server, name, key, hashed, reply)
    return _keep_reply(state, name, key, hashed, reply)


def call_again(
    calls: dict[str, Any], server: Any, name: str, key: str, began_ms: int, /, *arguments: Any, **keywords: Any
) -> Any:
    """As ``call_once``, for the retry of a call whose first try began at the Unix time ``began_ms``."""
    replies = KeptReplies(server._saved._others)
    if replies.find(name, key)[0] is MISSING:
        refused, record = replies.find(name, _key_of_refusal(key))
        if record is not None and record.may_be_since(began_ms):
            raise Refusal(_core.failure_error(refused[0], refused[1], _core.self()))
        if not replies.has_all_since(began_ms):
            raise Refusal(CallTimeout(TOO_LATE, None))
    return call_once(calls, server, name, key, *arguments, **keywords)


async def _keep_later(server: Any, name: str, key: str, hashed: int, handler: Coroutine[Any, Any, Any]) -> Any:
    try:
        reply = await handler
    except Refusal as refusal:
        _keep_refusal(server, name, key, hashed, refusal)
        raise
    return _keep_reply(server._saved, name, key, hashed, reply)


def _keep_reply(state: SavedState, name: str, key: str, hashed: int, reply: Any) -> Any:
    if isinstance(reply, ServerAction):
        raise UsageError(f"a call that counts once returns its reply, not {reply!r}")
    KeptReplies(state._others).keep(name, key, hashed, reply, state._keeper.unix_ms())
    state.is_in_once = False
    return reply


def _keep_refusal(server: Any, name: str, key: str, hashed: int, refusal: Refusal) -> None:
    """A call that was refused runs again when the program repeats it. A retry of ours must not repeat its change."""
    state: SavedState = server._saved
    if state.has_changed(server):
        refused = _core.failure_code(refusal.error, True, is_declared=refusal.is_declared)
        KeptReplies(state._others).keep(name, _key_of_refusal(key), hashed, refused, state._keeper.unix_ms())
    state.is_in_once = False


def _key_of_refusal(key: str) -> str:
    return f"{key}\0\0refused"
