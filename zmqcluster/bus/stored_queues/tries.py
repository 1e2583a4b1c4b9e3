"""``MessageTry``: one call of a member's function. As with ``on``, a plain function runs in a thread, and an async one,
or what a plain one returns to be awaited, in a task.

Invariant: a try succeeds only if the function has returned. Whatever else ends it, also SystemExit, is its error.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.bus.handlers.callbacks import BusCallback
from zmqcluster.bus.message import Message
from zmqcluster.bus.portal import Portal
from zmqcluster.bus.values import Decoder
from zmqcluster.core import THREAD_POOL, Scheduler, current_tracer
from zmqcluster.stores.queues.records import TakenMessage
from zmqcluster.support.daemon_threads import DaemonThreads, wait_in_virtual_time
from zmqcluster.support.end_of_loop import outlast_end_of_loop

__all__ = ["CURRENT_TRY", "MemberFunction", "MessageTry"]

CURRENT_TRY: ContextVar[MessageTry | None] = ContextVar("zmqcluster.try", default=None)


class MemberFunction(NamedTuple):
    """A member's function, and where it runs. ``on_ended`` is called on the node's loop, with the error or None."""

    function: Callable[[Message[Any]], object]
    is_async: bool
    decoder: Decoder
    queue: str
    topics: tuple[str, ...]
    callback: BusCallback
    threads: DaemonThreads
    scheduler: Scheduler
    portal: Portal
    on_ended: Callable[[MessageTry, BaseException | None], None]


class MessageTry:
    """Its public methods are for the node's loop.

    Attributes:
        is_in_thread: it cannot be cancelled now.
    """

    def __init__(self, member: MemberFunction, taken: TakenMessage) -> None:
        self.lease = taken.lease
        self.is_in_thread = not member.is_async
        self.is_cancelled = False
        self.began_s = member.callback.clock()
        self._member = member
        self._taken = taken
        self._task: asyncio.Task[BaseException | None] | None = None
        self._thread_id: int | None = None

    @property
    def runner(self) -> int | asyncio.Task[Any] | None:
        """In any thread: the identifier of its thread, or its task."""
        return self._thread_id if self.is_in_thread else self._task

    def start(self) -> None:
        member = self._member
        if member.is_async:
            self._on_its_loop(self._create_task, self._call)
        elif member.scheduler.virtual:
            member.portal.create_task(self._run_in_virtual_time(), lambda *_: None)
        else:
            member.threads.start(lambda: member.portal.call_soon(self._on_returned, *self._call_in_thread()))

    def cancel(self) -> None:
        self.is_cancelled = True
        self._on_its_loop(self._cancel_task)

    def _call(self) -> object:
        lease, topic, publisher, time_ms, headers, encoded = self._taken
        value = self._member.decoder.decode(encoded)
        message = Message(topic, value, publisher)
        message._set_stored(lease.id, lease.failed_count + 1, time_ms / 1000, json.loads(headers) if headers else {})
        tracer = current_tracer()
        if tracer is None:
            return self._member.function(message)
        span = tracer.start_process(topic, self._member.topics, message.headers, self._member.queue)
        return span.call(self._member.function, message)

    def _with_own_variable(self, context: Context) -> Context:
        context.run(CURRENT_TRY.set, self)
        return context

    # --- a plain function

    def _call_in_thread(self) -> tuple[object, BaseException | None]:
        self._thread_id = threading.get_ident()
        scheduler = self._member.scheduler
        context = self._with_own_variable(scheduler.context.copy())
        work: Callable[[], object] = partial(context.run, self._call)
        pool = scheduler.node_local.get(THREAD_POOL)
        try:
            result = work() if pool is None else pool.call_through(work)  # that manages Django's connections
            if isinstance(result, Future):  # as of ``lambda message: executor.submit(...)``: the work is not done yet
                result = result.result()
            return result, None
        except BaseException as error:
            return None, error

    async def _run_in_virtual_time(self) -> None:
        calling = self._member.threads.submit(self._call_in_thread)
        await wait_in_virtual_time(calling)
        self._on_returned(*calling.result())

    def _on_returned(self, result: object, error: BaseException | None) -> None:
        self.is_in_thread = False
        if result is not None and inspect.isawaitable(result):
            self._on_its_loop(self._create_task, lambda: result)
        else:
            self._member.on_ended(self, _error_of_result(result) if error is None else error)

    # --- a task

    def _on_its_loop(self, step: Callable[..., None], *arguments: Any) -> None:
        loop = self._member.callback.loop
        if loop is self._member.scheduler.loop:
            step(*arguments)
            return
        with suppress(RuntimeError):  # the loop is closed. The member notices that, and returns the message
            loop.call_soon_threadsafe(step, *arguments, context=Context())

    def _create_task(self, call: Callable[[], Any]) -> None:
        callback = self._member.callback
        self._task = callback.loop.create_task(
            self._await(call), context=self._with_own_variable(callback.task_context())
        )
        self._task.add_done_callback(self._on_task_done)
        if not self._member.scheduler.virtual:
            outlast_end_of_loop(self._task)
        if self.is_cancelled:
            self._task.cancel()

    def _cancel_task(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _await(self, call: Callable[[], Any]) -> BaseException | None:
        try:
            result = await call()
            while inspect.iscoroutine(result) or isinstance(result, Future | asyncio.Future):  # the work is not done
                result = await (asyncio.wrap_future(result) if isinstance(result, Future) else result)
        except (GeneratorExit, KeyboardInterrupt):
            raise
        except BaseException as error:
            return error
        return _error_of_result(result)

    def _on_task_done(self, task: asyncio.Task[BaseException | None]) -> None:
        self._task = None
        error = asyncio.CancelledError() if task.cancelled() else task.exception() or task.result()
        self._member.portal.call_soon(self._member.on_ended, self, error)


def _error_of_result(result: object) -> TypeError | None:
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        return TypeError("the function has returned a generator, whose body has not run: remove its `yield`")
    return None
