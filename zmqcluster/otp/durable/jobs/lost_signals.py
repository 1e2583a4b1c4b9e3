"""Warnings of signals without an effect. Each may stand for a payment, so all are logged, without their values."""

from __future__ import annotations

import logging
from collections.abc import Awaitable
from functools import partial

from zmqcluster.otp.durable.jobs.attempt import Attempt
from zmqcluster.otp.durable.jobs.entry import DETAILS, NAME, Entry
from zmqcluster.otp.durable.jobs.stored_format import UNRECEIVED, signal_of
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["warn_if_not_taken", "warn_of_dropped", "warn_of_unreceived"]

log = logging.getLogger("zmqcluster.durable")

DROPPED = (
    "%s: %s(%r) has returned False, which its caller ignores. The signal is lost: the job has ended or failed, or that "
    "wait has had its signal or its timeout"
)
NOT_RECEIVED = "%s %r: the job %s (%s) had taken the signal %r, but %s"
ENDS = {
    "done": "has ended without receiving it. The signal is lost",
    "cancelled": "was cancelled before it received it. The signal is lost",
    "failed": "has failed before it received it. The signal is lost unless the job is retried",
}


def warn_of_dropped(server: object, command: str, signal: object) -> None:
    log.warning(DROPPED, server, command, signal)


async def warn_if_not_taken(reply: Awaitable[bool], server: object, command: str, signal: object) -> bool:
    if not (is_taken := await reply):
        warn_of_dropped(server, command, signal)
    return is_taken


def warn_of_unreceived(state: SavedState, job_id: str, entry: Entry, status: str, attempt: Attempt | None) -> None:
    """Log when the end of a job is committed. Its attempt knows what it has received since its last save."""
    steps = set((entry[DETAILS] or {}).get(UNRECEIVED, ()))
    if attempt is not None and (steps or attempt.signals):
        steps -= attempt.received.keys()
        if status == "done":  # it may have cancelled a wait while the end of that was being saved
            steps.update(attempt.signals.keys() - attempt.received.keys())
    for step in sorted(steps):
        about = (*state.store_key, entry[NAME], job_id, signal_of(step)[0], ENDS[status])
        state.pending_rows().writes().callbacks.append(partial(log.warning, NOT_RECEIVED, *about))
