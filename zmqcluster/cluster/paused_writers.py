"""Back pressure on the processes that write to a replicated map while a replica of it is behind.

A write needs no ``await``, so it always takes effect. The process is paused at its next ``await``.
Invariant: no pause lasts longer than ``PAUSE_S_MAX``, even if the replica has crashed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from zmqcluster.core import Scheduler, is_paused, pause_self
from zmqcluster.runtime.overload import report_overload

__all__ = ["PAUSE_S_MAX", "PausedWriters"]

PAUSE_S_MAX = 1.0


class PausedWriters:
    """The processes of one node that wait for the readers of ``subject``."""

    def __init__(self, scheduler: Scheduler, subject: str) -> None:
        self._scheduler = scheduler
        self._subject = subject
        self._resumes: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None

    def pause_running(self, wait_s: float) -> None:
        """Pause the running process for at most ``wait_s``, unless it is paused already or cannot be."""
        resume = None if is_paused() else pause_self()
        if resume is None:
            return
        self._resumes.append(resume)
        report_overload(self._scheduler, "sender_paused", self._subject)
        if self._timer is None:
            self._timer = self._scheduler.loop.call_later(min(wait_s, PAUSE_S_MAX), self.resume_all)

    def resume_all(self) -> None:
        if self._timer is None:
            return
        self._timer.cancel()
        resumes, self._resumes, self._timer = self._resumes, [], None
        for resume in resumes:
            resume()
