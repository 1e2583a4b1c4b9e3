"""The typed methods that jobs add to a class, under names that no attribute can have."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any

from zmqcluster.core import CallMethod, CastMethod
from zmqcluster.errors import ConfigError, EncodeError, Refusal, TooManyJobs, UsageError
from zmqcluster.otp.durable.jobs import commands
from zmqcluster.otp.durable.jobs.attempt import CALL, CAST, SAVE, SAVE_ALL
from zmqcluster.otp.durable.jobs.listing import JobInfo, infos_of
from zmqcluster.otp.durable.jobs.server_jobs import TELL_END, ServerJobs
from zmqcluster.otp.durable.jobs.stored_format import JOBS
from zmqcluster.otp.durable.letters.inbox import Inbox
from zmqcluster.otp.durable.once import call_once, refuse_misfit

__all__ = ["CANCEL", "DURABLE_METHODS", "LIST", "OWN_METHODS", "REPAIR", "WAIT", "methods_of"]

CANCEL, LIST, REPAIR, WAIT = "@job cancel", "@job list", "@job repair", "@job wait"
REPAIRS = ("accept", "cancel", "discard", "retry", "signal")
REFUSED = (ConfigError, EncodeError, TooManyJobs, UsageError)  # these have changed nothing
NOT_TAKEN = "no job {0} has taken the signal {1!r}: it has ended, or that wait has had its signal or its timeout"


def _call(
    server: Any, job_id: str, number: int, name: str, key: str | None, /, *arguments: Any, **keywords: Any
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


def _cast(server: Any, job_id: str, number: int, name: str, /, *arguments: Any, **keywords: Any) -> Any:
    if server._saved.feature(ServerJobs).is_current(job_id, number):
        return getattr(type(server), name).function(server, *arguments, **keywords)
    return None


def _save(server: Any, job_id: str, number: int, name: bytes, row: bytes) -> None:
    server._saved.feature(ServerJobs).save_step(job_id, number, name, row)


def _save_all(server: Any, job_id: str, number: int, rows: dict[bytes, bytes], retrying: list[Any] | None) -> None:
    server._saved.feature(ServerJobs).save_rows(job_id, number, rows, retrying)


def _ended(server: Any, job: JobInfo) -> Any:
    return server.handle_job_ended(job) if server._handles_job_ends() else None


async def _repair(server: Any, command: str, job_id: str, /, **keywords: Any) -> Any:
    """Run a function of commands.py for an operator, on a job of any method. The job may have moved on since."""
    if command not in REPAIRS:
        raise Refusal(UsageError(f"this release has no repair {command!r:.80} of a job"))
    done = getattr(commands, command)(server._saved, None, job_id=job_id, **keywords)
    return await done if inspect.iscoroutine(done) else done


def _cancel(server: Any, name: str, job_id: str | None) -> None:
    commands.cancel(server._saved, name, job_id)


def _list(server: Any, name: str) -> list[JobInfo]:
    jobs = infos_of(server._saved.extra_fields.get(JOBS, {}))
    return [each for each in jobs if commands.is_named(type(server), each.name, name)]


def _wait(server: Any, job_id: str) -> Any:
    return server._saved.feature(ServerJobs).outcomes.wait(job_id)


def _named(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    function.__name__ = function.__qualname__ = name
    return function


OWN_METHODS: tuple[CallMethod[..., Any] | CastMethod[...], ...] = (
    CallMethod(_named(CALL, _call)),
    CastMethod(_named(CAST, _cast)),
    CallMethod(_named(SAVE, _save)),
    CallMethod(_named(SAVE_ALL, _save_all)),
    CallMethod(_named(CANCEL, _cancel)),
    CallMethod(_named(LIST, _list), read_only=True),
    CallMethod(_named(WAIT, _wait), read_only=True),
)
# Each durable class has these, because a release may have removed its last job.
DURABLE_METHODS: tuple[CallMethod[..., Any], ...] = (
    CallMethod(_named(REPAIR, _repair), raises=REFUSED),
    CallMethod(_named(TELL_END, _ended)),
)


def methods_of(job: Any, name: str) -> list[CallMethod[..., Any]]:
    """Return the calls that a handle has as ``name.start`` and so on. ``job`` is a JobMethod."""

    @wraps(job.function)  # for its signature, and so that the classes in its annotations are declared
    def start(server: Any, /, *arguments: Any, **keywords: Any) -> str:
        return str(server._saved.feature(ServerJobs).start(job, job.encode_arguments(arguments, keywords)))

    def signal(server: Any, name: str, value: Any = None, *, job_id: str | None = None) -> bool:
        is_taken, inbox = commands.signal(server._saved, job.name, name, value, job_id), server._saved.find(Inbox)
        if not is_taken and inbox is not None and inbox.running is not None:  # nobody reads the reply to a letter
            raise UsageError(NOT_TAKEN.format(job.name, name))
        return is_taken

    def cancel(server: Any, job_id: str | None = None) -> None:
        commands.cancel(server._saved, job.name, job_id)

    def accept(server: Any, job_id: str | None = None) -> bool:
        return commands.accept(server._saved, job.name, job_id)

    async def retry(server: Any, job_id: str, *, from_step: str | None = None, force: bool = False) -> bool:
        return await commands.retry(server._saved, job.name, job_id, from_step, force)

    async def discard(server: Any, job_id: str) -> bool:
        return await commands.discard(server._saved, job.name, job_id)

    functions: list[Any] = [_named("start", start), signal, cancel, accept, retry, discard]
    return [CallMethod(_named(f"{name}.{each.__name__}", each), raises=REFUSED) for each in functions]
