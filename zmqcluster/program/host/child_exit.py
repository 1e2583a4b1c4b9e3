"""The end of a child process, which runs no handlers of ``atexit`` even when it ends normally.

    os.fork, multiprocessing, Celery's prefork pool     the child calls ``os._exit``
    the end of ``with multiprocessing.Pool()``          the parent sends SIGTERM, as to any daemonic child
    the live server of a test of Django Channels        the same, so it counts as daemonic

Python has a hook for neither, and Celery's children skip those of multiprocessing too. So a child that starts a node in
a thread gets a wrapper around ``os._exit``, and a daemonic one a handler for SIGTERM, unless it has one. Both stop the
node, and then end the process as they would have. No other process is changed.
Source: coverage.py, whose options ``patch = _exit`` and ``sigterm`` save its data in the same two cases.

Python runs a handler only when the main thread is awake. A signal does not end a wait for a lock if it reaches another
thread, or arrives between two sleeps of that wait. The end of a pool causes the latter: a worker is woken for the lock
of the queue, but the parent takes that lock for good, sends SIGTERM once, and waits for the worker.

    SIGTERM ──> Python's wake-up descriptor ──> a thread ──SIGURG──> the main thread

A second SIGTERM would do harm if the first was for a handler of the program, or for a child that has just been forked.
Source: Go, which interrupts its threads with SIGURG because programs ignore that.
"""

import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from typing import Any, NoReturn

from zmqcluster.integrations.django.private_names import is_live_server
from zmqcluster.support.forks import is_forked, reset_in_child
from zmqcluster.support.system.threads import Thread

log = logging.getLogger("zmqcluster.node")

WAKE_INTERVAL_S = 0.5
WAKES_COUNT = 10  # each may be missed like the SIGTERM
NO_HANDLER = (
    "this child of a process pool could not set a handler for SIGTERM, so its last messages are lost if the pool is "
    "terminated: end the pool with close() and join()"
)

_callbacks: list[Callable[[], None]] = []
_pipe: list[int] = []  # both ends of our wake-up descriptor
_has_deferred_sigterm = False


def call_at_child_exit(callback: Callable[[], None]) -> None:
    """If this process is a child, have it call ``callback`` before it ends. The callback must be idempotent."""
    is_daemonic = getattr(_process_object(), "daemon", False) or is_live_server()
    if callback in _callbacks or not (is_daemonic or is_forked()):
        return
    _callbacks.append(callback)
    if getattr(os._exit, "func", None) is not _exit:
        os._exit = partial(_exit, os._exit)
    if is_daemonic and _is_main_thread():
        _handle_sigterm()
    elif is_daemonic:
        _call_in_main_thread(_handle_sigterm)


def is_handler_of_child(handler: object) -> bool:
    """Return whether this handler of SIGTERM is ours, which only stops the node before the default action."""
    return handler is _on_sigterm


@contextmanager
def deferred_sigterm() -> Iterator[None]:
    """Run our handler of SIGTERM only after the block, which may hold a lock that the stop of a node needs."""
    if not _is_main_thread() or signal.getsignal(signal.SIGTERM) is not _on_sigterm:
        yield
        return
    try:
        signal.signal(signal.SIGTERM, _defer_sigterm)
        yield
    finally:
        signal.signal(signal.SIGTERM, _on_sigterm)
        if _has_deferred_sigterm:
            _on_sigterm(signal.SIGTERM, None)


def _defer_sigterm(*_: object) -> None:
    global _has_deferred_sigterm
    _has_deferred_sigterm = True


def _handle_sigterm() -> None:
    """Only the main thread can set a handler."""
    if _callbacks and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _on_sigterm)
        _start_waker()


def _call_in_main_thread(function: Callable[[], None]) -> None:
    """Have the main thread call ``function`` when it next runs Python code, so before its task of the pool returns."""
    try:
        import ctypes  # slow to import, and it may be missing
    except ImportError:  # a Python that was built without libffi
        log.warning(NO_HANDLER)
        return
    if ctypes.pythonapi.Py_AddPendingCall(_as_pending_call(function), None) != 0:
        log.warning(NO_HANDLER)


@cache  # the result must live until it is called
def _as_pending_call(function: Callable[[], None]) -> object:
    import ctypes

    def call(_: object) -> int:
        function()
        return 0

    return ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.c_void_p)(call)


def _process_object() -> Any:
    """Return this process as multiprocessing knows it; None if the program does not use that."""
    module = sys.modules.get("multiprocessing.process")
    return module and module.current_process()


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _exit(exit_now: Callable[[int], NoReturn], status: int) -> NoReturn:
    try:
        if _is_main_thread():  # in another thread it is an emergency exit
            _run_callbacks()
    finally:
        exit_now(status)


def _on_sigterm(*_: object) -> None:
    try:
        if not sys.is_finalizing():  # then they have run at ``atexit``, and no other thread runs any more
            _run_callbacks()
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTERM)


def _run_callbacks() -> None:
    if _callbacks:
        # Pools also send it to a child that is ending already. With SIG_IGN, Python would print an error for a signal
        # that arrives during this call.
        signal.signal(signal.SIGTERM, _defer_sigterm)
    with ExitStack() as stack:
        for callback in _callbacks:
            stack.callback(callback)


def _start_waker() -> None:
    """In the main thread. It does nothing if the wake-up descriptor or SIGURG is in use."""
    if _pipe or signal.getsignal(signal.SIGURG) != signal.SIG_DFL:
        return
    reading_fd, writing_fd = os.pipe()
    _pipe.extend((reading_fd, writing_fd))
    os.set_blocking(writing_fd, False)
    replaced_fd = signal.set_wakeup_fd(writing_fd, warn_on_full_buffer=False)
    if replaced_fd >= 0:
        signal.set_wakeup_fd(replaced_fd, warn_on_full_buffer=False)
        _close_pipe()
        return
    signal.signal(signal.SIGURG, _on_sigurg)
    arguments = (reading_fd, threading.get_ident())
    Thread(target=_wake_after_sigterm, args=arguments, name="zmqcluster-sigterm", daemon=True).start()


def _wake_after_sigterm(reading_fd: int, main_thread_id: int) -> None:
    while numbers := os.read(reading_fd, 256):
        if signal.SIGTERM in numbers:
            for _ in range(WAKES_COUNT):
                time.sleep(WAKE_INTERVAL_S)
                signal.pthread_kill(main_thread_id, signal.SIGURG)


def _on_sigurg(*_: object) -> None:
    """Only a signal that has a handler interrupts a wait."""


def _close_pipe() -> None:
    while _pipe:
        os.close(_pipe.pop())


def _forget_waker() -> None:
    if not _pipe:
        return
    current_fd = signal.set_wakeup_fd(-1)
    if current_fd not in _pipe:
        signal.set_wakeup_fd(current_fd, warn_on_full_buffer=False)
    _close_pipe()
    if signal.getsignal(signal.SIGURG) is _on_sigurg:
        signal.signal(signal.SIGURG, signal.SIG_DFL)


def _after_fork() -> None:
    global _has_deferred_sigterm
    _has_deferred_sigterm = False
    _callbacks.clear()
    _forget_waker()
    if signal.getsignal(signal.SIGTERM) in (_on_sigterm, _defer_sigterm):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


reset_in_child(_after_fork)
