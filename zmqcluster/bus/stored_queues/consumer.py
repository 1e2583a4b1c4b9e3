"""``StoredQueueConsumer``: what ``bus.consume`` starts. It runs the exchanges that its planner asks for, and an attempt
for each message that they fetch. An outage of the store only delays the next exchange.

A plain handler's thread acknowledges its message and fetches the next itself, so the node's loop has no part in that.
The consumer's *driver*, a task on that loop, runs all other exchanges: those with a heartbeat, those of async handlers,
and all exchanges of a store in memory. One lock guards the state that the threads and the driver share.

    stop ──> fetches nothing further ──> its attempts end, or their time is over ──> a last exchange releases the rest
"""

import asyncio
import logging
import threading
from collections import Counter
from collections.abc import Callable, Coroutine
from concurrent.futures import BrokenExecutor, Future
from functools import partial
from math import inf
from typing import Any

from zmqcluster.bus.handlers.background_calls import BackgroundCalls, WaitingWork
from zmqcluster.bus.handlers.binding import HandlerBinding
from zmqcluster.bus.handlers.callbacks import Running
from zmqcluster.bus.handlers.handler import Handlers
from zmqcluster.bus.handlers.runner import HandlerNotStarted, HandlerRunner, HandlerStopped, ServerFailure
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.reruns import origin_of
from zmqcluster.bus.stored_queues.attempts import CURRENT_ATTEMPT, ConsumerActivity, ConsumerHandler, HandlerAttempt
from zmqcluster.bus.stored_queues.bus_queues import queues_of
from zmqcluster.bus.stored_queues.leases import new_holder
from zmqcluster.bus.stored_queues.node_queues import NodeQueues
from zmqcluster.bus.stored_queues.options import ConsumerOptions, continue_backfill
from zmqcluster.bus.stored_queues.planner import ExchangePlanner
from zmqcluster.bus.stored_queues.poison import BrokenPools, broken_pool_error
from zmqcluster.bus.stored_queues.reclaiming import LeaseReclaimer
from zmqcluster.bus.stored_queues.retries import RetryPolicy
from zmqcluster.bus.stored_queues.throttle import FAILURES_MIN, FREE_STOPS_MAX
from zmqcluster.errors import ConfigError, TooManyJobs
from zmqcluster.native.error_copies import NoRoom
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.stores.queues.database import QueueDatabase
from zmqcluster.stores.queues.exchange import ExchangeTransaction
from zmqcluster.stores.queues.records import (
    ACKNOWLEDGED,
    RELEASED,
    Exchange,
    ExchangeResult,
    HeartbeatResult,
    TaskOutcome,
)
from zmqcluster.support.end_of_loop import outlast_end_of_loop
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.bus")

LOCK_RELEASE_S = 0.2  # a process that dies may close its sockets before its locks
LAST_EXCHANGE_S_MAX = 3.0  # of the time for a stop
NOT_STARTED_QUIET_COUNT = 5  # so many backoffs, about 0.6 s, are usual while a server restarts

OUTAGE = "%s cannot use its store, and keeps trying. No message is lost: %s"
RECOVERED = "%s can use its store again"
NO_QUEUE = "%s gets no messages, because its queue is no longer in the store. Stop this consumer, or restore the queue"
STUCK = "%s takes no messages, because all its threads have outlasted timeout_s. If they hang, restart this program"
SERVER_STUCK = (
    "%s takes no messages, because all its calls to %s have outlasted timeout_s. If that server hangs, restart it"
)
NO_ROOM = "%s: the message %r waits for room, and runs again in %.3g s. No attempt is counted: %s"
FAILING = (
    f"%s has failed {FAILURES_MIN} different messages in a row. Until one succeeds, it takes at most one retry a "
    "second if the queue has other consumers. If the cause is in this program, restart it"
)
BROKEN_POOL = (
    "%s cannot handle messages, because its handler uses a broken pool. The messages keep waiting, and no attempt is "
    "counted. Restart this program, or let the handler replace the pool: %s"
)
NOT_STARTED = "%s cannot start its handler, and keeps trying. No attempt is counted: %s"
NO_LOOP = "%s stops, because its event loop has ended"
RETURNED = "%s has no more time for its stop, and returns its unfinished messages to its queue: %d"
UNSAVED = "%s has stopped without reaching its store. The messages that it held run again when their leases have ended"


def prepare_consumer(
    options: ConsumerOptions, binding: HandlerBinding
) -> Callable[[BusAttachment, asyncio.AbstractEventLoop | None], Coroutine[Any, Any, StoredQueueConsumer]]:
    """Call this in the caller of ``consume``. The result starts the consumer, on the node's loop."""
    scope, queue, *_ = options.definition
    origin = origin_of(scope, "consume", queue, options.function, warns_of_doubt=True)

    async def start(attachment: BusAttachment, loop: asyncio.AbstractEventLoop | None) -> StoredQueueConsumer:
        queues = queues_of(attachment).of_node
        await options.store_queue(queues)
        handlers = attachment.endpoint.start_handlers(Handlers, attachment.outbox.flush)
        consumer = StoredQueueConsumer(attachment, queues, options, binding, loop)
        await handlers.start(consumer, origin)
        return consumer

    return start


class StoredQueueConsumer(BackgroundCalls):
    """Its methods are for the node's loop, unless they or their section say otherwise."""

    def __init__(
        self,
        attachment: BusAttachment,
        queues: NodeQueues,
        options: ConsumerOptions,
        binding: HandlerBinding,
        loop: asyncio.AbstractEventLoop | None,
    ) -> None:
        self.definition = definition = options.definition
        name = f"the member of the queue {definition.name!r}"
        stop_s = attachment.endpoint.stop_s
        super().__init__(attachment.scope, name, attachment.portal, loop, stop_s, server=binding.server)
        method = binding.method
        self._attachment = attachment
        self._portal = attachment.portal
        self._loop = self._scheduler.loop
        self._queues = queues
        self._queue = definition.id
        self._options = options
        self._runner = HandlerRunner(loop, options.concurrency)
        self._clock = self._runner.clock
        self._timeout_s = options.timeout_s if method is None else min(options.timeout_s, method.own_timeout_s)
        self._handler = ConsumerHandler(
            options, method, self._timeout_s, self._runner, self._on_attempt_ended, self._on_attempt_overdue
        )
        can_block = queues.store.unsynced.can_block
        self._exchanges_in_threads = can_block and not (options.is_async or self._scheduler.virtual)
        command = queues.store.command(f"--scope={definition.scope}", f"--queue={definition.name}")
        self._throttle, log_limit = queues.record_for(self._queue, binding.identity, self._callback.name)
        self._retries = RetryPolicy(self._callback.name, options.retries, options.retry_on, command, log_limit)
        self._reclaimer = LeaseReclaimer(queues, self._queue, options.retries, self._retries.log_lost_lease)
        self._warnings = RateLimit()
        self._is_cut_off = False
        self._loop_watch: Future[object] | None = None

        self._lock = threading.RLock()  # for the throttle, and the following attributes
        self._planner = ExchangePlanner(definition, new_holder(queues.node), options.concurrency, self._throttle)
        self._attempts: dict[HandlerAttempt, None] = {}  # the oldest first
        self._pools = BrokenPools(options.concurrency)
        self._activity = ConsumerActivity(self._clock())
        self._driver_wakes_s = -inf  # the driver looks at the planner again by this time

        self._changed = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = inf
        self._driver = self._loop.create_task(self._drive(), context=self._scheduler.context.copy())

    async def begin(self) -> None:
        self._queues.wakeups.add_consumer(self)
        self._driver.add_done_callback(self._on_driver_ended)
        self._portal.call_at_end(self._on_bus_ended)
        if not self._scheduler.virtual:
            # ``asyncio.run`` cancels all tasks at its end. Only this one obeys, and that begins a graceful stop.
            outlast_end_of_loop(self._driver)
            loop = self._runner.loop if self._options.is_async else self._loop
            self._loop_watch = asyncio.run_coroutine_threadsafe(asyncio.Event().wait(), loop)
            self._loop_watch.add_done_callback(lambda _: self._portal.call_soon(self._on_loop_ended))

    def activity(self) -> tuple[bool, dict[str, float], dict[str, int]]:
        """For tools/monitoring: return whether it fails everything, and its rates and running attempts by topic."""
        with self._lock:
            running = Counter(each.lease.topic for each in self._attempts)
            has_broken_pool = self._pools.has_refusing_pool and self._throttle.not_started_count > 0
            return self._throttle.is_failing or has_broken_pool, self._activity.rates(self._clock()), running

    def waiting_work(self) -> WaitingWork:
        return WaitingWork(self.definition.name, ())

    def oldest_call(self) -> Running | None:
        return next((Running(each.began_s, each.thread_or_task) for each in self._attempts.copy()), None)

    def is_calling(self) -> bool:
        return CURRENT_ATTEMPT.get() in self._attempts

    def wake(self, first_number: int) -> bool:
        with self._lock:
            is_on_duty = self._planner.on_wake(first_number, self._clock())
            self._wake_driver_if_needed()
        return is_on_duty

    def on_peer_down(self) -> None:
        """That peer may have held leases, or may have ended before it could send a wake-up."""
        self.wake(0)
        self._loop.call_later(LOCK_RELEASE_S, self._heartbeat_now)

    def _heartbeat_now(self) -> None:
        with self._lock:
            self._planner.heartbeat_now()
        self._changed.set()

    # --- the driver

    async def _drive(self) -> None:
        while (exchange := await self._next_exchange()) is not None:
            if self._has_passed_to_thread(exchange):
                continue
            try:
                result = await self._database_for(exchange).run(ExchangeTransaction(exchange))
            except Exception as problem:
                self._on_exchange_failed(exchange, problem)
                if exchange.heartbeat is not None:
                    self._reclaimer.on_missed_heartbeat()
                continue
            for attempt in self._on_exchanged(exchange, result):
                self._start(attempt)
            if result.heartbeat is not None:
                await self._after_heartbeat(result.heartbeat)

    async def _next_exchange(self) -> Exchange | None:
        """Return None once the consumer has stopped, and holds nothing."""
        while True:
            with self._lock:
                self._driver_wakes_s = -inf
                now_s = self._clock()
                self._time_out_attempts(now_s)
                if self._planner.has_stopped:
                    return None
                if (exchange := self._planner.next_exchange(now_s, may_send_heartbeat=True)) is not None:
                    return exchange
                self._driver_wakes_s = deadline_s = self._deadline_s(now_s)
            if deadline_s < self._timer_s:
                self._set_timer(deadline_s)
            self._changed.clear()
            await self._changed.wait()

    def _set_timer(self, time_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = time_s
        delay_s = max(0.0, time_s - self._clock()) + 0.001  # never too early
        self._timer = None if time_s == inf else self._loop.call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        self._set_timer(inf)
        self._changed.set()

    def _has_passed_to_thread(self, exchange: Exchange) -> bool:
        """The thread that fetches a message also runs it, which saves two switches between threads."""
        if not self._exchanges_in_threads or exchange.fetch is None or exchange.heartbeat is not None:
            return False
        try:
            self._runner.threads.start(partial(self._work, exchange))
        except RuntimeError:  # no thread can be started
            return False
        return True

    async def _after_heartbeat(self, result: HeartbeatResult) -> None:
        if self._runner.loop.is_closed() and any(not each.is_in_thread for each in self._attempts.copy()):
            self._on_loop_ended()
            self.cut_off()
            self._release_running()
        if self._planner.is_stopping:
            return
        if result.has_expired_messages:
            self._queues.delete_expired()
        try:
            if result.is_ordered is None:
                await self._continue_backfill()
            if await self._reclaimer.reclaim(result.heartbeats):
                with self._lock:
                    self._planner.on_leases_reclaimed(self._clock())
                self._queues.wakeups.wake([self._queue])
        except Exception as problem:  # the next heartbeat repeats it
            self._warn_of_outage(problem)

    async def _continue_backfill(self) -> None:
        if await continue_backfill(self._queues.store.synced, self.definition):
            self._heartbeat_now()
        else:
            self._warn(NO_QUEUE)

    # --- in a handler's thread

    def _work(self, exchange: Exchange | None) -> None:
        """Run exchanges, and one message of each, until the planner has no further exchange for this thread."""
        while exchange is not None:
            try:
                result = self._database_for(exchange).run_blocking(ExchangeTransaction(exchange))
            except Exception as problem:
                self._on_exchange_failed(exchange, problem)
                return
            attempts = self._on_exchanged(exchange, result)
            for other in attempts[1:]:
                self._start(other)
            if attempts:
                attempts[0].run_in_thread()
            exchange = self._next_exchange_in_thread()

    def _run_then_work(self, attempt: HandlerAttempt) -> None:
        attempt.run_in_thread()
        self._work(self._next_exchange_in_thread())

    def _next_exchange_in_thread(self) -> Exchange | None:
        with self._lock:
            exchange = None
            if self._exchanges_in_threads and not self._driver.done():
                exchange = self._planner.next_exchange(self._clock(), may_send_heartbeat=False)
            if exchange is None:
                self._wake_driver_if_needed()
            return exchange

    # --- in any thread

    def _database_for(self, exchange: Exchange) -> QueueDatabase:
        """A crash of the database may undo unsynced exchanges, which would repeat earlier messages after later ones."""
        return self._queues.store.synced if exchange.is_ordered else self._queues.store.unsynced

    def _on_exchanged(self, exchange: Exchange, result: ExchangeResult) -> list[HandlerAttempt]:
        """Return the attempts that the caller has to start."""
        planner = self._planner
        with self._lock:
            now_s = self._clock()
            has_recovered = planner.failed_count > 1
            planner.on_result(exchange, result, now_s)
            attempts = []
            is_held_back = planner.is_stopping or now_s < self._throttle.fetches_from_s  # since the exchange began
            for message in result.fetched:
                if is_held_back:
                    planner.on_outcome(TaskOutcome(message.lease, RELEASED), now_s)
                else:
                    attempts.append(attempt := HandlerAttempt(self._handler, message, now_s))
                    self._attempts[attempt] = None
                    self._activity.on_attempt(message.lease.topic)
            self._after_exchange(now_s)
        if has_recovered:
            self._warn(RECOVERED)
        return attempts

    def _on_exchange_failed(self, exchange: Exchange, problem: Exception) -> None:
        with self._lock:
            now_s = self._clock()
            self._planner.on_failure(exchange, now_s, is_rejected=not isinstance(problem, OSError))
            # The first failure may only have found its connection closed, or may be cured by splitting the exchange.
            is_lasting = self._planner.failed_count > 1 or self._planner.has_failed_alone
            self._after_exchange(now_s)
        if is_lasting or not isinstance(problem, OSError | ConfigError):
            self._warn_of_outage(problem)

    def _after_exchange(self, now_s: float) -> None:
        if (first_number := self._planner.wake_up_to_pass_on(now_s)) is not None:
            self._portal.call_soon(self._queues.wakeups.wake, [self._queue], first_number)
        self._wake_driver_if_needed()

    def _wake_driver_if_needed(self) -> None:
        """Call it with the lock, after a change that may have brought the driver's next step forward."""
        if self._driver_wakes_s == -inf:
            return
        if self._planner.is_stopping or self._deadline_s(self._clock()) < self._driver_wakes_s:
            self._driver_wakes_s = -inf
            if asyncio._get_running_loop() is self._loop:
                self._changed.set()
            else:
                self._portal.call_soon(self._changed.set)

    def _deadline_s(self, now_s: float) -> float:
        deadline_s = self._planner.deadline_s(now_s)
        if self._timeout_s < inf:
            began_s = next((each.began_s for each in self._attempts if not each.is_ending), inf)
            deadline_s = min(deadline_s, began_s + self._timeout_s)
        return deadline_s

    def _warn_of_outage(self, problem: Exception) -> None:
        if isinstance(problem, OSError | ConfigError):
            self._warn(OUTAGE, problem)
        else:
            self._warn(OUTAGE, repr(problem), error=problem)

    def _warn(self, text: str, *arguments: object, error: Exception | None = None) -> None:
        with self._lock:
            is_allowed = self._warnings.allows(text, int(self._clock() * 1000))
        if is_allowed:
            log.warning(text, self._callback.name, *arguments, exc_info=error)

    # --- attempts, in any thread

    def _start(self, attempt: HandlerAttempt) -> None:
        try:
            if self._options.is_async:
                attempt.start_task()
            elif self._scheduler.virtual:
                self._portal.create_task(self._run_in_virtual_time(attempt), lambda *_: None)
            else:
                self._runner.threads.start(partial(self._run_then_work, attempt))
        except RuntimeError as error:  # no thread can be started
            attempt.on_returned(None, HandlerNotStarted(str(error)))
            with self._lock:
                self._wake_driver_if_needed()

    async def _run_in_virtual_time(self, attempt: HandlerAttempt) -> None:
        attempt.on_returned(*await self._runner.run_in_thread(attempt.call_in_thread))

    def _on_attempt_ended(self, attempt: HandlerAttempt, error: BaseException | None) -> None:
        if error is not None:
            with self._lock:
                del self._attempts[attempt]  # so no timeout ends it while its error is examined
        outcome = TaskOutcome(attempt.lease, ACKNOWLEDGED) if error is None else self._outcome_of_error(attempt, error)
        with self._lock:
            self._attempts.pop(attempt, None)
            self._callback.on_call_ended(attempt.began_s)
            if error is None:
                self._throttle.on_success()
            self._planner.on_outcome(outcome, self._clock())
            if self._scheduler.virtual or not attempt.is_in_thread:  # a thread goes on to the next exchange itself
                self._wake_driver_if_needed()

    def _outcome_of_error(self, attempt: HandlerAttempt, error: BaseException) -> TaskOutcome:
        lease = attempt.lease
        if self._is_cut_off or lease not in self._planner.running:  # the latter has had its outcome at its timeout
            return TaskOutcome(lease, RELEASED)
        if isinstance(error, NoRoom | TooManyJobs):
            with self._lock:  # a function may pass its other messages to other workers
                wait_s = self._throttle.on_no_room(self._clock(), holds_back=self._handler.method is not None)
            self._warn(NO_ROOM, lease.id, wait_s, error)
            return TaskOutcome(lease, RELEASED, round(wait_s * 1000))
        if isinstance(error, HandlerStopped):
            with self._lock:
                pause_s = self._throttle.on_server_stopped(lease)
            if pause_s is not None:
                return TaskOutcome(lease, RELEASED, round(pause_s * 1000))
            error = ServerFailure(f"{error}, more than {FREE_STOPS_MAX} times. The message may be crashing a sibling")
        if isinstance(error, HandlerNotStarted):
            with self._lock:
                self._throttle.on_not_started(self._clock())
            if self._throttle.not_started_count > NOT_STARTED_QUIET_COUNT:
                self._warn(NOT_STARTED, error)
            return TaskOutcome(lease, RELEASED)
        if (broken := broken_pool_error(error)) is not None:
            return self._outcome_of_broken_pool(attempt, broken)
        self._note_failure(attempt, error.pause_s if isinstance(error, ServerFailure) else 0.0)
        if not attempt.is_cancelled:
            return self._retries.after_error(lease, error)
        if isinstance(error, asyncio.CancelledError):
            text = f"the function has not returned within {self._timeout_s:g} s, and was cancelled"
            error = TimeoutError(text).with_traceback(error.__traceback__)
        return self._retries.after_timeout(lease, error, is_in_thread=False)

    def _outcome_of_broken_pool(self, attempt: HandlerAttempt, error: BrokenExecutor) -> TaskOutcome:
        lease = attempt.lease
        with self._lock:
            blame = self._pools.blame(lease, error)
            if blame == "pool":
                self._throttle.on_not_started(self._clock())
        if blame == "pool":
            if self._throttle.not_started_count > NOT_STARTED_QUIET_COUNT:
                self._warn(BROKEN_POOL, error)
            return TaskOutcome(lease, RELEASED)
        self._note_failure(attempt, 0.0)
        if blame == "poison":
            return self._retries.dead_letter(lease, error)
        return self._retries.after_broken_pool(lease, error, has_run_alone=blame == "message")

    def _note_failure(self, attempt: HandlerAttempt, pause_s: float) -> None:
        with self._lock:
            was_failing = self._throttle.is_failing
            self._throttle.on_failure(attempt.lease, self._clock() + pause_s if pause_s else -inf)
            has_begun_failing = self._throttle.is_failing and not was_failing
        if has_begun_failing:
            self._warn(FAILING)

    def _time_out_attempts(self, now_s: float) -> None:
        """In the driver, with the lock."""
        for attempt in list(self._attempts) if self._timeout_s < inf else ():
            if now_s < attempt.began_s + self._timeout_s:
                break
            if not attempt.is_ending:
                attempt.time_out()
        if self._planner.is_stuck:
            if (method := self._handler.method) is None:
                self._warn(STUCK)
            else:
                self._warn(SERVER_STUCK, method.name)

    def _on_attempt_overdue(self, attempt: HandlerAttempt, has_started: bool) -> None:
        """Its message gets an outcome now, but the attempt keeps its place until it ends."""
        method = self._handler.method
        limit = f"within {self._timeout_s:g} s"
        with self._lock:
            if attempt not in self._attempts or attempt.lease not in self._planner.running:
                return
            if method is not None and not has_started:
                self._warn(NOT_STARTED, f"{method.name} has not started {limit}, because its server is busy")
                outcome = TaskOutcome(attempt.lease, RELEASED)
            else:
                self._note_failure(attempt, 0.0)
                subject, runner = ("the function", "its thread") if method is None else (method.name, "it")
                error = TimeoutError(f"{subject} has not returned {limit}, and {runner} still runs")
                outcome = self._retries.after_timeout(attempt.lease, error, is_in_thread=method is None)
            self._planner.on_outcome(outcome, self._clock(), still_runs=True)
            self._wake_driver_if_needed()

    # --- stopping

    def backlog_check(self) -> Callable[[], bool]:
        return lambda: self._stopping is None or self._driver.done()

    def shares_work(self) -> bool:
        return True

    def stop_calling(self) -> None:
        self._planner.stop_fetching()

    async def _drain(self, limit_s: float) -> None:
        last_exchange_s = min(LAST_EXCHANGE_S_MAX, limit_s / 4)
        self.stop_calling()
        self._changed.set()
        try:
            await wait_until(lambda: self._is_cut_off or not self._has_unfinished_work(), limit_s - last_exchange_s)
            self.cut_off()
            await wait_until(lambda: all(each.is_in_thread for each in self._attempts.copy()), last_exchange_s / 2)
            self._release_running()  # the cancelled tasks have had time to clean up
            await asyncio.wait([self._driver], timeout=last_exchange_s / 2)
        finally:
            if not self._loop.is_closed() and self._driver.cancel():
                self._warn(UNSAVED)

    def _has_unfinished_work(self) -> bool:
        with self._lock:
            return self._planner.has_unfinished_work

    def cut_off(self) -> None:
        self._is_cut_off = True
        self.stop_calling()
        if self._planner.running:
            self._warn(RETURNED, len(self._planner.running))
        for attempt in self._attempts.copy():
            if not attempt.is_cancelled:
                attempt.cancel()

    def _release_running(self) -> None:
        with self._lock:
            self._planner.release_running(self._clock())
        self._changed.set()

    def _on_loop_ended(self) -> None:
        if self._stopping is None and not self._driver.done():
            if not (self._attachment.is_node_cancelled or self._attachment.is_closing):
                self._warn(NO_LOOP)
            self.abandon()

    def _on_bus_ended(self) -> None:
        """In any thread: its node has ended without a graceful stop."""
        self.stop_calling()
        self._portal.call_soon(self.cut_off)
        self._portal.call_soon(self._driver.cancel)

    def _on_driver_ended(self, _: object) -> None:
        with self._lock:
            self._driver_wakes_s = -inf  # so that nobody tries to wake it
        self._set_timer(inf)
        self._portal.forget_at_end(self._on_bus_ended)
        self._queues.wakeups.remove_consumer(self)
        self._queues.wakeups.wake([self._queue])  # it may have released messages, or been the one on duty
        self._runner.close()
        if not self.is_of_server or self._is_bus_closing:  # else the restarted server continues that log
            self._retries.close()
        if self._loop_watch is not None and not (self._options.is_async and self._runner.loop.is_closed()):
            self._loop_watch.cancel()
