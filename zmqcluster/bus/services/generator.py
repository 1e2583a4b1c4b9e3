"""The server's end of a Bus's stream: a request that runs a generator. native/bus/streams.pxi takes its steps.

Invariant: all steps and the close run one after another, in one thread or one task, and with one context. So a
generator may hold a lock, a database cursor or a context variable across its ``yield``.
"""

import asyncio
import inspect
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from zmqcluster.bus.handlers.runner import result_of_thread
from zmqcluster.bus.publisher import allocate_shared
from zmqcluster.bus.services.function import OUTCOMES, Failure, Outcome, ServiceFunction
from zmqcluster.bus.services.generator_steps import GENERATOR_THREAD, VirtualSteps
from zmqcluster.bus.services.parameters import is_async_generator, is_generator
from zmqcluster.bus.values import encode_value
from zmqcluster.core import QueuedRequest, StreamWriter

ENDED = encode_value(None)
NO_GENERATOR = "the function has returned {}, which is no generator: use bus.request"
STEP_GRACE_S = 1.0  # for a generator that has run ahead of its reader, perhaps into its ``finally``


class ServiceGenerator(ServiceFunction):
    """A generator function. A decorated one takes requests too, because its wrapper may collect the items.

    A decorator may block, so it is called in a thread. An async generator that it returns goes on in a task.
    """

    takes_streams = True

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        concurrency: int,
        loop: asyncio.AbstractEventLoop | None,
        is_cancellable: bool,
    ) -> None:
        super().__init__(name, function, concurrency, loop, is_cancellable)
        self.takes_requests = not is_generator(function)
        self.begins_in_task = self.is_async or is_async_generator(function)
        self._run_request = self.run
        self.run = self._run

    def call_in_thread(self, request: QueuedRequest) -> Outcome | Awaitable[Any]:
        if request.writer is None:
            return super().call_in_thread(request)
        try:
            return self.runner.call_in_thread(self.context.copy(), self._run_in_own_thread, request, request.writer)
        except BaseException as error:
            return self.failure(error)

    def _run(self, request: QueuedRequest, begun: Awaitable[Any] | None) -> Awaitable[Outcome]:
        if request.writer is None:
            return self._run_request(request, begun)
        if begun is not None:
            return begun
        if self.begins_in_task:
            return self._on_own_loop(self._run_in_task(request, request.writer, None))
        return self._run_in_virtual_time(request, request.writer)

    def _call(self, request: QueuedRequest) -> Iterator[Any] | AsyncGenerator[Any] | Failure:
        """No code of a generator runs yet."""
        try:
            result = self.encoded.begin_stream(request)
        except BaseException as error:
            _end_span(request, error)
            return self.failure(error, request)
        if isinstance(result, Iterator | AsyncGenerator):
            return result
        if isinstance(result, list | tuple):
            return iter(result)
        if inspect.iscoroutine(result):
            result.close()
        problem = TypeError(NO_GENERATOR.format(type(result).__name__))
        _end_span(request, problem)
        return self.failure(problem)

    def _outcome(self, request: QueuedRequest, error: BaseException | None) -> Outcome:
        _end_span(request, error)
        return ENDED if error is None else self.failure(error)

    # --- a plain generator

    def _run_in_own_thread(self, request: QueuedRequest, writer: StreamWriter) -> Outcome | Awaitable[Outcome]:
        generator = self._call(request)
        if not isinstance(generator, Iterator):
            return self._outcome_without_thread(request, writer, generator)
        abandoned = GENERATOR_THREAD.begin_steps()
        try:
            writer.run_in_thread(generator, partial(self._abandon_later, abandoned), allocate_shared)
        except BaseException as error:
            return self._close_in_thread(request, generator, abandoned, error)
        return self._close_in_thread(request, generator, abandoned, None)

    async def _run_in_virtual_time(self, request: QueuedRequest, writer: StreamWriter) -> Outcome:
        steps = VirtualSteps(self.runner, self.context.copy())
        try:
            steps.submit(request.begin_in_thread)
            generator = await result_of_thread(steps.submit(self._call, request))
            if isinstance(generator, Iterator):
                return await self._take_virtual_steps(request, writer, steps, generator)
            rest = await result_of_thread(steps.submit(self._outcome_without_thread, request, writer, generator))
        finally:
            steps.end()
        return rest if isinstance(rest, OUTCOMES) else await rest

    async def _take_virtual_steps(
        self, request: QueuedRequest, writer: StreamWriter, steps: VirtualSteps, generator: Iterator[Any]
    ) -> Outcome:
        self.runners[asyncio.current_task()] = request.thread
        abandoned = await result_of_thread(steps.submit(GENERATOR_THREAD.begin_steps))
        close = partial(steps.submit, self._close_in_thread, request, generator, abandoned)
        try:
            await writer.run_in_task(steps.over(generator), partial(self._abandon_later, abandoned), allocate_shared)
        except BaseException as error:
            if writer.is_closed and isinstance(error, asyncio.CancelledError):  # the instance has ended
                abandoned.set()
                close(None)
                raise
            return await result_of_thread(close(error))
        return await result_of_thread(close(steps.error))

    def _abandon_later(self, abandoned: threading.Event) -> None:
        self._scheduler.loop.call_later(STEP_GRACE_S, abandoned.set)

    def _close_in_thread(
        self, request: QueuedRequest, generator: Iterator[Any], abandoned: threading.Event, error: BaseException | None
    ) -> Outcome:
        """``error`` is what the last step has raised."""
        GENERATOR_THREAD.end_steps()
        if abandoned.is_set() and isinstance(error, GeneratorExit):
            error = None
        try:
            if (close := getattr(generator, "close", None)) is not None:  # a decorator may have returned a list
                close()
        except BaseException as cleanup_error:
            return self._outcome(request, error or cleanup_error)
        return self._outcome(request, error)

    # --- an async generator

    def _outcome_without_thread(
        self, request: QueuedRequest, writer: StreamWriter, called: AsyncGenerator[Any] | Failure
    ) -> Outcome | Awaitable[Outcome]:
        """In the thread in which a call has failed, or a decorator has returned an async generator."""
        if not isinstance(called, AsyncGenerator):
            return called
        return self._go_on_in_task(request, writer, called, copy_context())

    async def _go_on_in_task(
        self, request: QueuedRequest, writer: StreamWriter, generator: AsyncGenerator[Any], context: Context
    ) -> Outcome:
        if self.runner.is_on_node_loop:  # the node's variables are not for other loops
            for variable, value in context.items():
                variable.set(value)
        return await self._on_own_loop(self._run_in_task(request, writer, generator))

    def _on_own_loop(self, coroutine: Coroutine[Any, Any, Outcome]) -> Awaitable[Outcome]:
        if self.runner.is_on_node_loop:
            return coroutine
        self.runners[asyncio.current_task()] = coroutine
        return asyncio.wrap_future(self.runner.start_task(coroutine))

    async def _run_in_task(
        self, request: QueuedRequest, writer: StreamWriter, begun: AsyncGenerator[Any] | None
    ) -> Outcome:
        if begun is not None and request.span is not None:
            request.span.enter()
        generator = begun or self._call(request)
        if not isinstance(generator, AsyncGenerator):
            assert not isinstance(generator, Iterator)
            return generator
        failure = None
        on_close = partial(_cancel_step_soon, asyncio.get_running_loop(), writer)
        try:
            await writer.run_in_task(generator, on_close, allocate_shared)
        except BaseException as error:
            if not (writer.is_closed and isinstance(error, asyncio.CancelledError)):
                failure = error
        try:
            await generator.aclose()
        except BaseException as error:
            failure = failure or error
        return self._outcome(request, failure)


def _end_span(request: QueuedRequest, error: BaseException | None) -> None:
    if request.span is not None:
        request.span.end(error)


def _cancel_step_soon(loop: asyncio.AbstractEventLoop, writer: StreamWriter) -> None:
    """Nothing tells whether a step that nobody has asked for awaits the next item, or is in the ``finally`` already."""
    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(loop.call_later, 0 if writer.is_step_awaited else STEP_GRACE_S, _cancel_step, writer)


def _cancel_step(writer: StreamWriter) -> None:
    if writer.stepping is not None:
        writer.stepping.cancel()
