"""Threads with a sufficient stack. All Python threads of this package start through this module.

musl gives a thread 128 KiB, in which Python crashes before it can raise RecursionError. glibc gives it as much as
``ulimit -s`` says. On macOS, Python itself asks for 16 MiB.

Rule: ``threading.stack_size`` belongs to the whole process. It is changed only where the default is too small, and
only while one of our threads starts.
"""

from __future__ import annotations

import os
import resource
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import ParamSpec, TypeVar

__all__ = ["Thread", "ThreadExecutor", "sufficient_stack"]

P = ParamSpec("P")
T = TypeVar("T")

STACK_BYTES_MIN = 2 * 1024 * 1024  # a smaller default is too small; glibc's is this without a limit
STACK_BYTES = 8 * 1024 * 1024  # glibc's usual default. These are addresses: only the pages in use take memory


def _has_small_stacks() -> bool:
    if sys.platform == "darwin":
        return False
    try:
        os.confstr("CS_GNU_LIBC_VERSION")
    except (ValueError, OSError):  # not glibc
        return True
    soft, _ = resource.getrlimit(resource.RLIMIT_STACK)
    return soft != resource.RLIM_INFINITY and soft < STACK_BYTES_MIN


HAS_SMALL_STACKS = _has_small_stacks()

_lock = threading.RLock()  # a signal handler may start a thread too


def _renew_lock() -> None:
    """A thread of the parent may have held it."""
    global _lock
    _lock = threading.RLock()


os.register_at_fork(after_in_child=_renew_lock)


@contextmanager
def sufficient_stack() -> Iterator[None]:
    """Give the threads that start in this block ``STACK_BYTES``, or more if the program has asked for more."""
    if not HAS_SMALL_STACKS:
        yield
        return
    with _lock:
        programs_bytes = threading.stack_size(STACK_BYTES)  # it cannot be read without setting it
        try:
            threading.stack_size(max(programs_bytes, STACK_BYTES))
            yield
        finally:
            threading.stack_size(programs_bytes)


class Thread(threading.Thread):
    def start(self) -> None:
        with sufficient_stack():
            super().start()


class ThreadExecutor(ThreadPoolExecutor):
    if HAS_SMALL_STACKS:  # elsewhere a function costs nothing more

        def submit(self, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> Future[T]:
            with sufficient_stack():
                return super().submit(function, *arguments, **keywords)
