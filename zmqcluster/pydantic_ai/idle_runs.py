"""IdleRuns: shows what ``agent.run`` waits for, so that a job which waits inside it is suspended like any other.

The tasks of a run are connected by streams and events, which jobs/awaited_tasks.py cannot follow. But at times a run
has only one thing to do, and the task that does it says so. At other times, or if this finds less, it stays in memory.

The task that awaits a run is recognised by the ``AgentRun`` in the library's frames; there is no public way to ask. The
first run of a process that waits checks that this still works.
"""

import asyncio
import logging
import math
import weakref
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, ClassVar

from pydantic_ai import AgentRun, RunContext

from zmqcluster.durable.jobs.awaited_tasks import TaskWaits, is_timeout, waits_of
from zmqcluster.runtime.introspection import chain_of, held_by, module_of
from zmqcluster.support.private_names import changed_in

log = logging.getLogger("zmqcluster.durable")

LIBRARIES = ("pydantic_ai", "pydantic_graph", "anyio", "contextlib")
RUN: ContextVar[RunContext[Any] | None] = ContextVar("zmqcluster.pydantic_ai.run", default=None)  # None in its tools


class IdleRuns:
    """The runs of one attempt, whose process is ``process``, that wait for a single task."""

    has_checked_frames: ClassVar[bool] = False

    def __init__(self, process: object) -> None:
        self._process = weakref.ref(process)
        self._by_task: dict[object, str | None] = {}

    @contextmanager
    def only_task_of(self, run: RunContext[Any] | None) -> Generator[None]:
        """Meanwhile, the run waits for nothing but the current task."""
        task = asyncio.current_task()
        if run is not None and run.deadline is None and not run.in_flight.live():
            self._by_task[task] = run.run_id
        try:
            yield
        finally:
            if run is not None:
                self._by_task.pop(task, None)

    def waits_of(self, task: Any) -> TaskWaits | None:
        if self._by_task and not IdleRuns.has_checked_frames:
            IdleRuns.has_checked_frames = True
            self._check_frames()
        held, run_ids = _held_in(task)
        if awaited := [each for each, run_id in self._by_task.items() if run_id in run_ids and each is not task]:
            return TaskWaits(held, awaited)
        waits = waits_of(task)
        return waits._replace(held=held) if waits and task in self._by_task else waits

    def _check_frames(self) -> None:
        """Log an error unless some task has an AgentRun. It is called while a run is waiting."""
        tasks = [task for task in (self._process(), *asyncio.all_tasks()) if task is not None]
        held = (each for task in tasks for coroutine in chain_of(task) for each in held_by(coroutine))
        if not any(type(each) is AgentRun for each in held):
            changed = changed_in("pydantic-ai-slim", "the AgentRun in the frames of agent.run")
            log.error("%s. Until then a job that waits inside a run stays in memory", changed)


def _held_in(task: object) -> tuple[list[Any], set[str]]:
    """Return what the program's code holds, with the library's timeouts; and the ids of the runs that it awaits."""
    own: list[Any] = []
    inner: list[Any] = []
    for coroutine in chain_of(task):
        package = module_of(coroutine).partition(".")[0]
        (inner if package in LIBRARIES else own).extend(held_by(coroutine))
    timeouts = [each for each in inner if is_timeout(each) and getattr(each, "deadline", 0) != math.inf]
    return own + timeouts, {each.run_id for each in inner if type(each) is AgentRun}
