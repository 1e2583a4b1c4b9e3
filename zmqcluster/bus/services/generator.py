"""The server's end of a Bus's stream: a request that runs a generator behind a source of otp/streams.

    reader ── 1. a request, with its stand-in ──> instance ── starts ──> source <── items ── generator_steps.py
       │  <── 2. the Pid of the source, to the stand-in ─────────────────┤
       │  ─── 3. calls for batches ──────────────────────────────────────┘
       │  <── 4. the reply, when the source has ended and the generator is closed

The instance is the server that got the request, and the source is the process that sends the items. The stand-in is a
process that lives as long as the reader wants items, so the source monitors it.
The request is open for as long as the stream. So a stream is queued, balanced, counted and drained like any request.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from functools import partial
from typing import Any, cast

from zmqcluster.bus.handlers.runner import result_of_thread
from zmqcluster.bus.services.function import Outcome, ServiceFunction
from zmqcluster.bus.services.function_kinds import is_generator
from zmqcluster.bus.services.generator_steps import StreamThread, TaskSteps, ThreadSteps
from zmqcluster.bus.values import encode_value
from zmqcluster.core import QueuedRequest, at_end
from zmqcluster.errors import Refusal
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.streams.source import Source

__all__ = ["ServiceGenerator"]

ENDED = encode_value(None)
STOPPED = Shutdown("the service was stopped")

Items = Iterator[Any] | AsyncGenerator[Any]
Steps = ThreadSteps | TaskSteps


class ServiceGenerator(ServiceFunction):
    """A generator function. A decorated one takes requests too, because its wrapper may collect the items."""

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
        self._run_request = self.run
        self.run = self._run
        self._sources: dict[Pid, None] = {}
        self._are_streams_ended = False

    def end_streams(self) -> None:
        self._are_streams_ended = True
        for source in list(self._sources):
            self._scheduler.exit(source, source, STOPPED)

    def _run(self, request: QueuedRequest, begun: Awaitable[Any] | None) -> Awaitable[Outcome]:
        return self._run_stream(request) if request.is_stream else self._run_request(request, begun)

    async def _run_stream(self, request: QueuedRequest) -> Outcome:
        error = None
        try:
            error = await self._run_generator(request)
        finally:
            if request.span is not None:
                request.span.end(error)
        return ENDED if error is None else self.failure(error)

    async def _run_generator(self, request: QueuedRequest) -> BaseException | None:
        """Return what it has raised, once it is closed."""
        thread = StreamThread(partial(self._call, request), self.context.copy())
        try:
            generator = await result_of_thread(thread.called)
            if isinstance(generator, BaseException):
                return generator
            source = Source(f"the stream {self.name!r}")
            steps = self._steps_of(generator, source, thread, request)
            try:
                await self._run_source(source, steps, request)
            finally:
                request.begin_close()
                steps.close(is_step_awaited=source.was_reader_waiting)
        finally:
            thread.end()
        await steps.until_closed()
        return steps.error

    def _call(self, request: QueuedRequest) -> Items | BaseException:
        """In a thread, because a decorator may block. No code of a generator runs yet."""
        request.begin_in_thread()
        try:
            result = self.encoded.begin_stream(request)
        except BaseException as error:
            return self.explained(error, request)
        if isinstance(result, Iterator | AsyncGenerator):
            return result
        if isinstance(result, list | tuple):
            return iter(result)
        if inspect.iscoroutine(result):
            result.close()
        return TypeError(f"the function has returned {type(result).__name__}, which is no generator: use bus.request")

    def _steps_of(self, generator: Items, source: Source, thread: StreamThread, request: QueuedRequest) -> Steps:
        if isinstance(generator, Iterator):
            self.runners[asyncio.current_task()] = request.thread
            return ThreadSteps(generator, source, thread)
        thread.end()
        context = thread.context.copy()  # the thread may still be in it
        if not self.runner.is_on_node_loop:
            context = self.runner.task_context()
            if request.span is not None:
                context.run(request.span.enter)
        steps = TaskSteps(generator, source, self.runner.loop, context)
        self.runners[asyncio.current_task()] = steps.coroutine
        return steps

    async def _run_source(self, source: Source, steps: Steps, request: QueuedRequest) -> None:
        """Return when the reader has all items or has gone, or after ``end_streams``."""
        scheduler = self._scheduler
        stand_in = cast(Pid, request.arguments[0])
        request.end_step()
        pid = scheduler.spawn(source.run(_items(steps, request, self.failure), stand_in))
        has_ended = asyncio.Event()
        if not at_end(pid, "stream", lambda _: has_ended.set()):
            return
        self._sources[pid] = None
        try:
            scheduler.deliver_internal(pid, stand_in, pid)
            if not self._are_streams_ended:
                await has_ended.wait()
        finally:
            del self._sources[pid]
            scheduler.exit(pid, pid, STOPPED)


async def _items(
    steps: Steps, request: QueuedRequest, failure_of: Callable[[BaseException], Exception]
) -> AsyncGenerator[bytes]:
    """No variable leads to the other streams, because runtime/remote/lost_callers.py searches them all at its end."""
    while True:
        request.begin_step()
        item = await steps.next_item()
        request.end_step()
        if item is None:
            break
        yield item
    if steps.error is not None:
        raise Refusal(failure_of(steps.error))
