"""Runs the steps of one attempt of a job. ``Steps.run`` is the life of a step, from top to bottom.

    open ──> it has ended before ─────────────────────────────────────────> its turn ──> the job gets its end
         └─> permits ──> may begin ──> a try ──> its end is committed ──┘
               └── the delay of a retry <──┘

An *attempt* is one run of the job's function. A *step* is found again in later attempts by its name; a sleep and a wait
for a signal are steps without a function. A *try* is one call of a step's function. Ends are delivered in *turns*, in
the same order on each attempt. A job is *held* when the deployed code cannot continue it, or when a step
reuses a key.

Rules:

- A step returns a copy of what is stored, also on its first run. So a job sees the same on each attempt.
- A step that the job cancels is saved as cancelled before the next one begins, and never runs again.
- No new step begins, and the job does not end, while a resumed job has passed over a saved step: see replay.py.
- A try begins only with a slot of the node, on a server that the store has confirmed, in an attempt that is not ending.
"""

import asyncio
import inspect
import itertools
import logging
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from sys import exception
from traceback import walk_tb
from types import TracebackType
from typing import Any, Literal, NoReturn

from zmqcluster.core import decode, encode
from zmqcluster.durable.jobs.attempt import Attempt, AttemptPause, OpenStep, OpenSteps, Permits, held
from zmqcluster.durable.jobs.awaited_tasks import errors_around, gathering_of, is_under_timeout, timers_around
from zmqcluster.durable.jobs.cancellation import end_if_cancelled
from zmqcluster.durable.jobs.changed_arguments import ChangedArguments, roots_of, snapshot_of
from zmqcluster.durable.jobs.fingerprints import FurtherFingerprints, fingerprint, has_same_arguments, step_fingerprints
from zmqcluster.durable.jobs.record import JobRecord, LastError, ReusedKey
from zmqcluster.durable.jobs.replay import DeliveryOrder, JobHistory, SavedPath
from zmqcluster.durable.jobs.row_format import SLEEP, WAIT, StepRecord, Tries, encode_name, encode_result
from zmqcluster.durable.jobs.saved_errors import decode_error, encode_error, text_of
from zmqcluster.durable.jobs.signals import NAME_LENGTH_MAX, signal_of, wait_name
from zmqcluster.durable.jobs.tries import STEP, RunningStep, StepFunction
from zmqcluster.durable.jobs.waits import AWAKE_S_MAX, AwaitedJob, Waits
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.state_format import NEVER_MS
from zmqcluster.errors import ConfigError, DecodeError, ProcessExit, UsageError, find_process_exit
from zmqcluster.integrations.sentry import WORK_SCOPE, StepScope
from zmqcluster.native.codec import decode_stored
from zmqcluster.runtime.backoff import backoff_ms, chosen_delay_ms, retry_after_ms
from zmqcluster.runtime.lifecycle.first_process import is_stopping

log = logging.getLogger("zmqcluster.durable")

STEPS_MAX = 10_000  # of one job
STEPS_BYTES_MAX = 64 * 1024 * 1024  # the steps that are running when it is reached may exceed it
ORIGIN = "_zc_step"  # attribute of an exception: the step that has raised it
REACTION = "_zc_reaction"  # attribute of an exception: the first step that the job has begun while it handled it
RETRIED = "%s %r: the step %r of the job %s (%s) has failed at try %d of %d, and is retried in %d s: %s: %r"
BAD_BACKOFF = "%s %r: backoff= of the step %r of the job %s (%s) has failed, so the default delay applies"
HALF_FULL = (
    "%s %r: the job %s (%s) has %d steps with %d bytes, and fails at %d steps or %d bytes. Let a loop start a new job "
    "as its last step, and keep large results elsewhere: see the recipe for an endless poll"
)
ROLL_BACK = (
    "Roll back, or accept the saved result with `jobs --accept`. What may change between attempts, such as the time, "
    "belongs in a step of its own"
)
OTHER_ARGUMENTS = "its step {0!r} has finished with other arguments than it has now. " + ROLL_BACK
OTHER_CALLEE = "its step {0!r} has called another worker, or an object with other fields, than now. " + ROLL_BACK
NOT_CANCELLED = "it had cancelled its step {0!r}, and now waits for it. Roll back, or accept, so that the step runs"
UNDER_TIMEOUT = (
    "zc.{0}({1!r}) is under asyncio.timeout or wait_for, whose timer is lost when the job leaves memory or resumes. "
    "Use zc.wait(name, timeout_s=...) and zc.step(..., timeout_s=...), or count the rounds of a loop of sleeps"
)

STEPS: ContextVar[Steps | None] = ContextVar("zmqcluster.steps", default=None)


class Steps:
    """The steps of one attempt. Create it in the attempt's process, just before the job's code runs.

    Attributes:
        open: the steps that the job has asked for, and whose ends it does not have yet.
        unawaited: the coroutines of the job's commands to other jobs, which it may have forgotten to await.
    """

    # Most attempts never set these.
    _waits: Waits | None = None
    _on_closed: Callable[[], None] | None = None
    last_error: LastError | None = None  # that a step has raised to the job, which may handle it
    _changed_arguments: ChangedArguments | None = None
    _path: SavedPath | None = None
    _first_cleanup = ""  # the first step that a task has begun while it handled its cancellation
    _is_past_cut = False  # this attempt has saved a lone step, so no earlier attempt has begun the following ones
    _has_warned = False  # of the job's size, in this attempt or an earlier one

    def __init__(
        self, attempt: Attempt, history: JobHistory, record: JobRecord | None, permits: Permits | None
    ) -> None:
        """``permits`` are given if the whole job runs under a permit."""
        attempt.on_code_begins(self)
        self.attempt = attempt
        self.history = history
        self._record = record  # of a job that resumes; None for a new one
        self.open = OpenSteps(asyncio.current_task(attempt.loop))
        self.order = DeliveryOrder(attempt, self.open, history)
        self._permits = permits
        self._has_job_permit = permits is not None
        self._waits_counts: dict[str, int] = {}  # by signal
        self.unawaited: dict[Any, str] = {}
        if record is not None:
            self._has_warned = len(history.steps) > STEPS_MAX // 2 or history.size_bytes >= STEPS_BYTES_MAX // 2
            self._path = SavedPath(attempt, history, record)

    @property
    def accepted_number(self) -> int:
        """The number up to which an operator has accepted the saved steps, whatever their arguments were."""
        return 0 if self._record is None else self._record.accepted_number

    @property
    def waits(self) -> Waits:
        if self._waits is None:
            self._waits = Waits(self.attempt, self.open, self.history, self.order)
        return self._waits

    @property
    def _changes(self) -> ChangedArguments:
        if self._changed_arguments is None:
            self._changed_arguments = ChangedArguments(self.open, self.history, self.accepted_number)
        return self._changed_arguments

    def check_end(self, action: str) -> None:
        """Call this when the job's code has returned or raised. It ends the attempt if the job has left its path."""
        if self._path:
            self.end_attempt(self.attempt.closing or self._path.pause_before(action))
            self.attempt.check()

    def on_job_ended(self) -> None:
        """Discard the job's outcome if a step was held or kept from beginning, because that may have caused it."""
        closing = self.attempt.closing
        if closing is not None and (closing.status == "waiting" or len(self.open) > self.open.working_count):
            self.end_attempt(closing)

    def close(self) -> None:
        """Cancel what is left when the job's code has ended, and break the cycles of references."""
        self.attempt.on_code_ended()
        self.open.close()
        self.order.close()
        if self._waits is not None:
            self._waits.close()
        self._permits = None
        self._on_closed = None
        self._changed_arguments = None

    # --- a step with a function

    async def run(self, name: str, call: StepFunction) -> Any:
        """Return the result of a step, or raise its error: the saved one, or else that of its last try."""
        first, further = step_fingerprints(call.function, call.arguments)
        step = self._open_step(_checked(name), first)
        if call.terms is not None and self._permits is None:
            self._permits = self.attempt.writer.limits.permits_of_attempt(self.attempt, self._record)
        roots = roots_of(call.function, call.arguments)
        if step.saved is None or step.saved.status == "cancelled":
            step.watch(snapshot_of(roots))
        traceback = None
        try:
            misfit = None if step.saved is None else _misfit(step.saved, call, first, further)
            if step.saved is not None and await self._replay(step, step.saved, misfit, roots):
                status = step.saved.status
                value = step.saved.value
            else:
                if self._path:
                    await self._keep_to(self._path, step)
                try:
                    result = await self._run_tries(step, call)
                    value = encode_result("the result of the step {!r}", name, result)
                    status = "done"
                except Exception as error:
                    await self._check_failure(step, error)
                    value = encode_error(error, self.attempt.cls)
                    status = "failed"
                    traceback = error.__traceback__
                changes = b"" if step.snapshot is None else self._changes.encode(step, self.order.delivered_number)
                if changes and self.order.is_reacting and not step.is_alone:  # the job may be changing the same objects
                    changes = self._changes.encode(step, await self.order.after_reaction())
                await self.order.save_end(step, status, value, further, changes)
                if not self.order.deliver_if_alone(step):
                    await self.order.take_turn(step)
                elif self._record is not None:
                    self._is_past_cut = True
            if status == "failed":
                self.open.forget_task(step)
                if WORK_SCOPE.get() is None:  # else Sentry may report the locals
                    _clear_plain_frames(traceback)
                raise self._noted(step, decode_error(value)).with_traceback(traceback)
        except asyncio.CancelledError as error:
            if call.terms is not None and self._permits is not None and step.phase != "replaying":
                self._permits.release(step)
            await self._on_cancelled(step, error)
            raise
        finally:
            traceback = None  # it refers to this frame
            self._close_step(step)
        try:
            return decode_stored(value)
        except DecodeError as error:
            await self.hold(f"the result of its step {name!r} cannot be read: {error}")

    async def run_last(self, name: str, call: StepFunction) -> Any:
        """As ``run``, for a step after which the job ends without an ``await``. The job's end stands for the step's."""
        if name in self.history.steps:
            return await self.run(name, call)
        step = self._open_step(name, fingerprint(call.arguments))
        try:
            return await self._run_tries(step, call)
        finally:
            self._close_step(step)

    def _noted(self, step: OpenStep, error: Exception) -> Exception:
        """Return the error that a step raises to the job, and keep it for the job's outcome."""
        at_ms = self.attempt.writer.clock.unix_ms() if step.saved is None else step.saved.at_ms
        tries_count = self.history.tries_counts.get(step.name, 0) + 1
        self.last_error = LastError(at_ms, step.name, tries_count, type(error).__name__, text_of(error))
        return _raised_by(step.name, error)

    async def _run_tries(self, step: OpenStep, call: StepFunction) -> Any:
        """Call the step's function until it returns, or raises an error that is not retried."""
        attempt = self.attempt
        permits = self._permits
        saved_tries = Tries.of(self.history.tries[step.name]) if step.name in self.history.tries else None
        tries = saved_tries
        step.begin_function(call.function)
        while True:
            if tries is not None:
                await self._wait_for_retry(step, call, tries.retry_ms, is_resumed=tries is saved_tries)
            if permits is not None:
                await permits.acquire(step, call.terms)
            if not self._may_begin_at_once(step):
                await self._wait_to_begin(step)
            attempt.check()
            if permits is not None and attempt.take_grant(step.name) is None and call.terms is not None:
                continue  # the server has given the permit back meanwhile, to cancel the job
            running = self._begin_try(step, tries)
            token = STEP.set(running)
            job_scope = WORK_SCOPE.get()
            scope = None if job_scope is None else StepScope(job_scope)
            try:
                # The permit of a whole job stands for one try at a time.
                has_permit = call.terms is not None or (self._has_job_permit and self.open.working_count == 1)
                result = await call.try_once(running, has_permit)
                if running.is_held:
                    await self.wait_for_end(step)
                return result
            except Exception as error:
                if running.is_held:  # such as by the step's timeout, while other steps were finishing
                    await self.wait_for_end(step)
                if find_process_exit(error) is not None or not call.is_retried(error, running.retry + 1):
                    if scope is not None:
                        scope.keep_for_report(step.name)
                    raise
                await self._check_failure(step, error)
                tries = self._count_failed_try(step, call, tries, error)
            finally:
                running.end()
                if not attempt.has_exited:  # else the coroutine may be closed in another context
                    STEP.reset(token)
                    if scope is not None:
                        scope.leave()
            await self.history.save_tries(step, tries)

    async def _wait_for_retry(self, step: OpenStep, call: StepFunction, retry_ms: int, *, is_resumed: bool) -> None:
        has_resumed_for_it = is_resumed and retry_ms <= self.attempt.writer.clock.unix_ms()
        if self._permits is None or has_resumed_for_it:
            await self.waits.wait(step, "retry", retry_ms)
        else:
            await self._permits.on_pause(step, call.terms, retry_ms)

    def _may_begin_at_once(self, step: OpenStep) -> bool:
        """Return whether ``_wait_to_begin`` would have nothing to do, as for most steps."""
        attempt = self.attempt
        if not step.is_alone or self.order.turns.replayed or self.history.unsaved or attempt.closing is not None:
            return False
        return attempt in attempt.pool.running_attempts and not attempt.has_rested and not attempt.may_be_stale()

    async def _wait_to_begin(self, step: OpenStep) -> None:
        """Wait until a step may have an effect."""
        attempt = self.attempt
        may_share = step.snapshot is not None and not step.is_alone  # the rest of a ``gather`` must ask first
        if len(self.open) > 1 or self.order.turns.replayed or may_share:
            await self.order.may_begin()
            self.order.record_cleanups()
        self.open.start_work(step)
        if self.history.has_unsaved_cancellation():
            await self.history.save({})
        if attempt not in attempt.pool.running_attempts:
            await attempt.pool.take_slot(attempt)
        if attempt.has_rested:
            await end_if_cancelled(attempt)
        if attempt.may_be_stale():
            await attempt.confirm()
        if attempt.closing is not None:
            await self.wait_for_end(step)

    def _begin_try(self, step: OpenStep, tries: Tries | None) -> RunningStep:
        self.open.start_work(step)
        self.attempt.on_try_begins()
        retry = 0 if tries is None else tries.failed_count
        attempt = self.attempt
        record = self._record
        if record is None:
            return RunningStep(attempt.key, attempt.id, step.name, retry)
        name = encode_name(step.name)
        is_new = self._is_past_cut and step.task is self.open.process
        may_have_run = name in record.first_runs or (record.was_cut and not is_new)
        return RunningStep(attempt.key, attempt.id, step.name, retry, record.repeats.get(name, 0), may_have_run)

    def _count_failed_try(self, step: OpenStep, call: StepFunction, earlier: Tries | None, error: Exception) -> Tries:
        """Log a try that will be repeated, and return what to save of it."""
        attempt = self.attempt
        now_ms = attempt.writer.clock.unix_ms()
        count = 1 if earlier is None else earlier.failed_count + 1
        first_ms = now_ms if earlier is None else earlier.first_ms
        delay_ms = self._delay_ms(step, call, error, count, now_ms)
        tries = Tries(count, now_ms + delay_ms, first_ms, type(error).__name__, text_of(error))
        attempt.pool.count(attempt.kind, "step_retried")
        if attempt.writer.may_log((attempt.kind, attempt.name, tries.error_type, RETRIED)):
            about = (*attempt.key, step.name, attempt.name, attempt.id)
            log.warning(RETRIED, *about, count, call.retries + 1, delay_ms // 1000, tries.error_type, tries.text)
        return tries

    def _delay_ms(self, step: OpenStep, call: StepFunction, error: Exception, number: int, now_ms: int) -> int:
        """Return the delay after the failed try with this number. A faulty ``backoff=`` does not cost the retries."""
        attempt = self.attempt
        try:
            chosen_ms = None if call.backoff is None else chosen_delay_ms(call.backoff, error, number)
        except Exception:
            chosen_ms = None
            if attempt.writer.may_log((attempt.kind, attempt.name, BAD_BACKOFF)):
                log.exception(BAD_BACKOFF, *attempt.key, step.name, attempt.name, attempt.id)
        if chosen_ms is not None:
            return chosen_ms
        # A step in an ``except`` clause of the job has the error of an earlier step as the context of its own.
        asked_ms = retry_after_ms(error, now_ms, is_unrelated=lambda each: ORIGIN in vars(each))
        return max(backoff_ms(number), asked_ms)

    async def _check_failure(self, step: OpenStep, error: Exception) -> None:
        """Call this before an error is saved. If the node stops, that may be its cause, so the next attempt decides."""
        if find_process_exit(error) is not None:
            raise error
        self.attempt.check()
        if is_stopping():
            self.attempt.end_after_steps(self.attempt.interruption())
            await self.wait_for_end(step)

    # --- sleeps, signals and the results of other jobs

    async def sleep(self, name: str, delay_s: float) -> None:
        await self._run_wait(self._open_step(_checked(name), SLEEP), "sleep", delay_s)

    async def wait(self, signal: str, timeout_s: float | None) -> Any:
        """Return the value of a signal, or raise TimeoutError."""
        count = self._waits_counts.get(signal, 0)
        if wait_name(signal, count) in self.open:
            raise UsageError(f"another task of this job waits for the signal {signal!r} already")
        step = self._open_step(wait_name(signal, count + 1), WAIT)
        self._waits_counts[signal] = count + 1
        was_cancelled = step.end_status == "cancelled"
        await self._run_wait(step, "wait", timeout_s)
        taken = self.attempt.take_signal(step.name)
        if taken is None and was_cancelled:  # a wait that was cancelled takes no signal any more, but the next one does
            return await self.wait(signal, timeout_s)
        if taken is None:
            raise _raised_by(step.name, TimeoutError(f"the signal {signal!r} has not come in time"))
        try:
            value = decode_stored(taken.value)
        except DecodeError as error:
            await self.hold(f"the value of its signal {signal!r} cannot be read: {error}")
        self.attempt.on_signal_received(step.name)
        if step.phase != "replaying":
            self.history.count_signal(taken)
        if tracing.tracer is not None and step.phase != "replaying":
            tracing.tracer.receive(tracing.Destination("signal", self.attempt.key, signal), taken.trace)
        return value

    async def _run_wait(self, step: OpenStep, status: Literal["sleep", "wait"], delay_s: float | None) -> None:
        """Run a step without a function. The row of its beginning has its deadline; that of its end replaces it."""
        try:
            if step.saved is not None:
                was_cancelled = step.saved.status == "cancelled"
                misfit = None if step.saved.fingerprint == step.fingerprint else OTHER_ARGUMENTS
                has_ended = await self._replay(step, step.saved, misfit)
                if has_ended or (was_cancelled and status == "wait"):
                    return
            if step.saved is None:
                if self._path:
                    await self._keep_to(self._path, step)
                await self._refuse_timeout(step, status)
            if self.attempt.closing is not None:
                await self.wait_for_end(step)
            if step.saved is None:
                deadline = await self._save_deadline(step, status, delay_s)
            else:
                deadline = step.saved.value
            due_ms: Any = decode(deadline)
            await self.waits.wait(step, "sleep" if status == "sleep" else "signal", due_ms)
            await self._end_wait(step, status, deadline)
        except asyncio.CancelledError as error:
            await self._on_cancelled(step, error)
            raise
        finally:
            self._close_step(step)

    async def _refuse_timeout(self, step: OpenStep, status: str) -> None:
        """Raise UsageError for a new sleep or wait under an asyncio timeout."""
        if await is_under_timeout(self.open.process, step.task):
            raise UsageError(UNDER_TIMEOUT.format(status, step.name if status == "sleep" else signal_of(step.name)[0]))

    async def _save_deadline(self, step: OpenStep, status: str, delay_s: float | None) -> bytes:
        deadline = encode(NEVER_MS if delay_s is None else self.attempt.writer.clock.unix_ms_after(delay_s))
        self.open.start_work(step)
        row = self.history.new_row(status, step, deadline, ("open", "", 0, step.seen))
        await self.history.save({step.name: row})
        return deadline

    async def _end_wait(self, step: OpenStep, status: str, deadline: bytes) -> None:
        """Save the end of a sleep or a wait. If it is alone, the next commit will do, except for a timeout."""
        attempt = self.attempt
        has_timed_out = status == "wait" and step.name not in attempt.signals  # a signal may still beat the commit
        if has_timed_out or not step.is_alone:
            await self.order.save_end(step, status, deadline)
            if not self.order.deliver_if_alone(step):
                await self.order.take_turn(step)
            return
        if attempt.may_be_stale():
            await attempt.confirm()
            attempt.on_answer()
        self.history.save_later(step.name, self.history.new_row(status, step, deadline, ("ended",)))
        self.order.on_delivered(self.history.number)

    @contextmanager
    def waiting_for_result(self, job_id: str, bind: Callable[[str], Any], result: object) -> Generator[None]:
        """Surround the wait for another job, which may need this one's slot. ``result`` is the method that waits."""
        step = self._running_step()
        self.open.stop_work(step)
        if not self.open.working_count:
            self.attempt.pool.free_slot(self.attempt)
        if self.attempt.closing is not None:
            self.order.schedule()
        is_in_step = STEP.get() is not None
        function = None if step is None else step.function
        if isinstance(function, partial):
            function = function.func
        # After a suspension the step would run again, and with it whatever else its function does.
        may_suspend = not is_in_step or function == result
        try:
            if may_suspend:
                with self.waits.waiting_for(AwaitedJob(job_id, bind), is_saved=is_in_step):
                    yield
            else:
                with self.waits.inside_function():
                    yield
        finally:
            self.attempt.on_rest()
            if step is not None and step.name in self.open:
                self.open.start_work(step)

    # --- what all steps have in common

    def _open_step(self, name: str, fingerprint: int) -> OpenStep:
        """Open a step that the job asks for. Raises UsageError."""
        self.attempt.check()
        history = self.history
        outer = STEP.get()
        if outer is not None and outer.is_running:
            raise UsageError(f"the step {name!r} is inside the step {outer.name!r}: make only one of them a step")
        if name in self.open.names:
            raise UsageError(f'this job has used the name {name!r} already: in a loop write f"{name} {{index}}"')
        if name not in history.steps:
            steps_count = len(self.open.names) + len(history.steps)
            if steps_count >= STEPS_MAX // 2 or history.size_bytes >= STEPS_BYTES_MAX // 2:
                self._check_size(name, steps_count)
        handled = exception()
        if handled is not None:
            self._note_reaction(handled, name)
        step = self.order.add(name, fingerprint)
        if self._path is not None:
            self._path.on_asked(name)
        if step.task is not self.open.process:
            self._note_reaction_around(step)
        return step

    def _note_reaction(self, handled: BaseException, name: str) -> None:
        """Mark an error with the first step that reacts to it. An outer ``except`` may be handling its cause."""
        if REACTION in vars(handled):
            return
        if isinstance(handled, asyncio.CancelledError) and not self._first_cleanup:
            self._first_cleanup = name
        # The causes of a step's error were raised within that step, and must not pass for errors of the job's code.
        for error in [handled] if self.failed_steps(handled) else _errors_in(handled):
            vars(error).setdefault(REACTION, name)

    def _note_reaction_around(self, step: OpenStep) -> None:
        """Mark the errors of the tasks that wait for a step. ``exception`` shows only that of the running task."""
        previous = next((each for each in reversed(self.open.values()) if each is not step), None)
        gathering = gathering_of(step.task)
        # The search is slow, and finds the same for all steps of one ``gather``.
        if gathering is None or previous is None or gathering_of(previous.task) is not gathering:
            for error in errors_around(self.open.process, step.task):
                self._note_reaction(error, step.name)

    def _check_size(self, name: str, steps_count: int) -> None:
        """Warn once of a job that has reached half of a bound. Raises UsageError if it has no room for a new step."""
        attempt = self.attempt
        size_bytes = self.history.size_bytes
        if steps_count >= STEPS_MAX:
            raise UsageError(f"a job has at most {STEPS_MAX} steps, and {name!r} did not run: start a new job")
        if size_bytes >= STEPS_BYTES_MAX:
            raise UsageError(f"the steps of a job store at most {STEPS_BYTES_MAX} bytes, and {name!r} did not run")
        if not self._has_warned and attempt.writer.may_log((attempt.kind, attempt.name, HALF_FULL)):
            about = (*attempt.key, attempt.name, attempt.id)
            log.warning(HALF_FULL, *about, steps_count, size_bytes, STEPS_MAX, STEPS_BYTES_MAX)
        self._has_warned = True

    def _close_step(self, step: OpenStep) -> None:
        self.open.remove(step)
        if self.order.turns.pending:
            self.order.turns.drop(step.name)
        if self.open or self.attempt.closing is not None:
            self.order.schedule()
            if self._on_closed is not None:
                self._on_closed()

    def call_when_step_closes(self, callback: Callable[[], None]) -> None:
        """Have ``callback`` called whenever a step closes while others are open."""
        self._on_closed = callback

    def _running_step(self) -> OpenStep | None:
        """Return the open step in whose function the running task is."""
        running = STEP.get()
        return None if running is None else self.open.get(running.name)

    async def _keep_to(self, path: SavedPath, step: OpenStep) -> None:
        """Hold the job if it has passed over a saved step on its way to this new one."""
        if await path.is_left_by(step, self.open, self.order):
            if self.attempt.closing is None:
                self.attempt.end_after_steps(path.pause_before(f"begin {step.name!r}"), AWAKE_S_MAX)
            await self.wait_for_end(step)

    async def _replay(self, step: OpenStep, saved: StepRecord, misfit: str | None, roots: tuple[Any, ...] = ()) -> bool:
        """Wait for the turn of a step's saved end, and return True. Return False if the step has yet to run or to end.

        ``misfit`` says why the record does not fit the code. That holds the job, unless an operator has accepted it.
        ``roots`` are the arguments in which the saved changes are repeated.
        """
        is_accepted = saved.number <= self.accepted_number
        was_cancelled = saved.status == "cancelled"
        both_have_functions = saved.fingerprint >= 0 and step.fingerprint >= 0
        may_differ = was_cancelled or (is_accepted and both_have_functions)
        if misfit is not None and not may_differ:
            await self.hold(misfit.format(step.name))
        if step.phase != "replaying":
            return False
        if saved.changes and (problem := self._changes.plan(step.name, saved, roots)) is not None:
            await self.hold(problem)
        try:
            await self.order.take_saved_turn(step, saved)
        except asyncio.CancelledError:
            if was_cancelled:
                self._repeat_changes(saved)
            raise
        if not self._repeat_changes(saved):
            await self.wait_for_end(step)
        if not was_cancelled:
            return True
        # The turn has passed, and the job has not cancelled the step again.
        if saved.has_ended and not is_accepted:
            await self.hold(NOT_CANCELLED.format(step.name))
        step.reopen()
        return False

    def _repeat_changes(self, end: StepRecord) -> bool:
        """Give arguments the changes that they had when the job got this end. Return False if that holds the job."""
        problem = None if self._changed_arguments is None else self._changed_arguments.repeat_up_to(end)
        if problem is not None:
            self.attempt.end_after_steps(held(problem), AWAKE_S_MAX)
        return problem is None

    async def _on_cancelled(self, step: OpenStep, error: BaseException) -> None:
        """Record a cancellation, if it comes from the job's own code. The end of an attempt cancels its steps too."""
        if isinstance(error, ProcessExit) or not step.task.cancelling() or self.order.is_exiting():
            return
        closing = self.attempt.closing
        if closing is None or step.phase == "working" or self.order.is_reacting:
            may_have_changed = step.snapshot is not None and step.function is not None
            changes = self._changes.encode(step, self.order.delivered_number) if may_have_changed else b""
            self.order.on_cancelled(step, changes)
            return
        # The closing attempt has kept this step from its end, so the job must not act on its timeout. ``wait_for`` and
        # ``timeout`` wait for what they have cancelled, and meanwhile the job's other steps can finish.
        try:
            if any(timer.has_expired for timer in timers_around(self.open.process, step.task)):
                await self.wait_for_end(step)
        finally:
            if not self.attempt.is_over:
                self.end_attempt(closing)

    # --- ending the attempt

    async def hold(self, problem: str) -> NoReturn:
        """Hold the job until a deploy. Its other steps may finish first, or each retry would begin them again."""
        self.attempt.end_after_steps(held(problem), AWAKE_S_MAX)
        await self.wait_for_end(self._running_step())

    def decision_on(self, reused: ReusedKey) -> Literal["accept", "retry"] | None:
        return None if self._record is None else self._record.decision_on(reused)

    async def hold_for_decision(self, running: RunningStep, reused: ReusedKey, problem: str) -> NoReturn:
        """Hold the job until an operator has decided on a call of the running try. Other steps may finish first."""
        running.hold()
        self.attempt.end_after_steps(held(problem)._replace(reused_key=reused), AWAKE_S_MAX)
        await self.wait_for_end(self._running_step())

    async def wait_for_end(self, step: OpenStep | None) -> NoReturn:
        """Keep a step of a closing attempt waiting until the attempt ends."""
        self.open.stop_work(step)
        while True:
            self.attempt.check()
            await self.order.may_begin()

    def end_attempt(self, pause: AttemptPause) -> None:
        self.waits.end_attempt(pause)

    # --- events, from other processes and from callbacks of the event loop

    def on_granted(self, name: str) -> None:
        self.waits.on_granted(name)

    def on_wake_up(self) -> None:
        self.waits.on_wake_up()

    def schedule(self) -> None:
        self.order.schedule()

    def advance(self) -> float | None:
        """Do the next thing, now that the job has reacted to the last. Return when to look again if nothing happens."""
        if self.attempt.closing is not None:
            return self._advance_to_end(self.attempt.closing)
        if self.order.let_steps_begin() or not self.open:
            return None
        if not self.open.working_count:
            self.attempt.pool.free_slot(self.attempt)
        return self._deliver_and_wake()

    def _deliver_and_wake(self) -> float | None:
        grace_s = self.order.deliver_next()
        if grace_s is not None or self.order.turns.replayed:  # no wait ends before all saved ends are delivered
            return grace_s
        return self.waits.advance()

    def _advance_to_end(self, closing: AttemptPause) -> float | None:
        left_s = self.attempt.closing_by_s - self.attempt.loop.time()
        # A move can wait for the job that a step's function awaits. A stop cannot, because that job may be drained too.
        is_move = self.attempt.is_draining and not self.attempt.pool.is_closed(self.attempt.kind)
        has_work = self.open.working_count or (is_move and self.waits.functions_count)
        if not has_work or left_s <= 0:
            self.end_attempt(closing)
            return None
        delay_s = None
        # A job that drains still gets its turns: a signal or a deadline may make it cancel the step that works.
        if closing.status == "interrupted" and not self.order.turns.replayed:
            delay_s = self._deliver_and_wake()
        return min(left_s, AWAKE_S_MAX if delay_s is None else delay_s)

    # --- the steps behind a failure

    def unfinished_oldest(self) -> str | None:
        """Return the name of the oldest open step with a function; None if there is none, or if it has just ended."""
        for step in self.open.values():
            if step.fingerprint >= 0 and step.phase != "replaying":
                return None if step.end_status else step.name
        return None

    def name_of_failure(self, job_id: str) -> str:
        """Return the name of the step that saves the next failure of an awaited job."""
        names = (f"failure {number} of the job {job_id}" for number in itertools.count(1))
        return next(name for name in names if name not in self.open.names)

    def failed_steps(self, error: BaseException | None) -> list[str]:
        """Return the steps whose exceptions have led to this one: the nearest in each chain of causes."""
        seen = set()
        while error is not None and id(error) not in seen:
            name = vars(error).get(ORIGIN)
            if name in self.open.names:
                return [name]
            if isinstance(error, BaseExceptionGroup):
                return [name for each in error.exceptions for name in self.failed_steps(each)]
            seen.add(id(error))
            error = error.__cause__ or error.__context__
        return []

    def reaction_to(self, error: BaseException) -> str:
        """Return the first step that has ended, of those since the job began to handle an error of its own code.

        That error is this one, a cause, or a member of a group. Return "" if there is no such step.
        """
        own_errors = [each for each in _errors_in(error) if not self.failed_steps(each)]
        firsts = {vars(each).get(REACTION) for each in own_errors}
        if any(isinstance(each, BaseExceptionGroup) for each in own_errors):
            firsts.add(self._first_cleanup)  # the other tasks of a TaskGroup see the error only as their cancellation
        since = itertools.dropwhile(lambda name: name not in firsts, self.open.names)
        return next((name for name in since if name not in self.open), "")


def _errors_in(error: BaseException) -> Iterable[BaseException]:
    """Return an exception with its causes and the members of its groups, and theirs."""
    found: dict[int, BaseException] = {}
    todo: list[BaseException | None] = [error]
    for each in todo:
        if each is not None and id(each) not in found:
            found[id(each)] = each
            todo.append(each.__cause__ or each.__context__)
            if isinstance(each, BaseExceptionGroup):
                todo += each.exceptions
    return found.values()


def _misfit(saved: StepRecord, call: StepFunction, first: int, further: FurtherFingerprints | None) -> str | None:
    """Return why a step with these fingerprints does not fit its record, if it does not."""
    if not has_same_arguments(saved, call.function, call.arguments, first, further):
        return OTHER_ARGUMENTS
    if further is not None and further.has_other_callee(saved):
        return OTHER_CALLEE
    return None


def _checked(name: str) -> str:
    if not isinstance(name, str) or not 0 < len(name) <= NAME_LENGTH_MAX:
        raise ConfigError(f"a step begins with its name, of 1 to {NAME_LENGTH_MAX} characters, not {name!r:.80}")
    return name


def _raised_by(step: str, error: Exception) -> Exception:
    """Mark an exception for ``Steps.failed_steps``."""
    vars(error)[ORIGIN] = step
    return error


def _clear_plain_frames(traceback: TracebackType | None) -> None:
    """Free the locals of the plain functions that have raised. ``wait_for`` and TaskGroup keep errors in cycles.

    ``traceback.clear_frames`` would also close the coroutine of another task that has caught the same error.
    """
    for frame, _ in walk_tb(traceback):
        if not frame.f_code.co_flags & (inspect.CO_COROUTINE | inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR):
            with suppress(RuntimeError):  # it is still running
                frame.clear()
