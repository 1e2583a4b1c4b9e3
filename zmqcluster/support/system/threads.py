"""Threads with a sufficient stack. All Python threads of this package start through this module.

musl gives a thread 128 KiB, in which Python crashes before it can raise RecursionError. glibc gives it as much as
``ulimit -s`` says. On macOS, Python itself asks for 16 MiB.

Rule: ``threading.stack_size`` belongs to the whole process. It is set only where the default is too small, and only if
the program has not set it. It is never reset: that would take a lock around each start, and a signal handler that
interrupts the holder could not wait for any other thread.
"""

import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

STACK_BYTES = 8 * 1024 * 1024  # glibc's usual default. These are addresses: only the pages in use take memory


def _has_small_stacks() -> bool:
    if sys.platform == "darwin":
        return False
    try:
        os.confstr("CS_GNU_LIBC_VERSION")
    except (ValueError, OSError):  # not glibc
        return True
    return False


HAS_SMALL_STACKS = _has_small_stacks()


def ensure_stack_size() -> None:
    """Call it before each start, because a program that reads ``threading.stack_size()`` also resets it."""
    if not HAS_SMALL_STACKS:
        return
    earlier_bytes = threading.stack_size(STACK_BYTES)
    if earlier_bytes not in (0, STACK_BYTES):  # STACK_BYTES may be from another thread that is between these lines
        threading.stack_size(earlier_bytes)


def is_running(thread: threading.Thread) -> bool:
    """Replaces ``Thread.is_alive``, which misses the end of a thread that ``threading`` has not started."""
    if thread is threading.current_thread():
        return True
    if thread is threading.main_thread():  # it stays listed after its end. Signal handlers run in no other thread
        return thread.is_alive()
    return thread in threading.enumerate()


class Thread(threading.Thread):
    def start(self) -> None:
        ensure_stack_size()
        super().start()


class ThreadExecutor(ThreadPoolExecutor):
    if HAS_SMALL_STACKS:  # elsewhere a function costs nothing more

        def submit[**P, T](self, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> Future[T]:
            ensure_stack_size()
            return super().submit(function, *arguments, **keywords)
