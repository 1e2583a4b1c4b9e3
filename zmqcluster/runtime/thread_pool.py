"""Thread pool for the program's blocking code: ``asyncio.to_thread``, and the steps that are plain functions.

It knows what runs and what waits, for metrics, the log and the text of a CallTimeout, and leaves the threads to another
executor:

    a loop of ``zc.run`` or ``Background``     its default executor, with daemon threads, which the shutdown waits for
    a loop of the program                      a pool of the node, for steps; ``to_thread`` keeps the loop's executor
    the same, with ``threads_max``, or with    its default executor from then on
    Django's connections to look after

No event loop has a method that returns its default executor, so one that is replaced cannot be put back.
"""

import asyncio
import logging
import os
import threading
import time
from collections import Counter, OrderedDict
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any

from zmqcluster.integrations.sentry import scope_of_caller
from zmqcluster.runtime.computing import ComputeWatch, RunningFunction
from zmqcluster.runtime.forked_child import call_or_end_child
from zmqcluster.support.daemon_threads import DaemonThreads
from zmqcluster.support.node_log import RateLimit, log_fields
from zmqcluster.support.system.threads import ThreadExecutor

Wrapper = Callable[[Callable[[], Any], Context | None], Any]  # it gets a function, and the context that this runs in

log = logging.getLogger("zmqcluster.node")

DEFAULT_POOL = "_zmqcluster_thread_pool"  # the attribute of a loop whose default executor is ours
THREADS_MAX = min(32, (os.cpu_count() or 1) + 4)  # as asyncio's
PERMIT_THREADS_MAX = 1_000
WAIT_S_MAX = 1.0  # a function that waits longer for a thread is logged; a burst of short ones is no problem
WATCH_S = 0.25  # between two looks at a pool that is in use
LOG_INTERVAL_MS = 10_000
NAMES_SHOWN = 3
FULL = (
    "All {0} threads for blocking code are busy, with {1}. Functions that wait for a thread: {2}. "
    "Raise the setting threads_max, or use an async client."
)


def use_daemon_threads() -> ThreadPool:
    """Give the running loop, which is our own, a pool whose threads do not keep the program alive."""
    pool = ThreadPool(DaemonThreads(THREADS_MAX, "asyncio"), THREADS_MAX)
    make_default(asyncio.get_running_loop(), pool)
    return pool


def pool_for_node(loop: asyncio.AbstractEventLoop, threads_max: int | None) -> ThreadPool | None:
    """Return the pool for a node on ``loop``, with ``threads_max`` threads if that is given; None in virtual time.

    If it ``is_default``, the nodes of the loop share it, and it ends with the loop. Otherwise the node shuts it down.
    """
    if getattr(loop, "is_virtual", False):
        return None
    pool: ThreadPool | None = getattr(loop, DEFAULT_POOL, None)
    if pool is None:
        pool = ThreadPool(ThreadExecutor(THREADS_MAX, "asyncio"), THREADS_MAX)
    if threads_max is not None:
        pool.resize(threads_max)
        make_default(loop, pool)
    return pool


def make_default(loop: asyncio.AbstractEventLoop, pool: ThreadPool) -> None:
    """Run ``asyncio.to_thread`` in ``pool``, for the rest of the life of ``loop``."""
    loop.set_default_executor(pool)
    with suppress(AttributeError):  # a loop that takes no attributes; each of its nodes makes a pool
        setattr(loop, DEFAULT_POOL, pool)
    pool.is_default = True


class ThreadPool(ThreadPoolExecutor):
    """Runs functions in ``threads``, which has ``threads_max`` threads. asyncio insists on the base class."""

    def __init__(self, threads: Executor, threads_max: int) -> None:
        super().__init__(max_workers=1)  # starts no thread: ``submit`` is our own
        self.threads_max = threads_max
        self.executor = threads
        self.is_default = False  # it was made the default executor of its loop
        self.extension: ThreadPool | None = None  # see ``extend``
        self._wrapper: Wrapper | None = None
        self._lock = threading.RLock()  # a finalizer may cancel a function while this thread holds it
        self._waiting: OrderedDict[object, float] = OrderedDict()  # since when, the oldest first
        self._running: dict[object, RunningFunction] = {}
        self._computing = ComputeWatch()
        self._is_watched = False
        self._for_permits: ThreadPool | None = None
        self._warnings = RateLimit(LOG_INTERVAL_MS)

    @property
    def busy_count(self) -> int:
        return len(self._running)

    @property
    def waiting_count(self) -> int:
        return len(self._waiting)

    @property
    def functions(self) -> list[str]:
        """What runs in the threads."""
        own = [f"{each.thread_name} ({each.name})" for each in self._running.copy().values()]
        return own + [function for pool in self._other_pools() for function in pool.functions]

    def extend(self, wrapper: Wrapper, threads: Executor) -> None:
        """Call each function through ``wrapper``, and add a second pool with ``threads``, the ``extension``.

        That one is watched and shut down with this pool. Django's integration runs ``sync_to_async`` in it.
        """
        self._wrapper = wrapper
        self.extension = ThreadPool(threads, self.threads_max)

    @property
    def has_wrapper(self) -> bool:
        """Whether ``call_through`` does more than ``call_or_end_child``."""
        return self._wrapper is not None

    def call_through[T](self, function: Callable[[], T]) -> T:
        """Call ``function`` in the calling thread, as a thread of the pool would."""
        if self._wrapper is None:
            return call_or_end_child(function)
        return call_wrapped(self._wrapper, function)

    def _other_pools(self) -> list[ThreadPool]:
        return [pool for pool in (self._for_permits, self.extension) if pool is not None]

    def for_step(self, has_permit: bool) -> ThreadPool | None:
        """Return the executor of a step. None is the loop's default, which the program may have replaced since."""
        if has_permit:
            return self.for_permits()
        return None if self.is_default else self

    def for_permits(self) -> ThreadPool:
        """Return the pool for steps that a Limit admits. In a queue they would waste permits, and begin in bursts."""
        if self._for_permits is None:
            threads_max = max(PERMIT_THREADS_MAX, self.threads_max)
            self._for_permits = ThreadPool(self._new_executor(threads_max, "limited"), threads_max)
        self._for_permits._wrapper = self._wrapper
        return self._for_permits

    def problem(self) -> str:
        """Return what keeps the threads busy; nothing unless functions wait for one."""
        names = Counter(each.name for each in self._running.copy().values())
        if not self._waiting or names.total() < self.threads_max:
            return "" if self.extension is None else self.extension.problem()
        shown = ", ".join(f"{name} ({count})" for name, count in names.most_common(NAMES_SHOWN))
        others = " and others" if len(names) > NAMES_SHOWN else ""
        return FULL.format(self.threads_max, shown + others, self.waiting_count)

    def resize(self, threads_max: int) -> None:
        """Run later functions in up to ``threads_max`` threads. The old threads end after their work."""
        if threads_max != self.threads_max:
            self.executor, self.threads_max = self._new_executor(threads_max, "asyncio"), threads_max

    def _new_executor(self, threads_max: int, name: str) -> Executor:
        kind = DaemonThreads if isinstance(self.executor, DaemonThreads) else ThreadExecutor
        return kind(threads_max, name)

    def submit[T](self, function: Callable[..., T], /, *arguments: Any, **keywords: Any) -> Future[T]:
        ticket = object()
        work = partial(function, *arguments, **keywords)
        if self.is_default:  # the other pools get only functions that bring a context
            work = _with_sentry_scope(work)
        with self._lock:
            self._waiting[ticket] = time.monotonic()
        try:
            future = self.executor.submit(self._call, ticket, work)
        except BaseException:
            self._end_wait(ticket)
            raise
        future.add_done_callback(lambda _: self._end_wait(ticket))  # it may be cancelled before it runs
        if not self._is_watched and (loop := asyncio._get_running_loop()) is not None:
            self._is_watched = True
            self._computing.begin(time.monotonic())
            loop.call_later(WATCH_S, self._watch, context=Context())
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self.executor.shutdown(wait, cancel_futures=cancel_futures)
        for pool in self._other_pools():
            pool.shutdown(wait, cancel_futures=cancel_futures)

    def _call[T](self, ticket: object, work: partial[T]) -> T:
        self._running[ticket] = RunningFunction(_name_of(work), _context_of(work))
        self._end_wait(ticket)
        try:
            return self.call_through(work)
        finally:
            del self._running[ticket]

    def _end_wait(self, ticket: object) -> None:
        with self._lock:
            self._waiting.pop(ticket, None)

    def _watch(self) -> None:
        """Look for functions that compute, or have waited for too long. Look again as long as any runs or waits."""
        now_s = time.monotonic()
        with self._lock:
            since_s = next(iter(self._waiting.values()), None)
        running = self._running.copy()  # after the waiting ones, so that a function that begins is in one of them
        if since_s is None and not running:
            self._is_watched = False
            self._computing.end()
            return
        asyncio.get_running_loop().call_later(WATCH_S, self._watch, context=Context())
        self._computing.look(running.values(), now_s)
        if since_s is None or now_s - since_s < WAIT_S_MAX:
            return
        problem = self.problem()
        if problem and self._warnings.allows("", int(now_s * 1000)):
            fields = log_fields("threads.full", threads_max=self.threads_max, waiting_count=self.waiting_count)
            log.warning("a function has waited %.0f s for a thread. %s", now_s - since_s, problem, extra=fields)


def call_wrapped[T](wrapper: Wrapper, function: Callable[[], T]) -> T:
    """Call ``function`` through ``wrapper``. A child that it forks ends before the wrapper closes anything."""
    result: T = wrapper(partial(call_or_end_child, function), _context_of(function))
    return result


def _context_of(function: Any) -> Context | None:
    """Return the context of ``partial(context.run, ...)``, in which ``to_thread`` and steps wrap their function."""
    while isinstance(function, partial):
        function = function.func
    owner = getattr(function, "__self__", None)
    return owner if isinstance(owner, Context) else None


def _with_sentry_scope[T](work: partial[T]) -> partial[T]:
    """Give a function of ``run_in_executor`` a fork of its caller's scope, as Sentry does in the standard pool.

    Otherwise all functions that run in one thread would share the scope of that thread.
    """
    scope = scope_of_caller()
    if scope is None or _context_of(work) is not None:
        return work
    context = Context()
    context.run(scope.fork().activate)
    return partial(context.run, work)


def _name_of(work: partial[Any]) -> str:
    """The function behind the partial objects, and the ``Context.run`` in which asyncio wraps it."""
    function: Any = work
    while isinstance(function, partial):
        is_wrapped = function.args and isinstance(getattr(function.func, "__self__", None), Context)
        function = function.args[0] if is_wrapped else function.func
    if type(owner := getattr(function, "__self__", None)).__name__ == "SyncToAsync":  # it has its function's name
        function = owner
    return str(getattr(function, "__qualname__", type(function).__qualname__))
