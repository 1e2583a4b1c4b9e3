"""``TurnPlanner``: decides what the next turn of a member does. It has no I/O and no clock.

See stores/queues/turns.py for turns and polls. One turn is under way at a time.

Rules: a member takes only what it can begin at once, and a paused task that is due before the waiting ones. A suspect
runs alone, so while one is due, a member takes nothing until its other messages have ended. If those outlast its
patience, it ignores suspects until they end, and then tries again with twice the patience.

PostgreSQL keeps the index entries of handled tasks until a vacuum. In a long backlog, a member therefore continues
after its last task. It looks at the start again in each poll and before it rests, for a commit that has ended late.
"""

from __future__ import annotations

from math import inf

from zmqcluster.bus.stored_queues.leases import POLL_S
from zmqcluster.stores.queues.records import HANDLED, PAUSED, WAITING, QueueDefinition, TaskLease, TaskOutcome
from zmqcluster.stores.queues.turns import MemberTurn, TurnResult

__all__ = ["TurnPlanner"]

TAKEN_MAX = 100  # in one turn
BACKLOG_TURNS = 20  # so many in a row that got all they wanted show a long backlog
PATIENCE_S = 10.0
CONTESTED_S = 0.5  # the rest after a paused task was due, but not to be had


class TurnPlanner:
    """The state of one member.

    Attributes:
        running: the leases that it renews.
        outcomes: those that the store has yet to confirm, the oldest first.
    """

    def __init__(self, definition: QueueDefinition, holder: str, concurrency: int) -> None:
        self.running: dict[TaskLease, None] = {}
        self.outcomes: list[TaskOutcome] = []
        self.is_stopping = False
        self._queue = definition.id
        self._is_ordered = definition.is_ordered
        self._holder = holder
        self._concurrency = concurrency
        self._overdue: set[TaskLease] = set()  # they have failed by their timeout, but still occupy a thread
        self._number = 0
        self._poll_s = -inf
        self._may_have_waiting = True
        self._may_have_paused = True  # since it has last asked
        self._paused_due_s = inf
        self._is_suspect_next = False
        self._patience_s = PATIENCE_S
        self._patient_until_s = inf
        self._long_running: set[TaskLease] = set()  # these have outlasted its patience
        self._full_turns_count = 0
        self._last_taken = 0

    @property
    def is_stuck(self) -> bool:
        """Whether overdue threads occupy all its places."""
        return len(self._overdue) >= self._concurrency

    # --- events

    def on_wake(self) -> None:
        self._may_have_waiting = True
        self._may_have_paused = True

    def poll_now(self) -> None:
        self._poll_s = -inf

    def stop_taking(self) -> None:
        self.is_stopping = True

    def on_outcome(self, outcome: TaskOutcome, *, still_runs: bool = False) -> None:
        self.running.pop(outcome.lease, None)
        self._overdue.discard(outcome.lease)
        if still_runs:
            self._overdue.add(outcome.lease)
        self.outcomes.append(outcome)
        self._may_have_waiting = True

    def release(self, lease: TaskLease) -> None:
        """Return a task without counting a try."""
        self.running.pop(lease, None)
        self._overdue.discard(lease)
        self.poll_now()

    # --- turns

    def deadline_s(self) -> float:
        """Return when a turn is due, unless something happens."""
        return min(self._poll_s, self._paused_due_s) if self._can_take_paused() else self._poll_s

    def next_turn(self, now_s: float) -> MemberTurn | None:
        is_poll = now_s >= self._poll_s
        if is_poll:
            self._poll_s = inf
            self._last_taken = 0
            self.on_wake()
        self._review_suspect(now_s)
        has_failures = any(outcome.state != HANDLED for outcome in self.outcomes)
        # At its start and after a failure, it first learns whether a task has precedence over the waiting ones.
        state, count = (WAITING, 0) if has_failures or not self._number else self._wanted(now_s)
        if not (is_poll or self.outcomes or count or (self._may_have_paused and self._free_count())):
            return None
        reads_paused = self._may_have_paused or has_failures or state == PAUSED
        self._may_have_paused = False
        if count and state == WAITING:
            self._may_have_waiting = False
        self._number += 1
        continues = self._full_turns_count >= BACKLOG_TURNS and state == WAITING and not self._is_ordered
        return MemberTurn(
            self._queue,
            self._holder,
            self._number,
            self._is_ordered,
            self.outcomes.copy(),
            wanted_count=count,
            wanted_state=state,
            is_alone=not self.running,
            reads_paused=reads_paused,
            running=[lease.number for lease in self.running] if is_poll else None,
            after=self._last_taken if continues else 0,
            sees_suspects=not self._long_running,
        )

    def _review_suspect(self, now_s: float) -> None:
        if self._long_running:
            if self.running.keys().isdisjoint(self._long_running):
                self._long_running = set()
                self._paused_due_s = now_s  # presumably it still waits, and the next turn tells
                self._is_suspect_next = True
        elif not (self._is_suspect_next and self._paused_due_s <= now_s and self.running):
            self._patience_s = PATIENCE_S
            self._patient_until_s = inf
        elif now_s < self._patient_until_s:
            self._patient_until_s = min(self._patient_until_s, now_s + self._patience_s)
        else:
            self._long_running = set(self.running)
            self._patience_s *= 2
            self._patient_until_s = inf
            self._paused_due_s = inf
            self.on_wake()

    def _wanted(self, now_s: float) -> tuple[str, int]:
        if now_s >= self._paused_due_s:
            return PAUSED, int(self._can_take_paused())
        if not self._may_have_waiting:
            return WAITING, 0
        return WAITING, min(self._free_count(), 1 if self._is_ordered else TAKEN_MAX)

    def _free_count(self) -> int:
        runs_suspect = len(self.running) == 1 and next(iter(self.running)).is_suspect
        if self.is_stopping or runs_suspect:
            return 0
        return self._concurrency - len(self.running) - len(self._overdue)

    def _can_take_paused(self) -> bool:
        return self._free_count() > 0 and not (self._is_suspect_next and self.running)

    def on_result(self, turn: MemberTurn, result: TurnResult, now_s: float) -> bool:
        """Return whether the other members are to be woken, because they may now be able to take something."""
        del self.outcomes[: len(turn.outcomes)]
        self.running.update((message.lease, None) for message in result.taken)
        if turn.wanted_count and turn.wanted_state == WAITING:
            self._note_waiting(turn, result)
        if turn.reads_paused:
            self._note_paused(turn, result, now_s)
        if result.poll is not None:
            self._poll_s = min(self._poll_s, now_s + POLL_S)
            if result.poll.is_ordered not in (None, self._is_ordered):  # an operator has changed it
                self._is_ordered = not self._is_ordered
                self.on_wake()
        has_failures = any(outcome.state != HANDLED for outcome in turn.outcomes)
        may_have_released = result.poll is not None and self._paused_due_s <= now_s
        has_taken_suspect = any(message.lease.is_suspect for message in result.taken)
        return has_failures or may_have_released or has_taken_suspect or self.is_stopping

    def _note_waiting(self, turn: MemberTurn, result: TurnResult) -> None:
        is_full = len(result.taken) == turn.wanted_count
        self._full_turns_count = self._full_turns_count + 1 if is_full else 0
        if is_full:
            self._last_taken = result.taken[-1].lease.number
        if is_full or turn.after:
            self._may_have_waiting = True

    def _note_paused(self, turn: MemberTurn, result: TurnResult, now_s: float) -> None:
        due_in_ms, is_suspect = result.next_paused or (inf, False)
        self._paused_due_s = now_s + due_in_ms / 1000
        self._is_suspect_next = bool(is_suspect)
        was_refused = turn.wanted_state == PAUSED and turn.wanted_count and not result.taken
        if was_refused and due_in_ms <= 0:
            self._paused_due_s = now_s + CONTESTED_S
