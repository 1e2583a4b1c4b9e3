"""Finds out whether a job can continue only through some of its tasks, by following what it awaits.

It reads private attributes of asyncio. If they change, the answer is False, and a waiting job stays in memory.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Container, Iterable
from types import MethodType
from typing import Any

__all__ = ["awaits_only", "gathering_of"]

DEPTH_MAX = 16
GATHERING = ("gather.<locals>._done_callback", "TaskGroup._on_task_done")


def awaits_only(future: Any, tasks: Container[object], depth: int = DEPTH_MAX) -> bool:
    """Whether a task or a future is one of ``tasks``, or waits for nothing else, and has no timeout of asyncio."""
    if not depth:
        return False
    if hasattr(future, "get_coro"):
        chain = _chain_of(future.get_coro())
        if not chain or any(map(_has_timeout, chain)):
            return False
        if future in tasks:
            return True
        awaited = _awaited_in(chain[-1].cr_frame) or [getattr(future, "_fut_waiter", None)]
    else:
        awaited = getattr(future, "_children", ())  # of ``gather``
    pending = [each for each in awaited if not (asyncio.isfuture(each) and each.done())]
    return bool(pending) and all(awaits_only(each, tasks, depth - 1) for each in pending)


def gathering_of(task: Any) -> object:
    """Return the ``gather`` or TaskGroup that alone waits for a task which is nothing but a ``zc.step``, or None."""
    callbacks, frame = getattr(task, "_callbacks", None) or [], getattr(task.get_coro(), "cr_frame", None)
    if len(callbacks) != 1 or frame is None or frame.f_globals.get("__package__") != __package__:
        return None
    return callbacks[0][0] if getattr(callbacks[0][0], "__qualname__", "") in GATHERING else None


def _chain_of(coroutine: Any) -> list[Any]:
    chain = []
    while getattr(coroutine, "cr_frame", None) is not None:
        chain.append(coroutine)
        coroutine = coroutine.cr_await
    return chain


def _has_timeout(coroutine: Any) -> bool:
    """The stack of a coroutine has the ``__aexit__`` of each block that it is in. Any of these may be a timeout."""
    owners = [each.__self__ if type(each) is MethodType else each for each in gc.get_referents(coroutine)]
    return any(type(each).__name__ in ("Timeout", "CancelScope") for each in owners)


def _awaited_in(frame: Any) -> Iterable[Any]:
    name = frame.f_globals.get("__name__"), frame.f_code.co_name
    if name == ("asyncio.tasks", "_wait") and frame.f_locals.get("timeout", 0) is None:
        return list(frame.f_locals.get("fs", ()))
    return list(getattr(frame.f_locals.get("self"), "_tasks", ())) if name[0] == "asyncio.taskgroups" else ()
