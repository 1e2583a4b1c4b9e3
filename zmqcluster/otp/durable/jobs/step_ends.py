"""The end of a step: how a later attempt gets it again, and how a cancellation is saved.

A step that the job cancels is saved as cancelled before the next one begins, and never runs again.
"""

from __future__ import annotations

import asyncio

from zmqcluster.core import encode
from zmqcluster.errors import ProcessExit
from zmqcluster.otp.durable.jobs.attempt import Pause
from zmqcluster.otp.durable.jobs.awaited_tasks import timers_around
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.record import (
    ACCEPTED,
    StepRecord,
    row_name,
)
from zmqcluster.otp.durable.jobs.sequencer import Sequencer

__all__ = ["on_cancelled", "record_cleanups", "replay"]

COMPARED_MAX = 100  # open steps among which a new one looks for those that are being cancelled
OTHER_ARGUMENTS = (
    "its step {0!r} has finished with other arguments than it has now. Roll back, or accept the saved result with "
    "`jobs --accept`. What may change between attempts, such as the time, belongs in a step of its own"
)
NOT_CANCELLED = "it had cancelled its step {0!r}, and now waits for it. Roll back, or accept, so that the step runs"


async def replay(order: Sequencer, step: OpenStep, saved: StepRecord) -> StepRecord | None:
    """Wait for the turn of a step that has ended. Return None for one that has not."""
    is_accepted, is_cancelled = saved.number <= order.details.get(ACCEPTED, 0), saved.status == "cancelled"
    is_same_sort = min(saved.fingerprint, step.fingerprint) >= 0
    if saved.fingerprint != step.fingerprint and not (is_cancelled or (is_accepted and is_same_sort)):
        await order.hold(OTHER_ARGUMENTS.format(step.name))
    if not step.is_replayed:
        return None
    step.has_result = saved.status == "done"
    if step.is_alone and not saved.after and not is_cancelled and order.timeouts is None:
        order.on_delivered(saved.number)
        return saved
    await _take_saved_turn(order, step, is_cancelled)
    if not is_cancelled:
        return saved
    if not is_accepted and saved.has_ended:
        await order.hold(NOT_CANCELLED.format(step.name))
    step.saved, step.is_replayed, step.is_reopened = None, False, True
    return None


async def _take_saved_turn(order: Sequencer, step: OpenStep, is_cancelled: bool) -> None:
    """The job got this end before its timer fired. Now the turn may come later, which must not change that."""
    while not step.is_delivered:
        try:
            await order.take_turn(step)
        except asyncio.CancelledError as error:
            if is_cancelled or order.is_reacting or order.is_exiting() or isinstance(error, ProcessExit):
                raise
            order.overdue |= {step.task}


async def on_cancelled(order: Sequencer, step: OpenStep, error: BaseException) -> None:
    """Record what the job's own code cancels. The end of an attempt cancels its steps too."""
    if isinstance(error, ProcessExit) or not step.task.cancelling() or order.is_exiting():
        return
    if order.ending is not None and step not in order.working and not order.is_reacting:
        await _hide_timeout(order, step, order.ending)
    elif step.saved is not None and step.saved.status == "cancelled":
        order.on_delivered(order.delivered_number)
        order.is_reacting, order.replayed_ms = True, max(order.replayed_ms, step.saved.at_ms)
    else:
        order.history.tries.pop(step.name, None)
        _record_cancelled(order, step, "ended")


async def _hide_timeout(order: Sequencer, step: OpenStep, ending: Pause) -> None:
    """The step was kept from its end, so the job must not act on this timeout.

    ``wait_for`` and ``timeout`` wait for what they have cancelled, and meanwhile the job's other steps can finish.
    """
    try:
        if any(each.has_expired for each in timers_around(order.process, step.task)):
            await order.wait_for_end(step)
    finally:
        if not order.attempt.is_over:
            order.end_attempt(ending)


def record_cleanups(order: Sequencer) -> None:
    """Record the steps whose functions still clean up after a cancellation, with the phase "open".

    The cause may also be a timeout inside the function. So such a step runs if a resumed job does not cancel it.
    """
    for step in order.open.values() if len(order.open) <= COMPARED_MAX else ():
        is_running = step.function is not None and not step.number and step.task is not order.process
        if is_running and step.task.cancelling() > step.cancels_count and not order.is_exiting():
            step.cancels_count = step.task.cancelling()
            _record_cancelled(order, step, "open")


def _record_cancelled(order: Sequencer, step: OpenStep, phase: str) -> None:
    _, after, _, seen = order.fields_of(step)
    fields = phase, after, int((order.loop.time() - order.began_s) * 1000), seen  # no timer is older
    expired = tuple(each.has_expired for each in timers_around(order.process, step.task))
    row = order.history.new_row("cancelled", step.fingerprint, encode(order.delivered_number), (*fields, expired))
    order.history.unsaved[row_name("cancelled", step.name)] = row
