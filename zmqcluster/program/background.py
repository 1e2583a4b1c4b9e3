"""``zc.Background``: a node in a thread of its own, for code without an event loop: views of Flask and Django, scripts.

    any thread       run(function) ──> waits ───────────────────────────────> its result
    the node thread               └──> start the node, once ──> function ──┘  ...  graceful shutdown at exit

``start`` or the first ``run`` starts the node, and after a fork the child starts its own. A web server may therefore
fork its workers after importing this module. If an AsyncBus has started a node on a loop of the program, this node
runs there too, because all nodes share one thread.

The host owns the thread, and stops the node at the program's exit: see host/. Before that, while thread pools still
accept work, the node gets time to confirm its casts. A ``run`` after the exit, as in a later handler of ``atexit``,
stops the node again before it returns.
"""

import asyncio
import contextlib
import inspect
import logging
import sys
import threading
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Generator
from concurrent.futures import Future
from functools import partial
from typing import Any, Self, Unpack, cast, overload

from zmqcluster.core import Scheduler
from zmqcluster.errors import ConfigError, ProcessExit, UsageError
from zmqcluster.integrations.django.detection import imported_django
from zmqcluster.integrations.django.private_names import is_django_test
from zmqcluster.program.event_stream import AsyncEvents, Events, Response
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.program.host.lease import Lease
from zmqcluster.program.host.node_host import HOST, SECOND_NODE
from zmqcluster.program.iteration import Iteration
from zmqcluster.program.node_arguments import NodeArguments
from zmqcluster.program.run import Tree, running_with
from zmqcluster.program.settings import complete
from zmqcluster.program.web_server import LastCasts, is_asgi_view, is_preloading, is_uvicorn
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.introspection import call_before_pools_close
from zmqcluster.runtime.lazy_nodes import BACKGROUNDS, LAZY_NODES, WORKERS_NODES, CurrentTest, current_test, enter_node
from zmqcluster.runtime.lifecycle.first_process import FINISH_S_MAX
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.lifecycle.shutdown import has_drained
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_loop import nodes_on
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.support.daemon_threads import in_own_thread
from zmqcluster.support.end_of_loop import outlast_end_of_loop
from zmqcluster.support.forks import notice_bypass, reset_in_child
from zmqcluster.support.lazy_imports import uses_durable
lazy from zmqcluster.durable.workers.send_queue import call_and_send_casts, current_send_queue

log = logging.getLogger("zmqcluster.node")

BLOCKS = "{} waits, and would block the node that it is called on: write {}"
PRELOADED = (
    "start() runs this node in gunicorn's master, because of --preload, and each worker will start another one: "
    "call it in the hook post_worker_init of gunicorn.conf.py instead"
)


class Background:
    """Runs a node in a background thread, for code without an event loop. ``start`` or the first ``run`` starts the
    node.

    The node shuts down gracefully when the program or a forked child exits. Used as a context manager, it shuts down at
    the end of the block.

    Example::

        with zc.Background(accounts, store="bank.db") as node:
            node.run(accounts["ada"].deposit, 5)

    Args:
        tree: What runs on the node: a ``Supervisor`` or ``Application`` class, ``Workers``, or a list of children. By
            default nothing is started.
        *arguments: The arguments for that class.
        shutdown_s: Time limit for the graceful shutdown, in seconds. Defaults to 60.
        **node: The arguments of ``Node``, and ``health``, as for ``zc.run``.
    """

    def __init__(
        self,
        tree: Tree | None = None,
        *arguments: Any,
        shutdown_s: float | None = None,
        **node: Unpack[NodeOptions],
    ) -> None:
        health = cast(dict[str, Any], node).pop("health", None)
        self._given = NodeArguments(node, health)
        self._running_node = partial(running_with, self._given, tree, arguments, shutdown_s)
        self._shutdown_s = shutdown_s
        self._reset()
        reset_in_child(self._reset)
        BACKGROUNDS.add(self)
        LAZY_NODES.append(self)
        HOST.expect_use(before_earlier_hooks=True)  # those may close what the tree uses
        if tree is not None and threading.main_thread().is_alive():
            call_before_pools_close(self._before_pools_close)

    def _reset(self) -> None:
        self._lock = threading.RLock()  # a signal handler may stop the node while its thread holds this
        self._lease: Lease | None = None  # from the end of its start
        self._scheduler: Scheduler | None = None  # while its own node runs
        self._is_of_django_test = False
        self._host_loop: asyncio.AbstractEventLoop | None = None

    @overload
    def run[**P, T](self, function: Callable[P, Awaitable[T]], *arguments: P.args, **keywords: P.kwargs) -> T: ...
    @overload
    def run[**P, T](self, function: Callable[P, T], *arguments: P.args, **keywords: P.kwargs) -> T: ...
    def run(self, function: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
        """Call a function on the node from any thread, and wait for its result, as in
        ``run(accounts["ada"].deposit, 5)``.

        An exception of the function is raised in the caller. So is an error in starting the node, and the next ``run``
        then tries to start it again.

        Args:
            function: A plain or async function, or a method of a server's handle.
            *arguments: The positional arguments for the function.
            **keywords: The keyword arguments for the function.
        Raises:
            NoMember: The function has cast to a worker through a client, and no node with such workers has come up
                within 5 seconds. The cast is dropped.
            UsageError: The caller is on the node's own event loop, where the call would deadlock, or threads are
                greenlets.
        """
        call = self._with_casts(self._bound_to_node("run", function, arguments, keywords))
        loop = self._other_loop("run", "await there, as in await arun(...)")
        try:
            result, end = asyncio.run_coroutine_threadsafe(_called(call), loop).result()
        finally:
            if HOST.has_exited:
                self.stop()
        if end is not None:
            raise end
        return result

    @overload
    async def arun[**P, T](
        self, function: Callable[P, Awaitable[T]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> T: ...
    @overload
    async def arun[**P, T](self, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> T: ...
    async def arun(self, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """Call a function on the node from async code on any event loop, such as a Django async view, and return its
        result.

        An exception of the function, or an error in starting the node, is raised in the caller.

        Args:
            function: A plain or async function, or a method of a server's handle.
            *arguments: The positional arguments for the function.
            **keywords: The keyword arguments for the function.
        Raises:
            NoMember: As for ``run``, a cast has found no node.
        """
        call = self._with_casts(self._bound_to_node("arun", function, arguments, keywords))
        loop = await self._loop_soon()
        try:
            result, end = await _called_on(loop, call)
        finally:
            if HOST.has_exited:
                await in_own_thread("zmqcluster-stop", self.stop)
        if end is not None:
            raise end
        return result

    def iterate[**P, T](
        self, function: Callable[P, AsyncIterable[T]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> Generator[T]:
        """Iterate over a stream or a followed log from any thread, as in
        ``for token in iterate(chats["ada"].tokens, "hi")``.

        Closing the generator, as ``break`` does, closes the source. The errors of ``run`` are raised during the
        iteration.

        Args:
            function: Returns an async iterable. Usually it is a ``@stream`` method of a handle, or the ``follow``
                method of a log.
            *arguments: The positional arguments for the function.
            **keywords: The keyword arguments for the function.
        """
        call = self._bound_to_node("iterate", function, arguments, keywords)
        iteration = Iteration[T](self._other_loop("iterate", "async for there, with aiterate(...)"), call)
        try:
            yield from iteration
            iteration.ended.result()
        finally:
            iteration.ended.cancel()

    async def aiterate[**P, T](
        self, function: Callable[P, AsyncIterable[T]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> AsyncGenerator[T]:
        """Iterate over a stream or a followed log with ``async for``, on any event loop. Closing the generator closes
        the source.

        Args:
            function: Returns an async iterable. Usually it is a ``@stream`` method of a handle, or the ``follow``
                method of a log.
            *arguments: The positional arguments for the function.
            **keywords: The keyword arguments for the function.
        """
        call = self._bound_to_node("aiterate", function, arguments, keywords)
        iteration = Iteration[T](await self._loop_soon(), call)
        try:
            while items := await asyncio.wrap_future(iteration.next()):
                yield items[0]
            iteration.ended.result()
        finally:
            iteration.ended.cancel()

    def events[**P](
        self, function: Callable[P, AsyncIterable[Any]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> Events:
        """Return a stream or a followed log as the body of a server-sent events response, for a WSGI server. Use it as
        in ``Response(events, headers=events.headers)``.

        The call waits up to 6 seconds for the first item, and errors before that point are raised in the caller. The
        body includes heartbeats, and does not keep the web server from shutting down.

        Args:
            function: Returns an async iterable. Usually it is a ``@stream`` method of a handle, or the ``follow``
                method of a log.
            *arguments: The positional arguments for the function.
            **keywords: The keyword arguments for the function.
        Raises:
            NoMember: The log cannot be read.
            UsageError: The web server is uvicorn or runs Django under ASGI, and needs ``aevents``. It is also raised if
                the server is hypercorn and the source is not a log, or if the first item cannot be converted to JSON.
        """
        call = self._bound_to_node("events", function, arguments, keywords)
        # Under ASGI, Django would collect the endless body in a list. On the node of a test, the body ends.
        if is_uvicorn() or (is_asgi_view() and current_test() is None):
            raise UsageError("events needs a WSGI server: under ASGI, await aevents in an async def")
        return Events(Response(self._other_loop("events", "await aevents"), call))._begin()

    async def aevents[**P](
        self, function: Callable[P, AsyncIterable[Any]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> AsyncEvents:
        """Return a stream or a followed log as the body of a server-sent events response, for an async route under
        ASGI.

        The call waits up to 6 seconds for the first item, and errors before that point are raised in the caller. The
        body includes heartbeats, and does not keep the web server from shutting down.

        Args:
            function: Returns an async iterable. Usually it is a ``@stream`` method of a handle, or the ``follow``
                method of a log.
            *arguments: The positional arguments for the function.
            **keywords: The keyword arguments for the function.
        """
        call = self._bound_to_node("aevents", function, arguments, keywords)
        return await AsyncEvents(Response(await self._loop_soon(), call))._begin()

    def start(self) -> None:
        """Start the node now unless it is running, so that alarms ring and other nodes can reach it before the first
        ``run``.

        If your web server forks, call this method in the worker process, after the fork. An error in starting the node
        is raised in the caller.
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
        with self._lock:
            if self._lease is not None:
                HOST.stop(self._lease)
            self._lease = None

    def _before_pools_close(self) -> None:
        """Let handlers finish while they can still use a ``ThreadPoolExecutor``, as Django's ``sync_to_async`` does."""
        lease = self._lease
        loop = self._running_loop()
        if lease is not None and loop is not None and uses_durable():
            _wait_for_casts(loop, min(lease.shutdown_s, FINISH_S_MAX))

    def _running(self) -> contextlib.AbstractAsyncContextManager[Node]:
        return self._running_node()

    def _running_loop(self) -> asyncio.AbstractEventLoop | None:
        """Return the loop of the node; None if it has to be started, or is being started or stopped."""
        notice_bypass()
        lease = self._lease
        scheduler = self._scheduler
        if lease is None or lease.ended.done():  # it ends by itself if a process calls sys.exit()
            return self._host_loop
        if scheduler is None or has_drained(scheduler):  # until then, the work that a stop waits for may need the node
            return self._host_loop
        return lease.loop

    def _running_scheduler(self) -> Scheduler | None:
        """Return the node for its calls; None leaves that to their context, as in a test."""
        return self._scheduler

    def _bound_to_node(
        self, method: str, function: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]
    ) -> Callable[[], Any]:
        """The call gets its caller's context variables. In a handler of a Bus, these name the node of that Bus."""
        call = _bound(method, function, arguments, keywords)

        def call_on_node() -> Any:
            scheduler = self._running_scheduler()
            if scheduler is not None and len(nodes_on(scheduler.loop)) > 1:
                enter_node(scheduler)
            return call()

        return call_on_node

    def _with_casts(self, call: Callable[[], Any]) -> Callable[[], Any]:
        """Let the caller of a client learn of casts that find no node."""
        if not (kinds := self._client_kinds()):
            return call
        return partial(call_and_send_casts, call, kinds)

    def _client_kinds(self) -> list[str] | None:
        """Return the kinds of workers that a client lists; None if this is no client."""
        return None

    def _hosting_test(self) -> CurrentTest | None:
        return self._given.hosting_test()

    def _stop_for_django_test(self) -> None:
        """Stop a node that an import has started with the real settings, before Django's test runner began."""
        if self._lease is not None and not self._is_of_django_test and is_django_test() and not HOST.is_own_thread():
            self.stop()

    def _loop_of_test(self) -> asyncio.AbstractEventLoop | None:
        self._stop_for_django_test()
        test = self._hosting_test() if self._lease is None else None
        return None if test is None else test.loop_with(self, self._running)

    def _loop(self) -> asyncio.AbstractEventLoop:
        return self._loop_of_test() or self._running_loop() or self._start()

    async def _loop_soon(self) -> asyncio.AbstractEventLoop:
        if (loop := self._loop_of_test() or self._running_loop()) is not None:
            return loop
        HOST.prepare_thread()  # here, because this may be the main thread
        return await in_own_thread("zmqcluster-start", self._loop)

    def _other_loop(self, method: str, instead: str) -> asyncio.AbstractEventLoop:
        loop = self._loop_of_test() or self._running_loop() or self._start(method, instead)
        if asyncio._get_running_loop() is loop and self._hosting_test() is None:  # a test runs its loop while it waits
            raise UsageError(BLOCKS.format(method, instead))
        return loop

    def _start(self, method: str = "start", instead: str = "await arun(zc.node) there") -> asyncio.AbstractEventLoop:
        running = asyncio._get_running_loop()
        if HOST.is_own_thread() or (running is not None and running is HOST.loop_of_program()):
            raise UsageError(BLOCKS.format(method, instead))
        HOST.prepare_thread()
        with self._lock:
            if (loop := self._running_loop()) is not None:
                return loop
            if self._lease is not None:
                HOST.stop(self._lease)
            started: Future[asyncio.AbstractEventLoop] = SharedFuture()
            shutdown_s = complete({})[1].shutdown_s if self._shutdown_s is None else self._shutdown_s
            lease = Lease(partial(self._run_node, started), shutdown_s, is_of_bus=False)
            HOST.start(lease, _loop_of_buses())
            lease.ended.add_done_callback(partial(_on_ended, started))
            try:
                loop = started.result()
            except BaseException as error:
                lease.release()
                if isinstance(error, Exception):  # Ctrl-C does not wait
                    HOST.stop(lease)
                raise
            self._is_of_django_test = is_django_test()
            self._lease = lease
            return loop

    async def _run_node(self, started: Future[asyncio.AbstractEventLoop], lease: Lease) -> None:
        scheduler = None
        try:
            async with self._running() as node:
                scheduler = node.scheduler
                self._scheduler = scheduler
                if "uvicorn" in sys.modules and (django := imported_django()) is not None:
                    disconnect = django.after_each_request(LastCasts(scheduler, lease.shutdown_s).on_request_finished)
                    shutdown_plan(scheduler).after_leaving.append(disconnect)
                started.set_result(asyncio.get_running_loop())
                with contextlib.suppress(asyncio.CancelledError):  # the loop ends, and waits for this task
                    await lease.until_released()
                lease.time.begin()
                if (HOST.has_exit_begun or lease.is_cancelled) and scheduler in WORKERS_NODES.values():
                    _drain_buses_with(scheduler)
        finally:
            if self._scheduler is scheduler:  # an abandoned node may end after its successor has started
                self._scheduler = None


def _loop_of_buses() -> asyncio.AbstractEventLoop | None:
    """Return the loop of the program on which Buses run their nodes. Raises UsageError if it has any other node."""
    loop = HOST.loop_of_program()
    if loop is not None and not all(each.is_of_bus for each in nodes_on(loop)):
        raise UsageError(SECOND_NODE)
    return loop


def _drain_buses_with(scheduler: Scheduler) -> None:
    """Keep the workers of this stopping node for the work that other programs have given to the functions of Buses."""
    drains = shutdown_plan(scheduler).drains

    def begin(limit_s: float) -> asyncio.Future[None]:
        del drains["buses"]  # a node drains again after its tree, when a handler's ``run`` may be waiting for its end
        return scheduler.loop.create_task(_drain_buses_after(drains["jobs"](limit_s), limit_s))

    drains["buses"] = begin


async def _drain_buses_after(steps: asyncio.Future[None], limit_s: float) -> None:
    """The steps come first, because they may need a handler. A Bus keeps its whole time, as it outlasts this node."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + limit_s
    await steps
    ends: list[asyncio.Future[None]] = []
    for node in nodes_on(loop):
        if node.is_of_bus:
            for begin in list(shutdown_plan(node.scheduler).drains.values()):
                ends.append(node.scheduler.context.copy().run(begin, limit_s))
    if ends:
        await asyncio.wait(ends, timeout=until_s - loop.time())


async def use_this_node(client: Background) -> None:
    """Let ``client`` run its calls on the current node, because it cannot start a second one in this OS process."""
    client._host_loop = asyncio.get_running_loop()


def _on_ended(started: Future[asyncio.AbstractEventLoop], ended: Future[None]) -> None:
    error = ended.exception()
    if not started.done():
        settle(started, error=error or UsageError("the event loop has ended during the start of the node"))
    elif error is not None and not isinstance(error, SystemExit | KeyboardInterrupt):
        log.error("the node of a Background has failed", exc_info=error)


def _wait_for_casts(loop: asyncio.AbstractEventLoop, limit_s: float) -> None:
    """Wait a while for the casts to workers. Those that take longer are left to the stop of the node."""
    confirmed = threading.Event()

    async def wait() -> None:
        try:
            await wait_until(lambda: not any(current_send_queue().casts_counts.values()), limit_s)
        finally:
            confirmed.set()

    asyncio.run_coroutine_threadsafe(wait(), loop)
    confirmed.wait(limit_s)


async def aevents[**P](
    function: Callable[P, AsyncIterable[Any]], /, *arguments: P.args, **keywords: P.kwargs
) -> AsyncEvents:
    """Return a stream or a followed log as the body of a server-sent events response. Use it in an async route whose
    event loop runs the node, as with ``zc.running`` in the lifespan.

    The call waits up to 6 seconds for the first item, and errors before that point are raised in the caller. The body
    includes heartbeats, and does not keep the web server from shutting down.

    Args:
        function: Returns an async iterable. Usually it is a ``@stream`` method of a handle, or the ``follow`` method of
            a log.
        *arguments: The positional arguments for the function.
        **keywords: The keyword arguments for the function.
    """
    call = _bound("aevents", function, arguments, keywords)
    return await AsyncEvents(Response(asyncio.get_running_loop(), call))._begin()


def _bound(method: str, function: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Callable[[], Any]:
    if not callable(function):
        raise ConfigError(f"{method} takes a function, not {function!r}: write {method}(ask, 1), not {method}(ask(1))")
    return partial(_outside_of_request, partial(function, *arguments, **keywords))


def _outside_of_request[T](function: Callable[[], T]) -> T:
    if (django := imported_django("django.db")) is not None:
        django.leave_request()
    return function()


async def _called(function: Callable[[], Any]) -> tuple[Any, BaseException | None]:
    """Return the result of ``function``, and its exception if that would stop the loop and the node.

    The same goes for the ProcessExit that unwinds a job's step. As a cancellation, it would become an Exception.
    """
    try:
        result = function()
        return await result if inspect.isawaitable(result) else result, None
    except (SystemExit, KeyboardInterrupt, ProcessExit) as end:
        return None, end


async def _called_on(loop: asyncio.AbstractEventLoop, function: Callable[[], Any]) -> tuple[Any, BaseException | None]:
    """``_called`` in a task on ``loop``. A handler of a Bus outlasts the end of its loop, and so does its call."""
    if loop is not asyncio.get_running_loop() or not any(each.is_of_bus for each in nodes_on(loop)):
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(_called(function), loop))
    task = loop.create_task(_called(function))
    outlast_end_of_loop(task)
    try:
        return await asyncio.shield(task)  # any other caller is still cancelled then
    finally:
        task.cancel()
