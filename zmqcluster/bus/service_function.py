"""The function of a service: the decoders of its arguments, and whether it runs in a thread or on a loop.

The call itself is in native/bus/service_calls.pxi. Whatever it raises becomes a ``RemoteError``.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import logging
from collections.abc import Awaitable, Callable
from contextvars import Context, ContextVar
from functools import partial
from typing import Any

from zmqcluster.bus.values import Decoder
from zmqcluster.core import THREAD_POOL, BaseDecoder, EncodedFunction, QueuedRequest, current_scheduler
from zmqcluster.daemon_threads import DaemonThreads
from zmqcluster.errors import RemoteError
from zmqcluster.native.annotations import named_by, scope_of, signature
from zmqcluster.runtime.remote.remote_errors import remote_error
from zmqcluster.values.hint import Hint

__all__ = ["OUTCOMES", "Outcome", "ServiceFunction"]

log = logging.getLogger("zmqcluster.bus")

QUICK_S = 0.25  # in virtual time, a thread that ends within this real time takes no time, so runs are repeatable
STEP_S = 0.002  # after that, virtual time follows real time in these steps

RUNNING_FUNCTION: ContextVar[ServiceFunction | None] = ContextVar("zmqcluster.service", default=None)

Outcome = bytes | RemoteError
OUTCOMES = (bytes, RemoteError)
Run = Callable[[QueuedRequest, Awaitable[Any] | None], Awaitable[Outcome]]


class ServiceFunction:
    """``function`` as the service ``name``. If it is async it runs on ``loop``, by default on the node's.

    Attributes:
        run: takes a request, and None or the awaitable that ``call_in_thread`` has returned for it. A task
            awaits it for the encoded result, or the caller's error.
        calls_on_other_loop: the latest coroutine that each such task has sent there, until its member removes it.
    """

    def __init__(
        self, name: str, function: Callable[..., Any], concurrency: int, loop: asyncio.AbstractEventLoop | None
    ) -> None:
        self.name = name
        self.concurrency = concurrency
        self._function = function
        self.is_async = inspect.iscoroutinefunction(function)
        self._scheduler = current_scheduler()
        self._loop = loop or self._scheduler.loop
        self.threads = DaemonThreads(concurrency, "zmqcluster-service")
        self.context = self._scheduler.context.copy()  # each request begins with these variables
        self.context.run(RUNNING_FUNCTION.set, self)
        self._encoded = EncodedFunction(name, function, *self._decoders(), self.failure)
        self.calls_on_other_loop: dict[object, Awaitable[Outcome]] = {}
        self.run: Run = self._run_indirectly
        if self.is_async and self._loop is self._scheduler.loop:
            self.run = self._encoded.await_call

    def is_calling(self) -> bool:
        """In any thread: return whether the caller runs within this function."""
        return RUNNING_FUNCTION.get() is self

    def _run_indirectly(self, request: QueuedRequest, begun: Awaitable[Any] | None) -> Awaitable[Outcome]:
        if not self.is_async and begun is None:
            return self._run_in_virtual_time(request)
        calling = self._encoded.await_call(request, begun)
        if self._loop is self._scheduler.loop:
            return calling
        coroutine = _awaited(calling)
        self.calls_on_other_loop[asyncio.current_task()] = coroutine
        context = Context()
        context.run(RUNNING_FUNCTION.set, self)
        return asyncio.wrap_future(context.run(asyncio.run_coroutine_threadsafe, coroutine, self._loop))

    def call_in_thread(self, request: QueuedRequest) -> Outcome | Awaitable[Any]:
        """Call a plain function, in one of ``threads``."""
        run: Callable[..., Any] = self.context.copy().run
        work: Callable[[], Outcome | Awaitable[Any]] = partial(run, self._encoded.call, request)
        pool = self._scheduler.node_local.get(THREAD_POOL)
        if pool is not None:
            work = partial(pool.call_through, work)  # manages Django's connections
        try:
            return work()
        except BaseException as error:
            return self.failure(error)

    def failure(self, error: BaseException) -> RemoteError:
        """Return what the caller gets for ``error``."""
        return remote_error(self._scheduler.node, self.name, error)

    def close(self) -> None:
        """Let the threads end after their work."""
        self.threads.shutdown()

    async def _run_in_virtual_time(self, request: QueuedRequest) -> Outcome:
        future = self.threads.submit(self.call_in_thread, request)
        concurrent.futures.wait([future], QUICK_S)
        while not future.done():
            await asyncio.sleep(STEP_S)
            concurrent.futures.wait([future], STEP_S)
        result = future.result()
        return result if isinstance(result, OUTCOMES) else await self.run(request, result)

    def _decoders(self) -> tuple[list[BaseDecoder], Decoder]:
        """Return those of the positional parameters, and the one for further arguments."""
        decoders: list[BaseDecoder] = []
        further_decoder = Decoder()
        for parameter in _parameters_of(self._function):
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


def _parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    try:
        return list(signature(function).parameters.values())
    except ValueError:  # some built-in functions have no signature
        return []


def _defining(function: Callable[..., Any]) -> Any:
    """Return the function whose module has the names in the annotations."""
    while isinstance(function, partial):
        function = function.func
    return inspect.unwrap(function)
