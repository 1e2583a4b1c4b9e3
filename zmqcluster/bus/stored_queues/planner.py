"""``ExchangePlanner``: decides what a consumer's next exchange does. It has no I/O, no clock and no lock.

An *exchange* is one transaction that saves outcomes and fetches messages: see stores/queues/exchange.py. A consumer has
one exchange under way at a time, and fetches only what it can start at once. The planner combines the decisions of the
other classes of this file with those of poison.py and throttle.py.

Only one idle consumer is woken for new work. That consumer is then *on duty*: if it learns of work that it cannot take,
it passes the wake-up on. A consumer is also on duty after it has returned a message to the queue.
"""

from collections.abc import Iterable, Sequence
from math import inf
from typing import Literal

from zmqcluster.bus.stored_queues.leases import HEARTBEAT_S
from zmqcluster.bus.stored_queues.poison import SuspectIsolation
from zmqcluster.bus.stored_queues.throttle import FetchThrottle
from zmqcluster.runtime.backoff import retry_pause_s
from zmqcluster.stores.queues.records import (
    ACKNOWLEDGED,
    RELEASED,
    Exchange,
    ExchangeResult,
    Fetch,
    Heartbeat,
    Outlook,
    QueueDefinition,
    QueueLookahead,
    Source,
    TaskLease,
    TaskOutcome,
)

UNSAVED_MAX = 100  # beyond its concurrency. A consumer whose outcomes the store refuses must not run the whole backlog

LATE_COMMIT_MS = 1_000  # the cursor of due times stays this far behind the database's clock
# The pause after a task was due, but another transaction had locked it. It grows with the age of that task.
CONTESTED_S_MIN = 0.02
CONTESTED_S_MAX = 0.5

Part = Literal["heartbeat", "outcomes", "fetch"]

PARTS: tuple[Part, ...] = ("heartbeat", "outcomes", "fetch")
BATCH_MAX = 100  # of the outcomes, and of the fetched messages, in one exchange
DEFERRAL_S = 0.25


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


# --- what to fetch
#
# A queue has three *sources*: new messages, delayed messages that are due, and retries that
# are due. They take turns, so that none can starve another.
#
# PostgreSQL keeps the index entries of finished tasks for as long as any snapshot can see them. So in an unordered
# queue a consumer continues from two *cursors*, a message number and a due time. A commit that ends late may lie behind
# them. Therefore a wake-up carries its message number, and each heartbeat looks at the start of the queue. An ordered
# queue has no cursors, or a late commit could be overtaken.


class FetchSchedule:
    """What a consumer knows about the work in its queue, and which source is next. Times are by the consumer's clock.

    Attributes:
        is_retry_suspect: Whether the next retry is a suspected poison message.
        wants_lookahead: Whether its knowledge of the sources may be out of date.
        after_number: The cursor of the new messages.
    """

    def __init__(self, is_ordered: bool) -> None:
        self.is_ordered = is_ordered
        self.is_retry_suspect = False
        self.wants_lookahead = False
        self.after_number = 0
        self._from_due_ms = 0
        # When each source has work. The source that has waited longest for its turn comes first.
        self._due_s: dict[Source, float] = {"retry": inf, "delayed": inf, "new": inf}
        self._contested_until_s: dict[Source, float] = {}
        self._woken_from: int | None = None  # kept apart, because the result of an exchange under way is older

    @property
    def may_have_new(self) -> bool:
        return self._woken_from is not None or self._due_s["new"] < inf

    def due_s(self, retries_from_s: float = -inf) -> float:
        """Return when a fetch is next worthwhile for a consumer that takes no retry before ``retries_from_s``."""
        if self.may_have_new:
            return -inf
        return min(self._available_s("delayed"), max(self._available_s("retry"), retries_from_s))

    def next_source(self, now_s: float, retries_from_s: float) -> Source | None:
        """Call it only between two exchanges."""
        if self._woken_from is not None:
            self._note_new(self._woken_from)
            self._woken_from = None
            self._contested_until_s.clear()
            self.wants_lookahead = True
        for source, due_s in self._due_s.items():
            is_due = due_s <= now_s and self._available_s(source) <= now_s
            if is_due and (source != "retry" or retries_from_s <= now_s):
                return source
        return None

    def fetch(self, source: Source, count_max: int, *, allows_suspect: bool = False) -> Fetch:
        if self.is_ordered:
            return Fetch(source, 1, allows_suspect=allows_suspect)
        return Fetch(source, count_max, self.after_number, self._from_due_ms, allows_suspect)

    def lookahead(self, *, from_start: bool, allows_suspect: bool) -> QueueLookahead:
        if from_start or self.is_ordered:
            return QueueLookahead(allows_suspect=allows_suspect)
        return QueueLookahead(self.after_number, self._from_due_ms, allows_suspect)

    def _available_s(self, source: Source) -> float:
        return max(self._due_s[source], self._contested_until_s.get(source, -inf))

    # --- events

    def on_wake(self, first_number: int) -> None:
        """Messages from ``first_number`` on may be new. With 0, anything may have changed."""
        self._woken_from = first_number if self._woken_from is None else min(self._woken_from, first_number)

    def expect_retry(self, now_s: float, *, is_suspect: bool = False) -> None:
        """Give the retries the next turn. If none is due after all, that fetch tells."""
        self._due_s.pop("retry")
        self._due_s = {"retry": now_s, **self._due_s}
        self._from_due_ms = 0
        self.is_retry_suspect = is_suspect

    def forget_retry(self) -> None:
        self._due_s["retry"] = inf
        self.is_retry_suspect = False
        self.wants_lookahead = True

    def on_result(self, exchange: Exchange, result: ExchangeResult, now_s: float) -> None:
        if exchange.outcomes and self.is_ordered:
            self._contested_until_s.clear()
        if result.outlook is not None:
            self._note_outlook(result.outlook, now_s)
        fetch = exchange.fetch
        if fetch is None:
            return
        self._due_s[fetch.source] = self._due_s.pop(fetch.source)  # its next turn comes last
        if fetch.source == "new":
            self._note_new_fetch(fetch, result)
            return
        has_met_suspect = fetch.source == "retry" and self.is_retry_suspect and not fetch.allows_suspect
        if not (result.fetched or has_met_suspect) and (overdue_s := now_s - self._due_s[fetch.source]) >= 0:
            # In an ordered queue another task is in the way, and whoever finishes that task fetches this one.
            pause_s = HEARTBEAT_S if self.is_ordered else min(max(overdue_s, CONTESTED_S_MIN), CONTESTED_S_MAX)
            self._contested_until_s[fetch.source] = now_s + pause_s

    def _note_new(self, first_number: int) -> None:
        self._due_s["new"] = -inf
        self.after_number = max(0, min(self.after_number, first_number - 1))
        if not first_number:
            self._from_due_ms = 0

    def _note_new_fetch(self, fetch: Fetch, result: ExchangeResult) -> None:
        outlook = result.outlook
        if outlook is not None and outlook.new_number is not None and outlook.new_number <= fetch.after_number:
            return  # the heartbeat has found a message behind the cursor
        if result.fetched:
            self.after_number = result.fetched[-1].lease.number
        if not result.is_full:
            self._due_s["new"] = inf
        elif outlook is None:
            self._due_s["new"] = -inf

    def _note_outlook(self, outlook: Outlook, now_s: float) -> None:
        self.wants_lookahead = False
        self.is_retry_suspect = bool(outlook.is_retry_suspect)
        if outlook.new_number is None:
            self._due_s["new"] = inf
        else:
            self._note_new(outlook.new_number)
        self._from_due_ms = outlook.now_ms - LATE_COMMIT_MS
        timed: dict[Source, int | None] = {"delayed": outlook.delayed_due_ms, "retry": outlook.retry_due_ms}
        for source, due_ms in timed.items():
            self._due_s[source] = inf if due_ms is None else now_s + (due_ms - outlook.now_ms) / 1000
            if due_ms is not None:
                self._from_due_ms = min(self._from_due_ms, due_ms)


# --- outcomes that are not saved yet, and failed exchanges
#
# Rule: a failed exchange is not repeated unchanged. The cause may be an outage, but also one error text, one locked
# row, or more bytes than a ``statement_timeout`` allows, and the rest of the exchange must get through.


class UnsavedOutcomes:
    """The outcomes that wait for an exchange. Those that the store could not save are *deferred* for a moment."""

    def __init__(self) -> None:
        self._ready: list[TaskOutcome] = []
        self._deferred: list[TaskOutcome] = []
        self._deferred_until_s = inf

    def __len__(self) -> int:
        return len(self._ready) + len(self._deferred)

    def numbers(self) -> list[int]:
        return [each.lease.number for each in self._ready + self._deferred]

    def due_s(self) -> float:
        return -inf if self._ready else self._deferred_until_s

    def add(self, outcome: TaskOutcome) -> None:
        self._ready.append(outcome)

    def defer(self, outcome: TaskOutcome, now_s: float) -> None:
        self._deferred.append(outcome)
        self._deferred_until_s = min(self._deferred_until_s, now_s + DEFERRAL_S)

    def take(self, count_max: int, now_s: float) -> list[TaskOutcome]:
        if now_s >= self._deferred_until_s:
            self._ready += self._deferred
            self._deferred = []
            self._deferred_until_s = inf
        taken = self._ready[:count_max]
        del self._ready[:count_max]
        return taken


class ExchangeSplitter:
    """After a failure, each part of an exchange gets a transaction of its own once, and the batches are halved.

    Attributes:
        failed_count: The failed exchanges since the last success.
        has_failed_alone: Whether the last failed exchange was limited to one part.
        paused_until_s: No exchange begins before this time.
    """

    def __init__(self) -> None:
        self.outcomes_max = BATCH_MAX
        self.fetch_max = BATCH_MAX
        self.failed_count = 0
        self.has_failed_alone = False
        self.paused_until_s = -inf
        self._is_limited = False  # the exchange under way
        self._separate_parts: list[Part] = []

    @property
    def is_splitting(self) -> bool:
        return bool(self._separate_parts)

    def only_part(self, wanted: Iterable[Part]) -> Part | None:
        """Return the part to which the next exchange is limited, or None if it may have all."""
        while self._separate_parts:
            if (part := self._separate_parts.pop(0)) in wanted:
                self._is_limited = True
                return part
        return None

    def on_success(self, exchange: Exchange) -> None:
        self.failed_count = 0
        self._is_limited = False
        if exchange.outcomes and self.outcomes_max < BATCH_MAX:
            self.outcomes_max = min(2 * self.outcomes_max, BATCH_MAX)
        if exchange.fetch is not None and self.fetch_max < BATCH_MAX:
            self.fetch_max = min(2 * self.fetch_max, BATCH_MAX)

    def on_failure(self, exchange: Exchange, now_s: float) -> None:
        self.failed_count += 1
        self.has_failed_alone = self._is_limited
        self._is_limited = False
        self.paused_until_s = now_s + retry_pause_s(self.failed_count)
        if exchange.outcomes:
            self.outcomes_max = max(1, len(exchange.outcomes) // 2)
        if exchange.fetch is not None:
            self.fetch_max = max(1, exchange.fetch.count_max // 2)
        parts = _parts_of(exchange)
        first = PARTS.index(parts[0]) + 1 if len(parts) == 1 else 0  # a part that has failed alone goes last
        self._separate_parts = [*PARTS[first:], *PARTS[:first]]


def _parts_of(exchange: Exchange) -> Sequence[Part]:
    contents = (exchange.heartbeat, exchange.outcomes, exchange.fetch)
    return [part for part, content in zip(PARTS, contents, strict=True) if content]
