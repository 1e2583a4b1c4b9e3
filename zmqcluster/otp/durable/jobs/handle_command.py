"""``start``, ``signal`` and the other commands on a handle, where a missing ``await`` is an error.

A handler writes the same words without ``await``, and type checkers cannot tell it from a caller.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable
from typing import Any

from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.jobs.lost_signals import warn_if_not_taken
from zmqcluster.otp.durable.jobs.steps import STEPS
from zmqcluster.runtime.introspection import is_dropped, is_dropped_or_tested

__all__ = ["HandleCommand", "check_all_awaited", "check_awaited", "is_result_dropped"]

NOT_AWAITED = "{0}(...) has done nothing, because it is not awaited: write await before it"
BEGIN_TURNS = 8  # of the event loop, within which a new task begins its command, also through wait_for


def check_awaited(name: str) -> None:
    """Raise UsageError if the result of the calling function is about to be dropped, or used as a condition."""
    if is_dropped_or_tested(sys._getframe(2)):
        raise UsageError(NOT_AWAITED.format(name))


def is_result_dropped() -> bool:
    """Whether the result of the calling function is about to be dropped, perhaps after an ``await``."""
    return is_dropped(sys._getframe(2))


async def check_all_awaited(commands: dict[Any, str]) -> None:
    """Raise UsageError if the running job has kept a command, as in ``job_id = order.pay.start()``."""
    for _ in range(BEGIN_TURNS):
        if all(map(_has_begun, commands)):
            return
        await asyncio.sleep(0)
    names = []
    for coroutine, name in commands.items():
        if not _has_begun(coroutine):
            coroutine.close()
            names.append(name)
    if names:
        raise UsageError(NOT_AWAITED.format(names[0]))


def _has_begun(coroutine: Any) -> bool:
    return inspect.getcoroutinestate(coroutine) != inspect.CORO_CREATED


class CoroutineMethod:
    """Marks a plain method that returns a coroutine, as ``inspect.markcoroutinefunction`` of Python 3.12 does."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __get__(self, instance: object, owner: type) -> Any:
        return self._unbound if instance is None else self._function.__get__(instance)

    async def _unbound(self, /, *arguments: Any, **keywords: Any) -> Any:
        return await self._function(*arguments, **keywords)


class HandleCommand:
    """It has the attributes of ``call``, such as ``enqueue``."""

    __slots__ = ("__name__", "_call", "_name")

    def __init__(self, name: str, call: Any) -> None:
        self._name, self._call = name, call
        self.__name__ = name.rpartition(".")[2]

    def __getattr__(self, attribute: str) -> Any:
        return getattr(object.__getattribute__(self, "_call"), attribute)

    def once(self, key: str) -> HandleCommand:
        return HandleCommand(self._name, self._call.once(key))

    def within(self, timeout_s: float | None) -> HandleCommand:
        return HandleCommand(self._name, self._call.within(timeout_s))

    @CoroutineMethod  # so that a step runs it on the loop
    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        check_awaited(self._name)
        reply = self._call(*arguments, **keywords)
        if self._name.endswith(".signal") and is_result_dropped():
            signal = arguments[0] if arguments else keywords.get("name")
            call = getattr(self._call, "_method", self._call)  # a WorkerCall wraps the BoundCall
            return warn_if_not_taken(reply, getattr(call, "dest", "a job's own worker"), self._name, signal)
        if (steps := STEPS.get()) is not None and inspect.iscoroutine(reply):
            unawaited = steps.unawaited
            while unawaited and _has_begun(next(reversed(unawaited))):
                unawaited.popitem()
            unawaited[reply] = self._name
        return reply
