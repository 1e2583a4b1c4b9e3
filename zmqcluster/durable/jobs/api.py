"""The public interface of jobs: the decorator ``@job``, and ``step``, ``sleep`` and ``wait`` for the code of a job.

A job is an async method of a durable server that runs beside the server's handlers. An attempt is one run of that
method, in a process of its own. A step is a part of it whose result is committed. After a loss or a long wait the next
attempt begins at the top again, and each step that has finished returns its saved result.

``JobMethod.run`` is the body of an attempt's process. An attempt that cannot run the job, because the saved arguments
or the limit no longer fit the code, ends with ``held``: the job then waits for another release.
"""

from __future__ import annotations

import inspect
import logging
import math
import traceback
from collections.abc import Awaitable, Callable, Coroutine
from functools import cached_property, partial, wraps
from types import CoroutineType
from typing import Any, Concatenate, Generic, NamedTuple, NoReturn, ParamSpec, Protocol, TypeVar, TypeVarTuple, overload

from zmqcluster import telemetry
from zmqcluster.core import CallMethod, dictionary, new_tuple, running_state, send_as_worker, set_label
from zmqcluster.core import self as current_pid
from zmqcluster.durable.jobs import commands
from zmqcluster.durable.jobs.attempt import (
    RELEASE,
    Attempt,
    AttemptFailure,
    HasTerms,
    JobFunction,
    Permits,
    PermitTerms,
    held,
    terms_of,
)
from zmqcluster.durable.jobs.backoff import Backoff
from zmqcluster.durable.jobs.cancel_letters import end_if_cancelled
from zmqcluster.durable.jobs.cancelled_starts import CUTOFFS
from zmqcluster.durable.jobs.commands import OWN_METHODS, REFUSED
from zmqcluster.durable.jobs.handles import BoundJob, JobHandle, check_all_awaited
from zmqcluster.durable.jobs.host import ServerJobs, named
from zmqcluster.durable.jobs.listing import inline_rows, job_rows
from zmqcluster.durable.jobs.record import WHOLE_JOB, JobRecord
from zmqcluster.durable.jobs.replay import JobHistory
from zmqcluster.durable.jobs.row_format import Outcome, encode_bounded, encode_name, encode_result
from zmqcluster.durable.jobs.saved_errors import text_of
from zmqcluster.durable.jobs.signals import checked_signal
from zmqcluster.durable.jobs.steps import STEPS, Steps
from zmqcluster.durable.jobs.tries import STEP, RetryOn, StepFunction
from zmqcluster.durable.mail.inbox import Inbox
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.agenda import misfit
from zmqcluster.durable.state.saved_state import OWN_KEY
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import ConfigError, DecodeError, UsageError, find_process_exit
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.integrations.sentry import report_job_failure
from zmqcluster.native.annotations import signature
from zmqcluster.native.codec import decode_stored
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.forked_child import end_child_of_loop
from zmqcluster.runtime.process import is_duration

__all__ = [
    "CurrentJob", "JobMethod",
    "check_tries", "current_job", "current_steps", "end_as_failed", "job", "sleep", "step", "step_key", "wait",
]

log = logging.getLogger("zmqcluster.durable")

FAILED = "%s %r: the job %s (%s) has failed, and is kept for a retry: %s: %r"
NOT_TAKEN = "no job {0} has taken the signal {1!r}: it has ended, or that wait has had its signal or its timeout"

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
Ts = TypeVarTuple("Ts")
JobLimit = HasTerms | PermitTerms | Callable[..., HasTerms | PermitTerms] | None


# --- the decorator


class JobDecorator(Protocol):
    def __call__(self, function: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]], /) -> JobMethod[P, R]: ...


@overload
def job(function: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]], /) -> JobMethod[P, R]: ...
@overload
def job(*, limit: JobLimit = None) -> JobDecorator: ...
def job(function: Any = ..., /, *, limit: JobLimit = None) -> Any:
    """Make an async method of a durable class a job: work beside the mailbox, which resumes after any loss.

    A handler begins it with ``self.method.start(...)``. Its first argument is a handle to the server, not the state.
    After a loss it runs again from its top, and each ``step`` that has finished returns its saved result.

    Args:
        limit: the whole job runs under a permit of this ``Limit``. For a group, a priority or a cost, pass a function
            of the job's arguments: ``limit=lambda tenant, *_: exports(group=tenant)``.
    """
    return partial(JobMethod, limit=limit) if function is ... else JobMethod(function, limit)


class JobMethod(JobFunction, Generic[P, R_co]):
    """The descriptor that ``@job`` creates; ``function`` is the decorated function."""

    def __init__(self, function: Callable[..., Any], limit: JobLimit = None) -> None:
        _check(function)
        is_function = callable(limit) and not isinstance(limit, HasTerms)
        if limit is None or is_function:
            self.limit = limit
        else:
            self.limit = terms_of(limit)
        self.function = function
        self.name = function.__name__
        self.names: list[str] = []  # more than one after ``former_name = job``

    def __set_name__(self, owner: type[Any], name: str) -> None:
        """Add the typed methods of jobs to the class. New jobs are saved under the first name that it still has."""
        self.names.append(name)
        self.name = next((each for each in self.names if getattr(owner, each, None) is self), name)
        for method in (*OWN_METHODS, *_calls_of(self, name)):
            setattr(owner, method.name, method)
        owner._has_jobs = True

    @overload
    def __get__(self, handle: None, owner: type[Any]) -> JobMethod[P, R_co]: ...
    @overload
    def __get__(self, handle: object, owner: type[Any]) -> BoundJob[P, R_co]: ...
    def __get__(self, handle: Any, owner: type[Any]) -> Any:
        if handle is None:
            return self
        # ``self`` in a handler is tested first: it has no ``_dest``, and to look for an empty slot is slow.
        state = running_state()
        if state is not None and getattr(handle, "_saved", None) is state:
            return BoundJob(self, state)
        dest = getattr(handle, "_dest", None)
        if dest is None:  # the server itself, outside of its handlers
            return BoundJob(self, getattr(handle, "_saved", None))
        return BoundJob(self, None, partial(getattr, handle), is_restarted=not isinstance(dest, Pid))

    def __call__(self, *_: object, **__: object) -> NoReturn:
        raise UsageError(f"{self.function.__qualname__} is a job: a handler begins it with self.{self.name}.start(...)")

    def encode_arguments(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> bytes:
        """Return the arguments of a new job as they are saved. Raises UsageError if they do not fit; EncodeError."""
        problem = misfit(self.function, len(arguments), *keywords)
        if problem:
            raise UsageError(f"{self.function.__qualname__}: {problem}. No job was started")
        return encode_bounded("the arguments of the job {}", self.name, (arguments, keywords))

    @cached_property
    def _signature(self) -> inspect.Signature:
        return signature(self.function)

    @cached_property
    def _has_defaults(self) -> bool:
        return any(each.default is not each.empty for each in self._signature.parameters.values())

    def terms_for(self, encoded: bytes) -> PermitTerms:
        """Return what a job with these arguments asks of its limit. Raises ConfigError.

        A function in ``limit=`` gets all arguments that can be positional as such, with their defaults.
        """
        if isinstance(self.limit, PermitTerms):
            return self.limit
        decoded: Any = decode_stored(encoded)
        arguments, keywords = decoded[:2]
        if keywords or self._has_defaults:
            bound = self._signature.bind(None, *arguments, **keywords)
            bound.apply_defaults()
            arguments = bound.args[1:]
            keywords = bound.kwargs
        try:
            return terms_of(self.limit(*arguments, **keywords))
        except Exception as error:
            raise ConfigError(f"limit= of {self.function.__qualname__} fails for its arguments: {error!r}") from error

    # --- the process of an attempt

    async def _take_permit(self, attempt: Attempt, encoded: bytes, record: JobRecord | None) -> Permits | None:
        """Acquire the permit of the whole job, or else pause the attempt."""
        if self.limit is None:  # a deploy has removed it
            await attempt.call(RELEASE, ([WHOLE_JOB],))
            return None
        try:
            terms = self.terms_for(encoded)
        except ConfigError as error:
            attempt.pause(held(str(error)))
        permits: Permits = current_writer().limits.permits_of_attempt(attempt, record)
        await permits.acquire(None, terms)
        return permits

    async def run(self, attempt: Attempt) -> None:
        """Load the job, get its permit, run its function, and give the attempt its ending."""
        set_label(f"the job {attempt.cls.__qualname__}.{self.name}")
        dictionary()[OWN_KEY] = attempt.key
        send_as_worker(attempt.key)
        origin = attempt.take_origin()
        record = None if isinstance(origin, bytes) else origin
        if attempt.has_rested:
            await end_if_cancelled(attempt)
        try:
            encoded, rows = (origin, {}) if isinstance(origin, bytes) else await _load(attempt, origin)
            decoded: Any = decode_stored(encoded)
            arguments, keywords = decoded[:2]
            history = JobHistory(attempt, rows)
        except DecodeError as error:
            attempt.end(held(f"its saved arguments do not fit: {error}"))
            return
        problem = misfit(self.function, len(arguments), *keywords)
        if problem:
            attempt.end(held(f"its saved arguments do not fit: {problem}"))
            return

        permits = None
        if self.limit is not None or (record is not None and WHOLE_JOB in (*record.permits, *record.reservations)):
            permits = await self._take_permit(attempt, encoded, record)
        steps = Steps(attempt, history, record, permits)
        del origin, encoded, rows, permits  # the job may run for long
        STEPS.set(steps)
        if STEP.get() is not None:
            STEP.set(None)

        try:
            try:
                result = await self.function(JobHandle(attempt), *arguments, **keywords)
                if steps.unawaited:
                    await check_all_awaited(steps.unawaited)
                encoded = encode_result("the result of the job {}", self.name, result)
                ending: Outcome | AttemptFailure = Outcome(self.name, "done", encoded, 0, None, 0, steps.last_error)
            except BaseException as error:
                failure = self._failure_of(steps, error)
                if failure is None:
                    raise
                ending = failure
            if attempt.closing is not None:
                steps.on_job_ended()
            attempt.end(ending, history.unsaved if type(ending) is AttemptFailure else None)
        finally:
            steps.close()

    async def run_traced(self, attempt: Attempt, tracer: tracing.Tracer) -> None:
        async def run() -> None:
            try:
                await self.run(attempt)
            finally:
                if isinstance(attempt.ending, AttemptFailure):
                    tracer.fail(attempt.ending.error_type, attempt.ending.text)

        to = tracing.Destination("job", attempt.key, attempt.name, attempt.id, attempt.number)
        await tracer.process(to, attempt.trace, run)

    def _failure_of(self, steps: Steps, error: BaseException) -> AttemptFailure | None:
        """Return how an exception of the job's function fails the job; None if it must unwind the process instead."""
        end_child_of_loop(error)
        if isinstance(error, SystemExit | KeyboardInterrupt | GeneratorExit):
            return None
        steps.attempt.check()
        end = find_process_exit(error)
        if end is None:
            steps.attempt.check_failure()
            return self._failed(steps, error, type(error).__name__, text_of(error))
        if isinstance(end.reason, Crashed):  # of a linked process; any other exit signal is a loss
            steps.attempt.end(self._failed(steps, error, end.reason.kind, end.reason.text))
        return None

    def _failed(self, steps: Steps, error: BaseException, error_type: str, text: str) -> AttemptFailure:
        """Report the failure of the job, and return the ending of its attempt."""
        attempt = steps.attempt
        names = steps.failed_steps(error)

        def log_failure() -> None:
            has_traceback = attempt.writer.may_log((attempt.kind, self.name, error_type))
            about = (*attempt.key, self.name, attempt.id, error_type, text)
            log.error(FAILED, *about, exc_info=error if has_traceback else None)

        report_job_failure(error, names, log_failure)
        return _ending_for(steps, error, error_type, text, names)


def end_as_failed(steps: Steps, error: BaseException, step_name: str) -> None:
    """Fail the running job with the error of a step, which the caller has logged. The job's code then returns."""
    steps.attempt.end(_ending_for(steps, error, type(error).__name__, text_of(error), [step_name]))


def _ending_for(steps: Steps, error: BaseException, error_type: str, text: str, names: list[str]) -> AttemptFailure:
    """Emit the event of a failed job, and return the ending of its attempt. ``names`` are the steps that caused it."""
    kind, key = steps.attempt.key
    reason = Crashed(error_type, text, "".join(traceback.format_exception(error)), error)
    name = steps.attempt.name
    telemetry.emit("zmqcluster.job.failed", pid=current_pid(), kind=kind, key=key, job=name, reason=reason)
    tries_count = steps.history.tries_counts.get(names[0], 0) + 1 if names else 0
    return AttemptFailure(
        error_type, text, [*map(encode_name, names)], tries_count, encode_name(steps.reaction_to(error))
    )


async def _load(attempt: Attempt, record: JobRecord) -> tuple[bytes, dict[str, bytes]]:
    """Return the encoded arguments and the finished steps. Raises DecodeError."""
    rows = inline_rows(record)
    if record.has_stored_rows:
        reader = RowReader(attempt.writer.row_store, attempt.key, attempt.life, attempt.writer.queries.ask)
        rows = {name: row async for name, row in job_rows(reader, attempt.id, record)}
    arguments = rows.pop("", None)
    if arguments is None:
        raise DecodeError(0, "the store has no rows of the job")
    return arguments, rows


def _check(function: Any) -> None:
    """Raise ConfigError if this cannot be the function of a job."""
    if isinstance(function, HasTerms | PermitTerms):
        raise ConfigError("the limit of a job is a keyword: @zc.job(limit=...)")
    if isinstance(function, type) or not callable(function):
        raise ConfigError(f"@job decorates a method, not {function!r}")
    if not inspect.iscoroutinefunction(function):
        raise ConfigError(
            f"{function.__qualname__} cannot be a job, which is an `async def` that does not yield. Blocking code "
            "belongs in a step: await zc.step(name, function)"
        )
    name = function.__name__
    if name in vars(GenServer):
        raise ConfigError(f"{function.__qualname__} cannot be a job: every server has a {name!r} of its own")


def _calls_of(job: JobMethod[..., Any], name: str) -> list[CallMethod[..., Any]]:
    """Return the calls that a handle has as ``name.start`` and so on."""

    @wraps(job.function)  # for its signature, and so that the classes in its annotations are declared
    def start_call(server: Any, /, *arguments: Any, **keywords: Any) -> str:
        if CUTOFFS in server._saved.extra_fields:
            cancelled_id = commands.end_cancelled_start(server._saved, job.name)
            if cancelled_id is not None:
                return cancelled_id
        return str(server._saved.feature(ServerJobs).start(job, job.encode_arguments(arguments, keywords)))

    def signal_call(server: Any, name: str, value: Any = None, *, job_id: str | None = None) -> bool:
        is_taken = commands.signal(server._saved, job.name, name, value, job_id)
        inbox = server._saved.find(Inbox)
        if not is_taken and inbox is not None and inbox.running is not None:  # nobody reads the reply to a letter
            raise UsageError(NOT_TAKEN.format(job.name, name))
        return is_taken

    def cancel_call(server: Any, job_id: str | None = None) -> Any:
        return commands.cancel_for_caller(server, job.name, job_id)

    def accept_call(server: Any, job_id: str | None = None) -> bool:
        return commands.accept(server._saved, job.name, job_id)

    async def retry_call(server: Any, job_id: str, *, from_step: str | None = None, force: bool = False) -> bool:
        return await commands.retry(server._saved, job.name, job_id, from_step, force)

    async def discard_call(server: Any, job_id: str) -> bool:
        return await commands.discard(server._saved, job.name, job_id)

    calls: dict[str, Callable[..., Any]] = {
        "start": start_call,
        "signal": signal_call,
        "cancel": cancel_call,
        "accept": accept_call,
        "retry": retry_call,
        "discard": discard_call,
    }
    def check_start(*arguments: Any, **keywords: Any) -> None:
        job.encode_arguments(arguments, keywords)

    checks: dict[str, Callable[..., None]] = {"start": check_start, "signal": commands.check_signal}
    for command, call in calls.items():  # the sender of a letter runs these, because it gets no reply
        vars(call)["check_values"] = checks.get(command, commands.check_job_id)
    if isinstance(job.limit, PermitTerms):  # a function may have effects or need the node, so no sender calls it
        vars(start_call)["limit_name"] = job.limit.limit
    return [CallMethod(named(f"{name}.{command}", call), raises=REFUSED) for command, call in calls.items()]


# --- the functions for the code of a job. Each checks its arguments, and passes them to the Steps of the running job.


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
    backoff: Backoff | None = None,
    timeout_s: float | None = None,
    limit: HasTerms | PermitTerms | None = None,
) -> R: ...
@overload
async def step(
    name: str,
    function: Callable[[*Ts], R],
    /,
    *arguments: *Ts,
    retries: int = 0,
    retry_on: RetryOn = Exception,
    backoff: Backoff | None = None,
    timeout_s: float | None = None,
    limit: HasTerms | PermitTerms | None = None,
) -> R: ...
async def step(
    name: str,
    function: Callable[[*Ts], Any],
    /,
    *arguments: *Ts,
    retries: int = 0,
    retry_on: RetryOn = Exception,
    backoff: Backoff | None = None,
    timeout_s: float | None = None,
    limit: HasTerms | PermitTerms | None = None,
) -> Any:
    """Run ``function(*arguments)`` at least once, and return when its result or its exception is committed.

    On a later attempt of the job the step with this name returns that result, or raises that exception, without
    running. A plain ``def`` runs in a thread. A call to a worker in a step counts once.

    Args:
        retries: how often an exception is retried: at once, then after 2 s, 4 s, and so on up to 5 minutes. If
            the exception carries a longer ``Retry-After``, the step waits for that, up to an hour.
        retry_on: which exceptions are retried: a class, a tuple of classes, or a function that gets the exception.
        backoff: gets the exception and the number of the failed try, from 1. It returns the seconds until the next
            try, or None for the default. If it fails, that is logged, and the default applies.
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
    if retries or type(retries) is not int or timeout_s is not None or backoff is not None:
        check_tries(retries, timeout_s, backoff)
    if retry_on is not Exception:
        _check_retry_on(retry_on)
    terms = None if limit is None else terms_of(limit)
    call = new_tuple(StepFunction, function, arguments, retries, retry_on, timeout_s, terms, backoff)
    return await steps.run(name, call)


def check_tries(retries: int, timeout_s: float | None, backoff: Backoff | None) -> None:
    """Raise ConfigError if these options of a step are invalid."""
    if type(retries) is not int or retries < 0:
        raise ConfigError(f"retries= is an int of at least 0, not {retries!r}")
    if timeout_s is not None and not is_duration(timeout_s):
        raise ConfigError(f"timeout_s= is None or a number of seconds, not {timeout_s!r}")
    if backoff is not None and (not callable(backoff) or inspect.iscoroutinefunction(backoff)):
        raise ConfigError(f"backoff= is a plain def of the error and the number of the try, not {backoff!r:.80}")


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

    Like a sleep, a wait of more than a minute ends the attempt, and costs nothing meanwhile. A job with many steps
    first stays in memory for a while after each signal.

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
