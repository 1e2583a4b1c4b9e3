"""HandlerThreads: the executor of ``sync_to_async``, and so of the async ORM, for the processes of a node.

asgiref runs all calls outside of requests in one thread, where a slow query stalls every worker. A thread for each
handler, as for each request, would have no bound. So each run of a handler or task gets one of a fixed number of
*lanes* for all its calls, as ``thread_sensitive`` promises, and ``running_max`` lanes run at a time.

A run that holds a transaction or an iterator waits for no other: those may be waiting for its locks or its connection.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import nullcontext, suppress
from contextvars import Context, ContextVar
from functools import partial
from typing import Any
from weakref import ref

from asgiref.sync import sync_to_async
from django.apps import apps
from django.db import connections

from zmqcluster.integrations.django.caches import call_with_caches, holds_caches, release_all_caches, release_caches
from zmqcluster.integrations.django.connections import ConnectionLender
from zmqcluster.support.daemon_threads import DaemonThreads, perform
from zmqcluster.support.private_names import changed_in

SPARE_LANES = 64  # a slow call delays about one in so many of the runs that have made a call before it
HOLD_S = 0.02  # a run that makes no call for so long gives its connections back


class Lane:
    """A thread, which starts at its first call and ends with this object."""

    def __init__(self) -> None:
        self.thread = DaemonThreads(1, "django")
        self.calls: dict[Future[Any], HandlerRun] = {}  # those that wait or run
        self.is_running = False


class HandlerRun:
    """One run of a handler, or the life of a task. A server has another coroutine for each message."""

    def __init__(self, task: asyncio.Task[Any], lane: Lane) -> None:
        self._task, self._coroutine = ref(task), task.get_coro()
        self.lane = lane
        self.is_in_transaction = self.is_urgent = False  # after its last call
        self.timer: asyncio.TimerHandle | None = None

    @property
    def task(self) -> asyncio.Task[Any] | None:
        """None once the run has ended."""
        task = self._task()
        return None if task is None or task.done() or task.get_coro() is not self._coroutine else task

    @property
    def has_calls(self) -> bool:
        return self in self.lane.calls.copy().values()

    def includes(self, task: object) -> bool:
        """The tasks that it creates, as with ``gather`` and ``wait_for``, join its transaction; processes do not."""
        own = self.task
        return own is task or (own is not None and self.is_in_transaction and isinstance(task, asyncio.Task))


RUN: ContextVar[HandlerRun] = ContextVar("zmqcluster.django_run")


class HandlerThreads(Executor):
    """``submit`` is called by a task, in its context."""

    def __init__(self, lender: ConnectionLender, running_max: int) -> None:
        self._lender = lender
        self._loop = asyncio.get_running_loop()  # a caller's may be another, and end sooner
        self._slots = threading.Semaphore(running_max)
        self._lanes = [Lane() for _ in range(running_max + SPARE_LANES)]
        self._turn = 0
        self._shared_thread_id: int | None = None  # of asgiref's one thread, while it runs a call of ours

    def note_run(self) -> bool:
        """Note a new run in the context of the calling task, unless it belongs to one. Return whether it is new."""
        task, run = asyncio.current_task(), RUN.get(None)
        assert task is not None
        is_new = run is None or not run.includes(task)
        if is_new:
            RUN.set(HandlerRun(task, self._next_lane()))
        return is_new

    def submit[T](self, function: Callable[..., T], /, *arguments: Any, **keywords: Any) -> Future[T]:
        if (run := RUN.get(None)) is None:
            raise changed_in("asgiref", "sync_to_async testing the truth value of its ThreadSensitiveContext")
        work = partial(call_with_caches, partial(function, *arguments, **keywords), run)
        if not uses_database_server():
            return self._submit_to_shared_thread(run, work)
        future = self._enqueue(run, partial(self._call, run, work), needs_slot=not run.is_urgent)
        future.add_done_callback(partial(self._on_done, run))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._lender.close()
        release_all_caches()
        for lane in self._lanes:
            lane.thread.shutdown()

    def _submit_to_shared_thread[T](self, run: HandlerRun, work: Callable[[], T]) -> Future[T]:
        """Run ``work`` in asgiref's one thread, which serves each call whose context names no other."""
        if self._shared_thread_id == threading.get_ident():
            raise RuntimeError("sync_to_async would deadlock: this loop runs in its only thread. Use async_to_sync")

        def call() -> T:
            self._shared_thread_id = threading.get_ident()
            try:
                return work()
            finally:
                self._shared_thread_id = None
                self._on_done(run, None)  # the future ends sooner if it is cancelled

        return Context().run(asyncio.run_coroutine_threadsafe, sync_to_async(call)(), asyncio.get_running_loop())

    def _next_lane(self) -> Lane:
        for _ in self._lanes:
            self._turn = (self._turn + 1) % len(self._lanes)
            if not self._lanes[self._turn].is_running:
                break
        return self._lanes[self._turn]

    def _enqueue[T](self, run: HandlerRun, work: Callable[[], T], needs_slot: bool) -> Future[T]:
        if run.is_urgent and run.lane.calls and not run.has_calls:
            run.lane = Lane()
        future: Future[T] = Future()
        run.lane.calls[future] = run
        future.add_done_callback(run.lane.calls.pop)
        run.lane.thread.submit(self._perform, run.lane, future, work, needs_slot)
        return future

    def _perform[T](self, lane: Lane, future: Future[T], work: Callable[[], T], needs_slot: bool) -> None:
        with self._slots if needs_slot else nullcontext():
            lane.is_running = True
            perform(future, work)
            lane.is_running = False

    def _call[T](self, run: HandlerRun, function: Callable[[], T]) -> T:
        try:
            return self._lender.call(function, run)
        finally:
            held = self._lender.held_by(run)
            run.is_in_transaction = held is not None and held.is_in_transaction
            run.is_urgent = run.is_in_transaction or (held is not None and held.has_open_cursor)

    def _on_done(self, run: HandlerRun, _: object) -> None:
        if self._lender.held_by(run) is not None or holds_caches(run):
            with suppress(RuntimeError):  # the loop is closed, which also closes the lender
                self._loop.call_soon_threadsafe(self._check_later, run)

    def _check_later(self, run: HandlerRun) -> None:
        if run.timer is not None:
            run.timer.cancel()
        run.timer = self._loop.call_later(HOLD_S, self._check, run, context=Context())

    def _check(self, run: HandlerRun) -> None:
        """Release the connections of a run that needs them no more. The core has no hook for the end of a handler."""
        run.timer = None
        if run.has_calls:
            return
        if holds_caches(run):
            with suppress(RuntimeError):  # the lanes are shut down, and this call has outlasted the node
                run.lane.thread.submit(release_caches, run)
        if (held := self._lender.held_by(run)) is None:
            return
        is_needed = run.task is not None if held.is_in_transaction else held.has_open_cursor
        if is_needed:
            self._check_later(run)
        else:
            self._enqueue(run, partial(self._lender.release, run), needs_slot=False)
            run.is_urgent = False


def uses_database_server() -> bool:
    """Whether Django is set up with a database other than SQLite.

    SQLite is better off with asgiref's one thread: its concurrent transactions fail with "database is locked".
    """
    if not apps.ready:
        return False
    engines = {each["ENGINE"].rpartition(".")[2] for each in connections.settings.values()}
    return not engines <= {"sqlite3", "spatialite", "dummy"}
