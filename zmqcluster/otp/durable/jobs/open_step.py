"""OpenStep: a step, sleep or wait from the job's request until the job has its end."""

from __future__ import annotations

import asyncio
from typing import Any

from zmqcluster.otp.durable.jobs.record import StepRecord

__all__ = ["OpenStep"]


class OpenStep:
    """``saved`` is its record of an earlier attempt."""

    def __init__(self, name: str, fingerprint: int, saved: StepRecord | None, task: Any, asked_s: float) -> None:
        self.name = name
        self.fingerprint = fingerprint
        self.saved = saved
        self.task: asyncio.Task[Any] = task
        self.asked_s = asked_s
        self.is_alone = True  # the job's own process has asked for it, and no other step was open meanwhile
        self.lag_ms = 0  # see StepRecord, also for the next one
        self.seen = -1
        self.number = 0  # of its end, once it has ended in this attempt
        self.cancels_count = 0  # of its task, when it asked
        self.is_delivered = self.has_result = self.has_timed_out = False
        self.is_replayed = False  # it has ended in an earlier attempt
        self.is_reopened = False  # it was cancelled then, and an operator has accepted that the job waits for it now
        self.function: Any = None
        self.status = "sleeping"  # of a job that only waits for it
        self.permit: str | None = None  # the one that it awaits: its own, or its job's
        self.tries_count = 0  # that have failed in this attempt

    def cancel_again(self) -> None:
        """Repeat a cancellation that its task has not seen, unless the task has left the block of that timeout."""
        if self.task.cancelling():
            self.task.uncancel()
            self.task.cancel()
