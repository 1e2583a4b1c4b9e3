"""``HostThread``: the daemon thread whose event loop runs the nodes of a program that has no loop for them."""

import asyncio
import inspect
import logging
import selectors
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from functools import cache, partial
from typing import Protocol
from weakref import WeakSet

from zmqcluster.core import LoopActivity
from zmqcluster.errors import UsageError
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.program.host.lease import Lease
from zmqcluster.program.host.log_relay import LOG_RELAY
from zmqcluster.runtime.forked_child import new_runner
from zmqcluster.runtime.introspection import calls_of
from zmqcluster.runtime.lifecycle.run_node import fastest_loop
from zmqcluster.runtime.lifecycle.shutdown import REPORT_S, ShutdownTime, end_tasks_and_threads
from zmqcluster.runtime.node_loop import release_thread, thread_of
from zmqcluster.runtime.thread_pool import use_daemon_threads
from zmqcluster.support.system.threads import Thread

log = logging.getLogger("zmqcluster.node")

GREEN_THREADS = (
    "{0} has replaced the threads of this program, and zmqcluster needs a real one for its node: "
    "run gunicorn with workers of the kind gthread or sync, or write {1}"
)
GEVENT_POOL = "pass each call that waits to gevent's thread pool, as docs/integrations/other-loops.md shows"
FROZEN_GREENLETS = f"a call of a Bus is waiting in gevent's main thread, which stops all greenlets: {GEVENT_POOL}"
UWSGI_MASTER = (
    "a node is starting in uWSGI's master. If it still runs when uWSGI forks, the workers cannot use zmqcluster, and "
    "may hang: start uWSGI with --lazy-apps"
)
FINALIZING = (
    "Python is shutting down and runs no more threads, so nothing was sent: "
    "do this at the end of a `with` block or in a function of atexit, and not in __del__"
)

TURN_S = 0.5  # at the deadline, a loop that does not respond within this time counts as blocked


class LoopWatcher(Protocol):
    def on_gone(self) -> None: ...


class HostThread:
    """The thread. Nobody waits until it has its loop, so whatever it logs cannot block the caller.

    Attributes:
        ended: done when its loop is closed, with the exception that has ended it early, if any.
        watchers: the objects that are told when the loop has ended. Only this thread adds one.
    """

    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self.is_ending = False
        self.ended: Future[None] = SharedFuture()
        self.watchers: WeakSet[LoopWatcher] = WeakSet()
        self._has_loop: Future[None] = SharedFuture()
        self._unused = asyncio.Event()
        self._time: ShutdownTime | None = None
        self.thread = Thread(target=partial(Context().run, self._run), name="zmqcluster", daemon=True)

    def start(self) -> None:
        try:
            self.thread.start()
        except BaseException:  # after Ctrl-C, the thread may run all the same
            self.end(None)
            raise

    def begin(self, lease: Lease) -> None:
        """Run a lease as soon as there is a loop."""

        def on_loop_made(_: object) -> None:
            assert self.loop is not None
            with suppress(RuntimeError):  # the loop is closed, and ``ended`` is about to say so
                lease.begin_on(self.loop)

        self._has_loop.add_done_callback(on_loop_made)

    def end(self, time: ShutdownTime | None) -> None:
        """Cancel the remaining tasks of the loop, wait for them and their threads within ``time``, and close it."""
        self.is_ending = True
        self._time = time
        if self.loop is not None:
            release_thread(self.loop)
            with suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(self._unused.set, context=Context())

    def _run(self) -> None:
        failure = None
        try:
            with LOG_RELAY.for_this_thread(), new_runner(fastest_loop()) as runner:
                try:
                    with LoopActivity(runner.get_loop(), _idle_code(runner.get_loop())):
                        runner.run(self._serve())
                finally:
                    self.is_ending = True  # a process may have called sys.exit(). The runner now stops the nodes
        except BaseException as error:
            failure = error
            raise
        finally:
            settle(self.ended, error=failure)
            for watcher in list(self.watchers):
                watcher.on_gone()
            LOG_RELAY.flush()

    async def _serve(self) -> None:
        _warn_in_uwsgi_master()
        threads = use_daemon_threads()
        self.loop = asyncio.get_running_loop()
        settle(self._has_loop)
        if not self.is_ending:
            await self._unused.wait()
        await end_tasks_and_threads(self._time or ShutdownTime(0), threads)


def _idle_code(loop: asyncio.AbstractEventLoop) -> object:
    """Return the code in which the thread of ``loop`` sleeps. uvloop has no interpreted code of its own."""
    function = selectors.DefaultSelector.select if isinstance(loop, asyncio.BaseEventLoop) else asyncio.Runner.run
    return getattr(inspect.unwrap(function), "__code__", None)


def _warn_in_uwsgi_master() -> None:
    """A worker that is forked while this thread has the GIL never runs again, so it could not report the cause."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):  # a module of the program may have that name
        return
    will_fork = uwsgi.worker_id() == 0 and (uwsgi.masterpid() or uwsgi.numproc > 1)
    if will_fork and "py-call-uwsgi-fork-hooks" not in uwsgi.opt:
        log.warning(UWSGI_MASTER)


def check_not_finalizing() -> None:
    """Raise UsageError in a finalizer at the program's exit, where the start of a thread would wait forever."""
    if sys.is_finalizing():
        raise UsageError(FINALIZING)


def check_threads() -> None:
    """Raise UsageError where threads were replaced by greenlets: a loop in one of them would stop all others."""
    check_not_finalizing()
    gevent = sys.modules.get("gevent.monkey")
    if gevent is not None and gevent.is_module_patched("threading"):
        patch = "monkey.patch_all(thread=False, queue=False)"
        raise UsageError(GREEN_THREADS.format("gevent", f"{patch}, and then {GEVENT_POOL}"))
    eventlet = sys.modules.get("eventlet.patcher")
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        raise UsageError(GREEN_THREADS.format("eventlet", "eventlet.monkey_patch(thread=False)"))


def warn_of_frozen_greenlets() -> None:
    """Call this during a wait of the calling thread. gevent's patches are meant for the main thread."""
    gevent = sys.modules.get("gevent.monkey")
    is_patched = gevent is not None and gevent.is_module_patched("socket")
    if is_patched and threading.current_thread() is threading.main_thread() and asyncio._get_running_loop() is None:
        _warn_once_of_frozen_greenlets()


@cache
def _warn_once_of_frozen_greenlets() -> None:
    log.warning(FROZEN_GREENLETS)


# --- the wait of another thread for a node's stop: a blocked loop cannot keep its own deadline


def waits_for_stop(find_loop: Callable[[], asyncio.AbstractEventLoop | None], limit_s: float) -> Iterator[float]:
    """Yield the seconds for which to wait next. The iteration ends if the loop is still blocked after ``limit_s``.

    ``find_loop`` returns None while the thread has yet to make its loop.
    """
    left_s = limit_s  # counted down, because a test may have frozen the clock
    while True:
        loop = find_loop()
        has_turned = threading.Event()
        if loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(has_turned.set)
        is_last_wait = left_s <= 0
        wait_s = min(REPORT_S, max(TURN_S, left_s))
        left_s = max(0.0, left_s - wait_s)
        yield wait_s
        if loop is None or has_turned.is_set():
            continue
        if is_last_wait:
            log.error("stopping: the node is abandoned, its loop is blocked at %s", _place_of(loop))
            return
        log.warning("stopping: the loop is blocked at %s, waiting at most %.0f s more", _place_of(loop), left_s)


def _place_of(loop: asyncio.AbstractEventLoop) -> str:
    calls = calls_of(thread_of(loop) or 0)
    if not calls:
        return "its end"
    frame, line = calls[0]
    return f"{frame.f_code.co_filename}:{line}"
