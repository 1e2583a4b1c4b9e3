"""Leak check of the pytest plugin: processes, timers and tasks that a test leaves, with the lines that started them.

    spawn, send_after, create_task ──> on_start ── innermost frame of user code ──> call site
    leaks() ──> "process <a 7.0> processor, started in test_x at tests/test_a.py:12"

Rules: a timer or task without user code on its stack belongs to the library, so it is not a leak. A process without
user code on its stack, such as a child of a supervisor, is shown with its parent instead of a line. A timer
that the library starts for itself is no leak either, even if it does so in a function that the user has called.
"""

import asyncio
import os
import sys
from collections.abc import Collection, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

from zmqcluster.core import Scheduler
from zmqcluster.ids import Pid, Ref
from zmqcluster.runtime.process import send_after, start_timer
from zmqcluster.testing.virtual_loop import CELL

PACKAGE = str(Path(__file__).parents[1]) + os.sep
ASYNCIO = str(Path(asyncio.__file__).parent) + os.sep
LIBRARY_PREFIX = "zmqcluster."  # of the names of processes that belong to the node, such as the inspector
RUN_ONCE = "_run_once"  # one turn of the event loop; its callers have not started anything


class LeakCheck:
    """Records what is started on the observed schedulers and on their loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._processes: dict[Pid, tuple[Scheduler, str | None]] = {}  # with the call site
        self._timers: dict[Ref, tuple[Scheduler, str]] = {}
        self._tasks: dict[asyncio.Task[Any], str] = {}
        loop.set_task_factory(self._make_task)

    def observe(self, scheduler: Scheduler) -> None:
        """Record the processes and timers that start from now on."""

        def on_start(started: Pid | Ref) -> None:
            site = call_site(sys._getframe(1))
            if isinstance(started, Pid):
                self._processes[started] = (scheduler, site)
            elif site is not None and not is_timer_of_library(sys._getframe(1)):
                self._timers[started] = (scheduler, site)

        scheduler.observe_starts(on_start)

    def ignore(self, pid: Pid) -> None:
        """Do not report ``pid``: it is not part of the test."""
        self._processes.pop(pid, None)

    def keep(self, schedulers: Collection[Scheduler]) -> None:
        """Report only what is left on ``schedulers``; the other nodes have stopped or crashed."""
        self._processes = {pid: start for pid, start in self._processes.items() if start[0] in schedulers}
        self._timers = {ref: start for ref, start in self._timers.items() if start[0] in schedulers}
        cells = {None, *(scheduler.context.get(CELL) for scheduler in schedulers)}
        self._tasks = {task: site for task, site in self._tasks.items() if task.get_context().get(CELL) in cells}

    def _make_task(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        task: asyncio.Task[Any] = asyncio.Task(coroutine, loop=loop, **options)
        site = call_site(sys._getframe(1))
        if site is not None:
            self._tasks[task] = site
        return task

    def has_process(self) -> bool:
        """Whether there is a leaked process."""
        return any(True for _ in self._leaked_processes())

    def leaks(self) -> list[str]:
        """Return a line for each leaked process, timer and task, in the order of their starts."""
        return [*self._leaked_processes(), *self._leaked_timers(), *self._leaked_tasks()]

    def _leaked_processes(self) -> Iterator[str]:
        for pid, (scheduler, site) in self._processes.items():
            info = scheduler.describe(pid)
            if info is not None and not any(name.startswith(LIBRARY_PREFIX) for name in info["names"]):
                name = " ".join(info["names"]) or info["label"]
                origin = f"started in {site}" if site else f"a child of {info['parent']!r}"
                yield f"process {pid!r} {name}, {origin}"

    def _leaked_timers(self) -> Iterator[str]:
        for ref, (scheduler, site) in self._timers.items():
            left_s = scheduler.read_timer(ref)
            if left_s is not None:
                yield f"timer {ref!r} with {left_s:g} s to go, started in {site}"

    def _leaked_tasks(self) -> Iterator[str]:
        for task, site in self._tasks.items():
            if not task.done():
                coroutine = task.get_coro()
                yield f"task {getattr(coroutine, '__qualname__', coroutine)}, started in {site}"


def is_timer_of_library(frame: FrameType) -> bool:
    """Whether the code that starts a timer in ``frame``, directly or by a public function, is in this package."""
    while frame.f_back is not None and frame.f_code in (send_after.__code__, start_timer.__code__):
        frame = frame.f_back
    return frame.f_code.co_filename.startswith(PACKAGE)


def call_site(frame: FrameType | None) -> str | None:
    """Return ``function at file:line`` of the innermost frame outside this package and asyncio; None without one."""
    while frame is not None:
        code = frame.f_code
        if code.co_name == RUN_ONCE and code.co_filename.startswith((PACKAGE, ASYNCIO)):
            return None
        if not code.co_filename.startswith((PACKAGE, ASYNCIO)):
            return f"{code.co_name} at {os.path.relpath(code.co_filename)}:{frame.f_lineno}"
        frame = frame.f_back
    return None
