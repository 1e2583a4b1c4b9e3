"""``@job``: the decorator, its descriptor, and the process of an attempt."""

from __future__ import annotations

import inspect
import logging
import traceback
from collections.abc import Callable, Coroutine
from functools import cached_property, partial
from typing import Any, Concatenate, Generic, NoReturn, ParamSpec, Protocol, TypeVar, overload

from zmqcluster import telemetry
from zmqcluster.core import decode, dictionary, new_tuple, running_state, set_label
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, DecodeError, UsageError, find_process_exit
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.agenda import misfit
from zmqcluster.otp.durable.jobs.attempt import (
    RELEASE,
    Attempt,
    Failure,
    HasTerms,
    JobFunction,
    Permits,
    Terms,
    held,
    terms_of,
)
from zmqcluster.otp.durable.jobs.bound_job import BoundJob
from zmqcluster.otp.durable.jobs.commands import OWN_METHODS, methods_of
from zmqcluster.otp.durable.jobs.handle import JobHandle
from zmqcluster.otp.durable.jobs.handle_command import check_all_awaited
from zmqcluster.otp.durable.jobs.history import History
from zmqcluster.otp.durable.jobs.listing import inline_rows, job_rows
from zmqcluster.otp.durable.jobs.record import WHOLE_JOB, JobRecord, Outcome, encode_bounded, encode_name
from zmqcluster.otp.durable.jobs.saved_errors import text_of
from zmqcluster.otp.durable.jobs.steps import STEPS, Steps
from zmqcluster.otp.durable.jobs.tries import STEP
from zmqcluster.otp.durable.rows.collection import RowReader
from zmqcluster.otp.durable.saved_state import OWN_KEY
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.forked_child import end_child_of_loop
from zmqcluster.runtime.sentry import report_job_failure

__all__ = ["JobMethod", "job"]

log = logging.getLogger("zmqcluster.durable")

FAILED = "%s %r: the job %s (%s) has failed, and is kept for a retry. Such errors are not logged again for a minute"

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
JobLimit = HasTerms | Terms | Callable[..., HasTerms | Terms] | None


class JobMethod(JobFunction, Generic[P, R_co]):
    """The descriptor that ``@job`` creates; ``function`` is the decorated function."""

    def __init__(self, function: Callable[..., Any], limit: JobLimit = None) -> None:
        _check(function)
        is_function = callable(limit) and not isinstance(limit, HasTerms)
        self.limit = limit if limit is None or is_function else terms_of(limit)
        self.function = function
        self.name = function.__name__
        self.names: list[str] = []  # more than one after ``former_name = job``

    def __set_name__(self, owner: type[Any], name: str) -> None:
        self.names.append(name)
        self.name = next((each for each in self.names if getattr(owner, each, None) is self), name)
        for method in (*OWN_METHODS, *methods_of(self, name)):
            setattr(owner, method.name, method)
        owner._has_jobs = True

    @overload
    def __get__(self, handle: None, owner: type[Any]) -> JobMethod[P, R_co]: ...
    @overload
    def __get__(self, handle: object, owner: type[Any]) -> BoundJob[P, R_co]: ...
    def __get__(self, handle: Any, owner: type[Any]) -> Any:
        if handle is None:
            return self
        if (state := running_state()) is not None and getattr(handle, "_saved", None) is state:
            return BoundJob(self, state)  # it has no ``_dest``, and to look for an empty slot is slow
        if (dest := getattr(handle, "_dest", None)) is None:
            return BoundJob(self, getattr(handle, "_saved", None))
        return BoundJob(self, None, partial(getattr, handle), not isinstance(dest, Pid))

    def __call__(self, *_: object, **__: object) -> NoReturn:
        raise UsageError(f"{self.function.__qualname__} is a job: a handler begins it with self.{self.name}.start(...)")

    def encode_arguments(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> bytes:
        """Raises UsageError if they do not fit the function, and EncodeError."""
        if problem := misfit(self.function, len(arguments), *keywords):
            raise UsageError(f"{self.function.__qualname__}: {problem}. No job was started")
        return encode_bounded("the arguments of the job {}", self.name, (arguments, keywords))

    @cached_property
    def _signature(self) -> inspect.Signature:
        return inspect.signature(self.function)

    @cached_property
    def _has_defaults(self) -> bool:
        return any(each.default is not each.empty for each in self._signature.parameters.values())

    def terms_for(self, encoded: bytes) -> Terms:
        """A function gets all arguments that can be positional as such, with the defaults. Raises ConfigError."""
        if isinstance(self.limit, Terms):
            return self.limit
        decoded: Any = decode(encoded)
        arguments, keywords = decoded[:2]
        if keywords or self._has_defaults:
            bound = self._signature.bind(None, *arguments, **keywords)
            bound.apply_defaults()
            arguments, keywords = bound.args[1:], bound.kwargs
        try:
            return terms_of(self.limit(*arguments, **keywords))
        except Exception as error:
            raise ConfigError(f"limit= of {self.function.__qualname__} fails for its arguments: {error!r}") from error

    # --- the process of an attempt

    async def _take_permit(self, attempt: Attempt, encoded: bytes, details: dict[str, Any]) -> Permits | None:
        """Acquire the permit of the whole job, or else pause the attempt."""
        if self.limit is None:  # a deploy has removed it
            await attempt.call(RELEASE, ([WHOLE_JOB],))
            return None
        try:
            terms = self.terms_for(encoded)
        except ConfigError as error:
            attempt.pause(held(str(error)))
        permits: Permits = attempt.writer.limits.permits_of_attempt(attempt, details)
        await permits.acquire(None, terms)
        return permits

    async def run(self, attempt: Attempt) -> None:
        set_label(f"the job {attempt.cls.__qualname__}.{self.name}")
        dictionary()[OWN_KEY] = attempt.key
        origin = attempt.take_origin()
        try:
            encoded, rows = (origin, {}) if isinstance(origin, bytes) else await _load(attempt, origin)
            decoded: Any = decode(encoded)
            arguments, keywords, history = decoded[0], decoded[1], History(attempt, rows)
        except DecodeError as error:
            attempt.end(held(f"its saved arguments do not fit: {error}"))
            return
        if problem := misfit(self.function, len(arguments), *keywords):
            attempt.end(held(f"its saved arguments do not fit: {problem}"))
            return
        details = {} if isinstance(origin, bytes) else origin.details
        is_limited = self.limit is not None or (isinstance(origin, JobRecord) and origin.permit(WHOLE_JOB))
        permits = await self._take_permit(attempt, encoded, details) if is_limited else None
        steps = Steps(attempt, history, details, permits)
        del origin, encoded, rows, permits  # the job may run for long
        STEPS.set(steps)
        if STEP.get() is not None:
            STEP.set(None)
        try:
            try:
                result = await self.function(JobHandle(attempt), *arguments, **keywords)
                if steps.unawaited:
                    await check_all_awaited(steps.unawaited)
                encoded = encode_bounded("the result of the job {}", self.name, result)
                ending: Outcome | Failure = new_tuple(Outcome, self.name, "done", encoded)
            except BaseException as error:
                if (failure := self._failure_of(steps, error)) is None:
                    raise
                ending = failure
            if attempt.closing is not None:
                steps.on_job_ended()
            attempt.end(ending, history.unsaved if type(ending) is Failure else None)
        finally:
            steps.close()

    async def run_traced(self, attempt: Attempt, tracer: tracing.Tracer) -> None:
        async def run() -> None:
            try:
                await self.run(attempt)
            finally:
                if isinstance(attempt.ending, Failure):
                    tracer.fail(attempt.ending.error_type, attempt.ending.text)

        to = tracing.Destination("job", attempt.key, self.name, attempt.id, attempt.number)
        await tracer.process(to, attempt.trace, run)

    def _failure_of(self, steps: Steps, error: BaseException) -> Failure | None:
        """Return None if the error must unwind the process."""
        end_child_of_loop(error)
        if isinstance(error, SystemExit | KeyboardInterrupt | GeneratorExit):
            return None
        steps.attempt.check()
        if (end := find_process_exit(error)) is None:
            steps.attempt.check_failure()
            return self._failed(steps, error, type(error).__name__, text_of(error))
        if isinstance(end.reason, Crashed):  # of a linked process; any other exit signal is a loss
            steps.attempt.end(self._failed(steps, error, end.reason.kind, end.reason.text))
        return None

    def _failed(self, steps: Steps, error: BaseException, error_type: str, text: str) -> Failure:
        attempt, names = steps.attempt, steps.failed_steps(error)

        def log_failure() -> None:
            if attempt.writer.may_log((attempt.kind, self.name, error_type)):
                log.error(FAILED, *attempt.key, self.name, attempt.id, exc_info=error)

        report_job_failure(error, names, log_failure)
        kind, key = attempt.key
        reason = Crashed(error_type, text, "".join(traceback.format_exception(error)), error)
        telemetry.emit("zmqcluster.job.failed", pid=current_pid(), kind=kind, key=key, job=self.name, reason=reason)
        tries_count = steps.history.tries_counts.get(names[0], 0) + 1 if names else 0
        return Failure(error_type, text, [*map(encode_name, names)], tries_count, encode_name(steps.reaction_to(error)))


async def _load(attempt: Attempt, record: JobRecord) -> tuple[bytes, dict[str, bytes]]:
    """Return the encoded arguments and the finished steps. Raises DecodeError."""
    rows = inline_rows(record)
    if record.has_stored_rows:
        reader = RowReader(attempt.writer.row_store, attempt.key, attempt.life, attempt.writer.queries.ask)
        rows = {name: row async for name, row in job_rows(reader, attempt.id, record)}
    if (arguments := rows.pop("", None)) is None:
        raise DecodeError(0, "the store has no rows of the job")
    return arguments, rows


def _check(function: Any) -> None:
    if isinstance(function, HasTerms | Terms):
        raise ConfigError("the limit of a job is a keyword: @zc.job(limit=...)")
    if isinstance(function, type) or not callable(function):
        raise ConfigError(f"@job decorates a method, not {function!r}")
    if not inspect.iscoroutinefunction(function):
        raise ConfigError(
            f"{function.__qualname__} cannot be a job, which is an `async def` that does not yield. Blocking code "
            "belongs in a step: await zc.step(name, function)"
        )
    if (name := function.__name__) in vars(GenServer):
        raise ConfigError(f"{function.__qualname__} cannot be a job: every server has a {name!r} of its own")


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
