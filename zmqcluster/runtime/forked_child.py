"""The end of a child of ``os.fork``: it ends where it leaves the program's code, and never runs its parent's node.

    node ──> handler or step ──fork──> child: sys.exit(3), or an exception ──> exit code 3, or 1

Below that code, the child's stack is a copy of the node's. If it unwound, the child would stop "its" node: remove the
parent's entries from the run directory, and the parent's sockets from the selector that they share. In a thread of a
pool it would wait for work forever. So it ends as a child of multiprocessing does, without the handlers of ``atexit``.
"""

import asyncio
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import NoReturn

from zmqcluster.errors import UsageError
from zmqcluster.support.forks import ForkStage, guard_forks, on_fork
from zmqcluster.support.system.descriptors import empty_selectors, inheritable_selectors

BACK_IN_LOOP = "a forked child must not run the event loop of its parent's node: end the child with sys.exit()"

_is_child_of_loop = False  # this process was forked by code that the loop of a node had called
_forking_task: object = None  # in such a child
_task_before_fork: object = None  # the current task of the thread that is forking


def call_or_end_child[T](function: Callable[[], T]) -> T:
    """Call ``function`` in a thread of the node. A child that it forks ends when it returns or raises there."""
    pid = os.getpid()
    try:
        result = function()
    except BaseException as error:
        if os.getpid() != pid:
            _end(error)
        raise
    if os.getpid() != pid:
        _end(SystemExit())
    return result


@contextmanager
def new_runner(loop_factory: Callable[[], asyncio.AbstractEventLoop] | None) -> Iterator[asyncio.Runner]:
    """Yield an ``asyncio.Runner`` whose selector is empty in a child that this thread forks.

    uvloop polls once more before it runs the callback of ``forbid_loop``, and would read what was sent to the parent.
    No loop has a public name for its selector, so that is found among the new descriptors.
    """
    earlier = inheritable_selectors()
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        forget = on_fork(partial(_replace_selectors, threading.get_ident(), inheritable_selectors() - earlier))
        try:
            yield runner
        finally:
            forget()


def _replace_selectors(loop_thread: int, fds: set[int]) -> None:
    """Another thread may have opened one of ``fds``. It may still use it in its child, or have reused the number."""
    if threading.get_ident() == loop_thread:
        empty_selectors(fds)


@contextmanager
def _note_forking_task() -> Iterator[None]:
    """Look up the task before the fork, because Python clears it in the child before any hook runs."""
    global _task_before_fork
    parent, loop = os.getpid(), asyncio._get_running_loop()
    _task_before_fork = None if loop is None else asyncio.current_task(loop)
    yield
    if os.getpid() == parent:
        _task_before_fork = None


def forbid_loop(loop: asyncio.AbstractEventLoop) -> None:
    """In a child that was forked in a callback of ``loop``: end the child if it ever gets back to the loop."""
    global _is_child_of_loop, _forking_task
    _is_child_of_loop = True
    _forking_task = _task_before_fork
    loop.call_soon(_end_as_task_or, UsageError(BACK_IN_LOOP))


def end_child_of_loop(error: BaseException | None) -> None:
    """The program's code has raised ``error`` to the node, or returned. If that is the parent's node, end the child."""
    if _is_child_of_loop and asyncio._get_running_loop() is None:  # a node of the child's own has a running loop
        _end_as_task_or(error or SystemExit())


def _end_as_task_or(error: BaseException) -> NoReturn:
    """End the child as the task that has forked it, if that has ended: ``error`` is then that of other code."""
    forking = _forking_task
    if isinstance(forking, asyncio.Task) and forking.done() and not forking.cancelled():
        _end(forking.exception() or SystemExit())
    _end(error)


def _end(error: BaseException) -> NoReturn:
    """End this process with the output and the exit code of a script that has raised ``error``."""
    code = 1
    try:
        if not isinstance(error, SystemExit):
            traceback.print_exception(error)
        elif error.code is None or isinstance(error.code, int):
            code = (error.code or 0) & 0xFF
        else:
            print(error.code, file=sys.stderr)
        for stream in (sys.stdout, sys.stderr):
            with suppress(AttributeError, OSError, ValueError):  # it is None, or closed
                stream.flush()
    finally:
        os._exit(code)


guard_forks(ForkStage.TASK, _note_forking_task)
