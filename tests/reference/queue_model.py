"""A plain model of the tables of stored queues. Its clock counts hours, and each pause ends with the hour."""

from dataclasses import dataclass, field

from zmqcluster.stores.queues.records import QueueDefinition, TaskLease

AT_ONCE, OVERDUE, LATER = range(3)  # when a paused task is due


@dataclass
class Message:
    scope: str
    topic: str
    id: str
    value: bytes
    stored_h: int
    keep_h: int
    is_matched: bool = False


@dataclass
class Task:
    state: str = "waiting"
    holder: str = ""
    token: int = 0
    beat: int = 0
    failed_count: int = 0
    is_suspect: bool = False
    error: str = ""
    due: int = AT_ONCE


@dataclass
class Queue:
    definition: QueueDefinition
    since_h: int
    unread: list[int]  # the numbers that its backfill has yet to examine
    tasks: dict[int, Task] = field(default_factory=dict)


class QueueModel:
    def __init__(self):
        self.now_h = 0
        self.messages = {}  # by number
        self.queues = {}  # by id

    def pass_hour(self):
        self.now_h += 1
        for queue in self.queues.values():
            for task in queue.tasks.values():
                task.due = min(task.due, OVERDUE)

    def append(self, number, message):
        """Return whether it is new."""
        key = (message.scope, message.topic, message.id)
        if any((each.scope, each.topic, each.id) == key for each in self.messages.values()):
            return False
        assert number > max(self.messages, default=0)
        self.messages[number] = message
        for queue in self.queues.values():
            self._offer(queue, number)
        return True

    def _offer(self, queue, number):
        message = self.messages[number]
        matches = message.scope == queue.definition.scope and message.topic in queue.definition.topics
        if matches and message.stored_h >= queue.since_h:
            queue.tasks[number] = Task()
            message.is_matched = True

    def create(self, wanted, past_h):
        return self.queues.setdefault(wanted.id, Queue(wanted, self.now_h - past_h, list(self.messages))).definition

    def backfill(self, queue, count):
        page = [number for number in queue.unread if number in self.messages][:count]
        for number in page:
            self._offer(queue, number)
        queue.unread = [number for number in queue.unread if page and number > page[-1]]

    def delete_expired(self):
        for number, message in list(self.messages.items()):
            is_needed = any(number in queue.tasks for queue in self.queues.values())
            if message.is_matched and message.stored_h + message.keep_h <= self.now_h and not is_needed:
                del self.messages[number]

    def turn(self, turn):
        """Return the leases that it has taken."""
        queue = self.queues[turn.queue]
        for outcome in turn.outcomes:
            self._save(queue, outcome)
        if turn.running is not None:
            for lease in self.leases(queue, turn.holder):
                task = queue.tasks[lease.number]
                if task.token < turn.number and lease.number not in turn.running:
                    task.state = "paused"
                task.beat = max(task.beat, turn.number)
            for number, task in queue.tasks.items():
                has_ended = task.state == "paused" and task.is_suspect and task.beat < turn.number
                if has_ended and task.holder == turn.holder and number in turn.running:
                    task.state = "running"
                    task.beat = turn.number
                    task.due = AT_ONCE
        for task in self._available(queue, turn)[: turn.wanted_count]:
            task.state = "running"
            task.holder = turn.holder
            task.token = task.beat = turn.number
            task.due = AT_ONCE
        return [each for each in self.leases(queue, turn.holder) if each.token == turn.number]

    def leases(self, queue, holder):
        return [
            TaskLease(number, holder, task.token, task.failed_count, task.is_suspect, self.messages[number].id)
            for number, task in sorted(queue.tasks.items())
            if task.state == "running" and task.holder == holder
        ]

    def _save(self, queue, outcome):
        task = queue.tasks.get(outcome.lease.number)
        if task is None or (task.holder, task.token) != (outcome.lease.holder, outcome.lease.token):
            return
        if outcome.state == "handled":
            del queue.tasks[outcome.lease.number]
        elif task.state == "running" and (outcome.last_beat is None or task.beat <= outcome.last_beat):
            task.state = outcome.state
            task.failed_count += 1
            task.is_suspect = outcome.last_beat is not None
            task.error = outcome.error
            task.due = LATER if outcome.pause_ms else AT_ONCE

    def _available(self, queue, turn):
        if queue.unread or turn.is_ordered != queue.definition.is_ordered:
            return []
        tasks = [task for _, task in sorted(queue.tasks.items())]
        candidates = tasks[:1] if turn.is_ordered else sorted(tasks, key=lambda task: task.due)
        return [
            task
            for task in candidates
            if task.state == turn.wanted_state and task.due != LATER and (turn.is_alone or not task.is_suspect)
        ]
