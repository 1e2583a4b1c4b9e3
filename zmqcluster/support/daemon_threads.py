"""Executors whose threads do not keep the program alive, and which still work while it exits.

Python joins the threads of a standard pool when the interpreter exits, so a program that was asked to stop would keep
running while one of them is in a blocking call. It also closes these pools before it runs the handlers of ``atexit``,
where a ``Background`` commits its last changes.

Rule: nothing that a node needs runs in the pool of ``asyncio.to_thread``, which the program may fill.
"""

import asyncio
import queue
import sys
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Executor, Future, wait
from functools import partial
from typing import Any

from zmqcluster.support.system.threads import Thread

Work = Callable[[], None]

QUICK_S = 0.25  # in virtual time, a thread that ends within this real time takes no time, so runs are repeatable
STEP_S = 0.002  # after that, virtual time follows real time in these steps


async def in_own_thread[T](name: str, function: Callable[..., T], *arguments: Any) -> T:
    """Call ``function`` in a new thread, which is called ``name``. A caller that is cancelled leaves it running."""
    thread = DaemonThreads(1, name)
    try:
        return await asyncio.get_running_loop().run_in_executor(thread, function, *arguments)
    finally:
        thread.shutdown()


async def wait_in_virtual_time(future: Future[Any]) -> None:
    """Wait for the work of a thread, on a loop of the test kit."""
    wait([future], QUICK_S)
    while not future.done():
        await asyncio.sleep(STEP_S)
        wait([future], STEP_S)


class DaemonThreads(Executor):
    """Up to ``threads_max`` threads, which start when they are needed, and end with this object."""

    def __init__(self, threads_max: int, name: str) -> None:
        self._threads_max, self._name = threads_max, name
        self._work: queue.SimpleQueue[Work | None] = new_queue()
        self._idle: queue.SimpleQueue[None] = new_queue()  # an item for each function that has ended
        self._lock = threading.Lock()
        self._threads_count = 0
        self._end = weakref.finalize(self, self._work.put, None)
        self._end.atexit = False
        self._is_shut_down = False

    def submit[T](self, function: Callable[..., T], /, *arguments: Any, **keywords: Any) -> Future[T]:
        future: Future[T] = Future()
        self.start(partial(perform, future, partial(function, *arguments, **keywords)))
        return future

    def start(self, work: Work) -> None:
        """``submit`` without the cost of a future, for ``work`` that raises nothing."""
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self._has_thread():
                self._work.put(work)
                return
        work()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more functions. This never waits for those that it has."""
        with self._lock:
            self._is_shut_down = True
            self._end()

    def _has_thread(self) -> bool:
        """Start a thread if none is idle. False: there is none, and it is too late for one."""
        if not self._idle.empty():
            self._idle.get()
        elif self._threads_count < self._threads_max:
            name = f"{self._name}_{self._threads_count + 1}"
            try:
                Thread(target=_serve, args=(self._work, self._idle), name=name, daemon=True).start()
                self._threads_count += 1
            except RuntimeError as error:
                if not self._threads_count and not isinstance(error, PythonFinalizationError):
                    raise
        return self._threads_count > 0


def new_queue() -> queue.SimpleQueue[Any]:
    """Return a SimpleQueue. gevent may have replaced the class by one that does not work between threads."""
    monkey = sys.modules.get("gevent.monkey")
    queue_class = queue.SimpleQueue if monkey is None else monkey.get_original("queue", "SimpleQueue")
    return queue_class()


def _serve(queued: queue.SimpleQueue[Work | None], idle: queue.SimpleQueue[None]) -> None:
    while (work := queued.get()) is not None:
        work()
        del work
        idle.put(None)
    queued.put(None)  # for the next thread


def perform[T](future: Future[T], function: Callable[[], T]) -> None:
    """Give ``future`` the outcome of ``function``, unless it is cancelled."""
    if future.set_running_or_notify_cancel():
        try:
            result = function()
        except BaseException as error:
            future.set_exception(error)
            del future, function  # the traceback refers to this frame
        else:
            future.set_result(result)
