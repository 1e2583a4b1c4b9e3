"""A job method of one server, as its handlers and its callers see it."""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Awaitable, Callable, Generator
from functools import partial
from types import MethodType
from typing import TYPE_CHECKING, Any, Concatenate, Generic, NoReturn, ParamSpec, TypeVar, cast

from zmqcluster.core import THREAD_POOL, current_scheduler, decode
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
    UsageError,
)
from zmqcluster.otp.durable.jobs import commands
from zmqcluster.otp.durable.jobs.commands import CANCEL, LIST, check_id
from zmqcluster.otp.durable.jobs.functions import step
from zmqcluster.otp.durable.jobs.handle_command import HandleCommand, check_awaited, is_result_dropped
from zmqcluster.otp.durable.jobs.host import RESULT, ServerJobs
from zmqcluster.otp.durable.jobs.listing import infos_of
from zmqcluster.otp.durable.jobs.lost_signals import warn_of_dropped
from zmqcluster.otp.durable.jobs.outcomes import POLL_S
from zmqcluster.otp.durable.jobs.pool import node_jobs
from zmqcluster.otp.durable.jobs.steps import STEPS, Steps
from zmqcluster.otp.durable.jobs.tries import STEP
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import is_duration

if TYPE_CHECKING:
    from zmqcluster.otp.durable.jobs.command_types import (  # pyright: ignore[reportMissingModuleSource]
        CommandProperty,
        StartCommand,
    )

__all__ = ["BoundJob"]

ON_HANDLE = "await it on a handle to the worker"
RETRY_S = 0.25
# NoSuchMethod: the worker runs on a node whose release of its class has no jobs.
IN_FAILOVER = (
    *(CallTimeout, ConnectionFailed, NoMember, NoProcessError, NoQuorum),
    *(NoSuchMethod, NotRegistered, NotSaved, ServerExited),
)

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


class Done:
    """What ``cancel`` returns in a handler, which need not await it."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()


class CancelCall:
    """``cancel`` on a handle. The plain call keeps the message of release 0.3, and is retried through a failover."""

    def __init__(self, name: str, bind: Callable[[str], Any]) -> None:
        self._name, self._bind = name, bind

    def __getattr__(self, attribute: str) -> Any:
        return getattr(self._bind(f"{self._name}.cancel"), attribute)

    async def __call__(self, job_id: str | None = None) -> None:
        call = self._bind(CANCEL)
        if job_id is not None:
            check_id(job_id)
            if STEP.get() is None:  # with the time, because a job that had failed may have been retried since
                call = call.once(f"{self._name} {job_id} {current_scheduler().loop.time()}")
        await call(self._name, job_id)


def command(in_handler: Callable[Concatenate[Any, P], R_co]) -> CommandProperty[P, R_co]:
    """Decorate a method of BoundJob that runs in a handler, and is a call with the same parameters on a handle."""
    bound = property(lambda job: job._command(in_handler.__name__, in_handler), doc=in_handler.__doc__)
    return cast("CommandProperty[P, R_co]", bound)


class BoundJob(Generic[P, R_co]):
    """The jobs of one method of one server.

    Args:
        method: the JobMethod.
        state: the SavedState, if this is an attribute of the server's ``self``.
        bind: else it returns the server's call with a name.
        is_restarted: whether ``bind`` reaches the next instance of a server that has ended.
    """

    __slots__ = ("_bind", "_is_restarted", "_method", "_state")

    def __init__(
        self, method: Any, state: SavedState | None, bind: Callable[[str], Any] | None = None, is_restarted: bool = True
    ) -> None:
        self._method, self._state, self._bind, self._is_restarted = method, state, bind, is_restarted

    def __call__(self, *_: object, **__: object) -> NoReturn:
        name = self._method.name
        raise UsageError(f"{name} is a job, which is started: write self.{name}.start(...), on a handle with await")

    # --- In a handler these are a part of its change. On a handle they are calls, with all that a call has.

    @property
    def start(self) -> StartCommand[P]:
        """``start(*arguments)`` begins a job if, and only if, the change is committed. It returns the job's id.

        Raises:
            UsageError: the arguments do not fit. EncodeError: one cannot be stored.
            TooManyJobs, CommitTooLarge: a bound is reached. No job was started.
        """
        start: StartCommand[P] = self._command("start", BoundJob._start)
        return start

    def _start(self, /, *arguments: Any, **keywords: Any) -> str:
        method, state = self._method, self._own_state("start", ON_HANDLE)
        return state.feature(ServerJobs).start(method, method.encode_arguments(arguments, keywords))

    @command
    def signal(self, name: str, value: object = None, *, job_id: str | None = None) -> bool:
        """End ``zc.wait(name)`` in one job, or in all of this method. Return whether a job has taken the signal.

        One that has not waited for that name yet keeps it. A False that the caller drops is logged.
        """
        state = self._own_state("signal", ON_HANDLE)
        is_taken = commands.signal(state, self._method.name, name, value, job_id)
        if not is_taken and is_result_dropped():
            warn_of_dropped(f"{state.store_key.kind} {state.key!r}", f"{self._method.name}.signal", name)
        return is_taken

    @command
    def cancel(self, job_id: str | None = None) -> Awaitable[None]:
        """End an unfinished job, or all of this method. It runs no further step or call."""
        commands.cancel(self._own_state("cancel", ON_HANDLE), self._method.name, job_id)
        return Done()

    @command
    def accept(self, job_id: str | None = None) -> bool:
        """Resume held jobs with their saved steps, whatever arguments these have now; False if there is none."""
        return commands.accept(self._own_state("accept", ON_HANDLE), self._method.name, job_id)

    @command
    def retry(self, job_id: str, *, from_step: str | None = None, force: bool = False) -> Awaitable[bool]:
        """Continue a failed job; False if there is none. A handler awaits it too.

        Raises:
            UsageError: it needs ``from_step``, because steps have finished after the failed one; or ``force``, because
                a step's key may have expired. The job stays failed.
        """
        check_awaited(f"{self._method.name}.retry")
        return commands.retry(self._own_state("retry", ON_HANDLE), self._method.name, job_id, from_step, force)

    @command
    def discard(self, job_id: str) -> Awaitable[bool]:
        """Delete a failed job that needs no repair; False if there is none. A handler awaits it too."""
        check_awaited(f"{self._method.name}.discard")
        return commands.discard(self._own_state("discard", ON_HANDLE), self._method.name, job_id)

    def _command(self, name: str, in_handler: Callable[..., Any]) -> Any:
        if self._bind is None:
            return MethodType(in_handler, self)
        path = f"{self._method.name}.{name}"
        return HandleCommand(path, CancelCall(self._method.name, self._bind) if name == "cancel" else self._bind(path))

    # --- in a handler

    def unfinished(self) -> builtins.list[JobInfo]:
        """Return the jobs of this method that have not ended, the oldest first. Callers use ``list``."""
        state = self._own_state("unfinished", f"write await worker.{self._method.name}.list()")
        return [job for job in infos_of(state.extra_fields) if self._is_own(job.name)]

    def _is_own(self, name: str) -> bool:
        return name == self._method.name or name in self._method.names

    def _own_state(self, function: str, advice: str) -> SavedState:
        if self._state is None or not self._state.is_running_now():
            raise UsageError(
                f"{self._method.name}.{function}() is for the handlers of its worker, and this code runs in none (a "
                f"job, or a task that a handler starts, is outside them): {advice}"
            )
        return self._state

    # --- for callers

    async def list(self) -> builtins.list[JobInfo]:
        """Return the jobs of this method that have not ended, the oldest first. Handlers use ``unfinished``."""
        name = self._method.name
        jobs: builtins.list[JobInfo] = await self._call(LIST, f"write self.{name}.unfinished()")(name)
        return jobs

    async def result(self, job_id: str, *, timeout_s: float | None = None) -> R_co:
        """Wait for the end of a job, through failovers, and return its result. It is kept for at least a day.

        Raises:
            JobFailed, JobCancelled: so it has ended. NoSuchJob: the id is unknown, or its outcome is no longer kept.
            CallTimeout: it has not ended within ``timeout_s``, and continues.
            RestartsExceeded: its worker fails to start. The job resumes when it does.
        """
        check_id(job_id)
        if (steps := STEPS.get()) is None or STEP.get() is not None:
            return self._result_in(await self._wait(job_id, timeout_s), job_id)
        # A failed job may be retried, and succeed. So its failure is a step of the job that has acted on it.
        if steps.name_of_failure(job_id) not in steps.history.steps:
            try:
                return await self._result(job_id, timeout_s)
            except JobFailed:
                if steps.attempt.is_over:
                    raise
        return await step(steps.name_of_failure(job_id), partial(self._result, job_id, timeout_s))

    async def _result(self, job_id: str, timeout_s: float | None) -> R_co:
        return self._result_in(await self._wait(job_id, timeout_s), job_id)

    def _result_in(self, outcome: tuple[Any, ...], job_id: str) -> R_co:
        """``outcome`` has the fields of an Outcome, or none."""
        if not outcome or not self._is_own(outcome[0]):
            raise NoSuchJob(self._method.name, job_id)
        status, value = outcome[1], outcome[2]
        if status == "failed":
            raise JobFailed(self._method.name, job_id, *value)
        if status == "cancelled":
            raise JobCancelled(self._method.name, job_id)
        return decode(value)  # type: ignore[return-value]

    async def _wait_within(self, job_id: str, timeout_s: float) -> Any:
        if not is_duration(timeout_s):
            raise ConfigError(f"a timeout is None or a number of seconds of at least 0, not {timeout_s!r}")
        try:
            async with asyncio.timeout(timeout_s):
                return await self._wait(job_id, None)
        except TimeoutError:
            late = CallTimeout(f"the job {self._method.name} ({job_id})", timeout_s)
            if (threads := current_scheduler().node_local.get(THREAD_POOL)) is not None:
                late.thread_problem = threads.problem()
            raise late from None

    def _wait(self, job_id: str, timeout_s: float | None) -> Awaitable[Any]:
        if timeout_s is not None:
            return self._wait_within(job_id, timeout_s)
        if (steps := STEPS.get()) is None or self._bind is None:
            if is_stopping():
                node_jobs().drain.on_awaited(job_id)
            return self._poll(job_id)
        return self._poll_in_job(steps, self._bind, job_id)

    async def _poll_in_job(self, steps: Steps, bind: Callable[[str], Any], job_id: str) -> Any:
        with steps.waiting_for_result(job_id, bind, self.result):
            return await self._poll(job_id)

    async def _poll(self, job_id: str) -> Any:
        advice = "the job could not end while a handler waits for it. Return its id, and let the caller wait"
        while True:
            began_s = current_scheduler().loop.time()
            try:
                if (reply := await self._call(RESULT, advice).within(2 * POLL_S)(job_id)) is not None:
                    return reply
            except IN_FAILOVER as error:
                if not self._is_restarted and not isinstance(error, CallTimeout):
                    raise
                await asyncio.sleep(max(0.0, began_s + RETRY_S - current_scheduler().loop.time()))

    def _call(self, name: str, advice: str) -> Any:
        if self._bind is None:
            raise UsageError(f"this method of the job {self._method.name} is for callers, not for `self`: {advice}")
        return self._bind(name)
