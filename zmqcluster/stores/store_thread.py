"""StoreThread: the thread in which a store waits for its disk.

The executors of the standard library take no work once the interpreter exits. That is when ``Background`` stops its
node, whose servers then save their last changes.
"""

from __future__ import annotations

import queue
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any, TypeVar

__all__ = ["StoreThread"]

T = TypeVar("T")
Work = queue.SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None]


class StoreThread(Executor):
    """Runs functions one after another. Its thread starts with the first, and does not keep the program alive."""

    def __init__(self, name: str) -> None:
        self._work: Work = queue.SimpleQueue()
        self._thread = threading.Thread(target=_serve, args=(self._work,), name=name, daemon=True)
        self._end = weakref.finalize(self, self._work.put, None)
        self._end.atexit = False
        self._lock = threading.Lock()

    def submit(self, function: Callable[..., T], /, *arguments: Any, **keywords: Any) -> Future[T]:
        future: Future[T] = Future()
        with self._lock:
            if not self._end.alive:
                raise RuntimeError("the store is closed")
            if self._thread.ident is None:
                self._thread.start()
            self._work.put((future, partial(function, *arguments, **keywords)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """End the thread after the functions that it has. They are not waited for."""
        with self._lock:
            self._end()


def _serve(work: Work) -> None:
    while (item := work.get()) is not None:
        _run(*item)
        del item


def _run(future: Future[Any], function: Callable[[], Any]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)
