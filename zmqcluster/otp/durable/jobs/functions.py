"""The public functions for the code of a job: ``step``, ``sleep``, ``wait``, and what it can ask about itself.

Each checks its arguments, and passes them to the Steps of the job that the running task belongs to.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Awaitable, Callable
from types import CoroutineType
from typing import Any, NamedTuple, TypeVar, TypeVarTuple, overload

from zmqcluster.core import new_tuple
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.otp.durable.jobs.attempt import HasTerms, Terms, terms_of
from zmqcluster.otp.durable.jobs.signals import checked_signal
from zmqcluster.otp.durable.jobs.steps import STEPS, Steps
from zmqcluster.otp.durable.jobs.tries import STEP, RetryOn, StepFunction
from zmqcluster.runtime.process import is_duration

__all__ = ["CurrentJob", "check_tries", "current_job", "current_steps", "sleep", "step", "step_key", "wait"]

R = TypeVar("R")
Ts = TypeVarTuple("Ts")


class CurrentJob(NamedTuple):
    """The running job. ``key`` is that of its worker.

    ``attempt`` begins at 1, and grows each time that the job resumes. ``retry`` is 0 in the first try of a step.
    """

    id: str
    key: str
    attempt: int
    retry: int


def current_steps(user: str = "this") -> Steps:
    """Return the steps of the running job. The UsageError outside of one names ``user``."""
    steps = STEPS.get()
    if steps is None:
        raise UsageError(f"{user} is for the code of a @zc.job method, and this code runs in no job")
    return steps


@overload
async def step(
    name: str,
    function: Callable[[*Ts], Awaitable[R]],
    /,
    *arguments: *Ts,
    retries: int = 0,
    retry_on: RetryOn = Exception,
    timeout_s: float | None = None,
    limit: HasTerms | Terms | None = None,
) -> R: ...
@overload
async def step(
    name: str,
    function: Callable[[*Ts], R],
    /,
    *arguments: *Ts,
    retries: int = 0,
    retry_on: RetryOn = Exception,
    timeout_s: float | None = None,
    limit: HasTerms | Terms | None = None,
) -> R: ...
async def step(
    name: str,
    function: Callable[[*Ts], Any],
    /,
    *arguments: *Ts,
    retries: int = 0,
    retry_on: RetryOn = Exception,
    timeout_s: float | None = None,
    limit: HasTerms | Terms | None = None,
) -> Any:
    """Run ``function(*arguments)`` at least once, and return when its result or its exception is committed.

    On a later attempt of the job the step with this name returns that result, or raises that exception, without
    running. A plain ``def`` runs in a thread. A call to a worker in a step counts once.

    Args:
        retries: how often an exception is retried: at once, then after 2 s, 4 s, and so on up to 5 minutes.
        retry_on: which exceptions are retried: a class, a tuple of classes, or a function that gets the exception.
        timeout_s: of each try, which then raises TimeoutError. A thread cannot be interrupted, and keeps running.
        limit: a ``Limit``, or ``limit(group=..., priority=..., cost=...)``. Each try first waits for a permit.
    Raises:
        UsageError: this is no job, or it has used the name already.
        EncodeError: the function has run, and its result cannot be stored.
    """
    if isinstance(function, CoroutineType):
        function.close()
        raise UsageError(f"pass the function and its arguments, not its call: zc.step({name!r}, function, *arguments)")
    steps = STEPS.get() or current_steps("zc.step()")
    if not callable(function):
        raise UsageError(f"the step {name!r} needs a function, not {function!r:.80}: zc.step(name, function, ...)")
    if retries or type(retries) is not int or timeout_s is not None:
        check_tries(retries, timeout_s)
    if retry_on is not Exception:
        _check_retry_on(retry_on)
    terms = None if limit is None else terms_of(limit)
    call = new_tuple(StepFunction, function, arguments, retries, retry_on, timeout_s, terms)
    return await steps.run(name, call)


def check_tries(retries: int, timeout_s: float | None) -> None:
    """Raise ConfigError if these options of a step are invalid."""
    if type(retries) is not int or retries < 0:
        raise ConfigError(f"retries= is an int of at least 0, not {retries!r}")
    if timeout_s is not None and not is_duration(timeout_s):
        raise ConfigError(f"timeout_s= is None or a number of seconds, not {timeout_s!r}")


def _check_retry_on(retry_on: Any) -> None:
    if isinstance(retry_on, type | tuple):
        classes = retry_on if isinstance(retry_on, tuple) else (retry_on,)
        is_valid = all(isinstance(each, type) and issubclass(each, Exception) for each in classes)
    else:
        is_valid = callable(retry_on) and not inspect.iscoroutinefunction(retry_on)
    if not is_valid:
        raise ConfigError(f"retry_on= is a class of exceptions, a tuple of these, or a plain def, not {retry_on!r:.80}")


async def sleep(name: str, delay_s: float | None = None, /) -> None:
    """Wait in a job until ``delay_s`` after the first time that it got here. ``name`` is unique among its steps.

    A sleep of more than a minute ends the attempt, so the worker may sleep too. The job then resumes at its top.
    """
    steps = current_steps("zc.sleep(), unlike asyncio.sleep(),")
    if delay_s is None or not _is_seconds(delay_s):
        raise ConfigError('a durable sleep takes a name and a number of seconds, as in zc.sleep("reminder", 3600)')
    await steps.sleep(name, delay_s)


async def wait(name: str, /, *, timeout_s: float | None = None) -> Any:
    """Wait in a job for the signal ``name``, and return its value. A signal that has come before is kept.

    Like a sleep, a wait of more than a minute ends the attempt, and costs nothing meanwhile.

    Raises:
        TimeoutError: no signal has come within ``timeout_s`` of the first time that the job got here. A later one is
            not taken, unless the job waits for that name again.
    """
    steps = current_steps("zc.wait(), unlike asyncio.wait(),")
    if timeout_s is not None and not _is_seconds(timeout_s):
        raise ConfigError(f"timeout_s= is None or a number of seconds, not {timeout_s!r}")
    return await steps.wait(checked_signal(name), timeout_s)


def _is_seconds(value: object) -> bool:
    return not isinstance(value, bool) and isinstance(value, int | float) and not math.isnan(value)


def current_job() -> CurrentJob:
    """Return the ``id`` of the running job, the ``key`` of its worker, its ``attempt``, and the ``retry`` of a step."""
    attempt = current_steps("zc.current_job()").attempt
    running = STEP.get()
    return CurrentJob(attempt.id, attempt.key.name, attempt.number, 0 if running is None else running.retry)


def step_key() -> str:
    """Return an idempotency key for an outside service: the same each time that this step runs, and for no other."""
    running = STEP.get()
    if running is None:
        raise UsageError("zc.step_key() is for the function of a step: call it inside that, not in its arguments")
    return running.key
