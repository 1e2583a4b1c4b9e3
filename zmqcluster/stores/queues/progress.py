"""The progress of a stored queue, as programs see it: exact counts, and the status of one message.

A task (one message in one queue) that is stored as "waiting" or "paused" counts as *delayed* until its due time, and as
*waiting* afterwards. Counts come from one statement, and so from one snapshot: a task that changes its state meanwhile
is neither missed nor counted twice.
"""

from typing import Literal, NamedTuple

from zmqcluster.stores.queues.database import NOW_MS, QueueDatabase, Sql
from zmqcluster.stores.queues.records import FAILED, RUNNING, QueueDefinition
from zmqcluster.stores.queues.summary import WITH_ID, QueuedTask, count_groups
from zmqcluster.support.constants import QUEUE_COUNT_MAX

MessageStatus = Literal["delayed", "waiting", "running", "failed", "done"]
LEAST_FINISHED_FIRST: tuple[MessageStatus, ...] = ("delayed", "waiting", "running", "failed")

OF_QUEUE = "FROM zmqcluster_tasks WHERE queue = :queue"
COUNTS = Sql(
    sqlite=f"SELECT state, count(*), sum(due_ms > :now_ms) {OF_QUEUE} GROUP BY state",
    postgres=f"SELECT state, count(*), count(*) FILTER (WHERE due_ms > (SELECT {NOW_MS})) {OF_QUEUE} GROUP BY state",
)
HAS_TASKS = f"""
SELECT EXISTS (SELECT 1 {OF_QUEUE} AND state = 'waiting'), EXISTS (SELECT 1 {OF_QUEUE} AND state = 'paused'),
    EXISTS (SELECT 1 {OF_QUEUE} AND state = 'running'), EXISTS (SELECT 1 {OF_QUEUE} AND state = 'failed')
"""
IS_RETAINED = "SELECT 1 FROM zmqcluster_messages WHERE id = :id AND scope = :scope LIMIT 1"


class QueueCounts(NamedTuple):
    """The number of messages in each state of a stored queue. Acknowledged messages are not counted.

    Attributes:
        waiting: Messages that are ready for a consumer.
        delayed: Messages whose ``delay_s`` has not passed, or that wait for the backoff before a retry.
        running: Messages that a consumer has fetched and not yet acknowledged.
        failed: Dead letters, which stay in the queue until they are retried or removed.
    """

    waiting: int
    delayed: int
    running: int
    failed: int


async def exact_counts(database: QueueDatabase, queue: QueueDefinition) -> QueueCounts:
    [rows] = await database.read((COUNTS, {"queue": queue.id}))
    counts = dict.fromkeys(QueueCounts._fields, 0)
    for state, total, delayed_count in rows:
        if state in (RUNNING, FAILED):
            counts[state] = total
        else:
            counts["waiting"] += total - delayed_count
            counts["delayed"] += delayed_count
    return QueueCounts(**counts)


async def capped_counts(database: QueueDatabase, queue: QueueDefinition) -> QueueCounts:
    """Return counts that stop at QUEUE_COUNT_MAX, and need not be from one snapshot. They are cheap for any backlog."""
    groups = await count_groups(database, queue)
    waiting_count = groups.undelayed.total + groups.due.total + groups.due_retries.total
    counts = (waiting_count, groups.delayed.total + groups.in_backoff.total, groups.running.total, groups.failed.total)
    return QueueCounts._make(min(count, QUEUE_COUNT_MAX) for count in counts)


async def is_stopped(database: QueueDatabase, queue: QueueDefinition) -> bool:
    """Return whether a dead letter has stopped this ordered queue, and no message is running any longer."""
    if not queue.is_ordered:
        return False
    [[(_, _, has_running, has_failed)]] = await database.read((HAS_TASKS, {"queue": queue.id}))
    return bool(has_failed and not has_running)


async def final_counts(database: QueueDatabase, queue: QueueDefinition) -> QueueCounts | None:
    """Return the counts if the queue is finished, or else None, which costs the same for any backlog."""
    [[has_tasks]] = await database.read((HAS_TASKS, {"queue": queue.id}))
    if not _is_finished(queue, QueueCounts(*has_tasks)):
        return None
    counts = await exact_counts(database, queue)
    return counts if _is_finished(queue, counts) else None


def _is_finished(queue: QueueDefinition, counts: QueueCounts) -> bool:
    is_blocked = queue.is_ordered and counts.failed > 0
    return not counts.running and (is_blocked or not (counts.waiting or counts.delayed))


async def status_of(database: QueueDatabase, queue: QueueDefinition, message_id: str) -> MessageStatus | None:
    values = {"queue": queue.id, "scope": queue.scope, "id": message_id}
    # In the other order, a message that is committed between the two statements would seem to be done.
    retained, tasks = await database.read((IS_RETAINED, values), (WITH_ID, values))
    if not tasks:
        return "done" if retained else None
    return LEAST_FINISHED_FIRST[min(LEAST_FINISHED_FIRST.index(_status(QueuedTask(*row))) for row in tasks)]


def _status(task: QueuedTask) -> MessageStatus:
    if task.state == RUNNING:
        return "running"
    if task.state == FAILED:
        return "failed"
    return "waiting" if task.is_due else "delayed"
