"""Warns of an asyncio timeout around steps that follow each other, because a resumed job cannot always repeat it.

A timeout is saved only with the step that it has cancelled. If it expires between two steps, nothing is saved, so a
resumed job gets past it in time and takes another branch. Finding the timers of a task is slow, so a node looks at each
step of a job function only when it first meets the step's name.
"""

from __future__ import annotations

import logging

from zmqcluster.durable.jobs.attempt import Attempt, OpenStep, OpenSteps
from zmqcluster.durable.jobs.awaited_tasks import timers_around

__all__ = ["TimeoutCheck"]

log = logging.getLogger("zmqcluster.durable")

AROUND_STEPS = (
    "%s %r: the job %s has an asyncio timeout around its steps %r and %r. If that expires between two steps, a resumed "
    "job may take another branch. Use timeout_s= of each step, or race the steps against zc.sleep: both are saved"
)


class TimeoutCheck:
    """The timers that were around the earlier steps of one attempt."""

    def __init__(self, attempt: Attempt, open_steps: OpenSteps) -> None:
        self._attempt = attempt
        self._open = open_steps
        self._first_steps: dict[object, str] = {}  # the name of the first step within each timer

    def check(self, step: OpenStep) -> None:
        """Call it in a callback of the loop, because only a suspended task shows its timers."""
        attempt = self._attempt
        is_only_step = list(self._open.values()) == [step]
        if attempt.is_over or not is_only_step:
            return
        for timer in timers_around(self._open.process, step.task):
            first = self._first_steps.setdefault(timer.owner, step.name)
            if first != step.name and attempt.writer.may_log((attempt.kind, attempt.function.name, AROUND_STEPS)):
                log.warning(AROUND_STEPS, *attempt.key, attempt.function.name, first, step.name)
