"""``FetchSchedule``: what a consumer knows about the work in its queue, and which source it fetches from next.

It has no I/O and no clock. A queue has three *sources*: new messages, delayed messages that are due, and retries that
are due. They take turns, so that none can starve another.

PostgreSQL keeps the index entries of finished tasks for as long as any snapshot can see them. So in an unordered queue
a consumer continues from two *cursors*, a message number and a due time. A commit that ends late may lie behind them.
Therefore a wake-up carries its message number, and each heartbeat looks at the start of the queue. An ordered queue has
no cursors, or a late commit could be overtaken.
"""

from math import inf

from zmqcluster.bus.stored_queues.leases import HEARTBEAT_S
from zmqcluster.stores.queues.exchange_records import Exchange, ExchangeResult, Fetch, Outlook, QueueLookahead, Source

LATE_COMMIT_MS = 1_000  # the cursor of due times stays this far behind the database's clock
# The pause after a task was due, but another transaction had locked it. It grows with the age of that task.
CONTESTED_S_MIN = 0.02
CONTESTED_S_MAX = 0.5


class FetchSchedule:
    """Times are by the consumer's clock.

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
