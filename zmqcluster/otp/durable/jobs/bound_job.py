"""A job method of one server, as its handlers and its callers see it."""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Generic, NoReturn, ParamSpec, TypeVar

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
from zmqcluster.otp.durable.jobs.listing import JobInfo, infos_of
from zmqcluster.otp.durable.jobs.outcomes import POLL_S
from zmqcluster.otp.durable.jobs.server_jobs import ServerJobs
from zmqcluster.otp.durable.jobs.stored_format import JOBS, Outcome
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.process import is_duration

__all__ = ["CANCEL", "LIST", "WAIT", "BoundJob"]

CANCEL, LIST, WAIT = "@job cancel", "@job list", "@job wait"  # calls that ``@job`` adds to its class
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
        raise UsageError(f"{name} is a job, which a handler starts: write self.{name}.start(...), without await")

    # --- in a handler

    def start(self, /, *arguments: P.args, **keywords: P.kwargs) -> str:
        """Begin a job if, and only if, the running handler's change is committed. Return its id.

        Raises:
            UsageError: this is not a handler of the server, or the arguments do not fit.
            EncodeError: an argument cannot be stored.
            TooManyJobs, CommitTooLarge: a bound is reached. No job was started.
        """
        method = self._method
        state = self._own_state("start", f"call a @zc.call method that returns self.{method.name}.start(...)")
        return state.feature(ServerJobs).start(method, method.encode_arguments(arguments, keywords))

    def unfinished(self) -> builtins.list[JobInfo]:
        """Return the jobs of this method that have not ended, the oldest first. Callers use ``list``."""
        state = self._own_state("unfinished", f"write await worker.{self._method.name}.list()")
        return [job for job in infos_of(state.extra_fields.get(JOBS, {})) if job.name == self._method.name]

    def cancel(self, job_id: str | None = None) -> Awaitable[None]:
        """End a job, or all of this method; nothing happens to one that has ended. It runs no further step or call.

        In a handler this is a part of its change, and needs no await. A caller awaits the commit.
        """
        if job_id is not None:
            _check_id(job_id)
        if self._state is None:
            return self._cancel(job_id)
        state = self._own_state("cancel", "await it on a handle to the worker")
        state.feature(ServerJobs).cancel(self._method.name, job_id)
        return Done()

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
        _check_id(job_id)
        if timeout_s is None:
            reply = await self._wait(job_id)
        elif is_duration(timeout_s):
            try:
                async with asyncio.timeout(timeout_s):
                    reply = await self._wait(job_id)
            except TimeoutError:
                late = CallTimeout(f"the job {self._method.name} ({job_id})", timeout_s)
                if (threads := current_scheduler().node_local.get(THREAD_POOL)) is not None:
                    late.thread_problem = threads.problem()
                raise late from None
        else:
            raise ConfigError(f"a timeout is None or a number of seconds of at least 0, not {timeout_s!r}")
        name = self._method.name
        if not reply or (outcome := Outcome(*reply[:3])).name != name:
            raise NoSuchJob(name, job_id)
        if outcome.status == "failed":
            raise JobFailed(name, job_id, *outcome.value)
        if outcome.status == "cancelled":
            raise JobCancelled(name, job_id)
        result: Any = decode(outcome.value)
        return result  # type: ignore[no-any-return]

    async def _wait(self, job_id: str) -> Any:
        advice = "the job could not end while a handler waits for it. Return its id, and let the caller wait"
        while True:
            began_s = current_scheduler().loop.time()
            try:
                if (reply := await self._call(WAIT, advice).within(2 * POLL_S)(job_id)) is not None:
                    return reply
            except IN_FAILOVER as error:
                if not self._is_restarted and not isinstance(error, CallTimeout):
                    raise
                await asyncio.sleep(max(0.0, began_s + RETRY_S - current_scheduler().loop.time()))

    async def _cancel(self, job_id: str | None) -> None:
        call = self._call(CANCEL, "")
        await (call if job_id is None else call.once(f"{self._method.name} {job_id}"))(self._method.name, job_id)

    def _call(self, name: str, advice: str) -> Any:
        if self._bind is None:
            raise UsageError(f"this method of the job {self._method.name} is for callers, not for `self`: {advice}")
        return self._bind(name)


def _check_id(job_id: object) -> None:
    if not isinstance(job_id, str):
        raise ConfigError(f"a job is named by the id that start() has returned, a str, not {job_id!r:.80}")
