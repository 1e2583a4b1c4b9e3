"""Steps of one attempt, found by name. A sleep and a wait are steps without a function.

A step returns a copy of what is stored, also on its first run, and in its turn (sequencer.py). So a job sees the same
on each attempt. A step that the job cancels is saved as cancelled before the next one begins, and never runs again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NoReturn

from zmqcluster.core import decode, encode
from zmqcluster.errors import ConfigError, DecodeError, ProcessExit, UsageError, find_process_exit
from zmqcluster.otp.durable.jobs.attempt import Attempt, held
from zmqcluster.otp.durable.jobs.fingerprint import fingerprint
from zmqcluster.otp.durable.jobs.history import History
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.running_step import STEP, RunningStep
from zmqcluster.otp.durable.jobs.saved_errors import decode_error, encode_error, text_of
from zmqcluster.otp.durable.jobs.sequencer import AWAKE_S_MAX, Sequencer
from zmqcluster.otp.durable.jobs.step_function import StepFunction
from zmqcluster.otp.durable.jobs.stored_format import (
    ACCEPTED,
    NAME_LENGTH_MAX,
    NEVER_MS,
    REPEATS,
    SLEEP,
    WAIT,
    StepRecord,
    Tries,
    encode_bounded,
    encode_name,
    row_name,
    wait_name,
)
from zmqcluster.otp.durable.retry_rules import backoff_ms
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.old_nodes import members_of_0_2

__all__ = ["STEPS", "Steps"]

log = logging.getLogger("zmqcluster.durable")

STEPS_MAX = 10_000  # of one job
STEPS_BYTES_MAX = 64 * 1024 * 1024  # exceeded by the steps that run when it is reached
# A step needs no revision check of its own so soon after the store's answer to a request that is no older than this.
ANSWERED_S, ASKED_S = 0.01, 1.0
COMPARED_MAX = 100  # open steps among which a new one looks for those that are being cancelled
ORIGIN = "_zc_step"  # attribute of an exception: the step that has raised it
OTHER_ARGUMENTS = (
    "its step {0!r} has finished with other arguments than it has now. Roll back, or accept the saved result. What may "
    "change between attempts, such as the time, belongs in a step of its own"
)
NOT_CANCELLED = "it had cancelled its step {0!r}, and now waits for it. Roll back, or accept, so that the step runs"
RETRIED = "%s %r: the step %r of the job %s (%s) has failed at try %d of %d, and is retried in %d s: %s: %r"

STEPS: ContextVar[Steps | None] = ContextVar("zmqcluster.steps", default=None)


class Steps:
    """It is made in the attempt's process. ``details`` are those of the job's record."""

    __slots__ = ("_answered_s", "_details", "_waits", "attempt", "history", "order")

    def __init__(self, attempt: Attempt, history: History, details: dict[str, Any]) -> None:
        self.attempt, self.history, self._details = attempt, history, details
        self.order = attempt.order = Sequencer(attempt, history)
        self._waits: dict[str, int] = {}  # how many there were of each signal
        self._answered_s = self.order.began_s

    async def step(self, name: str, call: StepFunction) -> Any:
        step, cause = self._open(_checked(name), fingerprint(call.arguments)), None
        try:
            if step.saved is not None and (saved := await self._replay(step, step.saved)) is not None:
                status, value = saved.status, saved.value
            else:
                try:
                    result = await self._run(step, call)
                    status, value = "done", encode_bounded(f"the result of the step {name!r}", result)
                except Exception as error:
                    await self._check_failure(step, error)
                    status, value, cause = "failed", encode_error(error), error
                step.has_result = cause is None
                await self._end(step, status, value)
        except asyncio.CancelledError as error:
            self._on_cancelled(step, error)
            raise
        finally:
            self.order.remove(step)
        if status == "failed":
            raise _raised_by(name, decode_error(value)) from cause
        try:
            return decode(value)
        except DecodeError as error:
            await self.hold(f"the result of its step {name!r} cannot be read: {error}")

    async def sleep(self, name: str, delay_s: float) -> None:
        await self._rest(self._open(_checked(name), SLEEP), "sleep", delay_s)

    async def wait(self, signal: str, timeout_s: float | None) -> Any:
        count = self._waits.get(signal, 0)
        if wait_name(signal, count) in self.order.open:
            raise UsageError(f"another task of this job waits for the signal {signal!r} already")
        if old := members_of_0_2(node()):
            await self.hold(f"zc.wait needs zmqcluster 0.3 on all nodes: upgrade {', '.join(old)}")
        step = self._open(wait_name(signal, count + 1), WAIT)
        self._waits[signal], step.status = count + 1, "suspended"
        await self._rest(step, "wait", timeout_s)
        if (taken := self.attempt.signals.pop(step.name, None)) is None:
            raise _raised_by(step.name, TimeoutError(f"the signal {signal!r} has not come in time"))
        try:
            return decode(taken.value)
        except DecodeError as error:
            await self.hold(f"the value of its signal {signal!r} cannot be read: {error}")

    async def hold(self, problem: str) -> NoReturn:
        """Hold the job for a release. Its other steps may finish first, or each retry would begin them again."""
        self.order.end_after_steps(held(problem), AWAKE_S_MAX)
        await self.order.wait_for_end(self._running_step())

    @contextmanager
    def waiting(self) -> Generator[None]:
        """Surrounds a wait for another job, which may need this one's place."""
        step, order = self._running_step(), self.order
        order.working.discard(step)
        if not order.working:
            self.attempt.give_up_place()
        if order.ending is not None:
            order.poke()
        try:
            yield
        finally:
            if step is not None and step.name in order.open:
                order.working.add(step)

    def failed_steps(self, error: BaseException | None) -> list[str]:
        """Return the steps whose exceptions have led to this one: the nearest of each chain."""
        seen = set()
        while error is not None and id(error) not in seen:
            if (name := vars(error).get(ORIGIN)) in self.order.names:
                return [name]
            if isinstance(error, BaseExceptionGroup):
                return [name for each in error.exceptions for name in self.failed_steps(each)]
            seen.add(id(error))
            error = error.__cause__ or error.__context__
        return []

    def _running_step(self) -> OpenStep | None:
        return None if (running := STEP.get()) is None else self.order.open.get(running.name)

    # --- the beginning of a step

    def _open(self, name: str, asked: int) -> OpenStep:
        self.attempt.check()
        history, names = self.history, self.order.names
        if (outer := STEP.get()) is not None and outer.is_running:
            raise UsageError(f"the step {name!r} is inside the step {outer.name!r}: make only one of them a step")
        if name in names:
            raise UsageError(f'this job has used the name {name!r} already: in a loop write f"{name} {{index}}"')
        if name not in history.steps:
            if len(names) + len(history.steps) >= STEPS_MAX:
                raise UsageError(f"a job has at most {STEPS_MAX} steps, and {name!r} did not run: start a new job")
            if history.size_bytes >= STEPS_BYTES_MAX:
                raise UsageError(f"the steps of a job store at most {STEPS_BYTES_MAX} bytes, and {name!r} did not run")
        return self.order.add(name, asked, history.steps.pop(name, None))

    async def _replay(self, step: OpenStep, saved: StepRecord) -> StepRecord | None:
        """Wait for the turn of a step that has ended. Return None for one that has not."""
        is_accepted, is_cancelled = saved.number <= self._details.get(ACCEPTED, 0), saved.status == "cancelled"
        is_same_sort = min(saved.fingerprint, step.fingerprint) >= 0
        if saved.fingerprint != step.fingerprint and not (is_cancelled or (is_accepted and is_same_sort)):
            await self.hold(OTHER_ARGUMENTS.format(step.name))
        if not step.is_replayed:
            return None
        step.has_result = saved.status == "done"
        if step.is_alone and not saved.after and not is_cancelled:
            self.order.on_delivered(saved.number)
            return saved
        await self._take_saved_turn(step, is_cancelled)
        if not is_cancelled:
            return saved
        if not is_accepted:
            await self.hold(NOT_CANCELLED.format(step.name))
        step.saved, step.is_replayed = None, False
        return None

    async def _take_saved_turn(self, step: OpenStep, is_cancelled: bool) -> None:
        """The job got this end before its timer fired. Now the turn may come later, which must not change that."""
        while not step.is_delivered:
            try:
                await self.order.take_turn(step)
            except asyncio.CancelledError as error:
                if is_cancelled or self.order.is_reacting or self.attempt.is_over or isinstance(error, ProcessExit):
                    raise

    async def _prepare(self, step: OpenStep) -> None:
        """Wait until a step may have an effect."""
        attempt, order = self.attempt, self.order
        if len(order.open) > 1 or order.replayed:
            await order.may_begin()
            for other in order.open.values() if len(order.open) <= COMPARED_MAX else ():
                if other.task is not order.process and other.task.cancelling() > other.cancels_count:  # it cleans up
                    self._on_cancelled(other, None)
        order.working.add(step)
        if any(name.startswith("\0") for name in self.history.unsaved):
            await self.history.save({})
        if not attempt.has_place:
            await attempt.take_place()
        if self._may_be_stale():
            await attempt.confirm()
        if order.ending is not None:
            await order.wait_for_end(step)

    def _may_be_stale(self) -> bool:
        if (state := self.attempt.state) is None or not state.may_be_stale():
            return state is None
        now_s = self.order.loop.time()
        return now_s - self._answered_s > ANSWERED_S or now_s - state.confirmed_s > ASKED_S

    # --- its function

    async def _run(self, step: OpenStep, call: StepFunction) -> Any:
        attempt, order, history = self.attempt, self.order, self.history
        tries = Tries.of(history.tries[step.name]) if step.name in history.tries else None
        repeat = self._details[REPEATS].get(encode_name(step.name), 0) if REPEATS in self._details else 0
        while True:
            if tries is not None:
                await order.rest(step, tries.retry_ms)
            is_plain = step.is_alone and attempt.has_place and not (order.replayed or order.ending or history.unsaved)
            if not is_plain or self._may_be_stale():
                await self._prepare(step)
            attempt.check()
            order.working.add(step)
            running = RunningStep(attempt.key, attempt.id, step.name, tries.failed_count if tries else 0, repeat)
            token = STEP.set(running)
            try:
                return await call.try_once(step.name)
            except Exception as error:
                if find_process_exit(error) is not None or not call.is_retried(error, running.retry + 1):
                    raise
                await self._check_failure(step, error)
                tries = self._count_try(step, call, tries, error)
            finally:
                running.is_running = False
                if not attempt.has_exited:  # else the coroutine may be closed in another context
                    STEP.reset(token)
            await history.save_tries(step.name, step.fingerprint, tries)

    def _count_try(self, step: OpenStep, call: StepFunction, before: Tries | None, error: Exception) -> Tries:
        attempt, now_ms = self.attempt, self.attempt.writer.clock.unix_ms()
        count, first_ms = (1, now_ms) if before is None else (before.failed_count + 1, before.first_ms)
        tries = Tries(count, now_ms + backoff_ms(count), first_ms, type(error).__name__, text_of(error))
        attempt.places.count(attempt.kind, "step_retried")
        if attempt.writer.may_log((attempt.kind, attempt.function.name, tries.error_type, RETRIED)):
            about = (*attempt.key, step.name, attempt.function.name, attempt.id)
            log.warning(RETRIED, *about, count, call.retries + 1, backoff_ms(count) // 1000, *tries[3:])
        return tries

    async def _check_failure(self, step: OpenStep, error: Exception) -> None:
        """Called before an error is saved. If the node stops, that may be its cause, so the next attempt decides."""
        if find_process_exit(error) is not None:
            raise error
        self.attempt.check()
        if is_stopping():
            self.order.end_after_steps(self.attempt.interruption())
            await self.order.wait_for_end(step)

    async def _rest(self, step: OpenStep, status: str, delay_s: float | None) -> None:
        """Sleep or wait. The record of its beginning has its time, and is replaced by that of its end."""
        try:
            if step.saved is not None and await self._replay(step, step.saved) is not None:
                return
            if self.order.ending is not None:
                await self.order.wait_for_end(step)
            if step.saved is not None:
                value = step.saved.value
            else:
                value = encode(NEVER_MS if delay_s is None else self.attempt.writer.clock.unix_ms_after(delay_s))
                self.order.working.add(step)
                row = self.history.new_row(status, step.fingerprint, value, "open", "", 0, step.seen)
                await self.history.save({step.name: row})
            due_ms: Any = decode(value)
            await self.order.rest(step, due_ms)
            await self._end_rest(step, status, value)
        except asyncio.CancelledError as error:
            self._on_cancelled(step, error)
            raise
        finally:
            self.order.remove(step)

    # --- its end

    async def _end_rest(self, step: OpenStep, status: str, value: bytes) -> None:
        """The end of a lone one needs no commit of its own, unless it is a timeout, which a signal may still beat."""
        if not step.is_alone or (status == "wait" and step.name not in self.attempt.signals):
            await self._end(step, status, value)
            return
        if self._may_be_stale():
            await self.attempt.confirm()
            self._answered_s = self.order.loop.time()
        self.history.unsaved[step.name] = self.history.new_row(status, step.fingerprint, value, "ended")
        self.order.on_delivered(self.history.number)

    async def _end(self, step: OpenStep, status: str, value: bytes) -> None:
        """Commit the end of a step, and wait for its turn."""
        order, history, has_function = self.order, self.history, step.fingerprint >= 0
        is_alone = step.is_alone
        fields = () if is_alone and has_function else self._order_fields(step)
        row, number = history.new_row(status, step.fingerprint, value, *fields), history.number
        step.number, step.is_cancelled = number, False
        order.working.add(step)
        if not is_alone:
            order.reserve_turn(step)
        await (history.save_result(step.name, row) if has_function else history.save({step.name: row}))
        if step.is_alone:
            order.on_delivered(number)
            self._answered_s = order.delivered_s
        else:
            self._answered_s = order.loop.time()
            await order.take_turn(step)

    def _order_fields(self, step: OpenStep) -> tuple[Any, ...]:
        last = None if step.is_alone else self.order.last_asked
        if last is None:
            return "ended", "", step.lag_ms, step.seen
        return "ended", encode_name(last.name).decode(errors="replace"), max(step.lag_ms, last.lag_ms), step.seen

    def _on_cancelled(self, step: OpenStep, error: BaseException | None) -> None:
        """Record what the job's own code cancels. The end of an attempt cancels its steps too."""
        order, history = self.order, self.history
        if self.attempt.is_over or isinstance(error, ProcessExit) or step.is_cancelled or not step.task.cancelling():
            return
        step.is_cancelled = True
        if order.ending is not None and step not in order.working and not order.is_reacting:
            order.end_attempt(order.ending)  # the step was kept from its end, so the job must not act on this timeout
        elif step.saved is not None and step.saved.status == "cancelled":
            order.on_delivered(order.delivered_number)
            order.is_reacting = True
        else:
            history.tries.pop(step.name, None)
            phase, after, _, seen = self._order_fields(step)
            fields = phase, after, int((order.loop.time() - order.began_s) * 1000), seen  # no timer is older
            row = history.new_row("cancelled", step.fingerprint, encode(order.delivered_number), *fields)
            history.unsaved[row_name("cancelled", step.name)] = row


def _checked(name: str) -> str:
    if not isinstance(name, str) or not 0 < len(name) <= NAME_LENGTH_MAX:
        raise ConfigError(f"a step begins with its name, of 1 to {NAME_LENGTH_MAX} characters, not {name!r:.80}")
    return name


def _raised_by(step: str, error: Exception) -> Exception:
    vars(error)[ORIGIN] = step
    return error
