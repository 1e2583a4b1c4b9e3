"""Rules for the retries of alarms, timeouts, letters and jobs: the backoff, and whether a release fits the work."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable
from functools import lru_cache

from zmqcluster.core import hash64

__all__ = ["BACKOFF_MS_MAX", "backoff_ms", "is_misfit_error", "misfit", "spread_backoff_ms"]

BACKOFF_MS_MAX = 300_000


def backoff_ms(count: int) -> int:
    """Return the pause after ``count`` failures: none after the first, which a restart may fix; then 2 s, 4 s, ..."""
    return 0 if count <= 1 else min(1_000 << min(count - 1, 20), BACKOFF_MS_MAX)


def spread_backoff_ms(count: int, work: object) -> int:
    """Return half to all of the backoff, so that work which kills its node does not take the same others along."""
    delay_ms = backoff_ms(count)
    return delay_ms and delay_ms - hash64(f"{work!a} {count}".encode()) % (delay_ms // 2)


@lru_cache(maxsize=1024)
def misfit(method: Callable[..., object], count: int, /, *keywords: str) -> str:
    """Return why a method does not take ``count`` arguments after its first, and these keywords; "" if it does."""
    try:
        inspect.signature(method).bind(*range(1 + count), **dict.fromkeys(keywords))
    except TypeError as error:
        return str(error)
    return ""


def is_misfit_error(error: Exception, method: Callable[..., object]) -> bool:
    """Whether Python has raised ``error`` for the arguments of a method. On another node only its text tells."""
    name = re.escape(getattr(method, "__qualname__", "?").rpartition("<locals>.")[2])
    return isinstance(error, TypeError) and bool(re.search(rf"\b{name}\(\) (got|takes|missing) ", str(error)))
