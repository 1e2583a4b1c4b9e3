"""``BusCallback``: calls a program's functions in the background, one at a time, and logs their failures.

runner.py has the thread and the event loop. What runs for every message is in native/bus/handler_calls.pxi.

Invariant: whatever a function raises, also SystemExit, is logged, and does not reach the code that has called it.
"""

import asyncio
import concurrent.futures
import inspect
import logging
import traceback
from collections.abc import Callable
from typing import Any, NamedTuple

from zmqcluster.bus.handlers.runner import HandlerRunner
from zmqcluster.bus.portal import Portal
from zmqcluster.core import BaseCallback, current_scheduler
from zmqcluster.errors import NoConnectionError, Refusal
from zmqcluster.support.node_log import REPEATS_MAX, FailureLimit
from zmqcluster.support.secret_text import masked_text
from zmqcluster.support.up_channel import LossCause, report_abandoned, report_loss

log = logging.getLogger("zmqcluster.bus")

FAILED = "%s has raised an exception, and continues"
GIVES_UP = "%s abandons its message, and leaves %d unread. %s"
FAILED_WITH_TRACE = f"{FAILED}\n%s"


class Running(NamedTuple):
    """A call that has not returned."""

    began_s: float  # by ``BusCallback.clock``
    runner: int | asyncio.Task[Any] | None  # the identifier of its thread, or its task


class BusCallback(BaseCallback):
    """Create it on the node's loop. ``name`` is for the log, as in "the handler of 'orders'".

    Attributes:
        loop: Where async functions run. Defaults to the node's loop.
    """

    runner: HandlerRunner
    running: Running | None

    def __init__(self, name: str, portal: Portal, loop: asyncio.AbstractEventLoop | None) -> None:
        scheduler = current_scheduler()
        super().__init__(scheduler, HandlerRunner(loop, 1), Running)
        self.name = name
        self.loop = self.runner.loop
        self.task_context = self.runner.task_context
        self.failed_count = 0
        self._portal = portal
        self._give_up: Callable[[], int] = lambda: 0
        self._failures = FailureLimit(name, REPEATS_MAX, scheduler.loop)
        self._refusals: tuple[type[Exception], ...] = (Refusal,)

    def declare(self, errors: tuple[type[Exception], ...]) -> None:
        """The function refuses a message with these errors, which fails no job."""
        self._refusals = (Refusal, *errors)

    def call_at_giving_up(self, give_up: Callable[[], int]) -> None:
        """``give_up`` ends the calls, and returns how many messages were still to be handled."""
        self._give_up = give_up

    def close(self) -> None:
        """On the node's loop: let the thread end after its work."""
        self.runner.close()
        self._failures.report_left_out()

    async def run(self, function: Callable[..., object], *arguments: object) -> None:
        """On any loop: call ``function`` where it belongs, and wait for its end."""
        if not inspect.iscoroutinefunction(function):
            await self.runner.run_in_thread(self.call_in_thread, function, *arguments)
            return
        call = asyncio.wrap_future(self.runner.start_task(self._call_in_task(function, *arguments)))
        try:
            await asyncio.wait([call])
        finally:
            call.cancel()

    async def _call_in_task(self, function: Callable[..., object], *arguments: object) -> None:
        """The coroutine of a task. ``Task.print_stack`` fails for a compiled coroutine, which has no line number."""
        await self.await_call(function, *arguments)

    # --- called by the core

    def _finish_in_thread(self, result: object) -> None:
        if inspect.isawaitable(result):
            self._portal.wait_for(self.runner.start_task(self._call_in_task(lambda: result)))
        else:
            self._watch_future(result)

    def _watch_future(self, result: object) -> None:
        """A handler that submits its work to an executor wants concurrency, so the next message does not wait."""
        if isinstance(result, concurrent.futures.Future):
            result.add_done_callback(self._on_future_done)

    def _on_future_done(self, future: concurrent.futures.Future[Any]) -> None:
        if not future.cancelled() and (error := future.exception()) is not None:
            self._log_failure(error)

    def _log_failure(self, error: BaseException) -> None:
        if self._portal.error is not None and isinstance(error, SystemExit | type(self._portal.error)):
            return  # the end of the Bus has cut it off, which is logged
        self.failed_count += 1
        if isinstance(error, NoConnectionError) and error in self._portal.outbox.closing_errors:
            log.warning(GIVES_UP, self.name, self._give_up(), error)
            report_abandoned()
            return
        if not isinstance(error, self._refusals):
            report_loss(LossCause.RAISED)
        places = [(frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(error.__traceback__)]
        if not self._failures.allows((type(error).__qualname__, *places[-1:])):
            return
        trace = "".join(traceback.format_exception(error)).rstrip()
        masked = masked_text(trace)
        if masked == trace:  # then tools such as Sentry may have the exception itself
            log.error(FAILED, self.name, exc_info=error)
        else:
            log.error(FAILED_WITH_TRACE, self.name, masked)
