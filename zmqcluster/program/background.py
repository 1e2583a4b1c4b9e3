"""``zc.Background``: a node in a thread of its own, for code without an event loop: views of Flask and Django, scripts.

    any thread       run(function) ──> waits ───────────────────────────────> its result
    the node thread               └──> start the node, once ──> function ──┘  ...  graceful shutdown at exit

``start`` or the first ``run`` starts the node, and after a fork the child starts its own. A web server may therefore
fork its workers after importing this module.

The exit of a program:

    the main thread ends ──> wait for the casts ──> Python closes its thread pools, and joins other threads ──> atexit

The node stops in ``atexit``; in a child that skips it, see child_exit.py. A later ``run``, as in another handler of
``atexit``, stops the node again before it returns.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import inspect
import logging
import os
import sys
import threading
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Generator, Sequence
from concurrent.futures import Future
from contextvars import Context
from functools import partial
from typing import Any, ParamSpec, Self, TypeVar, Unpack, cast, overload

from zmqcluster.daemon_threads import in_own_thread, is_late_thread
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.frozen import frozen
from zmqcluster.integrations.django.detection import imported_django
from zmqcluster.integrations.django.private_names import is_django_test
from zmqcluster.lazy_imports import uses_durable
from zmqcluster.program.child_exit import call_at_child_exit
from zmqcluster.program.event_stream.bodies import AsyncEvents, Events
from zmqcluster.program.event_stream.response import Response
from zmqcluster.program.iteration import Iteration
from zmqcluster.program.node_arguments import NodeArguments
from zmqcluster.program.run import running_with
from zmqcluster.program.settings import complete
from zmqcluster.program.web_server import is_asgi_view, is_preloading, is_uvicorn
from zmqcluster.runtime.current_test import BACKGROUNDS, CurrentTest, current_test
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.forked_child import new_runner
from zmqcluster.runtime.introspection import call_before_pools_close
from zmqcluster.runtime.lazy_nodes import LAZY_NODES
from zmqcluster.runtime.lifecycle.first_process import FINISH_S_MAX
from zmqcluster.runtime.lifecycle.run_node import fastest_loop
from zmqcluster.runtime.lifecycle.shutdown import REPORT_S, ShutdownTime, end_tasks_and_threads
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_loop import SECOND_THREAD, nodes_on
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.runtime.thread_pool import use_daemon_threads
from zmqcluster.runtime.thread_stack import calls_of

__all__ = ["HOSTS", "Background", "aevents"]

P = ParamSpec("P")
T = TypeVar("T")

log = logging.getLogger("zmqcluster.node")

PRELOADED = (
    "start() runs this node in gunicorn's master, because of --preload, and each worker will start another one: "
    "call it in the hook post_worker_init of gunicorn.conf.py instead"
)
TURN_S = 0.1  # at the shutdown deadline, a loop that does not respond within this time counts as blocked
# The thread of the Buses. All nodes share one thread, so while it runs, any other Background is its guest.
HOSTS: list[Background] = []


@frozen
class _NodeThread:
    thread: threading.Thread
    loop: asyncio.AbstractEventLoop
    stopping: asyncio.Event
    shutdown_s: float
    is_of_django_test: bool

    def stop(self) -> None:
        """Ask the node to stop, and wait for it. If its loop is blocked, abandon it after ``shutdown_s``."""
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(self.stopping.set)
        left_s = self.shutdown_s  # counted down, because a test may have frozen the clock
        while self.thread.is_alive():
            wait_s = min(REPORT_S, max(TURN_S, left_s))
            is_last_wait = left_s <= 0
            left_s = max(0.0, left_s - wait_s)
            if self._turns_within(wait_s):
                continue  # a responsive node keeps its own deadline, and logs what it waits for
            calls = calls_of(self.thread.ident or 0)
            place = f"{calls[0][0].f_code.co_filename}:{calls[0][1]}" if calls else "its end"
            if is_last_wait:
                log.error("stopping: the node is abandoned, its loop is blocked at %s", place)
                return
            log.warning("stopping: the loop is blocked at %s, waiting at most %.0f s more", place, left_s)

    def wait_for_casts(self) -> None:
        """Wait a while for the casts to workers. Those that take longer are left to ``stop``."""
        if not uses_durable():
            return
        from zmqcluster.durable.workers.send_queue import current_send_queue

        limit_s, confirmed = min(self.shutdown_s, FINISH_S_MAX), threading.Event()

        async def wait() -> None:
            try:
                await wait_until(lambda: not any(current_send_queue().casts_counts.values()), limit_s)
            finally:
                confirmed.set()

        asyncio.run_coroutine_threadsafe(wait(), self.loop)
        confirmed.wait(limit_s)

    def _turns_within(self, limit_s: float) -> bool:
        turned = threading.Event()
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(turned.set)
        self.thread.join(limit_s)
        return turned.is_set() or not self.thread.is_alive()


class Background:
    """A node for code without an event loop. ``start`` or the first ``run`` starts it.

    It shuts down gracefully when the program or a forked child exits or, as a context manager, at the end of the block.

    Args:
        tree: a Supervisor or Application class that runs on it.
        shutdown_s, node: as for ``zc.run``.
    """

    def __init__(
        self,
        tree: type[Any] | None = None,
        *arguments: Any,
        shutdown_s: float | None = None,
        **node: Unpack[NodeOptions],
    ) -> None:
        health = cast(dict[str, Any], node).pop("health", None)
        self._given = NodeArguments(node, health)
        self._running_node = partial(running_with, self._given, tree, arguments, shutdown_s)
        self._shutdown_s = shutdown_s
        self._reset()
        BACKGROUNDS.add(self)
        LAZY_NODES.append(self)
        os.register_at_fork(after_in_child=self._reset)
        self._add_exit_hook()
        if tree is not None and threading.main_thread().is_alive():
            call_before_pools_close(self._before_pools_close)

    def _add_exit_hook(self) -> None:
        atexit.register(self._stop_at_exit)

    def _reset(self) -> None:
        self._lock = threading.RLock()  # a signal handler may stop the node while its thread holds this
        self._node_thread: _NodeThread | None = None
        self._host_loop: asyncio.AbstractEventLoop | None = None
        self._guests: list[Background] = []
        self._is_stopping = False
        self._has_exited = False  # nothing will stop a node that starts now

    @overload
    def run(self, function: Callable[P, Awaitable[T]], *arguments: P.args, **keywords: P.kwargs) -> T: ...
    @overload
    def run(self, function: Callable[P, T], *arguments: P.args, **keywords: P.kwargs) -> T: ...
    def run(self, function: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
        """Call ``function`` on the node and return its result, from any thread: ``run(Account.at("ann").deposit, 5)``.

        Raises:
            what ``function`` raises. What the start of the node raises; then the next ``run`` starts it again.
            UsageError: it was called on the node itself, where it would deadlock, or gevent has replaced threads.
        """
        call = _bound("run", function, arguments, keywords)
        loop = self._other_loop("run", "await")
        try:
            result, end = asyncio.run_coroutine_threadsafe(_called(call), loop).result()
        finally:
            if self._has_exited:
                self.stop()
        if end is not None:
            raise end
        return result

    @overload
    async def arun(self, function: Callable[P, Awaitable[T]], /, *arguments: P.args, **keywords: P.kwargs) -> T: ...
    @overload
    async def arun(self, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> T: ...
    async def arun(self, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """``run`` for async code on any event loop, such as an async view of Django."""
        call = _bound("arun", function, arguments, keywords)
        loop = await self._loop_soon()
        try:
            result, end = await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(_called(call), loop))
        finally:
            if self._has_exited:
                await in_own_thread("zmqcluster-stop", self.stop)
        if end is not None:
            raise end
        return result

    def iterate(
        self, function: Callable[P, AsyncIterable[T]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> Generator[T, None, None]:
        """Yield the items of a stream or a followed log: ``for token in iterate(chats["ann"].tokens, "hi")``.

        Closing the generator, as ``break`` does, closes the source. Raises as ``run``, during the iteration.
        """
        call = _bound("iterate", function, arguments, keywords)
        iteration = Iteration[T](self._other_loop("iterate", "async for"), call)
        try:
            yield from iteration
            iteration.ended.result()
        finally:
            iteration.ended.cancel()

    async def aiterate(
        self, function: Callable[P, AsyncIterable[T]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> AsyncGenerator[T, None]:
        """``iterate`` for async code on any event loop."""
        call = _bound("aiterate", function, arguments, keywords)
        iteration = Iteration[T](await self._loop_soon(), call)
        try:
            while items := await asyncio.wrap_future(iteration.next()):
                yield items[0]
            iteration.ended.result()
        finally:
            iteration.ended.cancel()

    def events(self, function: Callable[P, AsyncIterable[Any]], /, *arguments: P.args, **keywords: P.kwargs) -> Events:
        """Return a stream or a followed log as server-sent events: ``Response(events, headers=events.headers)``.

        It waits for the first item, for at most 6 s. The body has heartbeats, and lets the web server shut down.

        Raises:
            as ``run``, until the response begins. NoMember: the log cannot be read.
            UsageError: the server is uvicorn, or runs Django under ASGI, and needs ``aevents``; it is hypercorn, and
                the source is no log; or the first item has no form in JSON.
        """
        call = _bound("events", function, arguments, keywords)
        # Under ASGI, Django would collect the endless body in a list. On the node of a test, the body ends.
        if is_uvicorn() or (is_asgi_view() and current_test() is None):
            raise UsageError("events needs a WSGI server: under ASGI, await aevents in an async def")
        return Events(Response(self._other_loop("events", "await aevents"), call))._begin()

    async def aevents(
        self, function: Callable[P, AsyncIterable[Any]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> AsyncEvents:
        """``events`` for an async route under ASGI."""
        call = _bound("aevents", function, arguments, keywords)
        return await AsyncEvents(Response(await self._loop_soon(), call))._begin()

    def start(self) -> None:
        """Start the node now, if needed, so that alarms fire and other nodes reach it before the first ``run``.

        Call it in the process that serves, so after a fork. Raises what the start of the node raises.
        """
        if is_preloading():
            log.warning(PRELOADED)
        self._loop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Shut down the tree and the node gracefully, if they are running. The next ``run`` starts them again.

        A node whose event loop is blocked is abandoned after ``shutdown_s``.
        """
        if (test := current_test()) is not None:
            test.stop(self)
        for guest in list(self._guests):
            guest.stop()
        with self._lock:
            self._is_stopping = True
            try:
                if self._node_thread is not None and self._node_thread.thread.is_alive():
                    self._node_thread.stop()
                self._node_thread = None
            finally:
                self._is_stopping = False

    def _before_pools_close(self) -> None:
        """Let handlers finish while they can still use a ``ThreadPoolExecutor``, as Django's ``sync_to_async`` does."""
        if (started := self._node_thread) is not None and self._running_loop() is not None:
            started.wait_for_casts()

    def _stop_at_exit(self) -> None:
        with self._lock:
            self.stop()
            self._has_exited = True

    def _running(self) -> contextlib.AbstractAsyncContextManager[Node]:
        return self._running_node()

    def _running_loop(self) -> asyncio.AbstractEventLoop | None:
        """Return the loop of the node; None if it has to be started, or is being started or stopped."""
        started = None if self._is_stopping else self._node_thread
        return started.loop if started is not None and started.thread.is_alive() else self._host_loop

    async def _use_this_node(self) -> None:
        """Service of a node whose program imports this client, which cannot start a second node in that process."""
        self._host_loop = asyncio.get_running_loop()

    def _client_parts(self) -> Sequence[Any]:
        """Return what a client lists, such as its workers."""
        return ()

    def _client_kinds(self) -> list[str] | None:
        """Return the kinds of workers that a client lists; None if this is no client."""
        return None

    def _hosting_test(self) -> CurrentTest | None:
        return self._given.hosting_test()

    def _stop_for_django_test(self) -> None:
        """Stop a node that an import has started with the real settings, before Django's test runner began."""
        started = self._node_thread
        if started is None or started.is_of_django_test or not is_django_test():
            return
        if started.thread is not threading.current_thread():
            self.stop()

    def _loop_of_test(self) -> asyncio.AbstractEventLoop | None:
        self._stop_for_django_test()
        test = self._hosting_test() if self._node_thread is None else None
        return None if test is None else test.loop_with(self, self._running)

    def _loop(self) -> asyncio.AbstractEventLoop:
        return self._loop_of_test() or self._running_loop() or self._start().loop

    async def _loop_soon(self) -> asyncio.AbstractEventLoop:
        if (loop := self._loop_of_test() or self._running_loop()) is not None:
            return loop
        call_at_child_exit(self._stop_at_exit)  # here, because this may be the main thread
        return await in_own_thread("zmqcluster-start", self._loop)

    def _other_loop(self, method: str, instead: str) -> asyncio.AbstractEventLoop:
        loop = self._loop()
        if asyncio._get_running_loop() is loop and self._hosting_test() is None:  # a test runs its loop while it waits
            raise UsageError(f"{method} waits, and would block the node that it is called on: write {instead} there")
        return loop

    def _start(self) -> _NodeThread:
        check_threads()
        call_at_child_exit(self._stop_at_exit)
        with self._lock:
            if self._node_thread is None or not self._node_thread.thread.is_alive():  # a process called sys.exit()
                started: Future[_NodeThread] = Future()
                run = partial(Context().run, self._run_thread, started)  # else it may inherit that of the first request
                thread = threading.Thread(target=run, name="zmqcluster", daemon=True)
                thread.start()
                try:
                    self._node_thread = started.result()
                except Exception:
                    thread.join()  # while its loop runs, no other thread may start a node
                    raise
            return self._node_thread

    def _run_thread(self, started: Future[_NodeThread]) -> None:
        try:
            if not any(self._run_as_guest(host, started) for host in HOSTS if host is not self):
                with new_runner(fastest_loop()) as runner:
                    runner.run(self._serve_on_own_loop(started))
        except BaseException as error:
            if not started.done():
                started.set_exception(error)
            elif not is_late_thread(error):  # asyncio wants a thread to close our pool, which has no work left
                raise

    def _run_as_guest(self, host: Background, started: Future[_NodeThread]) -> bool:
        """Run the node on the loop of ``host``, and wait for its end. Return False if that has no loop."""
        with host._lock:
            loop = host._running_loop()
            if loop is None:
                return False
            if not all(node.is_of_bus for node in nodes_on(loop)):
                raise UsageError(SECOND_THREAD)
            host._guests.append(self)
        thread = threading.current_thread()

        async def serve() -> None:
            await self._serve(started, thread, self._shutdown_time())

        try:
            asyncio.run_coroutine_threadsafe(serve(), loop).result()
        finally:
            host._guests.remove(self)
        return True

    def _shutdown_time(self) -> ShutdownTime:
        return ShutdownTime(complete({})[1].shutdown_s if self._shutdown_s is None else self._shutdown_s)

    async def _serve_on_own_loop(self, started: Future[_NodeThread]) -> None:
        left = self._shutdown_time()
        threads = use_daemon_threads()
        try:
            await self._serve(started, threading.current_thread(), left)
        finally:
            await end_tasks_and_threads(left, threads)

    async def _serve(self, started: Future[_NodeThread], thread: threading.Thread, left: ShutdownTime) -> None:
        loop, stopping = asyncio.get_running_loop(), asyncio.Event()
        async with self._running():
            started.set_result(_NodeThread(thread, loop, stopping, left.limit_s, is_django_test()))
            await stopping.wait()
            left.begin()


async def aevents(
    function: Callable[P, AsyncIterable[Any]], /, *arguments: P.args, **keywords: P.kwargs
) -> AsyncEvents:
    """``Background.aevents`` for a route whose event loop has the node, as with ``zc.running`` in the lifespan."""
    call = _bound("aevents", function, arguments, keywords)
    return await AsyncEvents(Response(asyncio.get_running_loop(), call))._begin()


def check_threads() -> None:
    """Raise UsageError where gevent has replaced threads by greenlets: a loop in one of them would stop all others."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("threading"):
        raise UsageError(
            "gevent has replaced the threads of this program, and Background needs a real one: "
            "run gunicorn with workers of the kind gthread or sync, or do not patch threads (thread=False)"
        )


def _bound(method: str, function: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Callable[[], Any]:
    if not callable(function):
        raise ConfigError(f"{method} takes a function, not {function!r}: write {method}(ask, 1), not {method}(ask(1))")
    return partial(_outside_of_request, partial(function, *arguments, **keywords))


def _outside_of_request(function: Callable[[], T]) -> T:
    if (django := imported_django("django.db")) is not None:
        django.leave_request()
    return function()


async def _called(function: Callable[[], Any]) -> tuple[Any, BaseException | None]:
    """Return the result of ``function``, and its exception if that would stop the loop and the node."""
    try:
        result = function()
        return await result if inspect.isawaitable(result) else result, None
    except (SystemExit, KeyboardInterrupt) as end:
        return None, end
