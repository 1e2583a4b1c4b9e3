"""``MessageHandler``: the subscription of ``bus.on``, with the thread or task that reads it.

It stops as background_calls.py describes. A member of a queue first offers its unread messages to the other members:
see bus/subscriptions/queue_receiver.py.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

from zmqcluster.bus.handlers.background_calls import BackgroundCalls, WaitingWork
from zmqcluster.bus.handlers.binding import CRASHES_MAX, HandlerBinding, bad_messages, key_of
from zmqcluster.bus.handlers.ownership import warn_once
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.message import Message
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import AckState
from zmqcluster.bus.subscriptions.plan import SubscriptionBlock, SubscriptionPlan
from zmqcluster.core import Gap, Reader, TaskLoop, TaskReader, ThreadReader, current_tracer
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.forked_child import call_or_end_child
from zmqcluster.runtime.lifecycle.shutdown import REPORT_S
from zmqcluster.runtime.metrics import OF_HANDLERS, totals_of
from zmqcluster.runtime.subscribers import lagged_of
from zmqcluster.support.end_of_loop import outlast_end_of_loop
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import REPEATS_MAX, FailureLimit
from zmqcluster.support.up_channel import report_abandoned

log = logging.getLogger("zmqcluster.bus")

CUT_OFF = "%s is cut off during a message, because the time for its stop is over. %d more were not handled"
STILL_WAITING = (
    "asyncio.run has cancelled all other tasks, and waits for %s. If the handler needs one of those tasks, close the "
    "Bus before they end, as with `async with bus:`"
)
SKIPPED = f"%s skips a message to %r from %s, because that message has crashed its server {CRASHES_MAX} times"
TOO_LATE = (
    "%s misses what its own program publishes from now on, because it has finished for the shutdown, and main may "
    "have closed its resources. A server whose results it must still get has to publish them with wait=True"
)
NO_READER = "%s has ended, because its event loop has: it gets no further messages"
UNREAD = "%s has ended with its server, and its unread publications are lost: %d"

UNREAD_LOG: NodeKey[FailureLimit] = NodeKey("bus.unread_log")


class MessageHandler(BackgroundCalls):
    """Calls ``function`` with each message.

    A plain ``on_lagged`` runs where the function does, but always in a thread if the function is a worker's method.
    """

    MAY_OUTLAST = True

    def __init__(
        self,
        attachment: BusAttachment,
        plan: SubscriptionPlan,
        function: Callable[[Message[Any]], Any],
        loop: asyncio.AbstractEventLoop | None,
        binding: HandlerBinding,
    ) -> None:
        name = f"the handler of {plan.topic!r}"
        stop_s = attachment.endpoint.stop_s
        super().__init__(attachment.scope, name, attachment.portal, loop, stop_s, server=binding.server)
        self._attachment = attachment
        self._subscriptions = attachment.endpoint.subscriptions
        self._topics = tuple(each.text for each in plan.filters)
        self._backlog = self._read_backlog = plan.new_backlog(self._callback)
        self._callback.call_at_giving_up(self._stop_for_missing_subscriber)
        self._reader: Reader | None = None
        self._reading: Future[None] | None = None
        self._is_reader_ended = False
        self._is_last_call = False
        self._is_cut_off = False
        if binding.server is not None:
            self._backlog.track_positions()
        self._use(plan, function, binding)

    def _use(self, plan: SubscriptionPlan, function: Callable[[Message[Any]], Any], binding: HandlerBinding) -> None:
        """Call this function from now on."""
        method = binding.method
        binding.on_created(self)
        self._callback.declare(() if method is None else method.raises)
        self._plan = plan
        self._function = function
        self._is_async = inspect.iscoroutinefunction(function)
        self._is_of_worker = method is not None and method.is_worker
        is_chained = method is not None and not method.is_worker and self._callback.runner.is_on_node_loop
        self._send = method.send_notice if method is not None and is_chained else None
        known = bad_messages()
        self._skipped = known.skipped_by(binding.identity)
        self._pause_s = known.pause_s(binding.identity)
        self._unreported = self._skipped.copy()
        if binding.check_repeated_crashes():
            self._function = partial(self._call_unless_skipped, function)
            self._send = None

    async def begin(self) -> None:
        self._count_failures()
        self._start_reading(self._backlog)
        await self._subscriptions.subscribe(self._backlog)

    def _count_failures(self) -> None:
        totals = totals_of(self._scheduler, OF_HANDLERS)
        totals.add(self._counts, *self._backlog.labels)
        self.call_when_stopped(lambda _: totals.end(self._counts))

    def _counts(self) -> dict[str, int]:
        return {"failed": self._callback.failed_count}

    def waiting_work(self) -> WaitingWork:
        return WaitingWork(self._backlog.topic, self._backlog)

    # --- reading

    def _start_reading(self, backlog: Backlog) -> None:
        self._reader = None
        self._read_backlog = backlog
        self._is_reader_ended = False
        runner = self._callback.runner
        if self._is_async or self._scheduler.virtual:
            self._reading = runner.start_task(self._read())
        else:
            self._reading = runner.threads.submit(call_or_end_child, self._read_in_thread)
        self._reading.add_done_callback(partial(self._attachment.portal.call_soon, self._on_reading_done))

    def _on_reading_done(self, reading: Future[None]) -> None:
        if reading is self._reading:
            self._on_reading_ended()

    def _abandon_call(self) -> None:
        """After ``_end_reader``: cancel the running call, or leave it behind in its thread."""
        call = self._callback.running
        if call is not None and isinstance(call.runner, asyncio.Task):
            call.runner.get_loop().call_soon_threadsafe(call.runner.cancel)
        elif isinstance(self._reader, ThreadReader):
            self._callback.runner.replace_threads()
            self._reading = Future()
            self._reading.set_result(None)
            self._on_reading_ended()

    def _end_reader(self) -> None:
        """In any thread."""
        self._is_reader_ended = True
        if (reader := self._reader) is not None:
            reader.end()
        self._read_backlog.wake()

    def _new_reader(self, reader_class: Callable[..., Any], call: Callable[..., object]) -> Any:
        on_lagged = None if self._plan.on_lagged is None else partial(call, self._plan.on_lagged)
        block = SubscriptionBlock(self._attachment, self._read_backlog, on_lagged)
        reader = self._reader = reader_class(block, self._plan.decoder, Message)
        if self._is_reader_ended or self._is_last_call:
            reader.end()
        return reader

    def _call_traced(self, message: Message[Any]) -> object:
        """If the program traces, the function runs in a span that continues the trace of its message."""
        tracer = current_tracer()
        if tracer is None:
            return self._function(message)
        span = tracer.start_process(message.topic, self._topics, message.headers, self._backlog.queue)
        return span.call(self._function, message)

    async def _call_unless_skipped(self, function: Callable[[Message[Any]], Any], message: Message[Any]) -> None:
        """A publisher sends its retained values again after an outage, so a skipped message is reported only once."""
        key = key_of(message)
        if key not in self._skipped:
            await function(message)
        elif key in self._unreported:
            self._unreported.remove(key)
            if bad_messages().log_limit.allows(self._callback.name):
                log.warning(SKIPPED, self._callback.name, message.topic, message.publisher)
            gap = Gap(1, "invalid", message.publisher)
            self._backlog.gaps.add(gap, self._callback.clock())
            lagged = lagged_of("pubsub", self._backlog.scope, self._backlog.topic, gap)
            if self._plan.on_lagged is not None and inspect.isawaitable(reported := self._plan.on_lagged(lagged)):
                await reported

    def _read_in_thread(self) -> None:
        reader = self._new_reader(ThreadReader, self._callback.call_in_thread)
        self._callback.call_for_each(reader, self._function, self._call_traced)

    async def _read(self) -> None:
        """Messages share a task, which is replaced only when a call has cancelled it or changed its variables."""
        call = self._callback.await_call if self._is_async and not self._is_of_worker else self._callback.run
        read_until_changed = partial(self._read_until_changed, self._new_reader(TaskReader, call))
        has_more = True
        is_loop_ending = False
        while has_more:
            reading = asyncio.create_task(read_until_changed(), context=self._callback.task_context())
            outlast_end_of_loop(reading)
            try:
                is_loop_ending = is_loop_ending or await self._is_loop_ending_during(reading)
                if is_loop_ending:
                    await self._wait_at_end_of_loop(reading)
            finally:
                reading.cancel()
            has_more = reading.cancelled() or reading.result()

    async def _wait_at_end_of_loop(self, reading: asyncio.Task[bool]) -> None:
        """Nothing tells whether its wait can still end, so only ``cut_off`` gives up on it."""
        await asyncio.wait([reading], timeout=REPORT_S)
        if not reading.done():
            log.warning(STILL_WAITING, self.name_with_line())
            await asyncio.wait([reading])

    async def _is_loop_ending_during(self, reading: asyncio.Task[bool]) -> bool:
        """Wait until ``reading`` is done, or until the end of ``asyncio.run`` begins."""
        try:
            await asyncio.wait([reading])
        except asyncio.CancelledError:
            was_interrupted = reading.done() and not reading.cancelled() and reading.exception() is not None
            if was_interrupted or not self._stop_for_loop():
                raise
            return True
        return False

    def _stop_for_loop(self) -> bool:
        """Its task is cancelled, as at the end of ``asyncio.run``. Return whether it first handles what has arrived."""
        attachment = self._attachment
        is_stopping = self._is_cut_off or self._stopping is not None or attachment.is_closing or attachment.has_ended
        if is_stopping or self._scheduler.virtual:
            return False
        if not attachment.is_node_cancelled:
            log.warning(NO_READER, self._callback.name)
            attachment.portal.call_soon(self.start_stopping)
        return True

    async def _read_until_changed(self, reader: TaskReader) -> bool:
        """Return whether further messages may follow."""
        if self._pause_s:
            await asyncio.sleep(self._pause_s)
            self._pause_s = 0.0
        if self._is_async:
            return await self._callback.await_for_each(reader, self._function, self._call_traced, self._send)
        async for message in TaskLoop(reader):  # in virtual time, no thread can wait for messages
            await self._callback.run(self._call_traced, message)
            del message
        return False

    def _on_reading_ended(self) -> None:
        assert self._reading is not None
        if self._stopping is None and not self._backlog.is_closed:
            error = None if self._reading.cancelled() else self._reading.exception()
            log.warning(NO_READER, self._callback.name, exc_info=error)
        self._backlog.close()
        if self._attachment.has_ended:
            self._callback.close()
        else:
            self._subscriptions.unsubscribe_nowait(self._backlog, AckState.FAILED)
            self.start_stopping()

    # --- stopping

    @property
    def arrived_count(self) -> int:
        return self._backlog.put_count if self._stopping is None else 0

    async def refuse_other_nodes(self, limit_s: float) -> None:
        if self._stopping is None and not await self._subscriptions.refuse_other_nodes(self._backlog):
            self.start_stopping(limit_s)

    def skip_plain_messages(self) -> None:
        self._subscriptions.skip_plain_messages(self._backlog, partial(warn_once, TOO_LATE, self._callback.name))

    def shares_work(self) -> bool:
        return self._subscriptions.has_member_elsewhere(self._backlog)

    def backlog_check(self) -> Callable[[], bool]:
        backlog = self._backlog
        arrived_count = backlog.put_count

        def has_handled() -> bool:
            with backlog.lock:
                has_taken_later = self._stopping is None and backlog.put_count - len(backlog) > arrived_count
                return has_taken_later or backlog.has_waiting_reader or self._has_ended()

        return has_handled

    def stop_calling(self) -> None:
        self._is_last_call = True
        self._end_reader()
        self._backlog.close()

    @property
    def has_stopped_calling(self) -> bool:
        return self._is_reader_ended

    def _stop_for_missing_subscriber(self) -> int:
        """Its Bus is closing, and nobody takes its results. Each further call would fail in the same way."""
        self.stop_calling()
        return len(self._backlog)

    def pause(self) -> bool:
        """It was not registered in ``init``, so no instance continues it."""
        if self._plan.queue is None and not self._is_last_call:  # a queue group reports what it cannot hand over
            self.call_when_stopped(lambda _: self._log_lost_with_server())
        return False

    def _log_lost_with_server(self) -> None:
        if len(self._backlog) and not self._is_cut_off:
            self._log_unread(UNREAD, len(self._backlog))

    def _log_unread(self, text: str, unread_count: int) -> None:
        node_local = self._scheduler.node_local
        if UNREAD_LOG not in node_local:
            noun = "releases of handlers"
            node_local[UNREAD_LOG] = FailureLimit("exits of servers", REPEATS_MAX, self._scheduler.loop, noun)
        if node_local[UNREAD_LOG].allows((text, self._callback.name)):
            log.warning(text, self._callback.name, unread_count)
        if unread_count:
            report_abandoned()

    def give_up(self) -> int:
        lost_count = 0 if self._is_reader_ended else super().give_up()
        if self._reader is not None:
            self._reader.put_back()
        return lost_count if self._plan.queue is None else 0  # a queue group reports what it cannot hand over

    async def _drain(self, limit_s: float) -> None:
        loop = self._scheduler.loop
        until_s = loop.time() + limit_s
        await self._subscriptions.unsubscribe(self._backlog, AckState.BUSY, limit_s)
        self._backlog.close()
        await wait_until(self._has_ended, until_s - loop.time())

    def _has_ended(self) -> bool:
        if self._is_cut_off or self._reading is None or self._reading.done():
            return True
        return not isinstance(self._reader, ThreadReader) and self._callback.loop.is_closed()

    def cut_off(self) -> None:
        self.stop_calling()
        if self._is_cut_off or self._reading is None or self._reading.done():
            return
        self._is_cut_off = True
        if self._callback.running is not None or len(self._backlog):
            log.warning(CUT_OFF, self._callback.name, len(self._backlog))
            report_abandoned()
        if not self._attachment.has_ended:
            self._subscriptions.unsubscribe_nowait(self._backlog, AckState.FAILED)
        if not self._callback.loop.is_closed():
            self._reading.cancel()
