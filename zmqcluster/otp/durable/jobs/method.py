"""``@job``: the decorator, its descriptor, the process of an attempt, and the typed methods that it adds to a class."""

from __future__ import annotations

import inspect
import logging
import traceback
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from typing import Any, Concatenate, Generic, NoReturn, ParamSpec, TypeVar, overload

from zmqcluster import telemetry
from zmqcluster.core import CallMethod, CastMethod, decode
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, DecodeError, UsageError, find_process_exit
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.functions import OWN_KEY
from zmqcluster.otp.durable.jobs.attempt import CALL, CAST, SAVE, Attempt, JobFunction, held
from zmqcluster.otp.durable.jobs.bound_job import CANCEL, LIST, WAIT, BoundJob
from zmqcluster.otp.durable.jobs.handle import JobHandle
from zmqcluster.otp.durable.jobs.listing import JobInfo, infos_of, inline_rows, job_rows
from zmqcluster.otp.durable.jobs.running_step import STEP
from zmqcluster.otp.durable.jobs.saved_errors import text_of
from zmqcluster.otp.durable.jobs.server_jobs import ServerJobs
from zmqcluster.otp.durable.jobs.steps import STEPS, Steps
from zmqcluster.otp.durable.jobs.stored_format import JOBS, JobRecord, Outcome, StepRecord, encode_bounded
from zmqcluster.otp.durable.once import call_once, refuse_misfit
from zmqcluster.otp.durable.retry_rules import misfit
from zmqcluster.otp.durable.rows.reader import RowReader
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.process import dictionary, set_label

__all__ = ["JobMethod", "job"]

log = logging.getLogger("zmqcluster.durable")

FAILED = "%s %r: the job %s (%s) has failed. Such errors of this job are not logged again for a minute"

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)


class JobMethod(JobFunction, Generic[P, R_co]):
    """The descriptor that ``@job`` creates; ``function`` is the decorated function."""

    def __init__(self, function: Callable[..., Any]) -> None:
        _check(function)
        self.function = function
        self.name = function.__name__

    def __set_name__(self, owner: type[Any], name: str) -> None:
        self.name = name
        for method in OWN_METHODS:
            setattr(owner, method.name, method)
        # No message reaches this one. As a typed method it has the classes in the job's annotations declared.
        setattr(owner, f"@job of {name}", CallMethod(_named(f"@job of {name}", wraps(self.function)(lambda _: None))))
        owner._has_jobs = True

    @overload
    def __get__(self, handle: None, owner: type[Any]) -> JobMethod[P, R_co]: ...
    @overload
    def __get__(self, handle: object, owner: type[Any]) -> BoundJob[P, R_co]: ...
    def __get__(self, handle: Any, owner: type[Any]) -> Any:
        if handle is None:
            return self
        if (dest := getattr(handle, "_dest", None)) is None:
            return BoundJob(self, getattr(handle, "_saved", None))
        return BoundJob(self, None, partial(getattr, handle), not isinstance(dest, Pid))

    def __call__(self, *_: object, **__: object) -> NoReturn:
        raise UsageError(f"{self.function.__qualname__} is a job: a handler begins it with self.{self.name}.start(...)")

    def encode_arguments(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> bytes:
        """Raises UsageError if they do not fit the function, and EncodeError."""
        if problem := misfit(self.function, len(arguments), *keywords):
            raise UsageError(f"{self.function.__qualname__}: {problem}. No job was started")
        return encode_bounded(f"the arguments of the job {self.name}", (arguments, keywords))

    # --- the process of an attempt

    async def run(self, attempt: Attempt) -> None:
        set_label(f"the job {attempt.cls.__qualname__}.{self.name}")
        dictionary()[OWN_KEY] = attempt.key
        origin, attempt.origin = attempt.origin, b""
        try:
            encoded, saved = (origin, {}) if isinstance(origin, bytes) else await _load(attempt, origin)
            decoded: Any = decode(encoded)
            arguments, keywords = decoded[0], decoded[1]
            problem = misfit(self.function, len(arguments), *keywords)
        except DecodeError as error:
            problem = str(error)
            arguments, keywords, saved = (), {}, {}
        if problem:
            attempt.end(held(f"its saved arguments do not fit: {problem}"))
            return
        origin = encoded = b""  # the job may run for long
        steps = Steps(attempt, saved)
        STEPS.set(steps)
        if STEP.get() is not None:
            STEP.set(None)
        try:
            attempt.end(await self._outcome(attempt, arguments, keywords))
        finally:
            steps.close()

    async def _outcome(self, attempt: Attempt, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Outcome:
        try:
            result = await self.function(JobHandle(attempt), *arguments, **keywords)
            return Outcome(self.name, "done", encode_bounded(f"the result of the job {self.name}", result))
        except (SystemExit, KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:
            attempt.check()
            if (end := find_process_exit(error)) is None:
                attempt.check_failure()
                return self._failed(attempt, error, type(error).__name__, text_of(error))
            if isinstance(end.reason, Crashed):  # of a linked process; any other exit signal is a loss
                attempt.end(self._failed(attempt, error, end.reason.kind, end.reason.text))
            raise

    def _failed(self, attempt: Attempt, error: BaseException, error_type: str, text: str) -> Outcome:
        if attempt.writer.may_log((attempt.kind, self.name, error_type)):
            log.error(FAILED, *attempt.key, self.name, attempt.id, exc_info=error)
        kind, key = attempt.key
        reason = Crashed(error_type, text, "".join(traceback.format_exception(error)), error)
        telemetry.emit("zmqcluster.job.failed", pid=current_pid(), kind=kind, key=key, job=self.name, reason=reason)
        return Outcome(self.name, "failed", (error_type, text))


async def _load(attempt: Attempt, record: JobRecord) -> tuple[bytes, dict[str, StepRecord]]:
    """Return the encoded arguments and the finished steps. Raises DecodeError."""
    rows = inline_rows(record)
    if record.room_bytes < 0:
        reader = RowReader(attempt.writer.row_store, attempt.key, attempt.life, attempt.writer.queries.ask)
        rows = {name: row async for name, row in job_rows(reader, attempt.id, record)}
    if (arguments := rows.pop("", None)) is None:
        raise DecodeError(0, "the store has no rows of the job")
    return arguments, {name: StepRecord.of(row) for name, row in rows.items()}


def _check(function: Any) -> None:
    if isinstance(function, type) or not callable(function):
        raise ConfigError(f"@job decorates a method, not {function!r}")
    if not inspect.iscoroutinefunction(function):
        raise ConfigError(
            f"{function.__qualname__} cannot be a job, which is an `async def` that does not yield. Blocking code "
            "belongs in a step: await zc.step(name, function)"
        )
    if (name := function.__name__) in vars(GenServer):
        raise ConfigError(f"{function.__qualname__} cannot be a job: every server has a {name!r} of its own")


def job(function: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]], /) -> JobMethod[P, R]:
    """Make an async method of a durable class a job: work beside the mailbox, which resumes after any loss.

    A handler begins it with ``self.method.start(...)``. Its first argument is a handle to the server, not the state.
    After a loss it runs again from its top, and each ``step`` that has finished returns its saved result.
    """
    return JobMethod(function)


# --- the typed methods, under names that no attribute can have


def _call(
    server: GenServer, job_id: str, number: int, name: str, key: str | None, /, *arguments: Any, **keywords: Any
) -> Any:
    server._saved.feature(ServerJobs).check_current(job_id, number)
    method = getattr(type(server), name)
    function = method.handler if isinstance(method, CallMethod) else method.function
    if key is not None:
        return call_once({name: function}, server, name, key, *arguments, **keywords)
    try:
        return function(server, *arguments, **keywords)
    except TypeError as error:
        refuse_misfit(server, function, error)
        raise


def _cast(server: GenServer, job_id: str, number: int, name: str, /, *arguments: Any, **keywords: Any) -> Any:
    if server._saved.feature(ServerJobs).is_current(job_id, number):
        return getattr(type(server), name).function(server, *arguments, **keywords)
    return None


def _save(server: GenServer, job_id: str, number: int, name: bytes, row: bytes) -> None:
    server._saved.feature(ServerJobs).save_step(job_id, number, name, row)


def _cancel(server: GenServer, name: str, job_id: str | None) -> None:
    server._saved.feature(ServerJobs).cancel(name, job_id)


def _list(server: GenServer, name: str) -> list[JobInfo]:
    return [each for each in infos_of(server._saved.extra_fields.get(JOBS, {})) if each.name == name]


def _wait(server: GenServer, job_id: str) -> Any:
    return server._saved.feature(ServerJobs).outcomes.wait(job_id)


def _named(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    function.__name__ = function.__qualname__ = name
    return function


OWN_METHODS: tuple[CallMethod[..., Any] | CastMethod[...], ...] = (
    CallMethod(_named(CALL, _call)),
    CastMethod(_named(CAST, _cast)),
    CallMethod(_named(SAVE, _save)),
    CallMethod(_named(CANCEL, _cancel)),
    CallMethod(_named(LIST, _list), read_only=True),
    CallMethod(_named(WAIT, _wait), read_only=True),
)
