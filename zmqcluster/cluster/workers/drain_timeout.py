"""Timeout for draining work: it restarts whenever the work shrinks, up to an overall deadline."""

from __future__ import annotations

import asyncio
import math

__all__ = ["LIMITS_MAX", "DrainTimeout"]

LIMITS_MAX = 4  # overall deadline, as a multiple of ``limit_s``: 20 s by default; Kubernetes kills after 30 s
PAUSE_S_MIN, PAUSE_S_MAX = 0.001, 0.05


class DrainTimeout:
    """``limit_s`` is the longest time without a new lowest amount of work."""

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._began_s = self._progress_s = asyncio.get_running_loop().time()
        self._lowest = math.inf

    async def lasts(self, amount: int) -> bool:
        """Record the remaining work. Return False if the wait has timed out, else True after a short pause."""
        now_s = asyncio.get_running_loop().time()
        if amount < self._lowest:
            self._lowest, self._progress_s = amount, now_s
        if now_s - self._progress_s >= self._limit_s or now_s - self._began_s >= LIMITS_MAX * self._limit_s:
            return False
        await asyncio.sleep(min(max((now_s - self._began_s) / 4, PAUSE_S_MIN), PAUSE_S_MAX))
        return True
