"""A plain model of the tables of stored queues. Its clock counts hours, and each backoff ends with the hour."""

from dataclasses import dataclass, field, replace

from zmqcluster.stores.queues.records import QueueDefinition, TaskLease, cancelled_scope

HOUR_MS = 3_600_000
UNDELAYED, DUE, LATER = range(3)


@dataclass
class Message:
    scope: str
    topic: str
    id: str
    value: bytes
    time_ms: int  # as the store has it
    due_h: int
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
    due: int = UNDELAYED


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
        for message in self.messages.values():
            message.time_ms -= HOUR_MS
        for queue in self.queues.values():
            for task in queue.tasks.values():
                task.due = min(task.due, DUE)

    def append(self, number, message):
        """Return whether it is new."""
        if self.has(message.scope, message.topic, message.id):
            return False
        assert number > max(self.messages, default=0)
        self.messages[number] = message
        for queue in self.queues.values():
            self._offer(queue, number)
        return True

    def has(self, *key):
        return any((each.scope, each.topic, each.id) == key for each in self.messages.values())

    def earlier(self, scope, topic, message_id):
        """Return what a producer learns of the message that has an id: its time, whether it is cancelled, its value."""
        key = (scope, topic, message_id)
        [message] = [each for each in self.messages.values() if (each.scope, each.topic, each.id) == key]
        return message.time_ms, self.has(cancelled_scope(scope), topic, message_id), message.value, ""  # no headers

    def _offer(self, queue, number):
        message = self.messages[number]
        matches = message.scope == queue.definition.scope and message.topic in queue.definition.topics
        if matches and message.due_h >= queue.since_h:
            queue.tasks[number] = Task(due=LATER if message.due_h > self.now_h else UNDELAYED)
            message.is_matched = True

    def create(self, wanted, past_h):
        return self.queues.setdefault(wanted.id, Queue(wanted, self.now_h - past_h, list(self.messages))).definition

    def backfill(self, queue, size_bytes):
        page = []
        for number in queue.unread:
            if number in self.messages and sum(len(self.messages[each].value) for each in page) < size_bytes:
                page.append(number)
        for number in page:
            self._offer(queue, number)
        queue.unread = [number for number in queue.unread if page and number > page[-1]]

    def delete_expired(self):
        for number, message in list(self.messages.items()):
            is_needed = any(number in queue.tasks for queue in self.queues.values())
            if message.is_matched and message.due_h + message.keep_h <= self.now_h and not is_needed:
                del self.messages[number]

    # --- the methods of ``bus.stored_queue``

    def counts(self, queue):
        statuses = [_status(task) for task in queue.tasks.values()]
        return tuple(statuses.count(each) for each in ("waiting", "delayed", "running", "failed"))

    def is_finished(self, queue):
        waiting, delayed, running, failed = self.counts(queue)
        return not running and (not waiting + delayed or (queue.definition.is_ordered and failed > 0))

    def status(self, queue, message_id):
        statuses = {_status(task) for task in self.tasks_with_id(queue, message_id).values()}
        if any((each.scope, each.id) == (queue.definition.scope, message_id) for each in self.messages.values()):
            statuses.add("done")
        return next((each for each in ("delayed", "waiting", "running", "failed", "done") if each in statuses), None)

    def tasks_with_id(self, queue, message_id):
        return {number: task for number, task in queue.tasks.items() if self.messages[number].id == message_id}

    def remove(self, queue, numbers, stored_numbers):
        """``stored_numbers`` has the numbers that the store has given the tombstones, by scope, topic and id."""
        tombstones = {}
        for number in numbers:
            del queue.tasks[number]
            message = self.messages[number]
            key = (cancelled_scope(message.scope), message.topic, message.id)
            if not self.has(*key):
                tombstones[stored_numbers[key]] = replace(message, scope=key[0], value=b"")
        self.messages.update(sorted(tombstones.items()))

    def retry(self, queue, message_id):
        tasks = [each for each in self.tasks_with_id(queue, message_id).values() if each.state in ("paused", "failed")]
        for task in tasks:
            task.state, task.due, task.failed_count = "paused", DUE, 0
        return len(tasks)

    # --- the parts of an exchange

    def save(self, queue, exchange_number, outcome):
        lease = outcome.lease
        task = queue.tasks.get(lease.number)
        if task is None:
            return
        has_lease = (task.holder, task.token) == (lease.holder, lease.token)
        is_renewed = outcome.last_heartbeat is not None and task.beat > outcome.last_heartbeat
        if outcome.state == "acknowledged":
            message = self.messages[lease.number]
            is_same_message = (message.id, message.topic, message.time_ms) == (lease.id, lease.topic, lease.time_ms)
            if has_lease or (is_same_message and not queue.definition.is_ordered):
                del queue.tasks[lease.number]
        elif has_lease and task.state == "running" and not is_renewed:
            task.state = "failed" if outcome.state == "failed" else "paused"
            task.due = LATER if outcome.backoff_ms else DUE
            task.beat = max(task.beat, exchange_number)
            if outcome.state != "released":
                task.failed_count += 1
                task.is_suspect = outcome.is_suspect
                task.error = outcome.error

    def heartbeat(self, queue, exchange):
        """Return the heartbeats of the other holders."""
        others = {}
        for number, task in queue.tasks.items():
            is_resumed = task.state == "paused" and number in exchange.heartbeat.running
            if task.holder != exchange.holder:
                if task.state == "running":
                    others[task.holder] = max(task.beat, others.get(task.holder, 0))
            elif task.state == "running" and number not in exchange.heartbeat.held:
                if task.token < exchange.number:
                    task.state, task.due, task.beat = "paused", DUE, exchange.number
            elif task.beat < exchange.number and (task.state == "running" or is_resumed):
                task.state, task.beat = "running", exchange.number
        return others

    def available(self, queue, exchange):
        """Return the numbers among which its fetch chooses."""
        fetch = exchange.fetch
        state, due = {"new": ("waiting", UNDELAYED), "delayed": ("waiting", DUE), "retry": ("paused", DUE)}[
            fetch.source
        ]
        is_blocked = exchange.is_ordered and any(each.state not in ("waiting", state) for each in queue.tasks.values())
        if queue.unread or exchange.is_ordered != queue.definition.is_ordered or is_blocked:
            return []
        return [
            number
            for number, task in sorted(queue.tasks.items())
            if (task.state, task.due) == (state, due)
            and (fetch.allows_suspect or not task.is_suspect)
            and (fetch.source != "new" or number > fetch.after_number)
        ]

    def lease(self, queue, number, exchange):
        task = queue.tasks[number]
        task.state, task.holder, task.token, task.beat = "running", exchange.holder, exchange.number, exchange.number
        return self._lease_of(number, task)

    def outlook(self, queue, lookahead):
        """Return the first new number, and whether the first delayed task and retry are due. None if there is none."""
        waiting = {number: task.due for number, task in queue.tasks.items() if task.state == "waiting"}
        new = [number for number, due in waiting.items() if due == UNDELAYED and number > lookahead.after_number]
        delayed = [due == DUE for due in waiting.values() if due != UNDELAYED]
        retries = [
            task.due == DUE
            for task in queue.tasks.values()
            if task.state == "paused" and (lookahead.allows_suspect or not task.is_suspect)
        ]
        return min(new, default=None), max(delayed, default=None), max(retries, default=None)

    def leases(self, queue, holder):
        tasks = sorted(queue.tasks.items())
        return [
            self._lease_of(number, task) for number, task in tasks if (task.state, task.holder) == ("running", holder)
        ]

    def _lease_of(self, number, task):
        message = self.messages[number]
        identity = (message.id, message.topic, message.time_ms, message.time_ms + message.keep_h * HOUR_MS)
        return TaskLease(number, task.holder, task.token, task.failed_count, task.is_suspect, *identity)


def _status(task):
    if task.state in ("running", "failed"):
        return task.state
    return "delayed" if task.due == LATER else "waiting"
