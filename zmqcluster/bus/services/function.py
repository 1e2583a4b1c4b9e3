"""The function of a service: the decoders of its arguments, and whether it runs in a thread or on a loop.

The call itself is in native/bus/service_calls.pxi. Whatever it raises becomes a ``RemoteError``.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import logging
import traceback
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from inspect import Parameter, Signature
from typing import Any
from weakref import WeakSet

from zmqcluster.bus.handlers.runner import HandlerRunner
from zmqcluster.bus.handlers.server_method import ServerMethod
from zmqcluster.bus.services.function_kinds import may_be_async
from zmqcluster.bus.values import Decoder
from zmqcluster.core import BaseDecoder, EncodedFunction, QueuedRequest, current_scheduler
from zmqcluster.errors import CallTimeout, ConfigError, DecodeError, EncodeError, NoProcessError, RemoteError
from zmqcluster.native.annotations import named_by, scope_of, signature
from zmqcluster.runtime.remote.remote_errors import remote_error
from zmqcluster.values.hint import Hint

__all__ = ["OUTCOMES", "Failure", "Outcome", "ServiceFunction"]

log = logging.getLogger("zmqcluster.bus")

NOT_CANCELLABLE = (
    "cancellable=True needs an `async def`, because nothing can interrupt the thread of a plain function. Write the "
    "function of {!r} as one, or as a generator without cancellable=True: that is closed at its next yield"
)

RUNNING_FUNCTION: ContextVar[ServiceFunction | None] = ContextVar("zmqcluster.service", default=None)

Failure = RemoteError | NoProcessError | CallTimeout  # the last two are only for a server's method: see method.py
Outcome = bytes | Failure
OUTCOMES = (bytes, RemoteError, NoProcessError, CallTimeout)
Run = Callable[[QueuedRequest, Awaitable[Any] | None], Awaitable[Outcome]]

CORE_MODULES = ("zmqcluster._core", "zmqcluster.native.")
UNKNOWN_GENERATOR = (
    "return a list for bus.request. For bus.stream, serve the generator function itself, a functools.partial of it, "
    "or a wrapper with functools.wraps"
)


class CallErrors:
    """Plain errors for arguments or a result that do not fit the function of the service ``name``, for any thread."""

    def __init__(self, name: str, signature: Signature, takes_streams: bool) -> None:
        self._service = f"the service {name!r}"
        self._signature = signature
        self._advice = f"write `with bus.stream({name!r}, ...) as items:`" if takes_streams else UNKNOWN_GENERATOR
        parameters = signature.parameters.values()
        self._names = [_shown(each) for each in parameters if each.kind <= Parameter.VAR_POSITIONAL]

    def misfit(self, position: int, error: DecodeError) -> DecodeError:
        """Return the error for an argument that has the wrong type."""
        name = f" ({self._names[min(position, len(self._names) - 1)]})" if self._names else ""
        return DecodeError(error.offset, f"argument {position + 1}{name} of {self._service}: {error.problem}")

    def explained(self, error: BaseException, arguments_count: int) -> BaseException:
        """Return what a call has raised. If the function has not raised it, it is plain, and has no traceback."""
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)][1:]  # the first one has caught it
        if not all(frame.f_globals.get("__name__", "").startswith(CORE_MODULES) for frame in frames):
            return error
        if type(error) is EncodeError and error.path == "message" and "generator cannot be" in error.problem:
            return EncodeError("the result", f"it is a generator: {self._advice}")
        if type(error) is TypeError:
            try:
                self._signature.bind(*range(arguments_count))
            except TypeError as problem:
                given = "1 argument" if arguments_count == 1 else f"{arguments_count} arguments"
                return TypeError(f"{self._service} takes ({', '.join(self._names)}), and got {given}: {problem}")
        return error.with_traceback(None)


def _shown(parameter: Parameter) -> str:
    """Without its default, which may be a secret."""
    return f"*{parameter.name}" if parameter.kind is Parameter.VAR_POSITIONAL else parameter.name


class ServiceFunction:
    """``function`` as the service ``name``. If it is async it runs on ``loop``, by default on the node's.

    Attributes:
        takes_requests, takes_streams: whether ``bus.request`` and ``bus.stream`` may run it.
        run: takes a request, and None or the awaitable that ``call_in_thread`` has returned for it. A task
            awaits it for the encoded result, or the caller's error.
        runners: by such a task, the coroutine or the thread to which it has passed its latest request, if any. Its
            instance removes that.
        declared_failures: the outcomes that a server's method has declared. They are counted, but not logged.
        cancellable_tasks: the task of each running request, if the function is cancellable.
    """

    takes_streams = False
    passes_request = False  # the function takes the request and a tuple of the arguments
    chained: tuple[object, bool] | None = None  # see method.py
    own_server: ServerMethod | None = None  # see occupancy.py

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
        self._function = function
        self.is_async = inspect.iscoroutinefunction(function)
        self._scheduler = current_scheduler()
        self.runner = HandlerRunner(loop, concurrency, "zmqcluster-service")
        self.runner.set_variable(RUNNING_FUNCTION, self)
        self.context = self.runner.context  # each request begins with these variables
        function_signature = _signature_of(function)
        self._errors = CallErrors(name, function_signature, self.takes_streams)
        self.encoded = EncodedFunction(
            name, function, *self._decoders(function_signature), self.failure, self._errors.misfit, self.passes_request
        )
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
        """A task takes its further requests in the core, so only this learns which task has which."""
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

    def failure(self, error: BaseException, arguments: tuple[bytes, ...] | None = None) -> Failure:
        """Return what the caller gets for ``error``. With ``arguments``, it is that of a call with these."""
        if arguments is not None:
            error = self._errors.explained(error, len(arguments))
        failure = remote_error(self._scheduler.node, self.name, error)
        if isinstance(error, self._declared):
            self.declared_failures.add(failure)
        return failure

    def declare(self, errors: tuple[type[Exception], ...]) -> None:
        """The function stands for a server's method with these in ``raises=``."""
        self._declared = errors

    def end_streams(self) -> None:
        """Give the readers ``ServerExited``, and close the generators. Only a generator function has any."""

    def close(self) -> None:
        """Let the threads end after their work."""
        self._is_closed = True
        self.runner.close()

    async def _run_in_thread(self, request: QueuedRequest) -> Outcome:
        """For a task. Usually the instance gives a plain function's requests to its threads directly."""
        result = await self.runner.run_in_thread(self.call_in_thread, request)
        return result if isinstance(result, OUTCOMES) else await self.run(request, result)

    def _decoders(self, function_signature: Signature) -> tuple[list[BaseDecoder], Decoder]:
        """Return those of the positional parameters, and the one for further arguments."""
        decoders: list[BaseDecoder] = []
        further_decoder = Decoder()
        for parameter in function_signature.parameters.values():
            if parameter.kind is parameter.VAR_POSITIONAL:
                further_decoder = self._decoder_of(parameter)
            elif parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
                decoders.append(self._decoder_of(parameter))
        return decoders, further_decoder

    def _decoder_of(self, parameter: inspect.Parameter) -> Decoder:
        if parameter.annotation is parameter.empty:
            return Decoder()
        scope = scope_of(_defining(self._function), {})
        # One at a time: another annotation may name what is only imported for type checkers.
        undefined = [each for each in named_by(parameter.annotation, scope) if isinstance(each, str)]
        try:
            if undefined:
                raise NameError(f"name {undefined[0]!r} is not defined")
            return Decoder(Hint(parameter.annotation, scope))
        except Exception as error:
            text = "service %r: %r arrives unchecked, because its annotation cannot be used: %r"
            log.warning(text, self.name, parameter.name, error)
            return Decoder()


async def _awaited(calling: Awaitable[Outcome]) -> Outcome:
    """The coroutine of a task. ``Task.print_stack`` fails for a compiled one, which has no line number."""
    return await calling


def _signature_of(function: Callable[..., Any]) -> inspect.Signature:
    try:
        return signature(function)
    except ValueError:  # some built-in functions have no signature
        return inspect.Signature([inspect.Parameter("arguments", inspect.Parameter.VAR_POSITIONAL)])


def _defining(function: Callable[..., Any]) -> Any:
    """Return the function whose module has the names in the annotations."""
    while isinstance(function, partial) and not hasattr(function, "__wrapped__"):
        function = function.func
    return inspect.unwrap(function)
