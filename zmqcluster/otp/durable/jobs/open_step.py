"""OpenStep: a step, sleep or wait from the job's request until the job has its end."""

from __future__ import annotations

import asyncio
from typing import Any

from zmqcluster.otp.durable.jobs.stored_format import StepRecord

__all__ = ["OpenStep"]


class OpenStep:
    """``saved`` is its record of an earlier attempt."""

    is_alone = True  # the job's own process has asked for it, and no other step was open meanwhile
    lag_ms = 0  # see StepRecord, also for the next one
    seen = -1
    number = 0  # of its end, once it has ended in this attempt
    cancels_count = 0  # of its task, when it asked
    is_delivered = has_result = has_timed_out = False
    is_replayed = False  # it has ended in an earlier attempt
    is_reopened = False  # it was cancelled then, and an operator has accepted that the job waits for it now
    function: Any = None
    status = "sleeping"  # of a job that only waits for it

    def __init__(self, name: str, fingerprint: int, saved: StepRecord | None, task: Any, asked_s: float) -> None:
        self.name = name
        self.fingerprint = fingerprint
        self.saved = saved
        self.task: asyncio.Task[Any] = task
        self.asked_s = asked_s

    def cancel_again(self) -> None:
        """Repeat a cancellation that its task has not seen, unless the task has left the block of that timeout."""
        if self.task.cancelling():
            self.task.uncancel()
            self.task.cancel()
