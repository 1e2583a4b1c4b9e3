"""The function of a service: whether it runs in a thread or on a loop, and what its caller gets for an error.

The call itself is in native/bus/services.pxi. Whatever it raises becomes a ``RemoteError``. For a *refusal*,
which is a ``Refusal`` or an error of ``raises=``, the ``RemoteError`` also describes the original error, so that
caller.py can raise a copy of it. An *instance* is the process that one ``serve`` starts: see instance.py.
"""

import asyncio
import concurrent.futures
import inspect
import logging
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import Any
from weakref import WeakSet

from zmqcluster.bus.handlers.runner import HandlerNotStarted, HandlerRunner, RequestExpired, ServerFailure
from zmqcluster.bus.handlers.server_method import ServerMethod
from zmqcluster.bus.services.caller import DESCRIBED
from zmqcluster.bus.services.parameters import ServiceParameters, may_be_async
from zmqcluster.core import EncodedFunction, QueuedRequest, current_scheduler, failure_code
from zmqcluster.errors import (
    CallTimeout,
    ConfigError,
    DecodeError,
    EncodeError,
    NoProcessError,
    Overloaded,
    Refusal,
    RemoteError,
    ServerExited,
    StartFailed,
    UsageError,
)
from zmqcluster.network.protocol.restart_policy import is_crash_by_message
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.remote.service import remote_error
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.bus")

NOT_CANCELLABLE = (
    "cancellable=True needs an `async def`, because nothing can interrupt the thread of a plain function. Write the "
    "function of {!r} as one, or as a generator without cancellable=True: that is closed at its next yield"
)

RUNNING_FUNCTION: ContextVar[ServiceFunction | None] = ContextVar("zmqcluster.service", default=None)

Failure = RemoteError | NoProcessError | CallTimeout  # the last two are only for a server's method
Outcome = bytes | Failure
OUTCOMES = (bytes, RemoteError, NoProcessError, CallTimeout)
Run = Callable[[QueuedRequest, Awaitable[Any] | None], Awaitable[Outcome]]

CORE_MODULES = ("zmqcluster._core", "zmqcluster.native.")
USE_STREAM = "write `with bus.stream({!r}, ...) as items:`"
UNKNOWN_GENERATOR = (
    "return a list for bus.request. For bus.stream, serve the generator function itself, a functools.partial of it, "
    "or a wrapper with functools.wraps"
)


class ServiceFunction:
    """``function`` as the service ``name``. If it is async it runs on ``loop``, by default on the node's.

    Attributes:
        takes_requests, takes_streams: whether ``bus.request`` and ``bus.stream`` may run it.
        begins_in_task: whether it is called on a loop. Otherwise ``call_in_thread`` comes first.
        run: takes a request, and None or the awaitable that ``call_in_thread`` has returned for it. A task
            awaits it for the encoded result, or the caller's error.
        runners: for each such task, the coroutine or the thread to which the task has passed its latest request, if
            any. The instance removes the entry.
        declared_failures: the outcomes that are refusals. They are counted, but not logged.
        cancellable_tasks: the task of each running request, if the function is cancellable.
    """

    takes_streams = False
    passes_request = False  # the function takes the request, a tuple of the arguments, and the keywords or None
    chained: tuple[object, bool] | None = None  # see ``ServiceMethod``
    own_server: ServerMethod | None = None  # the method, if no other instance shares its server

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        concurrency: int,
        loop: asyncio.AbstractEventLoop | None,
        is_cancellable: bool,
    ) -> None:
        if is_cancellable and not may_be_async(function):
            raise ConfigError(NOT_CANCELLABLE.format(name))
        self.name = name
        self.concurrency = concurrency
        self.is_cancellable = is_cancellable
        self.takes_requests = True
        self._is_closed = False
        self._declared: tuple[type[Exception], ...] = ()
        self.declared_failures: WeakSet[RemoteError] = WeakSet()
        self.is_async = inspect.iscoroutinefunction(function)
        self.begins_in_task = self.is_async
        self._scheduler = current_scheduler()
        self.runner = HandlerRunner(loop, concurrency, "zmqcluster-service")
        self.runner.set_variable(RUNNING_FUNCTION, self)
        self.context = self.runner.context  # each request begins with these variables
        self._parameters = ServiceParameters(name, function, is_served=True)
        self.encoded = EncodedFunction(name, function, self._parameters, self.failure, self.passes_request)
        self.runners: dict[object, object] = {}
        self.run: Run = self._run_indirectly
        if self.is_async and self.runner.is_on_node_loop:
            self.run = self.encoded.await_call
        self.cancellable_tasks: dict[QueuedRequest, asyncio.Task[Any] | None] = {}
        if is_cancellable:
            self.run = partial(self._run_cancellable, self.run)

    def is_calling(self) -> bool:
        """In any thread: return whether the caller runs within this function."""
        return RUNNING_FUNCTION.get() is self

    async def _run_cancellable(self, run: Run, request: QueuedRequest, begun: Awaitable[Any] | None) -> Outcome:
        """Record the task of each request. The instance cannot, because a task takes further requests in the core."""
        self.cancellable_tasks[request] = asyncio.current_task()
        try:
            return await run(request, begun)
        finally:
            self.cancellable_tasks.pop(request, None)

    def _run_indirectly(self, request: QueuedRequest, begun: Awaitable[Any] | None) -> Awaitable[Outcome]:
        if not self.is_async and begun is None:
            return self._run_in_thread(request)
        calling = self.encoded.await_call(request, begun)
        if self.runner.is_on_node_loop:
            return calling
        coroutine = _awaited(calling)
        self.runners[asyncio.current_task()] = coroutine
        if self.is_cancellable:
            return self._await_cancellable(coroutine)
        return asyncio.wrap_future(self.runner.start_task(coroutine))

    async def _await_cancellable(self, calling: Awaitable[Outcome]) -> Outcome:
        """Pass a cancellation on to the function's loop. The request counts as running until the function has ended."""
        task: concurrent.futures.Future[Any] = concurrent.futures.Future()

        async def call() -> Outcome:
            task.set_result(asyncio.current_task())
            return await calling

        outcome = asyncio.wrap_future(self.runner.start_task(call()))
        try:
            return await asyncio.shield(outcome)
        except asyncio.CancelledError:
            if self._is_closed:
                outcome.cancel()
                raise
        task.add_done_callback(lambda _: self.runner.loop.call_soon_threadsafe(task.result().cancel))
        return await outcome

    def call_in_thread(self, request: QueuedRequest) -> Outcome | Awaitable[Any]:
        """Call a plain function, in one of the runner's threads."""
        try:
            return self.runner.call_in_thread(self.context.copy(), self.encoded.call, request)
        except BaseException as error:
            return self.failure(error)

    def failure(self, error: BaseException, request: QueuedRequest | None = None) -> Failure:
        """Return what the caller gets for ``error``. Pass ``request`` if the call for it has raised the error."""
        if request is not None:
            error = self.explained(error, request)
        is_of_codec = isinstance(error, DecodeError | EncodeError) and error.__traceback__ is None
        is_declared = not isinstance(error, Refusal) and isinstance(error, self._declared) and not is_of_codec
        if not (is_declared or isinstance(error, Refusal)):
            return remote_error(self._scheduler.node, self.name, error)
        if isinstance(error, Refusal) and isinstance(error.error, Exception):
            error = error.error
        failure = remote_error(self._scheduler.node, self.name, error)
        code, description = failure_code(error, True, is_declared)
        if code == DESCRIBED:  # an error of this package is in ``failure`` already
            failure = RemoteError(*failure.args[:-1], (code, description))
        self.declared_failures.add(failure)
        return failure

    def explained(self, error: BaseException, request: QueuedRequest) -> BaseException:
        """Return the error of a call, without the core's frames. An error from outside the function has no traceback.

        Arguments that do not fit the function, and a result that is a generator, get a clearer error.
        """
        entry = error.__traceback__  # of the frame that has caught it, which ``remote_error`` leaves out
        while entry is not None and entry.tb_next is not None:
            if not entry.tb_next.tb_frame.f_globals.get("__name__", "").startswith(CORE_MODULES):
                return error.with_traceback(entry)
            entry = entry.tb_next
        if type(error) is EncodeError and error.path == "message" and "generator cannot be" in error.problem:
            advice = USE_STREAM.format(self.name) if self.takes_streams else UNKNOWN_GENERATOR
            return EncodeError("the result", f"it is a generator: {advice}")
        return (type(error) is TypeError and self._binding_error(request)) or error.with_traceback(None)

    def _binding_error(self, request: QueuedRequest) -> TypeError | None:
        keywords = request.keywords or ()
        return self._parameters.binding_error(len(request.arguments) - len(keywords), keywords)

    def declare(self, errors: tuple[type[Exception], ...]) -> None:
        """Make ``errors`` refusals. They are the ``raises=`` of ``serve``, or of the served method of a server."""
        self._declared = errors

    def close(self) -> None:
        """Let the threads end after their work."""
        self._is_closed = True
        self.runner.close()

    async def _run_in_thread(self, request: QueuedRequest) -> Outcome:
        """Run a plain function for a task. Usually the instance gives its requests to the threads directly."""
        result = await self.runner.run_in_thread(self.call_in_thread, request)
        return result if isinstance(result, OUTCOMES) else await self.run(request, result)


async def _awaited(calling: Awaitable[Outcome]) -> Outcome:
    """Wrap a compiled coroutine for a task. It has no line number, so ``Task.print_stack`` would fail for it."""
    return await calling


# --- ``ServiceMethod``: a service whose handler is a server's ``@call`` method. See bus/handlers/server_method.py.
#
# The method runs in its own server, which also handles other messages. A request whose method did not start fails with
# NoProcessError, so its caller tries another instance of the service.
#
# The instance answers requests in asyncio tasks. Waking a task for each reply would take longer than a short method
# does, so the core passes most requests to the server in a *chain* of calls, while the task sleeps:
#
#     call the method ──> its reply answers the request ──> take the next waiting request ──> call the method ...
#
# The chain ends and wakes the task when no request waits, when its time is used up, or when a call fails or cannot be
# sent. The task then finishes that request in Python, where ``failure`` chooses the caller's error. The chain is in
# native/bus/handler_calls.pxi, and the task's loop is ``ServiceTask`` in native/bus/services.pxi.

HANDED_BACK = "the service %r hands its requests back to their callers, which retry until their timeouts. %s"


class ServiceMethod(ServiceFunction):
    """The function of a service that calls ``method`` for each request.

    Attributes:
        chained: What a chain needs: the bound method, and whether that has a timeout of its own. None if the task
            must make each call itself: for a worker, a cancellable service, or a loop other than the node's.
        reply_of: Awaits the call that has ended a chain, and returns its reply or raises its error.
    """

    passes_request = True

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        concurrency: int,
        loop: asyncio.AbstractEventLoop | None,
        is_cancellable: bool,
        method: ServerMethod,
    ) -> None:
        super().__init__(name, function, concurrency, loop, is_cancellable)
        self._method = method
        self._warnings = RateLimit()
        self.reply_of = method.reply_of
        if not method.is_worker:  # all instances that serve the handle of a worker share that worker
            self.own_server = method
        self._may_chain = self.runner.is_on_node_loop and not is_cancellable

    @property
    def chained(self) -> tuple[object, bool] | None:  # type: ignore[override]
        return self._method.chained() if self._may_chain else None

    def failure(self, error: BaseException, request: QueuedRequest | None = None) -> Failure:
        if isinstance(error, RequestExpired):
            return CallTimeout(self.name, 0.0)
        if not isinstance(error, HandlerNotStarted | ServerFailure):
            is_of_server = isinstance(error, Refusal) and isinstance(error.error, TypeError)
            misfit = is_of_server and request is not None and self._binding_error(request)
            return super().failure(misfit) if misfit else super().failure(error, request)
        cause = error.__cause__ or error
        if isinstance(error, ServerFailure) or isinstance(cause, StartFailed | Overloaded):
            failure = super().failure(cause)
            has_crashed = isinstance(cause, ServerExited) and is_crash_by_message(cause.reason)
            if has_crashed and self._method.owner is not None and isinstance(failure, RemoteError):
                self.declared_failures.add(failure)  # the crash has a bounded log, which outlasts this instance
            return failure
        if self._method.has_wrong_node or (isinstance(cause, UsageError) and not is_stopping()):
            return super().failure(UsageError(str(error)))
        is_expected = self._method.owner is not None or is_stopping()
        if not is_expected and self._warnings.allows(HANDED_BACK, int(self.runner.clock() * 1000)):
            log.warning(HANDED_BACK, self.name, error)
        return NoProcessError(self.name)
