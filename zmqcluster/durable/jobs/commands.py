"""Commands to the existing jobs of a server: cancel, signal, accept, retry and discard.

Each command runs in a handler of that server, and is a part of the handler's change. Its argument ``method`` is the
name of a job's method, or None for any. A command arrives in one of three ways:

    self.pay.cancel()                  a handler calls the function
    await order.pay.cancel()           a caller uses a typed method that ``@job`` adds to the class
    the command line, for any job      an operator's repair uses REPAIR, which every durable class has

A held job is one that the running release cannot run, because its saved steps or arguments do not fit the code.
A job is also held for a reused key, on which ``accept`` and ``retry`` decide: see reused_keys.py.

The retry of a failed job removes some of its saved steps, so that they run again.
The causes of a failure are the steps whose exceptions have ended the job. A retry removes them, with what has failed
or was cancelled after them. Finished steps stay, with the failures, timeouts and signals that may have led to them.

A step that began after the job had seen the failure may be a compensation, which has undone earlier steps. A person
must then say from where to run, with ``from_step``. Only a ``from_step`` that has succeeded repeats finished steps.

The command line gives one ``from_step`` to many jobs, and may be run again after a later failure. So it first plans
without ``repeat``, which refuses whatever may double an effect.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from zmqcluster.core import CallMethod, CastMethod, decode, encode
from zmqcluster.durable.jobs.attempt import CALL, CAST
from zmqcluster.durable.jobs.cancellation import CUTOFFS, CancelledStarts, Cutoff
from zmqcluster.durable.jobs.host import HOST_METHODS, ServerJobs, named
from zmqcluster.durable.jobs.listing import infos_of, job_rows
from zmqcluster.durable.jobs.outcomes import TELL_END, discard_failed, find_failed, is_removed, remove_failed
from zmqcluster.durable.jobs.record import FailedJob, Job, RetryPlan, record_of
from zmqcluster.durable.jobs.row_format import (
    WAIT,
    Outcome,
    StepRecord,
    Tries,
    check_id,
    decode_name,
    encode_bounded,
    encode_name,
    row_key,
    row_name,
    step_name,
)
from zmqcluster.durable.jobs.signals import EARLY_MAX, checked_signal, wait_name
from zmqcluster.durable.jobs.unstarted import (
    REPAIR,
    cancel_unstarted,
    cancelled_letter,
    is_cancellation,
    is_of_duplicate,
    is_sent_after,
    job_id_of,
    may_be_letter,
    unstarted_work,
)
from zmqcluster.durable.mail.inbox import MISFITS, Inbox, InboxLetter
from zmqcluster.durable.mail.letter import body_of
from zmqcluster.durable.once.once import call_once, refuse_misfit
from zmqcluster.durable.once.replies import window_s_of
from zmqcluster.durable.rows.collection import reader_of
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.durable.state.state_writer import awake_servers
from zmqcluster.errors import (
    ConfigError,
    DecodeError,
    EncodeError,
    KeyReused,
    NotSaved,
    Refusal,
    TooManyJobs,
    UsageError,
)
from zmqcluster.native.annotations import signature
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import InboxRange, Letter

log = logging.getLogger("zmqcluster.durable")

# Typed methods, under names that no attribute can have.
CANCEL = "@job cancel"
LIST = "@job list"

REFUSED = (ConfigError, DecodeError, EncodeError, TooManyJobs, UsageError)  # these have changed nothing
SWEPT_MAX = 128  # starts, after which a sweep lets the server handle its other messages
CANCEL_RETRY_S = 0.25
CANCEL_WAITS = "%s %r: the store has failed while jobs were cancelled. The cancellation is retried until it works: %r"
NOT_SWEPT = "%s %r: cancelled starts stay in the inbox until the store answers. They will not run: %r"
SIGNAL_VALUE = "the value of the signal {!r}"
TOO_EARLY = "%s %r: the job %s (%s) keeps %d signals for which it has not waited yet, and does not take %r"

NAMED_MAX = 5  # steps in one error
COMPENSATED = (
    "after {0} had failed, the job has finished {1}, which may have undone earlier steps. It was not retried, and "
    "needs from_step. If nothing was undone, name {2!r}, and all finished steps stay. Otherwise name the first undone "
    "step: it runs again with all later ones, under new keys"
)
SUCCEEDED = (
    "the step {0!r} of this job has succeeded, so the job was not retried. Leave out from_step to continue it. Only "
    "with repeat do that step and all later ones have their effects again, under new keys"
)
HANDLED = (
    "the job has handled the failure of the step {0!r}, and a later step may have had its effect instead. It was not "
    "retried. Leave out from_step to continue it, or run that step nevertheless with repeat"
)
TOO_LATE = (
    "the step {0!r} first ran more than {1:g} s ago, so a worker or a service may have forgotten its key, and repeat "
    "its effect. The job was not retried: check that, and retry with force"
)


def _call(
    server: Any, job_id: str, number: int, name: str, key: str | None, /, *arguments: Any, **keywords: Any
) -> Any:
    """Run a job's call to its own server. In a step it has an idempotency key."""
    server._saved.feature(ServerJobs).running(job_id, number)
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
    """Run a job's cast to its own server, or drop it if the attempt is over."""
    if server._saved.feature(ServerJobs).is_current(job_id, number):
        return getattr(type(server), name).function(server, *arguments, **keywords)
    return None


# The calls and casts of a job to its own server. They run only while the attempt that has sent them is current.
OWN_CALL_METHODS: tuple[CallMethod[..., Any] | CastMethod[...], ...] = (
    CallMethod(named(CALL, _call)),
    CastMethod(named(CAST, _cast)),
)


def _is_of_method(cls: type[Any], saved_name: str, method: str | None) -> bool:
    """Return whether a saved job is one of ``method``. A renamed job has its former name as an alias."""
    return method in (None, saved_name) or getattr(cls, saved_name, 0) is getattr(cls, method or "", None)


def _unfinished(state: SavedState, method: str | None, job_id: str | None) -> list[Job]:
    """Return the unfinished jobs that a command is meant for."""
    if job_id is None:
        jobs = Job.all(state.extra_fields)
    else:
        check_id(job_id)
        job = Job.find(state.extra_fields, job_id)
        jobs = [] if job is None else [job]
    return [job for job in jobs if _is_of_method(state.fields.cls, job.name, method)]


def cancel(state: SavedState, method: str | None, job_id: str | None = None) -> bool:
    """End an unfinished job, or all of them; return whether there was one."""
    host = state.feature(ServerJobs)
    jobs = _unfinished(state, method, job_id)
    for job in jobs:
        host.end(job, Outcome(job.name, "cancelled"), host.attempts.get(job.id))
    host.on_change()
    return bool(jobs)


def cancel_in_handler(state: SavedState, method: str, job_id: str | None) -> None:
    """As ``cancel``, but it also reaches the starts that are still letters: see cancellation.py."""
    has_found = cancel(state, method, job_id)
    if job_id is not None and (has_found or not may_be_letter(job_id)):
        return
    if awake_servers(state.store_key.kind).has_workers:  # no other server gets such letters
        state.feature(CancelledStarts).add(method, job_id)


def _is_cut_off(state: SavedState, job_name: str, start: Letter) -> bool:
    """Return whether a handler has cancelled a start."""
    now_ms = state.writer.clock.unix_ms()
    for cutoff in map(Cutoff._make, state.extra_fields.get(CUTOFFS, ())):
        if _is_of_method(state.fields.cls, job_name, cutoff.method) and cutoff.covers(start, now_ms):
            return True
    return False


def end_cancelled_start(state: SavedState, job_name: str) -> str | None:
    """If the running letter is a start that a handler has cancelled, give its job an outcome, and return its id."""
    inbox = state.find(Inbox)
    if inbox is None or inbox.running is None or not _is_cut_off(state, job_name, inbox.running.letter):
        return None
    job_id = job_id_of(inbox.running.letter)
    host = state.feature(ServerJobs)
    host.end_unstarted(job_name, job_id, is_duplicate=False)
    host.on_change()
    return job_id


def sweep_starts(state: SavedState) -> Coroutine[Any, Any, None] | None:
    """Replace the starts that handlers have cancelled. A server that is ending leaves that to its next instance."""
    if CUTOFFS not in state.extra_fields or state.is_leaving or state.has_forgotten_itself:
        return None
    cancelled = state.feature(CancelledStarts)
    if cancelled.is_paused:
        cancelled.retry_later()
        return None
    return _sweep_starts(state)


async def _sweep_starts(state: SavedState) -> None:
    try:
        count = await _cancel_starts(state, partial(_is_cut_off, state), SWEPT_MAX)
    except OSError as error:
        if state.writer.may_log((state.store_key.kind, NOT_SWEPT)):
            log.warning(NOT_SWEPT, *state.store_key, error)
        state.feature(CancelledStarts).retry_later()
        return
    if count == SWEPT_MAX:
        state.feature(CancelledStarts).ask_for_sweep()
    else:
        state.feature(CancelledStarts).on_swept()


def cancel_for_caller(server: Any, method: str, job_id: str | None) -> Coroutine[Any, Any, None] | None:
    """As ``cancel``, but it also reaches the starts that are still letters. Only for those, return a coroutine."""
    state = server._saved
    if job_id is not None and (cancel(state, method, job_id) or not may_be_letter(job_id)):
        return None
    return _cancel_with_starts(state, method, job_id)


async def _cancel_with_starts(state: SavedState, method: str, job_id: str | None) -> None:
    command = state.feature(Inbox).running

    def is_meant(job_name: str, start: Letter) -> bool:
        if not _is_of_method(state.fields.cls, job_name, method):
            return False
        if job_id is not None:
            return job_id == job_id_of(start)
        return command is None or not is_sent_after(start, command.letter)

    while True:
        try:
            count = await _cancel_starts(state, is_meant, None if job_id is None else 1)
            break
        except OSError as error:  # like a commit, a cancellation waits until the store works again
            if state.writer.may_log((state.store_key.kind, CANCEL_WAITS)):
                log.warning(CANCEL_WAITS, *state.store_key, error)
            await asyncio.sleep(CANCEL_RETRY_S)
    if job_id is None:
        cancel(state, method)
    elif count == 0 and not await state.is_current():  # a later instance may have started the job
        raise Refusal(NotSaved(*state.store_key))


async def _cancel_starts(state: SavedState, is_meant: Callable[[str, Letter], bool], count_max: int | None) -> int:
    """Replace the starts that are meant by cancellations; return how many. Raises OSError.

    The server handles no letter meanwhile, so no job can start unnoticed.
    """
    writer = state.writer
    store = writer.row_store
    # A query follows the commit of the earlier handlers. After it, the store has no letter that they have consumed.
    await writer.queries.ask(store.read_mail, InboxRange(state.store_key, 0, 1))
    inbox = state.feature(Inbox)
    now_ms = writer.clock.unix_ms()
    kind, name = state.store_key
    count = 0
    async for work in unstarted_work(store, kind, now_ms, name, finds_duplicates=True):
        if not work.job_name or not is_meant(work.job_name, work.letter):
            continue
        count += 1
        try:
            await cancel_unstarted(store, work.letter, work.job_name, now_ms, work.is_duplicate)
        finally:
            inbox.on_replaced(work.letter)
        if count == count_max:
            break
    return count


async def _record_cancellation(server: Any, cancellation: Letter) -> None:
    """Handle a cancelled letter, but give its job an outcome instead of a start."""
    host = server._saved.feature(ServerJobs)
    is_duplicate = is_of_duplicate(cancellation) or await _run_cancelled(server, host, cancellation)
    host.end_unstarted(cancellation.sender.name, job_id_of(cancellation), is_duplicate)
    host.on_change()


async def _run_cancelled(server: Any, host: ServerJobs, cancellation: Letter) -> bool:
    """Run the handler of a cancelled letter, and return whether its idempotency key was used up already.

    The handler runs because it may do more than start the job, and because it records that key.
    """
    letter = cancelled_letter(cancellation)
    try:
        handler = InboxLetter(server._saved, letter).handler(server)
    except MISFITS:  # the letter was held
        return False
    try:
        reply = handler()
        if inspect.iscoroutine(reply):
            await reply
    except Refusal as refusal:
        if not isinstance(refusal.error, KeyReused):
            raise
    return body_of(letter).has_once_key and not host.has_started_for(cancellation)


def signal(state: SavedState, method: str | None, name: str, value: object = None, job_id: str | None = None) -> bool:
    """Give a signal to one unfinished job, or to all; return whether one has taken it."""
    name = checked_signal(name)
    host = state.feature(ServerJobs)
    now_ms = state.writer.clock.unix_ms()
    record = StepRecord("signal", 0, WAIT, now_ms, encode_bounded(SIGNAL_VALUE, name, value))
    takers = [job for job in _unfinished(state, method, job_id) if _takes(state, job, name, now_ms)]
    if not takers:  # nothing has changed, so a letter can be refused without a restart
        return False
    writes = state.pending_rows().reserve(len(takers) * len(record.value), "the signal", name)
    if tracing.tracer is not None:
        record = record._replace(trace=tracing.tracer.send(tracing.Destination("signal", state.store_key, name)))
    row = encode(tuple(record) if record.trace else record[:5])
    was_listed = takers[0].shown_status
    is_one_running = len(takers) == 1 and takers[0].status == "running"
    for job in takers:
        is_awaited = job.awaits(name)
        step = job.take_signal(name)
        host.put_row(job, encode_name(row_name("signal", step)), row)
        writes.callbacks.append(partial(host.on_signal, job.id, step, record))
        if is_awaited and job.status == "suspended":
            host.resume_soon(job)
    if is_one_running:
        host.on_progress(takers[0], was_listed)
    else:
        host.on_change(takers[0].id if len(takers) == 1 else None)
    return True


def check_signal(name: str, value: object = None, *, job_id: str | None = None) -> None:
    """Raise ConfigError or EncodeError if no job could take this signal."""
    encode_bounded(SIGNAL_VALUE, checked_signal(name), value)
    check_job_id(job_id)


def check_job_id(job_id: str | None = None, **_: object) -> None:
    """Raise ConfigError unless a command names all jobs, or one by its id."""
    if job_id is not None:
        check_id(job_id)


def _takes(state: SavedState, job: Job, name: str, now_ms: int) -> bool:
    if not job.has_no_room_for(name):
        return job.takes_signal(name, now_ms)
    if state.writer.may_log((state.store_key.kind, job.name, TOO_EARLY)):
        log.warning(TOO_EARLY, *state.store_key, job.name, job.id, EARLY_MAX, name)
    return False


def accept(state: SavedState, method: str | None, job_id: str | None = None) -> bool:
    """Resume a held job, or all, with the saved results whatever their arguments were; return whether there was one."""
    host = state.feature(ServerJobs)
    held = [job for job in _unfinished(state, method, job_id) if job.was_held or job.reused_key is not None]
    for job in held:
        if job.reused_key is None:
            job.accept_steps()
        else:
            job.decide("accept")
        if job.status == "waiting":  # else the job is making another try
            host.resume_soon(job)
    host.on_change()
    return bool(held)


async def retry(
    state: SavedState, method: str | None, job_id: str, from_step: str | None = None, force: bool = False
) -> bool:
    """Continue a job that has failed, or is held for a reused key; return whether there was one.

    Raises ConfigError, UsageError and TooManyJobs.
    """
    if not isinstance(from_step, str | None) or not isinstance(force, bool):
        raise ConfigError(f"from_step is the name of a step, and force a bool, not {from_step!r:.80} and {force!r:.80}")
    check_id(job_id)
    job = next((each for each in _unfinished(state, method, job_id) if each.reused_key is not None), None)
    if job is None:
        job = await _reopened(state, method, job_id, from_step, force)
    elif from_step is not None:
        raise UsageError("the job is held for a reused key, and was not retried: from_step is for a failed job")
    else:
        job.decide("retry")
    if job is None:
        return False
    host = state.feature(ServerJobs)
    host.resume_soon(job)
    host.on_change()
    return True


async def _reopened(
    state: SavedState, method: str | None, job_id: str, from_step: str | None, force: bool
) -> Job | None:
    failed = await _failed(state, method, job_id)
    if failed is None:
        return None
    state.feature(ServerJobs).check_room()
    return await reopen_failed(state, job_id, failed, from_step, force)


async def discard(state: SavedState, method: str | None, job_id: str) -> bool:
    """Delete a failed job; return whether there was one."""
    failed = await _failed(state, method, job_id)
    if failed is None:
        return False
    discard_failed(state, job_id, failed)
    state.feature(ServerJobs).on_change()
    return True


async def _failed(state: SavedState, method: str | None, job_id: str) -> FailedJob | None:
    """Return the failed job that a command is meant for."""
    check_id(job_id)
    failed = await find_failed(state, job_id)
    if failed is None or not _is_of_method(state.fields.cls, failed.record.name, method):
        return None
    return failed


# --- the typed methods

REPAIRS: dict[str, Callable[..., Any]] = {
    "accept": accept, "cancel": cancel, "discard": discard, "retry": retry, "signal": signal,
}


async def _repair(
    server: Any, command: str, job_id: str, /, *, attempt: int | None = None, wait: int | None = None, **keywords: Any
) -> Any:
    """Run a command for an operator, on a job of any method.

    The job may have moved on since it was listed. So ``attempt`` names the failure or the reused key that is meant,
    and ``wait`` the number of the wait. If the job has another, nothing is done, and the reply is False.
    """
    if not isinstance(command, str) or command not in REPAIRS:
        raise UsageError(f"this release has no repair {command!r:.80} of a job")
    state = server._saved
    inbox = state.find(Inbox)
    if inbox is not None and inbox.running is not None and is_cancellation(inbox.running.letter):
        return await _record_cancellation(server, inbox.running.letter)
    function = REPAIRS[command]
    check_id(job_id)
    try:
        signature(function).bind(state, None, job_id=job_id, **keywords)
    except TypeError as error:
        raise UsageError(f"the repair {command!r} of a job did not run: {error}") from None
    if attempt is not None and attempt != await _attempt_to_repair(state, job_id):
        return False
    if wait is not None:
        name = checked_signal(keywords.get("name"))
        record = record_of(state.extra_fields, job_id)
        if record is None or record.last_wait(name) != wait:
            return False
    reply = function(state, None, job_id=job_id, **keywords)
    return await reply if inspect.iscoroutine(reply) else reply


async def _attempt_to_repair(state: SavedState, job_id: str) -> int | None:
    """Return the number of the attempt in which a job has failed, or was held for a reused key."""
    record = record_of(state.extra_fields, job_id)
    if record is not None and record.reused_key is not None:
        return record.attempt
    failed = await find_failed(state, job_id)
    return None if failed is None else failed.record.attempt


def _cancel(server: Any, name: str, job_id: str | None) -> Any:
    return cancel_for_caller(server, name, job_id)


def _list(server: Any, name: str) -> list[JobInfo]:
    return infos_of(server._saved.extra_fields, partial(_is_of_method, type(server), method=name))


def _ended(server: Any, job: JobInfo) -> Any:
    return server.handle_job_ended(job)


OWN_METHODS: tuple[CallMethod[..., Any] | CastMethod[...], ...] = (
    *HOST_METHODS,
    *OWN_CALL_METHODS,
    CallMethod(named(CANCEL, _cancel)),
    CallMethod(named(LIST, _list), read_only=True),
)
REPAIR_METHOD: CallMethod[..., Any] = CallMethod(named(REPAIR, _repair), raises=REFUSED)
END_METHOD: CallMethod[..., Any] = CallMethod(named(TELL_END, _ended))


def is_repair(name: str) -> bool:
    """Return whether a call is an async command. It runs no code of the program, so it needs no context of its own."""
    return name == REPAIR or name.endswith((".retry", ".discard"))


def add_durable_methods(cls: type[Any]) -> None:
    """Add the typed methods that any durable class needs, because a release may have removed its last job.

    A release without ``handle_job_ended`` lacks the method of its letters, and so holds them.
    """
    setattr(cls, REPAIR, REPAIR_METHOD)
    if cls._handles_job_ends():
        setattr(cls, TELL_END, END_METHOD)


# --- the retry of a failed job


async def reopen_failed(
    state: SavedState, job_id: str, failed: FailedJob, from_step: str | None, force: bool
) -> Job | None:
    """Make a failed job unfinished again, in the running handler's change; None if it is no longer there.

    If this raises UsageError, nothing has changed.
    """
    rows = {name: row async for name, row in job_rows(reader_of(state), job_id, failed.record)}
    if is_removed(state, job_id):  # another task of the handler has removed the job during the read
        return None
    now_ms = state.writer.clock.unix_ms()
    window_s = None if force else window_s_of(state.fields)
    plan = plan_retry(failed, rows, from_step, now_ms, window_s, repeat=True)
    if failed.record.has_stored_rows:
        for name in plan.rows:
            state.pending_rows().writes().put(JOBS, row_key(job_id, encode_name(name)), None)
    remove_failed(state, job_id, failed)
    return Job.retry(state.extra_fields, job_id, failed, plan, now_ms)


def plan_retry(
    job: FailedJob, rows: dict[str, bytes], from_step: str | None, now_ms: int, window_s: float | None, repeat: bool
) -> RetryPlan:
    """Return what a retry would change. It does no I/O.

    Args:
        rows: all rows of the job, by name.
        window_s: how long the idempotency key of a step is remembered; None to ignore that.
        repeat: whether ``from_step`` may repeat an effect.
    Raises:
        UsageError: the retry is not safe, or ``from_step`` is unknown. DecodeError: a row is malformed.
    """
    steps = SavedSteps(rows)
    repeated, failed = _steps_to_run(steps, job, from_step, repeat)
    failed |= steps.failed_with(repeated | failed)
    removed = steps.rows_of(repeated, failed)

    first_runs = _first_runs(job, steps, removed)
    for step, ran_ms in first_runs.items():
        if window_s is not None and now_ms - ran_ms > window_s * 1000:
            raise UsageError(TOO_LATE.format(step.decode(errors="replace"), window_s))

    without_signal = repeated | (failed - steps.signalled)
    return RetryPlan(
        rows=list(removed),
        repeated=sorted(repeated & steps.done.keys()),
        waits=[name for name in sorted(without_signal) if steps.ends[name].fingerprint == WAIT],
        last_number=max((record.number for name, record in steps.records.items() if name not in removed), default=0),
        first_runs=first_runs,
    )


def _steps_to_run(steps: SavedSteps, job: FailedJob, from_step: str | None, repeat: bool) -> tuple[set[str], set[str]]:
    """Return the steps that run again whatever their end was, and the failed ones that run again."""
    causes = steps.causes_of(job)
    reaction = decode_name(job.reaction)
    if from_step is None:
        _check_compensations(steps, causes, reaction)
        return set(), causes
    first = steps.known(from_step)
    if first == reaction and first not in causes:  # the person says that nothing was undone
        return set(), causes
    if not repeat and first not in causes:
        if not steps.has_failed(first):
            raise UsageError(SUCCEEDED.format(first))
        if steps.after({first}) & steps.done.keys():
            raise UsageError(HANDLED.format(first))
    # A cause that the job had seen before it asked for ``first`` stays, so that it takes the same branch again.
    causes = {name for name in causes if not steps.ends[first].follows(steps.ends[name].number)}
    if steps.has_failed(first):
        return set(), causes | {first}
    return {first} | steps.after({first}), causes


def _check_compensations(steps: SavedSteps, causes: set[str], reaction: str) -> None:
    """Raise UsageError if a step has finished after the failure.

    ``reaction`` is the first step that the job has begun while it handled an error of its own code, or "".
    """
    later = steps.after(causes)
    if reaction in steps.ends:
        later |= steps.since(reaction)
    finished = [name for name in steps.done if name in later]
    if finished:
        first = next((name for name in steps.ends if name in causes), reaction)
        culprit = f"the step {first!r}" if causes and reaction not in steps.ends else "its own code"
        raise UsageError(COMPENSATED.format(culprit, ", ".join(map(repr, finished[:NAMED_MAX])), first))


def _first_runs(job: FailedJob, steps: SavedSteps, removed: dict[str, StepRecord]) -> dict[bytes, int]:
    """Return since when each step that may run again has used its key, also before an earlier retry."""
    first_runs = dict(job.record.first_runs)
    for name, record in removed.items():
        if record.fingerprint >= 0:  # sleeps and waits have no key
            step = encode_name(step_name(name, record))
            ran_ms = Tries.of(record).first_ms if record.status == "tries" else record.at_ms
            first_runs[step] = min(ran_ms, first_runs.get(step, ran_ms))
    done = set(map(encode_name, steps.done))
    return {step: ran_ms for step, ran_ms in first_runs.items() if step not in done}


class SavedSteps:
    """The steps of a failed job. One step may have several rows.

    Attributes:
        records: all rows but that of the arguments, by the name of the row.
        ends: the last record of each step, in the order of their numbers.
        done: the results. A step that was cancelled just as it succeeded is here, although its end is "cancelled".
        signalled: the waits that have a signal.
    """

    def __init__(self, rows: dict[str, bytes]) -> None:
        self.records = {name: StepRecord.of(row) for name, row in rows.items() if name}
        steps = [(step_name(name, record), record) for name, record in self.records.items()]
        steps.sort(key=lambda step: step[1].number)
        self.ends = {name: record for name, record in steps if record.status not in ("signal", "tries")}
        self.done = {name: record for name, record in steps if record.status == "done"}
        self.signalled = {name for name, record in steps if record.status == "signal"}

    def known(self, name: str) -> str:
        """Return the step that a person means. A signal's name means the first wait for it. Raises UsageError."""
        for step in (name, wait_name(name, 1)):
            if step in self.ends:
                return step
        names = list(self.ends)
        raise UsageError(f"the job has no saved step {name!r:.220}, and was not retried. It has {names!r:.500}")

    def has_failed(self, name: str) -> bool:
        """Return whether a step has raised, was cancelled, or is a wait that has timed out."""
        end = self.ends[name]
        has_timed_out = end.status == "wait" and end.has_ended and name not in self.signalled
        return has_timed_out or end.status in ("failed", "cancelled")

    def causes_of(self, job: FailedJob) -> set[str]:
        """Return the steps that have ended the job."""
        if job.steps or job.error_type != "TimeoutError":
            return self.ends.keys() & job.step_names
        # The error of an asyncio timeout does not name the steps that it has cancelled. They are the last ones.
        last_done = max((record.number for record in self.done.values()), default=0)
        return {name for name, end in self.ends.items() if end.status == "cancelled" and end.number > last_done}

    def after(self, names: set[str]) -> set[str]:
        """Return the steps that the job has asked for after the end of the first of these."""
        if not names:
            return set()
        first = min(self.ends[name].number for name in names)
        return {name for name, end in self.ends.items() if end.follows(first)}

    def since(self, first: str) -> set[str]:
        """Return a step with those that the job has asked for together with it, or later."""
        seen = self.ends[first].seen
        if seen < 0:  # the step was alone
            return {first} | self.after({first})
        return {name for name, end in self.ends.items() if end.follows(seen)}

    def failed_with(self, again: set[str]) -> set[str]:
        """Return the failures and sleeps after the steps that run again, unless a step that stays may react to one."""
        if not again:
            return set()
        numbers = {self.ends[name].number for name in again}
        first = min(numbers)
        kept = [record for name, record in self.done.items() if name not in again]
        last_kept = max((record.number for record in kept), default=0)
        last_seen = max((record.number - 1 if record.seen < 0 else record.seen for record in kept), default=0)

        def has_no_reaction(end: StepRecord) -> bool:
            if end.status == "cancelled":  # its value is the number of the end after which the job has cancelled it
                return end.number > last_kept or decode(end.value) in numbers
            return end.number > last_seen

        sleeps = {name for name in self.after(again) if self.ends[name].status == "sleep"}
        return {
            name
            for name, end in self.ends.items()
            if end.number > first and (self.has_failed(name) or name in sleeps) and has_no_reaction(end)
        }

    def rows_of(self, repeated: set[str], failed: set[str]) -> dict[str, StepRecord]:
        """Return the rows to remove, by name."""

        def must_go(step: str, record: StepRecord) -> bool:
            if step in repeated:
                return True
            if step not in self.ends:  # the step was being retried, and gets all its tries again
                return record.status == "tries"
            # A step that was cancelled too late keeps its result, its signal, or the deadline of its sleep.
            is_kept = record is not self.ends[step] and record.status in ("done", "signal", "sleep")
            return step in failed and not is_kept

        return {name: record for name, record in self.records.items() if must_go(step_name(name, record), record)}
