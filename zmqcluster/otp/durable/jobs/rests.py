"""Rests: the steps of an attempt that wait for a Unix time, a signal or a permit."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from heapq import heappop, heappush
from itertools import count

from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.record import NEVER_MS, SLEEP, WAIT, Status, StepRecord
from zmqcluster.otp.durable.jobs.signals import signal_of

__all__ = ["Rests"]


class Rests:
    """``signals`` are those of the attempt. It has no timer: its Sequencer calls ``wake_due``."""

    def __init__(self, signals: dict[str, StepRecord]) -> None:
        self._signals = signals
        self._steps: dict[str, tuple[OpenStep, asyncio.Future[None]]] = {}
        self._heap: list[tuple[int, int, asyncio.Future[None]]] = []
        self._numbers = count()

    def __len__(self) -> int:
        return len(self._steps)

    def __iter__(self) -> Iterator[OpenStep]:
        return (step for step, _ in self._steps.values())

    async def wait(self, step: OpenStep, due_ms: int, waiter: asyncio.Future[None]) -> None:
        self._steps[step.name] = step, waiter
        heappush(self._heap, (due_ms, next(self._numbers), waiter))
        try:
            await waiter
        finally:
            del self._steps[step.name]

    def first_ms(self) -> int:
        while self._heap and self._heap[0][2].done():
            heappop(self._heap)
        return self._heap[0][0] if self._heap else NEVER_MS

    def wake_due(self, now_ms: int) -> bool:
        """End those that are due or have their signal, the earliest first. Return whether there was one."""
        for name in sorted(self._signals.keys() & self._steps.keys()):
            heappush(self._heap, (min(now_ms, self._signals[name].at_ms), next(self._numbers), self._steps[name][1]))
        is_due = self.first_ms() <= now_ms
        while self.first_ms() <= now_ms:
            heappop(self._heap)[2].set_result(None)
        return is_due

    def wake(self, name: str) -> None:
        if name in self._steps and not (waiter := self._steps[name][1]).done():
            waiter.set_result(None)

    def permits(self) -> tuple[str, ...]:
        return tuple(each.permit for each in self if each.permit is not None)

    def is_only_a_sleep_of(self, task: object) -> bool:
        """That of the job's own process ends the attempt whatever its timeouts and other tasks do, as in 0.2."""
        return len(self) == 1 and all(each.task is task and each.fingerprint == SLEEP for each in self)

    def status(self) -> Status:
        return "suspended" if any(each.status == "suspended" for each in self) else "sleeping"

    def awaited(self) -> tuple[str, ...]:
        return tuple(signal_of(each.name)[0] for each in self if each.fingerprint == WAIT)
