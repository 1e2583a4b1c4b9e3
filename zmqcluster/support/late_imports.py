"""Late imports: a part of the package that is first needed while a node runs is imported outside of the main thread.

A node's event loop keeps running meanwhile. Python calls signal handlers only in the main thread, so Ctrl-C cannot
abort such an import, and a signal handler never finds a module half imported. A fork waits for the import.

A signal handler or a finalizer may have interrupted another import of the main thread. That import keeps its locks, so
only the main thread itself can import then.
"""

import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from traceback import walk_stack

from zmqcluster.errors import UsageError
from zmqcluster.support import constants
from zmqcluster.support.daemon_threads import DaemonThreads, in_own_thread, new_queue, perform
from zmqcluster.support.forks import check_fork, import_lock

THREAD_NAME = "zmqcluster-import"
REPLACED = (
    f"this program runs zmqcluster {constants.VERSION}, but another release has been installed in its place, so it "
    "cannot load a part that it has not used before. Restart the program"
)
INTERRUPTED = (
    "this signal handler or finalizer has interrupted an import that the first use of this feature needs: use the "
    "feature once before, or set a flag and use the feature later"
)
LIBRARIES = {*sys.stdlib_module_names, "zmqcluster"}  # all that a late import may need


def wait_for_import[T](load: Callable[[], T]) -> T:
    """Return the result of ``load``, a function that imports. If Ctrl-C ends the wait, the import continues.

    Only the main thread needs another thread. The thread of an import must not wait for one, because it holds
    ``import_lock``. It gets here if it collects an object whose finalizer uses a Bus.
    """
    check_fork()
    if threading.current_thread() is not threading.main_thread():
        return _import(load)
    if _has_interrupted_import():
        try:
            return _import(load)
        except (ImportError, AttributeError) as error:  # a module is half imported
            raise UsageError(INTERRUPTED) from error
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


async def await_import[T](load: Callable[[], T]) -> T:
    """As ``wait_for_import``, for an event loop."""
    return await in_own_thread(THREAD_NAME, lambda: _import(load))


def _has_interrupted_import() -> bool:
    """Return whether this thread is in an import, other than in the top-level code of the program's own modules."""
    is_safe = False  # whether the import system may call the previous frame without blocking another thread's import
    for frame, _ in walk_stack(sys._getframe()):
        module = str(frame.f_globals.get("__name__"))
        if not module.startswith(("importlib._bootstrap", "_frozen_importlib")):
            is_safe = frame.f_code.co_name == "<module>" and module.partition(".")[0] not in LIBRARIES
        elif not is_safe:
            return True
    return False


def _import[T](load: Callable[[], T]) -> T:
    with suppress(OSError):  # the modules of a frozen program are not files
        if constants.VERSION.encode() not in Path(constants.__file__).read_bytes():
            raise UsageError(REPLACED)
    with import_lock:
        return load()
