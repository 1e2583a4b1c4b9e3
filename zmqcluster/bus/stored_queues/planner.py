"""``ExchangePlanner``: decides what a consumer's next exchange does. It has no I/O, no clock and no lock.

An *exchange* is one transaction that saves outcomes and fetches messages: see stores/queues/exchange.py. A consumer has
one exchange under way at a time, and fetches only what it can start at once. The planner combines the decisions of
fetching.py, poison.py, throttle.py and saving.py.

Only one idle consumer is woken for new work. That consumer is then *on duty*: if it learns of work that it cannot take,
it passes the wake-up on. A consumer is also on duty after it has returned a message to the queue.
"""

from math import inf

from zmqcluster.bus.stored_queues.fetching import FetchSchedule
from zmqcluster.bus.stored_queues.leases import HEARTBEAT_S
from zmqcluster.bus.stored_queues.poison import SuspectIsolation
from zmqcluster.bus.stored_queues.saving import ExchangeSplitter, Part, UnsavedOutcomes
from zmqcluster.bus.stored_queues.throttle import FetchThrottle
from zmqcluster.stores.queues.exchange_records import Exchange, ExchangeResult, Fetch, Heartbeat
from zmqcluster.stores.queues.records import ACKNOWLEDGED, RELEASED, QueueDefinition, TaskLease, TaskOutcome

UNSAVED_MAX = 100  # beyond its concurrency. A consumer whose outcomes the store refuses must not run the whole backlog


class ExchangePlanner:
    """The state of one consumer.

    Attributes:
        running: The leases of the attempts that have no outcome yet.
    """

    def __init__(self, definition: QueueDefinition, holder: str, concurrency: int, throttle: FetchThrottle) -> None:
        self.running: dict[TaskLease, None] = {}
        self.is_stopping = False
        self._queue = definition.id
        self._holder = holder
        self._concurrency = concurrency
        self._throttle = throttle
        self._schedule = FetchSchedule(definition.is_ordered)
        self._isolation = SuspectIsolation()
        self._unsaved = UnsavedOutcomes()
        self._splitter = ExchangeSplitter()
        self._overdue: set[TaskLease] = set()  # they have an outcome, but a thread or a server still holds them
        self._exchange: Exchange | None = None  # the one under way
        self._exchanges_count = 0
        self._heartbeat_s = -inf
        self._is_on_duty = False
        self._has_returned_overdue = False  # such a message is only for other consumers

    @property
    def is_stuck(self) -> bool:
        """Whether overdue attempts occupy all its places."""
        return len(self._overdue) >= self._concurrency

    @property
    def has_unfinished_work(self) -> bool:
        return bool(self.running or self._unsaved or self._exchange is not None)

    @property
    def has_stopped(self) -> bool:
        """A heartbeat that is due at once may still have to release what a failed exchange has fetched."""
        return self.is_stopping and not self.has_unfinished_work and self._heartbeat_s > -inf

    @property
    def failed_count(self) -> int:
        """The number of failed exchanges since the last success."""
        return self._splitter.failed_count

    @property
    def has_failed_alone(self) -> bool:
        """Whether the last failed exchange was already the result of a split."""
        return self._splitter.has_failed_alone

    # --- events

    def on_wake(self, first_number: int, now_s: float) -> bool:
        """Return whether the consumer goes on duty, so that no other consumer has to be woken."""
        is_idle = self._exchange is None and not self._schedule.may_have_new
        self._schedule.on_wake(first_number)
        accepts = is_idle and not self._overdue and self._can_take_anything(now_s)
        self._is_on_duty |= accepts
        return accepts

    def on_leases_reclaimed(self, now_s: float) -> None:
        self._schedule.expect_retry(now_s)
        self._schedule.on_wake(0)
        self._is_on_duty = True

    def heartbeat_now(self) -> None:
        self._heartbeat_s = -inf

    def stop_fetching(self) -> None:
        """It only sets a flag, so the caller needs no lock."""
        self.is_stopping = True

    def on_outcome(self, outcome: TaskOutcome, now_s: float, *, still_runs: bool = False) -> None:
        """An overdue or released attempt has a second outcome when it ends. Only a success is saved then."""
        lease = outcome.lease
        if lease in self.running:
            self._unsaved.add(outcome)
        elif outcome.state == ACKNOWLEDGED:  # as a late acknowledgement at once, or the same exchange could fetch it
            self._unsaved.add(outcome._replace(is_repeated=True))
        self.running.pop(lease, None)
        if still_runs:
            self._overdue.add(lease)
        elif lease in self._overdue:
            self._overdue.remove(lease)
            self._schedule.on_wake(0)
        if self._isolation.on_attempt_ended(lease):
            self._schedule.expect_retry(now_s, is_suspect=True)

    def release_running(self, now_s: float) -> None:
        for lease in list(self.running):
            self.on_outcome(TaskOutcome(lease, RELEASED), now_s)

    # --- the next exchange

    def deadline_s(self, now_s: float) -> float:
        """Return when to call ``next_exchange`` again, unless something happens."""
        if self._exchange is not None:
            return self._heartbeat_s if self._heartbeat_s > now_s else inf
        due_s = min(self._heartbeat_s, self._unsaved.due_s())
        if self._free_count() > 0 and not (self._isolation.is_making_room and self.running):
            throttle = self._throttle
            due_s = min(due_s, max(self._schedule.due_s(throttle.retries_from_s), throttle.fetches_from_s))
        return max(due_s, self._splitter.paused_until_s)

    def next_exchange(self, now_s: float, *, may_send_heartbeat: bool) -> Exchange | None:
        """Report its end to ``on_result`` or ``on_failure``.

        A caller that may not send a heartbeat gets no fetch while one is due, so that it soon makes way.
        """
        if self._exchange is not None or now_s < self._splitter.paused_until_s:
            return None
        has_heartbeat = now_s >= self._heartbeat_s
        has_outcomes = now_s >= self._unsaved.due_s()
        if not may_send_heartbeat and self._splitter.is_splitting:
            return None
        # A fetch adds little to an exchange that is sent anyway, and a wake-up may have been lost. In an ordered queue
        # only a fetch can tell whether another task is in the way.
        fetches_anyway = has_outcomes or (has_heartbeat and self._schedule.is_ordered)
        fetch = None if has_heartbeat and not may_send_heartbeat else self._next_fetch(now_s, fetches_anyway)
        has_heartbeat &= may_send_heartbeat
        if not (has_heartbeat or has_outcomes or fetch):
            return None
        if self._splitter.is_splitting:
            wanted: dict[Part, object] = {"heartbeat": has_heartbeat, "outcomes": has_outcomes, "fetch": fetch}
            if (part := self._splitter.only_part([each for each in wanted if wanted[each]])) is not None:
                has_heartbeat, has_outcomes = part == "heartbeat", part == "outcomes"
                fetch = fetch if part == "fetch" else None
        self._exchange = self._new_exchange(now_s, fetch, has_heartbeat=has_heartbeat, has_outcomes=has_outcomes)
        return self._exchange

    def _new_exchange(self, now_s: float, fetch: Fetch | None, *, has_heartbeat: bool, has_outcomes: bool) -> Exchange:
        schedule = self._schedule
        heartbeat = None
        if has_heartbeat:
            running = [lease.number for lease in self.running]
            heartbeat = Heartbeat(running, running + self._unsaved.numbers())
            self._heartbeat_s = inf
        outcomes = self._unsaved.take(self._splitter.outcomes_max, now_s) if has_outcomes else []
        if has_heartbeat or any(outcome.state != ACKNOWLEDGED for outcome in outcomes):
            self._is_on_duty = True
        lookahead = None
        is_timed = fetch is not None and fetch.source != "new"
        if self._is_on_duty or is_timed or schedule.wants_lookahead or schedule.is_ordered:
            allows_suspect = not self._isolation.ignores_suspects
            lookahead = schedule.lookahead(from_start=has_heartbeat, allows_suspect=allows_suspect)
        self._exchanges_count += 1
        number = self._exchanges_count
        overdue = sorted(lease.number for lease in self._overdue) if self._overdue else ()
        return Exchange(
            self._queue, self._holder, number, schedule.is_ordered, outcomes, fetch, lookahead, heartbeat, overdue
        )

    def _next_fetch(self, now_s: float, fetches_anyway: bool) -> Fetch | None:
        schedule, throttle = self._schedule, self._throttle
        source = schedule.next_source(now_s, throttle.retries_from_s)
        is_suspect = source == "retry" and schedule.is_retry_suspect
        if is_suspect and self.running:
            if self._isolation.make_room(self.running, now_s):
                return None
            schedule.forget_retry()
            source, is_suspect = "new", False
        else:
            self._isolation.need_no_room()
        count_max = min(self._free_count(), self._splitter.fetch_max)
        if count_max <= 0 or now_s < throttle.fetches_from_s:
            return None
        if source is None:
            return schedule.fetch("new", count_max) if fetches_anyway else None
        if is_suspect or (source == "retry" and throttle.limits_retries):
            count_max = 1
        return schedule.fetch(source, count_max, allows_suspect=is_suspect)

    def _free_count(self) -> int:
        free_count = self._concurrency - len(self.running) - len(self._overdue)
        if free_count <= 0 or self.is_stopping or len(self._unsaved) > self._concurrency + UNSAVED_MAX:
            return 0
        runs_suspect = len(self.running) == 1 and next(iter(self.running)).is_suspect
        return 0 if runs_suspect else free_count

    def _can_take_anything(self, now_s: float) -> bool:
        throttle = self._throttle
        is_held_back = throttle.is_failing or now_s < throttle.fetches_from_s or self._isolation.is_making_room
        return self._free_count() > 0 and not (is_held_back or self._splitter.failed_count)

    # --- its end

    def on_result(self, exchange: Exchange, result: ExchangeResult, now_s: float) -> None:
        self._exchange = None
        self._splitter.on_success(exchange)
        self._schedule.on_result(exchange, result, now_s)
        for message in result.fetched:
            self.running[message.lease] = None
        if result.fetched and exchange.fetch is not None and exchange.fetch.source == "retry":
            self._throttle.on_retry_fetched(now_s)
        for outcome in exchange.outcomes if result.unsaved else ():
            if outcome.lease not in result.unsaved:
                continue
            if outcome.is_repeated:
                self._unsaved.defer(outcome, now_s)
            else:
                self._unsaved.add(outcome._replace(is_repeated=True))
        if self._overdue and any(outcome.lease in self._overdue for outcome in exchange.outcomes):
            self._has_returned_overdue = True
        if result.heartbeat is not None:
            self._throttle.on_heartbeat(bool(result.heartbeat.heartbeats), now_s)
            self._heartbeat_s = min(self._heartbeat_s, now_s + HEARTBEAT_S)
            if result.heartbeat.is_ordered not in (None, self._schedule.is_ordered):  # an operator has changed it
                self._schedule = FetchSchedule(not self._schedule.is_ordered)
                self._schedule.on_wake(0)

    def on_failure(self, exchange: Exchange, now_s: float, *, is_rejected: bool) -> None:
        self._exchange = None
        self._splitter.on_failure(exchange, now_s)
        if exchange.heartbeat is not None or exchange.fetch is not None:
            self.heartbeat_now()  # which releases what the fetch may have leased
        for outcome in exchange.outcomes:
            storable = _in_ascii(outcome) if is_rejected else outcome
            if is_rejected and self.has_failed_alone and len(exchange.outcomes) == 1:
                self._unsaved.defer(storable, now_s)
            else:
                self._unsaved.add(storable)

    def wake_up_to_pass_on(self, now_s: float) -> int | None:
        """Call it after each exchange. Return the first message number of a wake-up for another consumer, or None."""
        if self._has_returned_overdue:
            self._has_returned_overdue = False
            return 0
        if not self._is_on_duty:
            return None
        if self._schedule.due_s() > now_s + 2 * HEARTBEAT_S:  # each consumer learns of later work by its heartbeat
            self._is_on_duty = False
        elif not self._can_take_anything(now_s):
            self._is_on_duty = False
            return self._schedule.after_number + 1
        return None


def _in_ascii(outcome: TaskOutcome) -> TaskOutcome:
    """The encoding of the database, such as LATIN1, may lack a character of the error."""
    return outcome._replace(error=outcome.error.encode("ascii", errors="backslashreplace").decode())
