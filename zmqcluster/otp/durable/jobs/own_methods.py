"""The typed methods that jobs add to a class, under names that no attribute can have."""

from __future__ import annotations

import inspect
from functools import wraps
from typing import Any

from zmqcluster.core import CallMethod, CastMethod
from zmqcluster.errors import ConfigError, DecodeError, EncodeError, TooManyJobs, UsageError
from zmqcluster.otp.durable.jobs import commands
from zmqcluster.otp.durable.jobs.attempt import ASK, RELEASE
from zmqcluster.otp.durable.jobs.end_letters import TELL_END
from zmqcluster.otp.durable.jobs.failed_jobs import find_failed
from zmqcluster.otp.durable.jobs.host import HOST_METHODS, ServerJobs, named
from zmqcluster.otp.durable.jobs.listing import JobInfo, infos_of
from zmqcluster.otp.durable.jobs.permits.grants import take_grant
from zmqcluster.otp.durable.jobs.permits.terms import GRANT, Pace, Request, Terms
from zmqcluster.otp.durable.jobs.record import record_of
from zmqcluster.otp.durable.jobs.signals import checked_signal
from zmqcluster.otp.durable.letters.inbox import Inbox
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["CANCEL", "LIST", "OWN_METHODS", "REPAIR", "add_durable_methods", "is_repair", "methods_of"]

CANCEL, LIST, REPAIR = "@job cancel", "@job list", "@job repair"
REPAIRS = ("accept", "cancel", "discard", "retry", "signal")
REFUSED = (ConfigError, DecodeError, EncodeError, TooManyJobs, UsageError)  # these have changed nothing
NOT_TAKEN = "no job {0} has taken the signal {1!r}: it has ended, or that wait has had its signal or its timeout"


def _ask(server: Any, job_id: str, number: int, step: str, terms: tuple[Any, ...]) -> int:
    jobs: ServerJobs = server._saved.feature(ServerJobs)
    job = jobs.running(job_id, number)
    recheck_ms = jobs.permits(job).ask(step, Terms(*terms))
    jobs.on_change()
    return recheck_ms


def _release(server: Any, job_id: str, number: int, steps: list[str]) -> None:
    jobs: ServerJobs = server._saved.feature(ServerJobs)
    job = jobs.running(job_id, number)
    for step in steps:
        jobs.permits(job).release(step)
    jobs.on_change()


def _grant(server: Any, request: tuple[Any, ...], pace: tuple[float, float], revision_max: int) -> str | int:
    return take_grant(server._saved, Request(*request), Pace(*pace), revision_max)


def _ended(server: Any, job: JobInfo) -> Any:
    return server.handle_job_ended(job)


async def _repair(
    server: Any, command: str, job_id: str, /, *, attempt: int | None = None, wait: int | None = None, **keywords: Any
) -> Any:
    """Run a function of commands.py for an operator, on a job of any method.

    The job may have moved on since it was listed. ``attempt`` names the failure that is meant, and ``wait`` the wait.
    """
    if command not in REPAIRS:
        raise UsageError(f"this release has no repair {command!r:.80} of a job")
    state, function = server._saved, getattr(commands, command)
    commands.check_id(job_id)
    try:
        inspect.signature(function).bind(state, None, job_id=job_id, **keywords)
    except TypeError as error:
        raise UsageError(f"the repair {command!r} of a job did not run: {error}") from None
    if attempt is not None and ((job := await find_failed(state, job_id)) is None or job.record.attempt != attempt):
        return False
    if wait is not None and _last_wait(state, job_id, checked_signal(keywords.get("name"))) != wait:
        return False
    done = function(state, None, job_id=job_id, **keywords)
    return await done if inspect.iscoroutine(done) else done


def _last_wait(state: SavedState, job_id: str, signal: str) -> int | None:
    record = record_of(state.extra_fields, job_id)
    return None if record is None else record.last_wait(signal)


def _cancel(server: Any, name: str, job_id: str | None) -> None:
    commands.cancel(server._saved, name, job_id)


def _list(server: Any, name: str) -> list[JobInfo]:
    jobs = infos_of(server._saved.extra_fields)
    return [each for each in jobs if commands.is_named(type(server), each.name, name)]


OWN_METHODS: tuple[CallMethod[..., Any] | CastMethod[...], ...] = (
    *HOST_METHODS,
    CallMethod(named(ASK, _ask)),
    CallMethod(named(RELEASE, _release)),
    CallMethod(named(CANCEL, _cancel)),
    CallMethod(named(LIST, _list), read_only=True),
)
REPAIR_METHOD: CallMethod[..., Any] = CallMethod(named(REPAIR, _repair), raises=REFUSED)
GRANT_METHOD: CallMethod[..., Any] = CallMethod(named(GRANT, _grant))
END_METHOD: CallMethod[..., Any] = CallMethod(named(TELL_END, _ended))


def is_repair(name: str) -> bool:
    """Whether a call is one of our async ones. They run no code of the program, and so need no context of their own."""
    return name == REPAIR or name.endswith((".retry", ".discard"))


def add_durable_methods(cls: type[Any]) -> None:
    """Any durable class needs them, because a release may have removed its last job.

    A release without ``handle_job_ended`` lacks the method of its letters, and so holds them.
    """
    setattr(cls, REPAIR, REPAIR_METHOD)
    setattr(cls, GRANT, GRANT_METHOD)
    if cls._handles_job_ends():
        setattr(cls, TELL_END, END_METHOD)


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

    functions: list[Any] = [named("start", start), signal, cancel, accept, retry, discard]
    return [CallMethod(named(f"{name}.{each.__name__}", each), raises=REFUSED) for each in functions]
