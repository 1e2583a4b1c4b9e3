"""LightTimeout: ``asyncio.timeout`` without rescheduling, which is cheaper.

The tasks of a job do not use it, because awaited_tasks.py must find their timeouts.
"""

from __future__ import annotations

import asyncio

__all__ = ["LightTimeout"]


class LightTimeout:
    """Its time begins when it is made. Its block raises TimeoutError, unless something else has cancelled the task."""

    __slots__ = ("_cancels_count", "_has_expired", "_task", "_timer")

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout_s: float) -> None:
        task = asyncio.current_task(loop)
        assert task is not None
        self._task, self._cancels_count = task, task.cancelling()
        self._has_expired = False
        self._timer = loop.call_later(timeout_s, self._expire)

    def _expire(self) -> None:
        self._has_expired = True
        self._task.cancel()

    async def __aenter__(self) -> None:
        return None

    async def __aexit__(self, error_type: object, error: BaseException | None, trace: object) -> None:
        self._timer.cancel()
        if self._has_expired and self._task.uncancel() <= self._cancels_count and error_type is asyncio.CancelledError:
            raise TimeoutError from error
