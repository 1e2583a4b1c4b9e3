"""Runs a step that has not ended: the tries of its function, or its sleep or wait."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.errors import find_process_exit
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.permits.attempt_permits import AttemptPermits
from zmqcluster.otp.durable.jobs.running_step import STEP, RunningStep
from zmqcluster.otp.durable.jobs.saved_errors import text_of
from zmqcluster.otp.durable.jobs.sequencer import Sequencer
from zmqcluster.otp.durable.jobs.step_ends import needs_turn, on_cancelled, record_cleanups, replay, save_end
from zmqcluster.otp.durable.jobs.step_function import StepFunction
from zmqcluster.otp.durable.jobs.stored_format import (
    NEVER_MS,
    REPEATS,
    Tries,
    encode_name,
)
from zmqcluster.otp.durable.retry_rules import backoff_ms
from zmqcluster.runtime.lifecycle.first_process import is_stopping

__all__ = ["check_failure", "run_function", "run_rest"]

log = logging.getLogger("zmqcluster.durable")

# A step needs no revision check of its own so soon after the store's answer to a request that is no older than this.
ANSWERED_S, ASKED_S = 0.01, 1.0
RETRIED = "%s %r: the step %r of the job %s (%s) has failed at try %d of %d, and is retried in %d s: %s: %r"


async def run_function(order: Sequencer, step: OpenStep, call: StepFunction, permits: AttemptPermits | None) -> Any:
    attempt, history = order.attempt, order.history
    tries = Tries.of(history.tries[step.name]) if step.name in history.tries else None
    repeat = order.details[REPEATS].get(encode_name(step.name), 0) if REPEATS in order.details else 0
    step.function = call.function
    while True:
        if tries is not None:
            await (order.rest if permits is None else permits.wait_for_retry)(step, tries.retry_ms)
        if permits is not None:
            await permits.take(step, call.terms)
        is_plain = step.is_alone and not (order.turns.replayed or order.ending or history.unsaved)
        if not is_plain or not attempt.has_place or _may_be_stale(order):
            await _prepare(order, step)
        attempt.check()
        if permits is not None and not permits.begin(step, call.terms):
            continue
        order.working.add(step)
        running = RunningStep(attempt.key, attempt.id, step.name, tries.failed_count if tries else 0, repeat)
        token = STEP.set(running)
        try:
            has_permit = permits is not None and permits.covers(call.terms)
            if (tracer := tracing.tracer) is None:
                return await call.try_once(step.name, has_permit)
            return await tracer.step(step.name, running.retry + 1, partial(call.try_once, step.name, has_permit))
        except Exception as error:
            if find_process_exit(error) is not None or not call.is_retried(error, running.retry + 1):
                raise
            await check_failure(order, step, error)
            tries = _count_try(order, step, call, tries, error)
        finally:
            running.is_running = False
            if not attempt.has_exited:  # else the coroutine may be closed in another context
                STEP.reset(token)
        await history.save_tries(step.name, step.fingerprint, tries)


async def _prepare(order: Sequencer, step: OpenStep) -> None:
    """Wait until a step may have an effect."""
    attempt = order.attempt
    if len(order.open) > 1 or order.turns.replayed:
        await order.may_begin()
        record_cleanups(order)
    order.working.add(step)
    if any(name.startswith("\0") for name in order.history.unsaved):
        await order.history.save({})
    if not attempt.has_place:
        await attempt.take_place()
    if _may_be_stale(order):
        await attempt.confirm()
    if order.ending is not None:
        await order.wait_for_end(step)


def _may_be_stale(order: Sequencer) -> bool:
    if (state := order.attempt.state) is None or not state.may_be_stale():
        return state is None
    now_s = order.loop.time()
    return now_s - order.answered_s > ANSWERED_S or now_s - state.confirmed_s > ASKED_S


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


async def check_failure(order: Sequencer, step: OpenStep, error: Exception) -> None:
    """Called before an error is saved. If the node stops, that may be its cause, so the next attempt decides."""
    if find_process_exit(error) is not None:
        raise error
    order.attempt.check()
    if is_stopping():
        order.end_after_steps(order.attempt.interruption())
        await order.wait_for_end(step)


async def run_rest(order: Sequencer, step: OpenStep, status: str, delay_s: float | None) -> None:
    """Sleep or wait. The record of its beginning has its time, and is replaced by that of its end."""
    try:
        if step.saved is not None and await replay(order, step, step.saved) is not None:
            return
        if step.is_reopened and status == "wait":
            return
        if order.ending is not None:
            await order.wait_for_end(step)
        if step.saved is not None:
            value = step.saved.value
        else:
            value = encode(NEVER_MS if delay_s is None else order.attempt.writer.clock.unix_ms_after(delay_s))
            order.working.add(step)
            row = order.history.new_row(status, step.fingerprint, value, ("open", "", 0, step.seen))
            await order.history.save({step.name: row})
        due_ms: Any = decode(value)
        await order.rest(step, due_ms)
        await _end_rest(order, step, status, value)
    except asyncio.CancelledError as error:
        await on_cancelled(order, step, error)
        raise
    finally:
        order.remove(step)


async def _end_rest(order: Sequencer, step: OpenStep, status: str, value: bytes) -> None:
    """The end of a lone one needs no commit of its own, unless it is a timeout, which a signal may still beat."""
    if not step.is_alone or (status == "wait" and step.name not in order.attempt.signals):
        await save_end(order, step, status, value)
        if needs_turn(order, step):
            await order.take_turn(step)
        return
    if _may_be_stale(order):
        await order.attempt.confirm()
        order.answered_s = order.loop.time()
    order.history.unsaved[step.name] = order.history.new_row(status, step.fingerprint, value, ("ended",))
    order.on_delivered(order.history.number)
