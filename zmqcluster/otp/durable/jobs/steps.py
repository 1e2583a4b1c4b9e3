"""Steps of a job, found by name: ``step``, ``sleep``, and what the running job can ask about itself.

A step returns a copy of what is stored, also on its first run, so that a job sees the same on each attempt.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from types import FunctionType
from typing import Any, NamedTuple, NoReturn, TypeVar, TypeVarTuple, overload

from zmqcluster.core import BoundCall, current_scheduler, decode, encode
from zmqcluster.errors import ConfigError, DecodeError, UsageError, find_process_exit
from zmqcluster.otp.durable.jobs.attempt import SAVE, Attempt, Pause, held
from zmqcluster.otp.durable.jobs.fingerprint import fingerprint
from zmqcluster.otp.durable.jobs.running_step import STEP, RunningStep
from zmqcluster.otp.durable.jobs.saved_errors import decode_error, encode_error
from zmqcluster.otp.durable.jobs.stored_format import StepRecord, encode_bounded, encode_name
from zmqcluster.otp.durable.retry_rules import backoff_ms

__all__ = ["STEPS", "CurrentJob", "Steps", "current_job", "sleep", "step", "step_key"]

STEPS_MAX = 10_000  # of one job
STEPS_BYTES_MAX = 64 * 1024 * 1024  # exceeded by the steps that run when it is reached
NAME_LENGTH_MAX = 200
AWAKE_S_MAX = 60.0  # a longer sleep ends the attempt
# A step needs no revision check of its own so soon after the store's answer to a request that is no older than this.
ANSWERED_S, ASKED_S = 0.01, 1.0
HOLD_CHECK_S = 0.05
CLOCK_CHECK_S = 5.0  # a short sleep notices a jump of the wall clock as soon as an alarm does
OTHER_ARGUMENTS = (
    "the step {0!r} has finished with other arguments than it has now. Compute what may change between attempts, such "
    "as the time, in a step of its own; or rename the step, so that it runs again"
)

STEPS: ContextVar[Steps | None] = ContextVar("zmqcluster.steps", default=None)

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


class Steps:
    """The steps of one attempt. It is made in the attempt's process; ``saved`` are the finished ones."""

    __slots__ = (
        *("_answered_s", "_count", "_loop", "_names", "_process", "_resting", "_saved", "_size_bytes", "_tasks"),
        "attempt",
    )

    def __init__(self, attempt: Attempt, saved: dict[str, StepRecord]) -> None:
        self.attempt = attempt
        self._saved = saved  # each is removed when it is asked for
        self._count = len(saved)
        self._size_bytes = sum(len(each.value) for each in saved.values()) if saved else 0
        self._names: set[str] = set()
        self._loop = current_scheduler().loop  # asyncio asks the kernel for the process id to find it
        self._process = asyncio.current_task(self._loop)
        self._tasks: dict[str, asyncio.Task[Any] | None] = {}  # of the steps that have not ended
        self._resting: dict[str, None] = {}  # the sleeps, and the steps that are held
        self._answered_s = self._loop.time()

    def close(self) -> None:
        """Cancel the steps that other tasks still run, as ``gather`` leaves them after an error."""
        for task in list(self._tasks.values()):
            if task is not None and task is not self._process:
                task.cancel()
        self._process = None  # its context refers to this object

    async def step(self, name: str, function: Any, arguments: tuple[Any, ...], retries: int) -> Any:
        attempt, asked, cause = self.attempt, fingerprint(arguments), None
        record = self._begin(name, asked)
        try:
            if record is not None:
                status, value = record.status, record.value
            else:
                try:
                    result = await self._run(name, function, arguments, retries)
                    status, value = "done", encode_bounded(f"the result of the step {name!r}", result)
                except Exception as error:
                    if find_process_exit(error) is not None:
                        raise
                    attempt.check_failure()
                    status, value, cause = "failed", encode_error(error), error
                await self._save(name, status, asked, value)
                self._answered_s = self._loop.time()
        finally:
            del self._tasks[name]
        if status == "failed":
            raise decode_error(value) from cause
        return self._decoded(name, value)

    async def sleep(self, name: str, delay_s: float) -> None:
        attempt, record = self.attempt, self._begin(name, -1)
        try:
            if record is None:
                value = encode(attempt.writer.clock.unix_ms_after(delay_s))
                await self._save(name, "sleep", -1, value)
            else:
                value = record.value
            wake_ms, self._resting[name] = self._decoded(name, value), None
            while (left_s := (wake_ms - attempt.writer.clock.unix_ms()) / 1000) > 0:
                # Other tasks of the job may be at work outside of steps, unless this is its own process.
                if left_s > AWAKE_S_MAX and list(self._tasks.values()) == [self._process]:
                    attempt.pause(Pause("sleeping", wake_ms))
                await asyncio.sleep(AWAKE_S_MAX if left_s > AWAKE_S_MAX else min(left_s, CLOCK_CHECK_S))
            if self._may_be_stale():
                await attempt.confirm()
                self._answered_s = self._loop.time()
        finally:
            del self._tasks[name]

    async def hold(self, problem: str) -> NoReturn:
        """Hold the job for a release. Its other steps may finish first, or each retry would begin them again."""
        if (running := STEP.get()) is not None:
            self._resting[running.name] = None
        until_s = self._loop.time() + AWAKE_S_MAX
        while self._tasks.keys() - self._resting.keys() and self._loop.time() < until_s:
            await asyncio.sleep(HOLD_CHECK_S)
        self.attempt.pause(held(problem))

    def _may_be_stale(self) -> bool:
        if (state := self.attempt.state) is None or not state.may_be_stale():
            return state is None
        now_s = self._loop.time()
        return now_s - self._answered_s > ANSWERED_S or now_s - state.confirmed_s > ASKED_S

    def _begin(self, name: str, asked: int) -> StepRecord | None:
        """Take the name, and return the step that has it, if that is finished."""
        self.attempt.check()
        if not isinstance(name, str) or not 0 < len(name) <= NAME_LENGTH_MAX:
            raise ConfigError(f"a step begins with its name, of 1 to {NAME_LENGTH_MAX} characters, not {name!r:.80}")
        if (outer := STEP.get()) is not None and outer.is_running:
            raise UsageError(f"the step {name!r} is inside the step {outer.name!r}: make only one of them a step")
        if name in self._names:
            raise UsageError(f'this job has used the name {name!r} already: in a loop write f"{name} {{index}}"')
        if (record := self._saved.get(name)) is not None:
            if record.fingerprint != asked:
                raise UsageError(OTHER_ARGUMENTS.format(name))
            del self._saved[name]
        elif len(self._names) + len(self._saved) >= STEPS_MAX:
            raise UsageError(f"a job has at most {STEPS_MAX} steps, and {name!r} did not run: continue in a new job")
        elif self._size_bytes >= STEPS_BYTES_MAX:
            raise UsageError(f"the steps of a job store at most {STEPS_BYTES_MAX} bytes, and {name!r} did not run")
        self._names.add(name)
        self._tasks[name] = asyncio.current_task(self._loop)
        return record

    async def _run(self, name: str, function: Any, arguments: tuple[Any, ...], retries: int) -> Any:
        attempt, retry = self.attempt, 0
        while True:
            attempt.check()
            if self._may_be_stale():
                await attempt.confirm()
            running = RunningStep(attempt.key, attempt.id, name, retry)
            token = STEP.set(running)
            try:
                if type(function) is FunctionType and function.__code__.co_flags & inspect.CO_COROUTINE:  # as most are
                    return await function(*arguments)
                return await _call(function, arguments)
            except Exception as error:
                if retry >= retries or find_process_exit(error) is not None:
                    raise
            finally:
                running.is_running = False
                if not attempt.has_exited:  # else the coroutine may be closed in another context
                    STEP.reset(token)
            retry += 1
            await asyncio.sleep(backoff_ms(retry) / 1000)

    def _save(self, name: str, status: str, asked: int, value: bytes) -> Awaitable[None]:
        attempt = self.attempt
        self._count += 1
        self._size_bytes += len(value)
        row = encode((status, self._count, asked, attempt.writer.clock.unix_ms(), value))  # a StepRecord
        return attempt.call(SAVE, (encode_name(name), row))

    def _decoded(self, name: str, value: bytes) -> Any:
        try:
            return decode(value)
        except DecodeError as error:
            problem = f"the result of its step {name!r} cannot be read: {error}"
            self.attempt.pause(held(problem))


async def _call(function: Any, arguments: tuple[Any, ...]) -> Any:
    if isinstance(function, partial) and hasattr(function, "enqueue"):  # the cast of a worker, which may be lost
        function = getattr(function, "enqueue")  # noqa: B009
    if _is_async(function):
        return await function(*arguments)
    result = await asyncio.to_thread(function, *arguments)
    return await result if inspect.isawaitable(result) else result


def _is_async(function: Any) -> bool:
    if inspect.iscoroutinefunction(function) or isinstance(function, BoundCall):
        return True
    return inspect.iscoroutinefunction(type(function).__call__)


def _own_steps(user: str) -> Steps:
    steps = STEPS.get()
    if steps is None:
        raise UsageError(f"{user} is for the code of a @zc.job method, and this code runs in no job")
    return steps


@overload
async def step(name: str, function: Callable[[*Ts], Awaitable[R]], /, *arguments: *Ts, retries: int = 0) -> R: ...
@overload
async def step(name: str, function: Callable[[*Ts], R], /, *arguments: *Ts, retries: int = 0) -> R: ...
async def step(name: str, function: Callable[[*Ts], Any], /, *arguments: *Ts, retries: int = 0) -> Any:
    """Run ``function(*arguments)`` at least once, and return when its result or its exception is committed.

    On a later attempt of the job the step with this name returns that result, or raises that exception, without
    running. A plain ``def`` runs in a thread. A call to a worker in a step counts once.

    Args:
        retries: how often an exception is retried: at once, then after 2 s, 4 s, and so on up to 5 minutes.
    Raises:
        UsageError: this is no job; it has used the name already; or the step has finished with other arguments.
        EncodeError: the function has run, and its result cannot be stored.
    """
    if inspect.iscoroutine(function):
        function.close()
        raise UsageError(f"pass the function and its arguments, not its call: zc.step({name!r}, function, *arguments)")
    steps = _own_steps("zc.step()")
    if not callable(function):
        raise UsageError(f"the step {name!r} needs a function, not {function!r:.80}: zc.step(name, function, ...)")
    if type(retries) is not int or retries < 0:
        raise ConfigError(f"retries= is an int of at least 0, not {retries!r}")
    return await steps.step(name, function, arguments, retries)


async def sleep(name: str, delay_s: float | None = None, /) -> None:
    """Wait in a job until ``delay_s`` after the first time that it got here. ``name`` is unique among its steps.

    A sleep of more than a minute ends the attempt, so the worker may sleep too. The job then resumes at its top.
    """
    steps = _own_steps("zc.sleep(), unlike asyncio.sleep(),")
    if delay_s is None or isinstance(delay_s, bool) or not isinstance(delay_s, int | float) or math.isnan(delay_s):
        raise ConfigError('a durable sleep takes a name and a number of seconds, as in zc.sleep("reminder", 3600)')
    await steps.sleep(name, delay_s)


def current_job() -> CurrentJob:
    """Return the ``id`` of the running job, the ``key`` of its worker, its ``attempt``, and the ``retry`` of a step."""
    attempt, running = _own_steps("zc.current_job()").attempt, STEP.get()
    return CurrentJob(attempt.id, attempt.key.name, attempt.number, 0 if running is None else running.retry)


def step_key() -> str:
    """Return an idempotency key for an outside service: the same each time that this step runs, and for no other."""
    running = STEP.get()
    if running is None:
        raise UsageError("zc.step_key() is for the function of a step: call it inside that, not in its arguments")
    return running.key
