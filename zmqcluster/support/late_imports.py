"""Late imports: a part of the package that is first needed while a node runs is imported outside of the main thread.

A node's event loop keeps running meanwhile. Python calls signal handlers only in the main thread, so Ctrl-C cannot
abort such an import, and a signal handler never finds a module half imported. A fork waits for the import.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

from zmqcluster.errors import UsageError
from zmqcluster.support import constants
from zmqcluster.support.daemon_threads import DaemonThreads, in_own_thread, new_queue, perform
from zmqcluster.support.forks import check_fork, import_lock

__all__ = ["await_import", "wait_for_import"]

T = TypeVar("T")

THREAD_NAME = "zmqcluster-import"
REPLACED = (
    f"this program runs zmqcluster {constants.VERSION}, but another release has been installed in its place, so it "
    "cannot load a part that it has not used before. Restart the program"
)


def wait_for_import(load: Callable[[], T]) -> T:
    """Return the result of ``load``, a function that imports. If Ctrl-C ends the wait, the import continues.

    Only the main thread needs another thread. The thread of an import must not wait for one, because it holds
    ``import_lock``. It gets here if it collects an object whose finalizer uses a Bus.
    """
    check_fork()
    if threading.current_thread() is not threading.main_thread():
        return _import(load)
    outcome: Future[T] = Future()
    done = new_queue()  # unlike the wait for a future, its ``get`` holds no lock that Ctrl-C could leave locked

    def work() -> None:
        perform(outcome, partial(_import, load))
        done.put(None)

    thread = DaemonThreads(1, THREAD_NAME)
    thread.start(work)
    thread.shutdown()
    done.get()
    return outcome.result()


async def await_import(load: Callable[[], T]) -> T:
    """As ``wait_for_import``, for an event loop."""
    return await in_own_thread(THREAD_NAME, lambda: _import(load))


def _import(load: Callable[[], T]) -> T:
    with suppress(OSError):  # the modules of a frozen program are not files
        if constants.VERSION.encode() not in Path(constants.__file__).read_bytes():
            raise UsageError(REPLACED)
    with import_lock:
        return load()
