"""StepFunction: the function of a step with its options, and one try of it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from types import FunctionType
from typing import Any, NamedTuple

from zmqcluster.core import BoundCall
from zmqcluster.otp.durable.jobs.permits.terms import Terms
from zmqcluster.otp.durable.jobs.step_threads import run_in_thread

__all__ = ["RetryOn", "StepFunction"]

RetryOn = type[Exception] | tuple[type[Exception], ...] | Callable[[Exception], object]


class StepFunction(NamedTuple):
    """The arguments of ``zc.step``."""

    function: Any
    arguments: tuple[Any, ...]
    retries: int
    retry_on: RetryOn
    timeout_s: float | None
    terms: Terms | None = None

    def try_once(self, name: str, has_permit: bool) -> Awaitable[Any]:
        function = self.function
        if self.timeout_s is not None:
            return self._call_within(name, has_permit)
        if type(function) is FunctionType and function.__code__.co_flags & inspect.CO_COROUTINE:  # as most are
            return function(*self.arguments)  # type: ignore[no-any-return]
        return self._call(has_permit)

    def is_retried(self, error: Exception, tries_count: int) -> bool:
        if tries_count > self.retries:
            return False
        retry_on: Any = self.retry_on
        return isinstance(error, retry_on) if isinstance(retry_on, type | tuple) else bool(retry_on(error))

    async def _call_within(self, name: str, has_permit: bool) -> Any:
        timeout = asyncio.timeout(self.timeout_s)
        try:
            async with timeout:
                return await self._call(has_permit, timeout)
        except TimeoutError as error:
            if not timeout.expired():
                raise
            text = f"the step {name!r} has not ended within {self.timeout_s:g} s, and may have had its effect"
            raise TimeoutError(text) from error

    async def _call(self, has_permit: bool, timeout: asyncio.Timeout | None = None) -> Any:
        function = self.function
        if isinstance(function, partial) and hasattr(function, "enqueue"):  # the cast of a worker, which may be lost
            function = getattr(function, "enqueue")  # noqa: B009
        if _is_async(function):
            return await function(*self.arguments)
        result = await run_in_thread(partial(function, *self.arguments), has_permit, timeout)
        return await result if inspect.isawaitable(result) else result


def _is_async(function: Any) -> bool:
    if inspect.iscoroutinefunction(function) or isinstance(function, BoundCall):
        return True
    return inspect.iscoroutinefunction(type(function).__call__)
