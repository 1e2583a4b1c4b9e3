"""The objects through which a program reaches jobs, and a job reaches its server.

A BoundJob is a job method of one server, such as ``self.pay`` or ``orders[key].pay``. Its commands are ``start``,
``signal``, ``cancel``, ``accept``, ``retry`` and ``discard``. In a handler of that server, a command is a part of the
handler's change. On a handle it is a call, which must be awaited. Type checkers cannot tell the two apart, so a missing
``await`` is found at run time.

A JobHandle is the first argument of a job's function. It stands for the job's own server. Its calls and casts carry the
number of the job's attempt, which is one run of that function, so the server refuses those of an earlier attempt.

A signal that no job takes may stand for a payment. So each is logged, without its value, if the caller ignores that.
"""

from __future__ import annotations  # some annotations name types that only a stub has

import asyncio
import builtins
import inspect
import logging
import sys
from collections.abc import Awaitable, Callable, Generator
from functools import partial
from types import MethodType
from typing import TYPE_CHECKING, Any, Concatenate, NoReturn, cast

from zmqcluster.core import THREAD_POOL, CallMethod, CastMethod, current_scheduler
from zmqcluster.durable.jobs import commands
from zmqcluster.durable.jobs.attempt import CALL, Attempt, JobFunction
from zmqcluster.durable.jobs.commands import CANCEL, LIST
from zmqcluster.durable.jobs.host import RESULT, ServerJobs
from zmqcluster.durable.jobs.listing import infos_of
from zmqcluster.durable.jobs.outcomes import POLL_S
from zmqcluster.durable.jobs.pool import node_jobs
from zmqcluster.durable.jobs.reused_keys import KeyedCall, call_with_key
from zmqcluster.durable.jobs.row_format import check_id
from zmqcluster.durable.jobs.steps import STEPS, Steps
from zmqcluster.durable.jobs.tries import STEP, StepFunction
from zmqcluster.durable.once.once import STEP_RETRY, TRY
from zmqcluster.durable.rows.log import Log
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.errors import (
    CallTimeout,
    ConfigError,
    ConnectionFailed,
    JobCancelled,
    JobFailed,
    NoMember,
    NoProcessError,
    NoQuorum,
    NoSuchJob,
    NoSuchMethod,
    NotRegistered,
    NotSaved,
    ServerExited,
    UnsendableReply,
    UsageError,
)
from zmqcluster.native.codec import decode_stored
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.otp.streams.method import StreamMethod
from zmqcluster.runtime.introspection import is_dropped, is_dropped_or_tested
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import is_duration
from zmqcluster.stores.store import Key

if TYPE_CHECKING:
    from zmqcluster.durable.jobs.command_types import (  # pyright: ignore[reportMissingModuleSource]
        CommandProperty,
        StartCommand,
    )

log = logging.getLogger("zmqcluster.durable")

RETRY_S = 0.25  # between two calls for an outcome that fail
# NoSuchMethod: the worker runs on a node whose release of its class has no jobs.
IN_FAILOVER = (
    *(CallTimeout, ConnectionFailed, NoMember, NoProcessError, NoQuorum),
    *(NoSuchMethod, NotRegistered, NotSaved, ServerExited, UnsendableReply),
)
BEGIN_TURNS = 8  # of the event loop, within which a new task begins its command, also through wait_for
STREAMING_CALLS = 10  # so many calls of one method in one step cause a warning

ON_HANDLE = "await it on a handle to the worker"
NOT_AWAITED = "{0}(...) has done nothing, because it is not awaited: write await before it"
DROPPED = (
    "%s: %s(%r) has returned False, which its caller ignores. The signal is lost: the job has ended or failed, or that "
    "wait has had its signal or its timeout"
)
STREAMS = (
    "%s.%s: a step calls %s() again and again. Each call in a step counts once, so a later attempt with other "
    "arguments holds the job. If this streams tokens or progress, make the method a @zc.cast"
)
NO_STATE = (
    "the job {0} gets a handle to its worker, not its state, because it runs beside the handlers: {1} {2!r} in a "
    "@zc.call method, and await that"
)
NO_METHOD = "{0} has no method {1!r}. If a deploy has removed or renamed it, correct the job and retry it. Otherwise, "
NO_KEY = "{0} has no {1!r}: for the key of the job's worker, call zc.own_key()"
NO_MAIL = "a job's handle has no {0}.{1}(): call {0}(...) in a step, or write await workers[key].{0}.enqueue(...)"
NO_FOLLOW = ". To follow it, write workers[zc.own_key()].{0}.follow()"

_ABSENT = object()


# --- a job method, as handlers and callers see it


def command[**P, R](in_handler: Callable[Concatenate[Any, P], R]) -> CommandProperty[P, R]:
    """Decorate a method of BoundJob that runs in a handler, and is a call with the same parameters on a handle."""
    bound = property(lambda job: job._command(in_handler.__name__, in_handler), doc=in_handler.__doc__)
    return cast("CommandProperty[P, R]", bound)


class BoundJob[**P, R]:
    """Controls the jobs of one ``@zc.job`` method of one server.

    In a handler, this object is ``self.method``. From outside it is ``worker.method``, and all its methods must be
    awaited.
    """

    __slots__ = ("_bind", "_is_restarted", "_method", "_state")

    def __init__(
        self, method: Any, state: SavedState | None, bind: Callable[[str], Any] | None = None, is_restarted: bool = True
    ) -> None:
        self._method = method
        self._state = state
        self._bind = bind
        self._is_restarted = is_restarted

    def __call__(self, *_: object, **__: object) -> NoReturn:
        name = self._method.name
        raise UsageError(f"{name} is a job, which is started: write self.{name}.start(...), on a handle with await")

    # --- In a handler these are a part of its change. On a handle they are calls, with all that a call has.

    @property
    def start(self) -> StartCommand[P]:
        """``start(*arguments, **keywords)`` starts a job with these arguments, and returns the job's id.

        In a handler, the job starts if and only if the handler's change is committed.

        Raises:
            UsageError: The arguments do not fit the method. No job was started.
            EncodeError: An argument cannot be stored. No job was started.
            TooManyJobs: The server has too many jobs. No job was started.
            CommitTooLarge: The commit would be too large. No job was started.
        """
        start: StartCommand[P] = self._command("start", BoundJob._start)
        return start

    def _start(self, /, *arguments: Any, **keywords: Any) -> str:
        method = self._method
        state = self._own_state("start", ON_HANDLE)
        return state.feature(ServerJobs).start(method, method.encode_arguments(arguments, keywords))

    @command
    def signal(self, name: str, value: object = None, *, job_id: str | None = None) -> bool:
        """Send a signal, which ends ``zc.wait(name)`` in a job. A job that has not reached that wait yet keeps the
        signal.

        Args:
            name: The name of the signal.
            value: The value that ``zc.wait`` returns. Defaults to None.
            job_id: The id of the job. The default, None, selects all jobs of this method.
        Returns:
            Whether a job has accepted the signal. If the result is False and the caller ignores it, a warning is
            logged.
        """
        state = self._own_state("signal", ON_HANDLE)
        is_taken = commands.signal(state, self._method.name, name, value, job_id)
        if not is_taken and is_result_dropped():
            log.warning(DROPPED, f"{state.store_key.kind} {state.key!r}", f"{self._method.name}.signal", name)
        return is_taken

    @command
    def cancel(self, job_id: str | None = None) -> Awaitable[None]:
        """Cancel an unfinished job, so that it runs no further step or call. This also works for a job whose start is
        still a stored message.

        Args:
            job_id: The id of the job. The default, None, selects all jobs of this method.
        """
        commands.cancel_in_handler(self._own_state("cancel", ON_HANDLE), self._method.name, job_id)
        return CancelResult()

    @command
    def accept(self, job_id: str | None = None) -> bool:
        """Resume a job that is held because the arguments of a finished step have changed. The job keeps its saved
        results.

        If the job is held because a step has reused an idempotency key, the call counts as a repetition of the first
        call with that key: the method does not run, and the step gets the stored reply.

        Args:
            job_id: The id of the job. The default, None, selects all jobs of this method.
        Returns:
            False if there is no such job.
        """
        return commands.accept(self._own_state("accept", ON_HANDLE), self._method.name, job_id)

    @command
    def retry(self, job_id: str, *, from_step: str | None = None, force: bool = False) -> Awaitable[bool]:
        """Resume a failed job. This method must also be awaited in a handler.

        This method also resumes a job that is held because a step has reused an idempotency key. The call that has
        reused the key then runs under a new key.

        Args:
            job_id: The id of the job.
            from_step: The name of the step from which the job runs again. It is required if other steps have finished
                after the failed one.
            force: If True, retry even though the idempotency key of a step may have expired. Defaults to False.
        Returns:
            False if there is no such job.
        Raises:
            UsageError: The retry needs ``from_step`` or ``force``. The job stays failed.
        """
        check_awaited(f"{self._method.name}.retry")
        return commands.retry(self._own_state("retry", ON_HANDLE), self._method.name, job_id, from_step, force)

    @command
    def discard(self, job_id: str) -> Awaitable[bool]:
        """Delete a failed job that needs no repair. This method must also be awaited in a handler.

        Args:
            job_id: The id of the job.
        Returns:
            False if there is no such failed job.
        """
        check_awaited(f"{self._method.name}.discard")
        return commands.discard(self._own_state("discard", ON_HANDLE), self._method.name, job_id)

    def _command(self, name: str, in_handler: Callable[..., Any]) -> Any:
        if self._bind is None:
            return MethodType(in_handler, self)
        path = f"{self._method.name}.{name}"
        call = CancelCall(self._method.name, self._bind) if name == "cancel" else self._bind(path)
        return HandleCommand(path, call)

    # --- in a handler

    def unfinished(self) -> builtins.list[JobInfo]:
        """In a handler, return the jobs of this method that have not ended, oldest first. On a handle, use ``list``."""
        state = self._own_state("unfinished", f"write await worker.{self._method.name}.list()")
        return infos_of(state.extra_fields, self._is_own)

    def _is_own(self, name: str) -> bool:
        return name == self._method.name or name in self._method.names

    def _own_state(self, function: str, advice: str) -> SavedState:
        """Return the state of the server. Raises UsageError unless one of its handlers is running."""
        if self._state is None or not self._state.is_running_now():
            raise UsageError(
                f"{self._method.name}.{function}() is for the handlers of its worker, and this code runs in none (a "
                f"job, or a task that a handler starts, is outside them): {advice}"
            )
        return self._state

    # --- for callers

    @property
    def called_worker(self) -> Key | None:
        """None unless this is an attribute of a worker's handle."""
        return None if self._bind is None else getattr(self._bind(CANCEL), "called_worker", None)

    async def list(self) -> builtins.list[JobInfo]:
        """On a handle, return the jobs of this method that have not ended, oldest first. In a handler, use
        ``unfinished``.
        """
        name = self._method.name
        jobs: builtins.list[JobInfo] = await self._call(LIST, f"write self.{name}.unfinished()")(name)
        return jobs

    async def result(self, job_id: str, *, timeout_s: float | None = None) -> R:
        """Wait until a job has ended, even across failovers, and return its result. Results are retained for at least a
        day.

        Args:
            job_id: The id of the job.
            timeout_s: Maximum time to wait, in seconds. The default, None, means no limit.
        Raises:
            JobFailed: The job has failed.
            JobCancelled: The job was cancelled.
            NoSuchJob: The id is unknown, or the job's outcome is no longer retained.
            CallTimeout: The job has not ended within ``timeout_s``. It continues to run.
            StartFailed: The job's worker fails to start. The job resumes once the worker starts.
        """
        check_id(job_id)
        steps = STEPS.get()
        if steps is None or STEP.get() is not None:
            return self._result_in(await self._wait(job_id, timeout_s), job_id)
        # A failed job may be retried, and succeed. So its failure is a step of the job that has acted on it.
        if steps.name_of_failure(job_id) not in steps.history.steps:
            try:
                return await self._result(job_id, timeout_s)
            except JobFailed:
                if steps.attempt.is_over:
                    raise

        async def wait_for_result() -> Any:  # the timeout in a ``partial`` would be compared with the saved one
            return await self._result(job_id, timeout_s)

        ask = StepFunction(wait_for_result, (), 0, Exception, None, None)
        result: R = await steps.run(steps.name_of_failure(job_id), ask)
        return result

    async def _result(self, job_id: str, timeout_s: float | None) -> R:
        return self._result_in(await self._wait(job_id, timeout_s), job_id)

    def _result_in(self, outcome: tuple[Any, ...], job_id: str) -> R:
        """Return the result, or raise the error. ``outcome`` has the fields of an Outcome; none if it is unknown."""
        if not outcome or not self._is_own(outcome[0]):
            raise NoSuchJob(self._method.name, job_id)
        _, status, value = outcome[:3]
        if status == "failed":
            raise JobFailed(self._method.name, job_id, *value)
        if status == "cancelled":
            raise JobCancelled(self._method.name, job_id)
        return decode_stored(value)  # type: ignore[return-value]

    async def _wait_within(self, job_id: str, timeout_s: float) -> Any:
        if not is_duration(timeout_s):
            raise ConfigError(f"a timeout is None or a number of seconds of at least 0, not {timeout_s!r}")
        try:
            async with asyncio.timeout(timeout_s):
                return await self._wait(job_id, None)
        except TimeoutError:
            late = CallTimeout(f"the job {self._method.name} ({job_id})", timeout_s)
            threads = current_scheduler().node_local.get(THREAD_POOL)
            if threads is not None:
                late.with_details(thread_problem=threads.problem())
            raise late from None

    def _wait(self, job_id: str, timeout_s: float | None) -> Awaitable[Any]:
        if timeout_s is not None:
            return self._wait_within(job_id, timeout_s)
        steps = STEPS.get()
        if steps is None or self._bind is None:
            if is_stopping():  # the cleanup of the program waits, so the job must run although its node drains
                node_jobs().drain.on_awaited(job_id)
            return self._poll(job_id)
        return self._poll_in_job(steps, self._bind, job_id)

    async def _poll_in_job(self, steps: Steps, bind: Callable[[str], Any], job_id: str) -> Any:
        with steps.waiting_for_result(job_id, bind, self.result):
            return await self._poll(job_id)

    async def _poll(self, job_id: str) -> Any:
        """Call the server until it replies with an outcome."""
        advice = "the job could not end while a handler waits for it. Return its id, and let the caller wait"
        while True:
            began_s = current_scheduler().loop.time()
            try:
                reply = await self._call(RESULT, advice).within(2 * POLL_S)(job_id)
                if reply is not None:
                    return reply
            except IN_FAILOVER as error:
                if not self._is_restarted and not isinstance(error, CallTimeout):
                    raise
                await asyncio.sleep(max(0.0, began_s + RETRY_S - current_scheduler().loop.time()))

    def _call(self, name: str, advice: str) -> Any:
        if self._bind is None:
            raise UsageError(f"this method of the job {self._method.name} is for callers, not for `self`: {advice}")
        return self._bind(name)


class CancelResult:
    """What ``cancel`` returns in a handler, which need not await it."""

    def __await__(self) -> Generator[Any]:
        yield from ()


class CancelCall:
    """``cancel`` on a handle. The plain call keeps the message of release 0.3, and is retried through a failover."""

    def __init__(self, name: str, bind: Callable[[str], Any]) -> None:
        self._name = name
        self._bind = bind

    def __getattr__(self, attribute: str) -> Any:
        return getattr(self._bind(f"{self._name}.cancel"), attribute)

    async def __call__(self, job_id: str | None = None) -> None:
        call = self._bind(CANCEL)
        if job_id is not None:
            check_id(job_id)
            if STEP.get() is None:  # with the time, because a job that had failed may have been retried since
                call = call.once(f"{self._name} {job_id} {current_scheduler().loop.time()}")
        await call(self._name, job_id)


class HandleCommand:
    """A command on a handle: a call that checks that it is awaited. It has the call's attributes, like ``enqueue``."""

    __slots__ = ("__name__", "_call", "_name")

    def __init__(self, name: str, call: Any) -> None:
        self._name = name
        self._call = call
        self.__name__ = name.rpartition(".")[2]

    def __getattr__(self, attribute: str) -> Any:
        return getattr(object.__getattribute__(self, "_call"), attribute)

    def once(self, key: str) -> HandleCommand:
        return HandleCommand(self._name, self._call.once(key))

    def within(self, timeout_s: float | None) -> HandleCommand:
        return HandleCommand(self._name, self._call.within(timeout_s))

    @inspect.markcoroutinefunction  # so that a step runs it on the loop
    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        check_awaited(self._name)
        reply = self._call(*arguments, **keywords)
        if self._name.endswith(".signal") and is_result_dropped():
            signal = arguments[0] if arguments else keywords.get("name")
            call = getattr(self._call, "_method", self._call)  # a WorkerCall wraps the BoundCall
            return _warn_if_not_taken(reply, getattr(call, "dest", "a job's own worker"), self._name, signal)
        steps = STEPS.get()
        if steps is not None and inspect.iscoroutine(reply):  # for ``check_all_awaited`` at the end of the job
            unawaited = steps.unawaited
            while unawaited and _has_begun(next(reversed(unawaited))):
                unawaited.popitem()
            unawaited[reply] = self._name
        return reply


async def _warn_if_not_taken(reply: Awaitable[bool], server: object, command: str, signal: object) -> bool:
    is_taken = await reply
    if not is_taken:
        log.warning(DROPPED, server, command, signal)
    return is_taken


# --- finding a missing ``await``


def check_awaited(name: str) -> None:
    """Raise UsageError if the result of the calling function is about to be dropped, or used as a condition."""
    method = name.removesuffix("(...)").rpartition(".")[2]
    if is_dropped_or_tested(sys._getframe(2), method):
        raise UsageError(NOT_AWAITED.format(name))


def is_result_dropped() -> bool:
    """Return whether the result of the calling function is about to be dropped, perhaps after an ``await``."""
    return is_dropped(sys._getframe(2))


async def check_all_awaited(commands: dict[Any, str]) -> None:
    """Raise UsageError if the running job has kept a command, as in ``job_id = order.pay.start()``."""
    for _ in range(BEGIN_TURNS):
        if all(map(_has_begun, commands)):
            return
        await asyncio.sleep(0)
    names = []
    for coroutine, name in commands.items():
        if not _has_begun(coroutine):
            coroutine.close()
            names.append(name)
    if names:
        raise UsageError(NOT_AWAITED.format(names[0]))


def _has_begun(coroutine: Any) -> bool:
    return inspect.getcoroutinestate(coroutine) != inspect.CORO_CREATED


# --- a job's handle to its own server


class JobHandle:
    """The first argument of a job.

    It has the calls, casts, streams and jobs of the server's class, and its constants and static methods, but no state.
    """

    __slots__ = ("_attempt",)
    _attempt: Attempt

    def __init__(self, attempt: Attempt) -> None:
        object.__setattr__(self, "_attempt", attempt)

    def __getattr__(self, name: str) -> Any:
        attempt = self._attempt
        cls = attempt.cls
        is_state = name in cls._durable.names_set or name in cls._durable.collections
        member: Any = _ABSENT if is_state else inspect.getattr_static(cls, name, _ABSENT)
        if isinstance(member, CallMethod):
            return JobCall(attempt, member)
        if isinstance(member, CastMethod):
            return JobCast(attempt, name)
        if isinstance(member, JobFunction):
            return BoundJob(member, None, self._call_of_job)
        if isinstance(member, StreamMethod):
            return self._of_server(cls, name)
        is_constant = member is not _ABSENT and not hasattr(member, "__get__")
        if is_constant or isinstance(member, staticmethod | classmethod):
            return getattr(cls, name)
        raise AttributeError(_why_not(attempt, name, is_unknown=member is _ABSENT and not is_state), name=name)

    def __setattr__(self, name: str, value: object) -> NoReturn:
        raise UsageError(NO_STATE.format(self._attempt.function.name, "change", name))

    def _call_of_job(self, name: str) -> Any:
        """Return a typed method of jobs. One that only reads needs no check of the attempt."""
        method = getattr(self._attempt.cls, name)
        return self._of_server(self._attempt.cls, name) if method.read_only else JobCall(self._attempt, method)

    def _of_server(self, cls: type[Any], name: str) -> Any:
        self._attempt.check()
        if self._attempt.state is None:
            raise NoProcessError(self._attempt.key.name)
        return getattr(cls.at(self._attempt.state.pid), name)

    def __repr__(self) -> str:
        return f"<{self._attempt.cls.__name__} {self._attempt.key.name!r} of the job {self._attempt.id}>"


def _why_not(attempt: Attempt, name: str, *, is_unknown: bool) -> str:
    """Return the text of the error for an attribute that a job cannot use."""
    cls = attempt.cls
    if is_unknown and name in ("key", "id"):
        return NO_KEY.format(cls.__qualname__, name)
    text = NO_STATE.format(attempt.function.name, "use", name)
    if is_unknown:
        text = NO_METHOD.format(cls.__qualname__, name) + text
    collections = cls._durable.collections
    if name in collections and collections[name].cls is Log:
        text += NO_FOLLOW.format(name)
    return text


class JobCall:
    """A call method of a job's server. It has no timeout by default, because the job ends with the server."""

    __slots__ = ("_attempt", "_method", "_once_key", "_timeout_s")

    def __init__(
        self,
        attempt: Attempt,
        method: CallMethod[..., Any],
        timeout_s: float | None = None,
        once_key: str | None = None,
    ) -> None:
        self._attempt = attempt
        self._method = method
        self._timeout_s = timeout_s
        self._once_key = once_key

    @property
    def called_worker(self) -> Key:
        return self._attempt.key

    def within(self, timeout_s: float | None) -> JobCall:
        return JobCall(self._attempt, self._method, timeout_s, self._once_key)

    def once(self, key: str) -> JobCall:
        return JobCall(self._attempt, self._method, self._timeout_s, key)

    def on_commit(self, /, *_: object, **__: object) -> NoReturn:
        raise UsageError(NO_MAIL.format(self._method.name, "on_commit"))

    def enqueue(self, /, *_: object, **__: object) -> NoReturn:
        raise UsageError(NO_MAIL.format(self._method.name, "enqueue"))

    async def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        attempt = self._attempt
        name = self._method.name
        key = self._once_key
        step = STEP.get()
        if key is None and step is not None and not self._method.read_only:  # a call in a step counts once
            is_often = step.count(JobCall, name) == STREAMING_CALLS
            if is_often and attempt.writer.may_log((attempt.kind, name, STREAMS)):
                log.warning(STREAMS, attempt.cls.__qualname__, attempt.function.name, name)
            key = step.key_by_order(attempt.key, name, arguments, keywords)
            if key is not None and step.retry:
                keywords[TRY] = (0, STEP_RETRY)
        return await _call_own_server(attempt, name, key, arguments, keywords, self._timeout_s)


class JobCast(partial[None]):
    """A cast method of a job's server."""

    __slots__ = ()

    def __new__(cls, attempt: Attempt, name: str) -> JobCast:
        return super().__new__(cls, _cast, attempt, name)

    @property
    def called_worker(self) -> Key:
        attempt: Attempt = self.args[0]
        return attempt.key

    def on_commit(self, /, *_: object, **__: object) -> NoReturn:
        raise UsageError(NO_MAIL.format(self.args[1], "on_commit"))

    async def enqueue(self, /, *arguments: Any, **keywords: Any) -> None:
        """Return when the server has handled the message. As the function of a step it counts once."""
        attempt, name = self.args
        step = STEP.get()
        key = None if step is None else step.key_by_order(attempt.key, name, arguments, keywords)
        await _call_own_server(attempt, name, key, arguments, keywords, None)


def _call_own_server(
    attempt: Attempt,
    name: str,
    key: str | None,
    arguments: tuple[Any, ...],
    keywords: dict[str, Any],
    timeout_s: float | None,
) -> Awaitable[Any]:
    def send(key: str | None) -> Awaitable[Any]:
        return attempt.call(CALL, (name, key, *arguments), keywords or None, timeout_s)

    return send(key) if key is None else call_with_key(KeyedCall(attempt.key, name, key, arguments, keywords), send)


def _cast(attempt: Attempt, name: str, /, *arguments: Any, **keywords: Any) -> None:
    attempt.cast((name, *arguments), keywords)
