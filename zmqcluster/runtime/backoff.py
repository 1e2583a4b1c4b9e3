"""Backoff: the delay between a failed try and the next one, for the steps of jobs and for stored queues.

A step's ``backoff=`` decides. By default the delay doubles, and lasts at least as long as the error's ``Retry-After``
(RFC 9110, section 10.2.3) asks for. No HTTP library is imported. Their errors are recognised by attributes:

    error.response.headers    httpx, requests, and the SDKs that are built on them
    error.headers             aiohttp, urllib
    error.retry_after         Pydantic AI, in seconds

A header comes from outside, so a value that cannot be read asks for nothing, and a large one for RETRY_AFTER_S_MAX.
"""

import inspect
import math
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC
from numbers import Real
from typing import Any
lazy from email.utils import parsedate_to_datetime

from zmqcluster.errors import ConfigError
from zmqcluster.runtime.wall_clock import DELAY_S_MAX

Backoff = Callable[[Exception, int], float | None]  # gets the error, and the number of the failed try from 1
RetryOn = type[Exception] | tuple[type[Exception], ...] | Callable[[Exception], object]

BACKOFF_MS_MAX = 300_000
RETRY_AFTER_S_MAX = 3_600.0
RETRY_PAUSE_S_MIN = 0.02
RETRY_PAUSE_S_MAX = 1.0
SECONDS = re.compile(r"\s*([0-9]+(?:\.[0-9]+)?)\s*(?:,|$)")  # clients join a repeated header with commas


def check_retry_on(retry_on: Any) -> None:
    """Raise ConfigError unless it is a ``RetryOn``."""
    if isinstance(retry_on, type | tuple):
        classes = retry_on if isinstance(retry_on, tuple) else (retry_on,)
        is_valid = all(isinstance(each, type) and issubclass(each, Exception) for each in classes)
    else:
        is_valid = callable(retry_on) and not inspect.iscoroutinefunction(retry_on)
    if not is_valid:
        raise ConfigError(f"retry_on= is a class of exceptions, a tuple of these, or a plain def, not {retry_on!r:.80}")


def matches_retry_on(retry_on: Any, error: Exception) -> bool:
    """The exceptions of a function pass through."""
    if isinstance(retry_on, type | tuple):
        return isinstance(error, retry_on)
    return bool(retry_on(error))


def retry_pause_s(failed_count: int) -> float:
    """Return the short pause before a store or server is tried again, after so many failures in a row."""
    return min(RETRY_PAUSE_S_MIN * (1 << min(failed_count - 1, 10)), RETRY_PAUSE_S_MAX)


def backoff_ms(count: int) -> int:
    """Return the pause after ``count`` failures: none after the first, which a restart may fix; then 2 s, 4 s, ..."""
    return 0 if count <= 1 else min(1_000 << min(count - 1, 20), BACKOFF_MS_MAX)


def chosen_delay_ms(backoff: Backoff, error: Exception, number: int) -> int | None:
    """Return the delay that ``backoff`` chooses; None if it leaves that to the default. A negative one counts as 0.

    Raises:
        TypeError: it has returned no finite number. Its own exceptions pass through.
    """
    delay_s = backoff(error, number)
    if delay_s is None:
        return None
    if not _is_finite(delay_s):
        raise TypeError(f"backoff= returns a finite number of seconds or None, not {delay_s!r:.80}")
    return math.ceil(min(max(delay_s, 0), DELAY_S_MAX) * 1000)


def retry_after_ms(error: BaseException, now_ms: int, is_unrelated: Callable[[BaseException], bool]) -> int:
    """Return the longest delay that the error and its causes ask for; 0 if they ask for none.

    Args:
        now_ms: the Unix time, for a header that is a date.
        is_unrelated: whether an error in the chain is no cause of this try's failure.
    """
    asked_s = max((_asked_s(each, now_ms) for each in _with_causes(error, is_unrelated)), default=0.0)
    return math.ceil(min(max(asked_s, 0.0), RETRY_AFTER_S_MAX) * 1000)


def _with_causes(error: BaseException, is_unrelated: Callable[[BaseException], bool]) -> Iterator[BaseException]:
    """Yield the errors that a traceback of this one shows."""
    seen = set()
    waiting: list[BaseException | None] = [error]
    while waiting:
        each = waiting.pop()
        if each is None or id(each) in seen or is_unrelated(each):
            continue
        seen.add(id(each))
        yield each
        waiting.append(each.__cause__ if each.__suppress_context__ else each.__context__)
        if isinstance(each, BaseExceptionGroup):
            waiting.extend(each.exceptions)


def _asked_s(error: Any, now_ms: int) -> float:
    """Return the seconds that one error asks for; at most 0 if it asks for none."""
    # Most errors lack these attributes. Those of an unknown class may also be of any type, or raise anything.
    with suppress(Exception):
        if _is_finite(error.retry_after):
            return float(min(error.retry_after, RETRY_AFTER_S_MAX))
    with suppress(Exception):
        return _header_s(error.response.headers, now_ms)
    with suppress(Exception):
        return _header_s(error.headers, now_ms)
    return 0.0


def _header_s(headers: Any, now_ms: int) -> float:
    """Return the seconds of ``Retry-After``. Raises KeyError if there is none, and ValueError if it cannot be read."""
    by_name = {name.lower(): value for name, value in headers.items()}  # an SDK may keep them in a plain dict
    text = str(by_name["retry-after"])
    seconds = SECONDS.match(text)
    if seconds is not None:
        return float(seconds[1])
    date = parsedate_to_datetime(text)
    if date.tzinfo is None:  # the format of asctime names no zone
        date = date.replace(tzinfo=UTC)
    return date.timestamp() - now_ms / 1000


def _is_finite(value: object) -> bool:
    number: Any = value  # type checkers cannot compare a Real with a float
    is_number = isinstance(value, Real) and not isinstance(value, bool)
    return is_number and bool(-math.inf < number < math.inf)  # ``math.isfinite`` overflows for a large int
