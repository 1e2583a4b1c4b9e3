"""Runs a sleep or a wait."""

from __future__ import annotations

import asyncio
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.record import NEVER_MS
from zmqcluster.otp.durable.jobs.sequencer import Sequencer
from zmqcluster.otp.durable.jobs.step_ends import on_cancelled, replay

__all__ = ["run_rest"]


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
        await order.save_end(step, status, value)
        if order.needs_turn(step):
            await order.take_turn(step)
        return
    if order.may_be_stale():
        await order.attempt.confirm()
        order.answered_s = order.loop.time()
    order.history.unsaved[step.name] = order.history.new_row(status, step.fingerprint, value, ("ended",))
    order.on_delivered(order.history.number)
