"""Runs a step that has a function: its tries, and the commit of its end."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import Any

from zmqcluster.core import decode
from zmqcluster.errors import DecodeError, find_process_exit
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.agenda import backoff_ms
from zmqcluster.otp.durable.jobs.active_locale import keeping_locale
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.record import Tries, encode_bounded
from zmqcluster.otp.durable.jobs.running_step import STEP
from zmqcluster.otp.durable.jobs.saved_errors import decode_error, encode_error, text_of
from zmqcluster.otp.durable.jobs.sequencer import Sequencer
from zmqcluster.otp.durable.jobs.step_ends import on_cancelled, record_cleanups, replay
from zmqcluster.otp.durable.jobs.step_function import StepFunction
from zmqcluster.otp.durable.jobs.steps import Steps, raised_by
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.sentry import WORK_SCOPE, StepScope

__all__ = ["run_step"]

log = logging.getLogger("zmqcluster.durable")

RETRIED = "%s %r: the step %r of the job %s (%s) has failed at try %d of %d, and is retried in %d s: %s: %r"


async def run_step(steps: Steps, name: str, call: StepFunction) -> Any:
    step, order, trace = steps.open_step(name, call), steps.order, None
    try:
        if step.saved is not None and (saved := await replay(order, step, step.saved)) is not None:
            status, value = saved.status, saved.value
        else:
            try:
                result = await _run_function(steps, step, call)
                status, value = "done", encode_bounded("the result of the step {!r}", name, result)
            except Exception as error:
                await _check_failure(order, step, error)
                status, value, trace = "failed", encode_error(error, steps.attempt.cls), error.__traceback__
            await order.save_end(step, status, value)
            if order.needs_turn(step):
                await order.take_turn(step)
        if status == "failed":
            raise raised_by(name, decode_error(value)).with_traceback(trace)
    except asyncio.CancelledError as error:
        if call.terms is not None and steps.permits is not None and not step.is_replayed:
            steps.permits.on_cancelled(step)
        await on_cancelled(order, step, error)
        raise
    finally:
        trace = None  # it refers to this frame
        order.remove(step)
    try:
        return decode(value)
    except DecodeError as error:
        await order.hold(f"the result of its step {name!r} cannot be read: {error}")


async def _run_function(steps: Steps, step: OpenStep, call: StepFunction) -> Any:
    name, attempt, history, permits = step.name, steps.attempt, steps.history, steps.permits
    tries = Tries.of(history.tries[name]) if name in history.tries else None
    step.function = call.function
    while True:
        if tries is not None:
            await (steps.order.rest if permits is None else permits.wait_for_retry)(step, tries.retry_ms)
        if permits is not None:
            await permits.take(step, call.terms)
        if not steps.is_ready_for(step):
            await _prepare(steps.order, step)
        if permits is not None:
            attempt.check()
            if not permits.begin(step, call.terms):
                continue
        running = steps.begin_try(step, tries.failed_count if tries else 0)
        token = STEP.set(running)
        scope = None if (job_scope := WORK_SCOPE.get()) is None else StepScope(job_scope)
        try:
            has_permit = permits is not None and permits.covers(call.terms)
            if (tracer := tracing.tracer) is None:
                return await keeping_locale(call.try_once(name, has_permit))
            traced = tracer.step(name, running.retry + 1, partial(call.try_once, name, has_permit))
            return await keeping_locale(traced)
        except Exception as error:
            if find_process_exit(error) is not None or not call.is_retried(error, running.retry + 1):
                if scope is not None:
                    scope.keep_for_report(name)
                raise
            await _check_failure(steps.order, step, error)
            tries = _count_try(steps.order, step, call, tries, error)
        finally:
            running.is_running = False
            if not attempt.has_exited:  # else the coroutine may be closed in another context
                STEP.reset(token)
                if scope is not None:
                    scope.leave()
        await history.save_tries(name, step.fingerprint, tries)


async def _prepare(order: Sequencer, step: OpenStep) -> None:
    """Wait until a step may have an effect."""
    attempt = order.attempt
    if len(order.open) > 1 or order.is_replaying():
        await order.may_begin()
        record_cleanups(order)
    order.working.add(step)
    if any(name.startswith("\0") for name in order.history.unsaved):
        await order.history.save({})
    if not attempt.has_place:
        await attempt.take_place()
    if order.may_be_stale():
        await attempt.confirm()
    if order.ending is not None:
        await order.wait_for_end(step)


def _count_try(order: Sequencer, step: OpenStep, call: StepFunction, before: Tries | None, error: Exception) -> Tries:
    attempt, now_ms = order.attempt, order.attempt.writer.clock.unix_ms()
    count, first_ms = (1, now_ms) if before is None else (before.failed_count + 1, before.first_ms)
    tries = Tries(count, now_ms + backoff_ms(count), first_ms, type(error).__name__, text_of(error))
    step.tries_count += 1
    attempt.places.count(attempt.kind, "step_retried")
    if attempt.writer.may_log((attempt.kind, attempt.function.name, tries.error_type, RETRIED)):
        about = (*attempt.key, step.name, attempt.function.name, attempt.id)
        log.warning(RETRIED, *about, count, call.retries + 1, backoff_ms(count) // 1000, *tries[3:])
    return tries


async def _check_failure(order: Sequencer, step: OpenStep, error: Exception) -> None:
    """Called before an error is saved. If the node stops, that may be its cause, so the next attempt decides."""
    if find_process_exit(error) is not None:
        raise error
    order.attempt.check()
    if is_stopping():
        order.end_after_steps(order.attempt.interruption())
        await order.wait_for_end(step)
