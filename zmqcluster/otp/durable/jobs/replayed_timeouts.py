"""ReplayedTimeouts: lets the asyncio timeout that had cancelled a step expire again, in the turn of that step.

Saved steps take no time, so the timers of a resumed job would fire in another order: the limit of one call before the
deadline around all calls. The record of the step says which of the timers around it had expired. That is unknown if
their blocks were left before the step was cancelled, or a release has changed them. So each timer also gets the
deadline that it had then, from the times of the saved steps, which is early by the duration of one commit. If no timer
fits, the job is left to cancel the step: see turns.py.
"""

from __future__ import annotations

from collections.abc import Container
from itertools import compress

from zmqcluster.otp.durable.jobs.awaited_tasks import Timer, timers_around
from zmqcluster.otp.durable.jobs.open_step import OpenStep

__all__ = ["ReplayedTimeouts"]

TOLERANCE_MS = 100  # the job may be slower to begin a timer than it was


class ReplayedTimeouts:
    """``cancelled`` are the names of the steps that are saved as cancelled."""

    def __init__(self, cancelled: list[str]) -> None:
        self._cancelled = cancelled
        self._asking: list[object] = []  # tasks, which may have begun timers
        self._timers: dict[object, tuple[int, float]] = {}  # the Unix time at which each began, and its duration, in ms

    def are_ahead(self, replayed: Container[str]) -> bool:
        while self._cancelled and self._cancelled[-1] not in replayed:
            self._cancelled.pop()
        return bool(self._cancelled)

    def on_asked(self, step: OpenStep) -> None:
        self._asking.append(step.task)

    def observe(self, process: object, replayed_ms: int, delivered_s: float) -> None:
        """Note the timers that have begun since the last turn, which was at these times: then, and in this loop."""
        asking, self._asking = self._asking, []
        for timer in timers_around(process, *asking):
            self._timers.setdefault(timer.owner, (replayed_ms, (timer.when_s - delivered_s) * 1000))

    def expire_for(self, step: OpenStep, process: object) -> bool:
        """Return whether a timer had cancelled this step. It then does so again."""
        if (saved := step.saved) is None or saved.status != "cancelled" or step.has_timed_out:
            return False

        def deadline_ms(timer: Timer) -> float:
            began_ms, duration_ms = self._timers.get(timer.owner, (0, float("inf")))
            return max(began_ms, saved.at_ms - saved.lag_ms) + duration_ms  # no timer was older than its attempt

        timers = list(timers_around(process, step.task))
        is_known = len(timers) == len(saved.expired)
        due = [
            each
            for each in (compress(timers, saved.expired) if is_known else timers)
            if not each.has_expired and deadline_ms(each) <= saved.at_ms + TOLERANCE_MS
        ]
        for timer in due if is_known else sorted(due, key=deadline_ms)[:1]:
            timer.expire()
        step.has_timed_out = bool(due)
        return step.has_timed_out
