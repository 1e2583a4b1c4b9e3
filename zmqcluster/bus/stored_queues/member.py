"""``StoredQueueMember``: what ``bus.consume`` starts. It runs the turns that its planner asks for, and a try for each
message that they take. An outage of the store only delays the next turn.

    stop ──> takes nothing further ──> its tries end, or their time is over ──> a last turn returns the rest
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from math import inf
from typing import Any

from zmqcluster.bus.handlers.background_calls import BackgroundCalls, WaitingWork
from zmqcluster.bus.handlers.callbacks import Running
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.reruns import origin_of
from zmqcluster.bus.stored_queues.appender import appender_of
from zmqcluster.bus.stored_queues.failures import TryFailures
from zmqcluster.bus.stored_queues.leases import LEASE_S, LeaseWatch, is_proved_dead, new_holder, node_of_holder
from zmqcluster.bus.stored_queues.node_queues import NodeQueues, retry_pause_s
from zmqcluster.bus.stored_queues.plan import MemberPlan, continue_backfill
from zmqcluster.bus.stored_queues.planner import TurnPlanner
from zmqcluster.bus.stored_queues.tries import CURRENT_TRY, MemberFunction, MessageTry
from zmqcluster.errors import ConfigError
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.stores.queues.records import HANDLED, TakenMessage, TaskOutcome
from zmqcluster.stores.queues.turns import MemberTurn, PollResult, leases_of, run_turn
from zmqcluster.support.daemon_threads import DaemonThreads
from zmqcluster.support.end_of_loop import outlast_end_of_loop
from zmqcluster.support.node_log import RateLimit

__all__ = ["prepare_member"]

log = logging.getLogger("zmqcluster.bus")

LOCK_RELEASE_S = 0.2  # a process that dies may close its sockets before its locks
LAST_TURN_S_MAX = 3.0  # of the time for a stop
DIED = "%s has ended while it was running this message"
SILENT = (
    f"%s has not renewed its lease for {LEASE_S:g} s: it was killed, paused or cut off, or its event loop was blocked"
)
OUTAGE = "%s cannot use its store, and keeps trying. No message is lost: %s"
RECOVERED = "%s can use its store again"
NO_QUEUE = "%s gets no messages, because its queue is no longer in the store. A member that starts creates it again"
STUCK = "%s takes no messages, because all its threads have outlasted timeout_s. If they hang, restart this program"
NO_LOOP = "%s stops, because its event loop has ended"
RETURNED = "%s has no more time for its stop, and returns its unfinished messages to its queue: %d"
UNSAVED = "%s has stopped without reaching its store. The messages that it held run again when their leases have ended"


def prepare_member(
    plan: MemberPlan,
) -> Callable[[BusAttachment, asyncio.AbstractEventLoop | None], Coroutine[Any, Any, StoredQueueMember]]:
    """Call this in the caller of ``consume``. The result starts the member, on the node's loop."""
    scope, queue, *_ = plan.definition
    origin = origin_of(scope, "consume", queue, plan.function, warns_of_doubt=True)

    async def start(attachment: BusAttachment, loop: asyncio.AbstractEventLoop | None) -> StoredQueueMember:
        queues = appender_of(attachment).queues
        await plan.store_queue(queues)
        handlers = attachment.endpoint.start_handlers(attachment.outbox.flush)
        member = StoredQueueMember(attachment, queues, plan, loop)
        await handlers.start(member, origin)
        return member

    return start


class StoredQueueMember(BackgroundCalls):
    def __init__(
        self, attachment: BusAttachment, queues: NodeQueues, plan: MemberPlan, loop: asyncio.AbstractEventLoop | None
    ) -> None:
        name = f"the member of the queue {plan.definition.name!r}"
        super().__init__(attachment.scope, name, attachment.portal, loop, attachment.endpoint.stop_s)
        self.definition = plan.definition
        self._attachment = attachment
        self._loop = self._scheduler.loop
        self._queues = queues
        self._timeout_s = plan.timeout_s
        self._function = MemberFunction(
            plan.function,
            inspect.iscoroutinefunction(plan.function),
            plan.decoder,
            plan.definition.name,
            plan.definition.topics,
            self._callback,
            DaemonThreads(plan.concurrency, "zmqcluster-handler"),
            self._scheduler,
            attachment.portal,
            self._on_try_ended,
        )
        self._planner = TurnPlanner(plan.definition, new_holder(queues.node), plan.concurrency)
        self._leases = LeaseWatch()
        command = queues.store.command(f"--scope={plan.definition.scope}", f"--queue={plan.definition.name}")
        self._failures = TryFailures(self._callback.name, plan.retries, command)
        self._tries: dict[MessageTry, asyncio.TimerHandle | None] = {}  # with their timeouts
        self._changed = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = inf
        self._warnings = RateLimit()
        self._is_cut_off = False
        self._loop_watch: Future[object] | None = None
        self._turns = self._loop.create_task(self._run_turns(), context=self._scheduler.context.copy())

    async def begin(self) -> None:
        self._queues.wakeups.add_member(self)
        self._turns.add_done_callback(self._on_turns_ended)
        self._attachment.portal.call_at_end(self._on_bus_ended)
        if not self._scheduler.virtual:
            # ``asyncio.run`` cancels all tasks at its end. Only this one obeys, and that begins a graceful stop.
            outlast_end_of_loop(self._turns)
            loop = self._callback.loop if self._function.is_async else self._loop
            self._loop_watch = asyncio.run_coroutine_threadsafe(asyncio.Event().wait(), loop)
            self._loop_watch.add_done_callback(lambda _: self._attachment.portal.call_soon(self._on_loop_ended))

    def waiting_work(self) -> WaitingWork:
        return WaitingWork(self.definition.name, ())

    def oldest_call(self) -> Running | None:
        return next((Running(each.began_s, each.runner) for each in self._tries.copy()), None)

    def is_calling(self) -> bool:
        return CURRENT_TRY.get() in self._tries

    def wake(self) -> None:
        self._planner.on_wake()
        self._changed.set()

    def on_peer_down(self) -> None:
        """That peer may have held leases, or may have ended before it could send a wake-up."""
        self.wake()
        self._loop.call_later(LOCK_RELEASE_S, self._poll_now)

    def _poll_now(self) -> None:
        self._planner.poll_now()
        self._changed.set()

    # --- turns

    async def _run_turns(self) -> None:
        failed_count = 0
        while (turn := await self._next_turn()) is not None:
            try:
                await self._run_turn(turn)
            except Exception as problem:
                failed_count += 1
                self._on_turn_failed(problem, failed_count)
                await asyncio.sleep(retry_pause_s(failed_count))
            else:
                if failed_count > 1:
                    self._warn(RECOVERED)
                failed_count = 0

    async def _next_turn(self) -> MemberTurn | None:
        """Return None once it has stopped, and holds nothing."""
        planner = self._planner
        while (turn := planner.next_turn(self._loop.time())) is None:
            if planner.is_stopping and not planner.running:
                return None
            if planner.deadline_s() < self._timer_s:
                self._set_timer(planner.deadline_s())
            self._changed.clear()
            await self._changed.wait()
        return turn

    def _set_timer(self, time_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = time_s
        self._timer = None if time_s == inf else self._loop.call_at(time_s + 0.001, self._on_timer)  # never too early

    def _on_timer(self) -> None:
        self._set_timer(inf)
        self._changed.set()

    async def _run_turn(self, turn: MemberTurn) -> None:
        result = await run_turn(self._queues.store.unsynced, turn)
        if self._planner.on_result(turn, result, self._loop.time()):
            self._queues.wakeups.wake([turn.queue])
        for message in result.taken:
            self._start_try(message)
        if self._planner.is_stuck:
            self._warn(STUCK)
        if result.poll is not None:
            await self._on_poll(result.poll)

    def _on_turn_failed(self, problem: Exception, failed_count: int) -> None:
        self._planner.poll_now()  # which returns what that turn may have taken
        self._leases.on_failure()
        if not isinstance(problem, OSError | ConfigError):
            self._warn(OUTAGE, repr(problem), error=problem)
        elif failed_count > 1:  # the first may only have found its connection closed
            self._warn(OUTAGE, problem)

    async def _on_poll(self, poll: PollResult) -> None:
        if self._callback.loop.is_closed() and any(not each.is_in_thread for each in self._tries):
            self._on_loop_ended()
            self.cut_off()
            self._return_unfinished()
        if self._planner.is_stopping:
            return
        if poll.is_ordered is None:
            if await continue_backfill(self._queues.store.synced, self.definition):
                self._planner.poll_now()
            else:
                self._warn(NO_QUEUE)
        if poll.has_expired_messages:
            self._queues.delete_expired()
        expired = self._leases.on_poll(poll.beats, self._loop.time())
        for holder, beat in poll.beats.items():
            if is_proved_dead(holder, self._queues.node):
                await self._end_leases(holder, beat, DIED)
            elif holder in expired:
                await self._end_leases(holder, beat, SILENT)

    async def _end_leases(self, holder: str, beat: int, cause: str) -> None:
        leases = await leases_of(self._queues.store.unsynced, self.definition.id, holder, beat)
        for outcome in self._failures.of_ended_leases(leases, beat, cause % node_of_holder(holder)):
            self._planner.on_outcome(outcome)

    def _warn(self, text: str, *arguments: object, error: Exception | None = None) -> None:
        if self._warnings.allows(text, int(self._loop.time() * 1000)):
            log.warning(text, self._callback.name, *arguments, exc_info=error)

    # --- tries

    def _start_try(self, message: TakenMessage) -> None:
        if self._planner.is_stopping:
            self._planner.release(message.lease)
            return
        attempt = MessageTry(self._function, message)
        has_timeout = self._timeout_s < inf
        self._tries[attempt] = (
            self._loop.call_later(self._timeout_s, self._on_timeout, attempt) if has_timeout else None
        )
        try:
            attempt.start()
        except RuntimeError as error:  # no thread can be started
            self._on_try_ended(attempt, error)

    def _on_timeout(self, attempt: MessageTry) -> None:
        attempt.cancel()
        if attempt.is_in_thread:
            error = TimeoutError(
                f"the function has not returned within {self._timeout_s:g} s, and its thread still runs"
            )
            self._planner.on_outcome(self._failures.of_error(attempt.lease, error, is_final=True), still_runs=True)
            self._changed.set()

    def _on_try_ended(self, attempt: MessageTry, error: BaseException | None) -> None:
        if (timer := self._tries.pop(attempt)) is not None:
            timer.cancel()
        self._callback.on_call_ended(attempt.began_s)
        if error is None:
            self._planner.on_outcome(TaskOutcome(attempt.lease, HANDLED))
        elif self._is_cut_off or attempt.lease not in self._planner.running:  # the latter has failed by its timeout
            self._planner.release(attempt.lease)
        else:
            if attempt.is_cancelled and isinstance(error, asyncio.CancelledError):
                text = f"the function has not returned within {self._timeout_s:g} s, and was cancelled"
                error = TimeoutError(text).with_traceback(error.__traceback__)
            self._planner.on_outcome(self._failures.of_error(attempt.lease, error))
        self._changed.set()

    # --- stopping

    def backlog_check(self) -> Callable[[], bool]:
        return self._turns.done

    def stop_calling(self) -> None:
        self._planner.stop_taking()

    async def _drain(self, limit_s: float) -> None:
        planner = self._planner
        last_turn_s = min(LAST_TURN_S_MAX, limit_s / 4)
        self.stop_calling()
        self._changed.set()
        try:
            await wait_until(
                lambda: self._is_cut_off or not (planner.running or planner.outcomes), limit_s - last_turn_s
            )
            self.cut_off()
            await wait_until(lambda: all(each.is_in_thread for each in self._tries), last_turn_s / 2)  # they clean up
            self._return_unfinished()
            await asyncio.wait([self._turns], timeout=last_turn_s / 2)
        finally:
            if not self._loop.is_closed() and self._turns.cancel():
                self._warn(UNSAVED)

    def cut_off(self) -> None:
        self._is_cut_off = True
        self.stop_calling()
        if self._planner.running:
            self._warn(RETURNED, len(self._planner.running))
        for attempt, timer in self._tries.items():
            if not attempt.is_cancelled:
                attempt.cancel()
            if timer is not None:
                timer.cancel()

    def _return_unfinished(self) -> None:
        for lease in list(self._planner.running):
            self._planner.release(lease)
        self._changed.set()

    def _on_loop_ended(self) -> None:
        if self._stopping is None and not self._turns.done():
            if not (self._attachment.is_node_cancelled or self._attachment.is_closing):
                self._warn(NO_LOOP)
            self.abandon()

    def _on_bus_ended(self) -> None:
        """In any thread: its node has ended without a graceful stop."""
        self._attachment.portal.call_soon(self.cut_off)
        self._attachment.portal.call_soon(self._turns.cancel)

    def _on_turns_ended(self, _: object) -> None:
        self._set_timer(inf)
        self._attachment.portal.forget_at_end(self._on_bus_ended)
        self._queues.wakeups.remove_member(self)
        self._function.threads.shutdown()
        self._failures.close()
        if self._loop_watch is not None and not (self._function.is_async and self._callback.loop.is_closed()):
            self._loop_watch.cancel()
