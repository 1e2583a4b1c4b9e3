"""The checkers of queue_faults.py. They read the calls of ``enqueue``, the tries, and the tables after each commit.

A node is *absent* while it is killed, or paused or cut from the store for so long that it may lose its leases. Only
that excuses a second run, and only of what that node was doing.
"""

from collections import defaultdict
from dataclasses import dataclass
from itertools import pairwise
from math import inf
from typing import NamedTuple

from tests.support.bus.bus_world import SCOPE
from zmqcluster.stores.queues.records import queue_id

WORKERS = "workers"
AUDIT = "audit"  # it is ordered
LATE = "late"  # it is created during the faults
QUEUES = {queue_id(SCOPE, name): name for name in (WORKERS, AUDIT, LATE)}
ALL_TASKS = """
SELECT queue, id, state, due_ms, is_suspect FROM zmqcluster_tasks LEFT JOIN zmqcluster_messages USING (number)
"""
SAVING_S = 3  # an outcome may take so long to reach a store that loses requests
WOKEN_S_MAX = 0.9
POLLED_S_MAX = 7


@dataclass
class Call:
    """One message, and what its functions do with it."""

    node: str
    began_s: float
    keep_s: float
    delay_s: float
    work_s: float
    failures_count: int
    is_poison: bool
    is_invalid: bool  # its last attempt in WORKERS raises an error that is not retried, until an operator retries it
    ended_s: float = inf
    is_confirmed: bool = False
    may_be_stored: bool = True
    may_be_retried: bool = False  # by an operator
    is_retried: bool = False


@dataclass(eq=False)
class Removal:
    """A cancel of one id in WORKERS, or else a purge. One whose outcome is unknown may still be committed."""

    id: str | None
    removed_count: int = 0  # of the tasks that it may have removed

    def may_remove(self, task):
        states = ("waiting", "paused") if self.id is None else ("waiting", "paused", "failed")
        return task.queue == WORKERS and self.id in (None, task.id) and task.state in states


class Task(NamedTuple):
    queue: str
    id: str
    state: str
    due_ms: int
    is_suspect: int


class QueueChecks:
    def __init__(self, world):
        self.world = world
        self.calls = {}  # by id
        self.created_s = {}  # by queue
        self.absences = defaultdict(list)  # by node, each with its start and end
        self.outages = defaultdict(list)  # of the whole store, likewise
        self.tasks = []
        self.cancelled = set()  # the ids for which a cancel has returned True
        self._removals = []
        self._removed_s = {}  # from WORKERS, by id
        self._kept = set()
        self._stored_s = {}
        self._waiting_s = {}  # by task and free member, since when
        self._problems = []
        world.store.on_change = self._on_commit

    async def watch(self, removal, operation):
        """Await a cancel or a purge, and compare its result with what has left the table meanwhile."""
        self._removals.append(removal)
        reported_count = await operation
        self._removals.remove(removal)
        if reported_count > removal.removed_count:
            self._problems.append(f"not removed: {removal} has returned {reported_count}")
        if reported_count and removal.id is not None:
            self.cancelled.add(removal.id)

    def on_reuse(self, values, refused, cancelled=()):
        """A call with used ids has ended. ``values`` are by id, and ``cancelled`` is as of the start of the call."""
        for message_id, value in values.items():
            if message_id not in refused and (value != message_id or message_id in cancelled):
                self._problems.append(f"dropped silently: {value!r} under the id {message_id}")
            if message_id in refused and value == message_id and message_id not in self._removed_s:
                self._problems.append(f"an equal message was refused: {message_id}")

    def _note_removed(self, tasks):
        remaining = {(each.queue, each.id) for each in tasks}
        for task in self.tasks:
            for removal in self._removals:
                if (task.queue, task.id) not in remaining and removal.may_remove(task):
                    removal.removed_count += 1
                    self._removed_s[task.id] = self.world.now_s()

    def _expiry_s(self, message_id):
        call = self.calls[message_id]
        return self._stored_s[message_id] + call.delay_s + call.keep_s

    def _on_commit(self, node):
        """A node would take an exception for an outage, so ``check_moment`` raises it."""
        now_s = self.world.now_s()
        tasks = [Task(QUEUES[queue], *rest) for queue, *rest in self.world.store.select(ALL_TASKS)]
        ended = _leases(self.tasks) - _leases(tasks)
        self._note_removed(tasks)
        self.tasks = tasks
        kept = set(self.world.store.ids())
        for each in kept - self._kept:
            self._stored_s[each] = now_s
        for each in sorted(self._kept - kept):
            is_due = now_s + 0.001 >= self._expiry_s(each)
            if not is_due or any(task.id is None for task in self.tasks):
                self._problems.append(f"deleted early: {each} at {now_s:.3f}")
        self._kept = kept
        for each in self.world.tries if ended else ():
            is_robbed = each.ended_s == inf and each.node != node and (each.queue, each.message.id) in ended
            if is_robbed and not (self._has_fault(each) or self._is_acknowledged_late(each, node)):
                self._problems.append(f"a healthy holder has lost its lease: {each} at {now_s:.3f}")

    def _is_acknowledged_late(self, attempt, node):
        """Whether ``node`` has completed the message of another node's attempt, as an unordered queue allows."""
        key = (attempt.queue, attempt.message.id)
        if attempt.queue == AUDIT or any((each.queue, each.id) == key for each in self.tasks):
            return False
        return any(
            each.has_returned and each.node == node for each in self.world.tries if (each.queue, each.message.id) == key
        )

    def check_moment(self, members, has_wakeups):
        """``members`` has the concurrency of those that can reach the store, by node and queue."""
        assert not self._problems, self._problems[0]
        now_s = self.world.now_s()
        running = [(each.node, each.queue) for each in self.world.tries if each.ended_s == inf]
        waiting = []
        for (node, queue), concurrency in members.items():
            count = running.count((node, queue))
            assert count <= concurrency, f"too many at a time: {queue} on {node}"
            tasks = [each for each in self.tasks if each.queue == queue]
            # A suspect runs alone. After an absence, a node may still run one that has left the store.
            may_have_suspect = self.absences[node] or any(each.is_suspect for each in tasks)
            if count < (1 if may_have_suspect else concurrency):
                waiting += [(task, node, has_wakeups) for task in _available(tasks, now_s)[:1]]
        self._waiting_s = {each: self._waiting_s.get(each, now_s) for each in waiting}
        limit_s = WOKEN_S_MAX if has_wakeups else POLLED_S_MAX
        for (task, node, _), since_s in self._waiting_s.items():
            assert now_s - since_s <= limit_s, f"waits beside a free member: {task}, {node}, since {since_s:.3f}"

    def check_end(self):
        tries = defaultdict(list)
        for each in self.world.tries:
            assert each.message.value == each.message.id, f"refused, but delivered: {each}"
            tries[each.queue, each.message.id].append(each)
        for message_id, call in self.calls.items():
            assert call.may_be_stored or message_id not in self._stored_s, f"stored after all: {message_id}"
            for queue in self.created_s:
                self._check_delivery(queue, message_id, tries[queue, message_id])
                self._check_repeats(call, tries[queue, message_id])
        self._check_order()
        for each in self._kept - {task.id for task in self.tasks}:
            assert self._expiry_s(each) + POLLED_S_MAX > self.world.now_s(), f"not deleted: {each}"

    def _check_delivery(self, queue, message_id, tries):
        call = self.calls[message_id]
        states = [each.state for each in self.tasks if (each.queue, each.id) == (queue, message_id)]
        is_owed = call.is_confirmed and call.began_s + call.keep_s > self.created_s[queue] + SAVING_S
        assert all(each.began_s + 0.001 >= call.began_s + call.delay_s for each in tries), f"early: {tries[0]}"
        if queue == WORKERS and message_id in self._removed_s:
            for each in tries:
                is_excused = self._has_fault(each) or self._has_fault(call)
                assert each.ended_s <= self._removed_s[message_id] or is_excused, f"removed, but runs: {each}"
        elif call.is_poison and queue == WORKERS:
            assert states == ["failed"] or not is_owed, f"lost: the poison {message_id} is {states}"
        elif states == ["failed"]:
            has_fault = sum(map(self._has_fault, tries)) > 1
            is_invalid = call.is_invalid and queue == WORKERS and not call.is_retried
            assert has_fault or is_invalid, f"failed without cause: {message_id} in {queue}"
        else:
            assert not states, f"unfinished: {message_id} is {states} in {queue}"
            assert any(each.has_returned for each in tries) or not is_owed, f"lost: {message_id} in {queue}"

    def _check_repeats(self, call, tries):
        if call.ended_s - call.began_s > call.keep_s and self._has_fault(call):
            return  # its retry may have come after the deletion
        for earlier, later in pairwise(each for each in tries if not self._has_fault(each)):
            assert not earlier.has_returned and earlier.ended_s <= later.began_s, f"runs twice: {earlier}, {later}"
        if tries and not self._is_operated(tries[0]) and not any(self.absences.values()):
            numbers = sorted({each.message.tries for each in tries})
            assert numbers == list(range(1, call.failures_count + 2)), f"a try was lost: {numbers} of {tries[0]}"

    def _is_operated(self, attempt):
        message_id = attempt.message.id
        return attempt.queue == WORKERS and (self.calls[message_id].may_be_retried or message_id in self._removed_s)

    def _check_order(self):
        tries = [each for each in self.world.tries if each.queue == AUDIT]
        for earlier, later in pairwise(each for each in tries if not self._has_fault(each)):
            assert earlier.ended_s <= later.began_s, f"out of order: {later} runs beside {earlier}"
        handled_s = {}
        for each in tries:
            if each.has_returned:
                handled_s[each.message.id] = min(each.ended_s, handled_s.get(each.message.id, inf))
        undelayed = {message_id: call for message_id, call in self.calls.items() if not call.delay_s}
        for each in (each for each in tries if each.message.id in undelayed):
            for other, call in undelayed.items():
                if call.is_confirmed and call.ended_s < self.calls[each.message.id].began_s:
                    assert handled_s[other] <= each.began_s, f"out of order: {each} has passed {other}"

    def _has_fault(self, work):
        """``work`` is a try or a call. After an outage, the poison can kill a node before it has saved its outcomes."""
        outages = [to_s for from_s, to_s in self.outages[work.node] if from_s - SAVING_S <= work.ended_s <= to_s]
        saved_s = max(outages, default=work.ended_s) + SAVING_S
        absences = self.absences[work.node]
        return any(from_s <= saved_s and work.began_s <= to_s + 0.1 for from_s, to_s in absences)


def _leases(tasks):
    return {(each.queue, each.id) for each in tasks if each.state == "running"}


def _available(tasks, now_s):
    """Return those of one queue that a free member can take."""
    blocking = [each for each in tasks if each.queue == AUDIT and each.state != "waiting"]
    return [each for each in blocking or tasks if each.state in ("waiting", "paused") and each.due_ms <= now_s * 1000]
