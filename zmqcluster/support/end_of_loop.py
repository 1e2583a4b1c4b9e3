"""Tasks that finish their work at the end of ``asyncio.run``."""

import asyncio
import weakref
from typing import Any


def outlast_end_of_loop(task: asyncio.Task[Any]) -> None:
    """Let it ignore ``asyncio.run``, which cancels all tasks between two runs of the loop, and then waits for them.

    A subclass of Task would bypass the loop's task factory, with which Sentry gives each task its own scope.
    """
    reference = weakref.ref(task)  # a strong one would make a reference cycle

    def cancel(msg: Any = None) -> bool:
        task = reference()
        return task is not None and task.get_loop().is_running() and type(task).cancel(task, msg)

    task.cancel = cancel  # type: ignore[method-assign]


def outlasts_loop(task: asyncio.Future[Any]) -> bool:
    """Return whether ``outlast_end_of_loop`` has changed the task."""
    return getattr(task.cancel, "__module__", None) == __name__
