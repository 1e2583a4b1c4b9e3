"""``HandlerAttempt``: one call of a consumer's handler with one message.

As with ``on``, a plain function runs in a thread. An async function runs in a task, and so does an awaitable that a
plain function returns.

Invariant: an attempt succeeds only if the handler has returned. Whatever else ends it, also SystemExit, is its error.

An attempt that has outlasted ``timeout_s`` is *overdue*. The time of a server's method counts from its start.

    an async function              is cancelled
    a plain function               runs on
    a method that has started      runs on
    a deferred reply               is no longer awaited
    a call that has not started    is withdrawn: see otp/server/handler_calls.py
"""

import asyncio
import inspect
import json
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import partial
from math import inf
from typing import Any, NamedTuple

from zmqcluster.bus.handlers.runner import HandlerRunner, finished
from zmqcluster.bus.handlers.server_method import ServerMethod
from zmqcluster.bus.message import HANDLED_MESSAGE, Message, Results
from zmqcluster.bus.stored_queues.options import ConsumerOptions
from zmqcluster.core import current_tracer
from zmqcluster.native.codec import ENUM_HEADER
from zmqcluster.otp.server.handler_calls import TimedCall
from zmqcluster.stores.queues.records import ORIGIN_HEADER, FetchedMessage
from zmqcluster.support.end_of_loop import outlast_end_of_loop

OVERDUE_CHECK_S = 5.0  # an overdue method may end by deferring its reply

CURRENT_ATTEMPT: ContextVar[HandlerAttempt | None] = ContextVar("zmqcluster.attempt", default=None)

TOPICS_MAX = 100  # in one interval
INTERVAL_S_MIN = 1.0


class ConsumerHandler(NamedTuple):
    """A consumer's handler, and where it runs.

    Attributes:
        method: The server's method for which the function of ``options`` stands, if any.
        on_ended: Gets the error or None, in the attempt's thread or loop.
        on_overdue: Gets whether the handler has started, if an overdue attempt cannot be cancelled.
    """

    options: ConsumerOptions
    method: ServerMethod | None
    timeout_s: float
    runner: HandlerRunner
    on_ended: Callable[[HandlerAttempt, BaseException | None], None]
    on_overdue: Callable[[HandlerAttempt, bool], None]


class HandlerAttempt:
    """Its methods are for any thread, unless they say otherwise.

    Attributes:
        is_in_thread: Whether a plain function is running or about to run, which cannot be cancelled.
        is_ending: Whether ``time_out`` or ``cancel`` has been called.
    """

    __slots__ = (
        *("_fetched", "_handled", "_handler", "_task", "_thread_id", "_timed"),
        *("began_s", "is_cancelled", "is_ending", "is_in_thread", "lease"),
    )

    def __init__(self, handler: ConsumerHandler, fetched: FetchedMessage, began_s: float) -> None:
        self.lease = fetched.lease
        self.began_s = began_s
        self.is_in_thread = not handler.options.is_async
        self.is_cancelled = self.is_ending = False
        self._handler = handler
        self._fetched = fetched
        self._task: asyncio.Task[BaseException | None] | None = None
        self._thread_id: int | None = None
        self._timed: TimedCall | None = None

    @property
    def thread_or_task(self) -> int | asyncio.Task[Any] | None:
        return self._thread_id if self.is_in_thread else self._task

    def start_task(self) -> None:
        """Start an async handler."""
        self._on_handler_loop(self._create_task, self._call)

    def run_in_thread(self) -> None:
        """Run a plain handler in the calling thread, which is one of the runner's."""
        self.on_returned(*self.call_in_thread())

    def cancel(self) -> None:
        self.is_cancelled = self.is_ending = True
        self._on_handler_loop(self._cancel_task)

    def time_out(self) -> None:
        """Call it once ``timeout_s`` has passed since the fetch."""
        if self._handler.method is not None:
            self.is_ending = True
            self._on_handler_loop(self._watch_method, self._handler.method)
            return
        self.cancel()
        if self.is_in_thread:
            self._handler.on_overdue(self, True)

    def _call(self) -> object:
        options = self._handler.options
        lease, publisher, stored_headers, encoded = self._fetched
        headers = {}
        enum_values = None
        if stored_headers:
            headers = json.loads(stored_headers)
            enum_values = headers.pop(ENUM_HEADER, None)
            headers.pop(ORIGIN_HEADER, None)
        message = Message(lease.topic, options.decoder.decode(encoded, enum_values), publisher)
        queue = options.definition.name
        message._set_stamps(None, lease.time_ms / 1000, headers, lease.id, lease.failed_count + 1, queue)
        self._handled: tuple[Message[Any], Results] = (message, {})
        HANDLED_MESSAGE.set(self._handled)
        function: Callable[..., object] = options.function
        tracer = current_tracer()
        if self._handler.method is not None and (timeout_s := self._handler.timeout_s) < inf:
            self._timed = TimedCall((timeout_s, lease.holder, lease.token, lease.number))
            if tracer is None:
                return function(message, self._timed)
            function = partial(function, timed=self._timed)
        if tracer is None:
            return function(message)
        span = tracer.start_process(lease.topic, options.definition.topics, message.headers, queue)
        return span.call(function, message)

    def _as_current(self, context: Context) -> Context:
        context.run(CURRENT_ATTEMPT.set, self)
        return context

    # --- a plain function

    def call_in_thread(self) -> tuple[object, BaseException | None]:
        """The first half of ``run_in_thread``. Return the arguments of ``on_returned``."""
        self._thread_id = threading.get_ident()
        runner = self._handler.runner
        context = self._as_current(runner.context.copy())
        try:
            result = runner.call_in_thread(context, self._call)
            if isinstance(result, Future):  # as of ``lambda message: executor.submit(...)``: the work is not done yet
                result = result.result()
            return result, None
        except BaseException as error:
            return None, error

    def on_returned(self, result: object, error: BaseException | None) -> None:
        if result is not None and inspect.isawaitable(result):
            self.is_in_thread = False
            self._on_handler_loop(self._create_task, partial(self._go_on_with, result))
        else:
            self._handler.on_ended(self, _error_of_result(result) if error is None else error)

    def _go_on_with(self, awaitable: object) -> object:
        """The task does not have the context of the thread."""
        HANDLED_MESSAGE.set(self._handled)
        return awaitable

    # --- a task

    def _on_handler_loop(self, step: Callable[..., None], *arguments: Any) -> None:
        loop = self._handler.runner.loop
        if asyncio._get_running_loop() is loop:
            step(*arguments)
            return
        with suppress(RuntimeError):  # the loop is closed. The consumer notices that, and releases the message
            loop.call_soon_threadsafe(step, *arguments, context=Context())

    def _create_task(self, call: Callable[[], Any]) -> None:
        runner = self._handler.runner
        self._task = runner.loop.create_task(self._await(call), context=self._as_current(runner.task_context()))
        self._task.add_done_callback(self._on_task_done)
        if not getattr(runner.loop, "is_virtual", False):
            outlast_end_of_loop(self._task)
        if self.is_cancelled:
            self._task.cancel()

    def _cancel_task(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _await(self, call: Callable[[], Any]) -> BaseException | None:
        try:
            result = await finished(call())
        except (GeneratorExit, KeyboardInterrupt):
            raise
        except BaseException as error:
            return error
        return _error_of_result(result)

    def _on_task_done(self, task: asyncio.Task[BaseException | None]) -> None:
        self._task = None
        error = asyncio.CancelledError() if task.cancelled() else task.exception() or task.result()
        self._handler.on_ended(self, error)

    # --- a server's method, on the handler's loop

    def _watch_method(self, method: ServerMethod) -> None:
        if self._task is not None:
            runner = self._handler.runner
            watch = runner.loop.create_task(self._time_out_method(method), context=runner.task_context())
            self._task.add_done_callback(lambda _: watch.cancel())

    async def _time_out_method(self, method: ServerMethod) -> None:
        timed = self._timed
        started = None if timed is None else await method.withdraw(timed)
        if started is not None and started.ran_s < self._handler.timeout_s:
            await asyncio.sleep(self._handler.timeout_s - started.ran_s)
        self._handler.on_overdue(self, started is not None)
        if timed is not None and timed.sent is not None:
            timed.end()
            while started is not None and not started.is_deferred:
                await asyncio.sleep(OVERDUE_CHECK_S)
                started = await method.withdraw(timed)
            if started is None:
                return
        self.cancel()  # the call is neither in a mailbox nor in its method


def _error_of_result(result: object) -> TypeError | None:
    if result is not None and (inspect.isgenerator(result) or inspect.isasyncgen(result)):
        return TypeError("the function has returned a generator, whose body has not run: remove its `yield`")
    return None


# --- rates for the dashboard


class ConsumerActivity:
    """Counts the attempts that a consumer starts for each topic. It has no I/O and no clock.

    An interval ends when somebody reads the rates, so a consumer that nobody watches needs no timer.
    """

    def __init__(self, now_s: float) -> None:
        self._began_s = now_s
        self._counts = Counter[str]()
        self._rates: dict[str, float] = {}

    def on_attempt(self, topic: str) -> None:
        if len(self._counts) < TOPICS_MAX or topic in self._counts:
            self._counts[topic] += 1

    def rates(self, now_s: float) -> dict[str, float]:
        """Return the attempts per second since the last reading, by topic."""
        if (length_s := now_s - self._began_s) >= INTERVAL_S_MIN:
            self._rates = {topic: count / length_s for topic, count in self._counts.items()}
            self._counts.clear()
            self._began_s = now_s
        return self._rates
