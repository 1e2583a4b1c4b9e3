"""Passes the log records of the host's thread to the program's handlers in another thread.

A logging handler holds its lock while it runs. If the handler waits for the node, as ``enqueue`` does, and the node's
thread logs meanwhile, the two would wait for each other forever. The handler also could not wait for the node if it ran
in the node's thread. So for zmqcluster's records, the host's thread runs only the standard handlers that write files.

If there is any other handler, the host's thread starts a *relay* thread, and waits briefly for that thread to finish. A
quick handler has therefore seen a record when the logging call returns. While a handler takes longer, further records
queue up in order.

A handler may cast, send or broadcast, which only the node's thread can do. These calls are passed to the node's loop,
and the handler does not wait for them: the node may itself be waiting for that handler's lock.
"""

import asyncio
import io
import logging
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from zmqcluster.core import SEND_RELAY
from zmqcluster.runtime.introspection import call_before_pools_close
from zmqcluster.runtime.log_escaping import LOGGERS
from zmqcluster.support.forks import reset_in_child
from zmqcluster.support.system.threads import Thread

WAIT_S = 0.2  # for one record, which delays the node
FLUSH_S = 5.0  # for all queued records, when the node or the program ends
RECORDS_MAX = 10_000  # further records go to stderr


class LogRelay:
    def __init__(self) -> None:
        self._has_exit_hook = False
        self._reset()
        reset_in_child(self._reset)

    def _reset(self) -> None:
        self._lock = threading.RLock()  # a finalizer may log while its thread holds this
        self._records: deque[tuple[logging.LogRecord, Context]] = deque()
        self._thread: Thread | None = None
        self._sources: set[int] = set()  # the threads whose records are relayed

    @contextmanager
    def for_this_thread(self) -> Iterator[None]:
        names = ["zmqcluster", *(f"zmqcluster.{each}" for each in LOGGERS)]
        if logging.getLogger("asyncio").isEnabledFor(logging.DEBUG):  # then it logs the creation of the loop
            names.append("asyncio")
        for name in names:
            filters = logging.getLogger(name).filters
            if self._filter not in filters:
                filters.insert(0, self._filter)  # first, so that the other filters run only once
        self._sources.add(threading.get_ident())
        try:
            yield
        finally:
            self._sources.discard(threading.get_ident())

    def flush(self, limit_s: float = FLUSH_S) -> None:
        """Wait until the handlers have had all queued records."""
        with self._lock:
            thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join(limit_s)

    def give_up(self) -> None:
        """At the program's exit, which ends the relay thread: write the records that are still queued to stderr."""
        with self._lock:
            records, self._records = self._records, deque()
        for record, _ in records:
            _write_to_stderr(record)

    def _filter(self, record: logging.LogRecord) -> bool:
        """Return whether the calling thread is to handle the record itself."""
        if threading.get_ident() not in self._sources:
            return True
        if self._thread is None and _only_writes_files(logging.getLogger(record.name)):
            return True  # a thread would make the record ten times as expensive
        if len(self._records) >= RECORDS_MAX:
            _write_to_stderr(record)
            return False
        context = copy_context()
        if (loop := asyncio._get_running_loop()) is not None:
            context.run(SEND_RELAY.set, partial(self._pass_send, loop, context.copy()))
        with self._lock:
            self._records.append((record, context))
            if self._thread is not None:
                return False
            try:
                self._thread = Thread(target=self._run, name="zmqcluster-log", daemon=True)
                self._thread.start()
            except RuntimeError:  # no thread can start, as while Python shuts down
                self._thread = None
                self._records.pop()
                return True
        self.flush(WAIT_S)
        if self._thread is not None and not self._has_exit_hook:
            self._has_exit_hook = True
            with suppress(RuntimeError):  # the exit has begun
                call_before_pools_close(self.flush)  # ``async_to_sync`` in a handler needs a pool
        return False

    def _pass_send(
        self,
        loop: asyncio.AbstractEventLoop,
        context: Context,
        send: Callable[..., object],
        arguments: tuple[Any, ...],
        keywords: dict[str, Any],
    ) -> bool:
        """Return False for a task or a thread that has only inherited the handler's context."""
        if threading.current_thread() is not self._thread:
            return False
        loop.call_soon_threadsafe(_send_for_handler, partial(send, *arguments, **keywords), context=context)
        return True

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._records:
                    self._thread = None
                    return
                record, context = self._records.popleft()
            try:
                context.run(logging.getLogger(record.name).handle, record)
            except BaseException as error:  # SystemExit ends a daemon thread that uses a Bus during the exit
                if isinstance(error, Exception):
                    with suppress(OSError, ValueError):  # stderr is closed
                        traceback.print_exc()
                _write_to_stderr(record)


def _send_for_handler(send: Callable[[], object]) -> None:
    try:
        send()
    except Exception:  # as logging reports a handler's error: a record would call the handler again
        with suppress(OSError, ValueError):  # stderr is closed
            traceback.print_exc()


def _only_writes_files(logger: logging.Logger) -> bool:
    """Return whether no handler of this logger or its ancestors can wait for the node."""
    for handler in logger.handlers:
        has_file = type(getattr(handler, "stream", None)) is io.TextIOWrapper
        is_standard = type(handler).__module__ in ("logging", "logging.handlers")
        if not (is_standard and (has_file or isinstance(handler, logging.NullHandler))):
            return False
    return not logger.propagate or logger.parent is None or _only_writes_files(logger.parent)


def _write_to_stderr(record: logging.LogRecord) -> None:
    if logging.lastResort is not None:
        logging.lastResort.handle(record)


LOG_RELAY = LogRelay()
