"""Runs an *attempt* of a job: one call of its function from the top, in a process of its own.

    load the arguments and the finished steps ──> acquire the permit of its limit ──> call the function ──> ending

The *ending* is what the job's server then commits: an ``Outcome`` with the result, or an ``AttemptFailure`` if the
function has raised. If the saved arguments or the limit no longer fit the code, the attempt ends with ``held``, and the
job waits for another release.
"""

import logging
import traceback
from typing import Any

from zmqcluster import telemetry
from zmqcluster.core import dictionary, send_as_worker, set_label
from zmqcluster.core import self as current_pid
from zmqcluster.durable.jobs.attempt import RELEASE, Attempt, AttemptFailure, JobFunction, Permits, held
from zmqcluster.durable.jobs.cancellation import end_if_cancelled
from zmqcluster.durable.jobs.handles import JobHandle, check_all_awaited
from zmqcluster.durable.jobs.listing import inline_rows, job_rows
from zmqcluster.durable.jobs.record import WHOLE_JOB, JobRecord
from zmqcluster.durable.jobs.replay import JobHistory
from zmqcluster.durable.jobs.row_format import Outcome, encode_name, encode_result
from zmqcluster.durable.jobs.saved_errors import text_of
from zmqcluster.durable.jobs.steps import STEPS, Steps
from zmqcluster.durable.jobs.tries import STEP
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.agenda import misfit
from zmqcluster.durable.state.saved_state import OWN_KEY
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import ConfigError, DecodeError, find_process_exit
from zmqcluster.exits import Crashed
from zmqcluster.integrations.sentry import report_job_failure
from zmqcluster.native.codec import decode_stored
from zmqcluster.runtime.forked_child import end_child_of_loop

log = logging.getLogger("zmqcluster.durable")

FAILED = "%s %r: the job %s (%s) has failed, and is kept for a retry: %s: %r"


class JobRunner(JobFunction):
    """The part of a ``@job`` method that runs its attempts. The subclass sets ``function``, ``name`` and ``limit``."""

    async def run(self, attempt: Attempt) -> None:
        """Load the job, get its permit, run its function, and give the attempt its ending."""
        set_label(f"the job {attempt.cls.__qualname__}.{self.name}")
        dictionary()[OWN_KEY] = attempt.key
        send_as_worker(attempt.key)
        origin = attempt.take_origin()  # the encoded arguments of a job that has just started, or else its record
        record = None if isinstance(origin, bytes) else origin
        if attempt.has_rested:
            await end_if_cancelled(attempt)
        try:
            encoded, rows = (origin, {}) if isinstance(origin, bytes) else await _load(attempt, origin)
            decoded: Any = decode_stored(encoded)
            arguments, keywords = decoded[:2]
            history = JobHistory(attempt, rows, record)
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
                if record is not None:
                    steps.check_end("return")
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

    def _failure_of(self, steps: Steps, error: BaseException) -> AttemptFailure | None:
        """Return how an exception of the job's function fails the job; None if it must unwind the process instead."""
        end_child_of_loop(error)
        if isinstance(error, SystemExit | KeyboardInterrupt | GeneratorExit):
            return None
        steps.attempt.check()
        end = find_process_exit(error)
        if end is None:
            steps.attempt.check_failure()
            steps.check_end(f"fail with {type(error).__name__}")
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
