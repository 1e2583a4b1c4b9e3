"""The first argument of a job: a handle to its server, whose messages carry the job's attempt."""

from __future__ import annotations

import inspect
import logging
from functools import partial
from typing import Any, NoReturn

from zmqcluster.core import CallMethod, CastMethod
from zmqcluster.errors import NoProcessError, UsageError
from zmqcluster.otp.durable.jobs.attempt import CALL, Attempt, JobFunction
from zmqcluster.otp.durable.jobs.bound_job import BoundJob
from zmqcluster.otp.durable.jobs.tries import STEP
from zmqcluster.otp.durable.once import STEP_RETRY, TRY
from zmqcluster.otp.durable.rows.log import Log
from zmqcluster.otp.streams.method import StreamMethod

__all__ = ["JobHandle"]

log = logging.getLogger("zmqcluster.durable")

STREAMING_CALLS = 10  # of one method in one step
STREAMS = (
    "%s.%s: a step calls %s() again and again. Each call in a step counts once, so a later attempt with other "
    "arguments fails. If this streams tokens or progress, make the method a @zc.cast"
)
NO_STATE = (
    "the job {0} gets a handle to its worker, not its state, because it runs beside the handlers: {1} {2!r} in a "
    "@zc.call method, and await that"
)
NO_METHOD = "{0} has no method {1!r}. If a deploy has removed or renamed it, correct the job and retry it. Otherwise, "
NO_KEY = "{0} has no {1!r}: for the key of the job's worker, call zc.own_key()"
NO_MAIL = "a job's handle has no {0}.{1}(): call {0}(...) in a step, or write await workers[key].{0}.enqueue(...)"
NO_FOLLOW = ". To follow it, write workers[zc.own_key()].{0}.follow()"


class JobHandle:
    """It has the calls, casts, streams and jobs of the server's class, and its constants and static methods."""

    __slots__ = ("_attempt",)
    _attempt: Attempt

    def __init__(self, attempt: Attempt) -> None:
        object.__setattr__(self, "_attempt", attempt)

    def __getattr__(self, name: str) -> Any:
        attempt = self._attempt
        cls, fields = attempt.cls, attempt.cls._durable
        is_state = name in fields.names_set or name in fields.collections
        member: Any = self if is_state else inspect.getattr_static(cls, name, self)
        if isinstance(member, CallMethod):
            return JobCall(attempt, member)
        if isinstance(member, CastMethod):
            return JobCast(attempt, name)
        if isinstance(member, JobFunction):
            return BoundJob(member, None, self._call_of_job)
        if isinstance(member, StreamMethod):
            return self._of_server(cls, name)
        if isinstance(member, staticmethod | classmethod) or not (member is self or hasattr(member, "__get__")):
            return getattr(cls, name)
        if name in ("key", "id") and member is self and not is_state:
            raise AttributeError(NO_KEY.format(cls.__qualname__, name), name=name)
        advice = NO_FOLLOW.format(name) if name in fields.collections and fields.collections[name].cls is Log else ""
        missing = NO_METHOD.format(cls.__qualname__, name) if member is self and not is_state else ""
        raise AttributeError(missing + NO_STATE.format(attempt.function.name, "use", name) + advice, name=name)

    def __setattr__(self, name: str, value: object) -> NoReturn:
        raise UsageError(NO_STATE.format(self._attempt.function.name, "change", name))

    def _call_of_job(self, name: str) -> Any:
        method = getattr(self._attempt.cls, name)
        return self._of_server(self._attempt.cls, name) if method.read_only else JobCall(self._attempt, method)

    def _of_server(self, cls: type[Any], name: str) -> Any:
        self._attempt.check()
        if self._attempt.state is None:
            raise NoProcessError(self._attempt.key.name)
        return getattr(cls.at(self._attempt.state.pid), name)

    def __repr__(self) -> str:
        return f"<{self._attempt.cls.__name__} {self._attempt.key.name!r} of the job {self._attempt.id}>"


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
        self._attempt, self._method, self._timeout_s, self._once_key = attempt, method, timeout_s, once_key

    def within(self, timeout_s: float | None) -> JobCall:
        return JobCall(self._attempt, self._method, timeout_s, self._once_key)

    def once(self, key: str) -> JobCall:
        return JobCall(self._attempt, self._method, self._timeout_s, key)

    def on_commit(self, /, *_: object, **__: object) -> NoReturn:
        raise UsageError(NO_MAIL.format(self._method.name, "on_commit"))

    def enqueue(self, /, *_: object, **__: object) -> NoReturn:
        raise UsageError(NO_MAIL.format(self._method.name, "enqueue"))

    async def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        name, key, step = self._method.name, self._once_key, STEP.get()
        if key is None and step is not None and not self._method.read_only:
            attempt, is_often = self._attempt, step.count(JobCall, name) == STREAMING_CALLS
            if is_often and attempt.writer.may_log((attempt.kind, name, STREAMS)):
                log.warning(STREAMS, attempt.cls.__qualname__, attempt.function.name, name)
            key = step.key_by_order(attempt.key, name, arguments, keywords)
            if key is not None and step.retry:
                keywords[TRY] = (0, STEP_RETRY)
        return await self._attempt.call(CALL, (name, key, *arguments), keywords or None, self._timeout_s)


class JobCast(partial[None]):
    """A cast method of a job's server."""

    __slots__ = ()

    def __new__(cls, attempt: Attempt, name: str) -> JobCast:
        return super().__new__(cls, _cast, attempt, name)

    def on_commit(self, /, *_: object, **__: object) -> NoReturn:
        raise UsageError(NO_MAIL.format(self.args[1], "on_commit"))

    async def enqueue(self, /, *arguments: Any, **keywords: Any) -> None:
        """Return when the server has handled the message. As the function of a step it counts once."""
        attempt, name = self.args
        step = STEP.get()
        key = None if step is None else step.key_by_order(attempt.key, name, arguments, keywords)
        await attempt.call(CALL, (name, key, *arguments), keywords or None)


def _cast(attempt: Attempt, name: str, /, *arguments: Any, **keywords: Any) -> None:
    attempt.cast((name, *arguments), keywords)
