"""The progress of a stored queue, as programs see it: exact counts, and the status of one message.

A task (one message in one queue) that is stored as "waiting" or "paused" counts as *delayed* until its due time, and as
*waiting* afterwards. Counts come from one statement, and so from one snapshot: a task that changes its state meanwhile
is neither missed nor counted twice.
"""

import json
from collections import Counter
from collections.abc import Callable
from typing import Literal, NamedTuple

from zmqcluster.stores.queues.database import NOW_MS, QueueDatabase, Sql, TextList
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


# --- the progress of a batch
#
# A *batch* is the messages of one queue that a caller has named by their ids.
#
# The ids are examined a page at a time, so that the other users of the connection wait only briefly. The store groups
# its answer by state and topic, and names each id by its position in the page, which keeps the answer small.


STATUS = """
CASE WHEN status = 'unmatched' THEN 'unmatched' WHEN state IS NULL THEN 'done'
    WHEN state IN ('running', 'failed') THEN state
    WHEN due_ms > {now_ms} THEN 'delayed' ELSE 'waiting' END
"""
STATUSES_OF_IDS = Sql(
    sqlite=f"""
    SELECT {STATUS.format(now_ms=":now_ms")}, topic, json_group_array(given.key)
    FROM json_each(:ids) AS given CROSS JOIN zmqcluster_messages m ON m.id = given.value AND scope = :scope
    LEFT JOIN zmqcluster_tasks t ON t.number = m.number AND +queue = :queue
    GROUP BY 1, 2
    """,
    postgres=f"""
    SELECT {STATUS.format(now_ms=f"(SELECT {NOW_MS})")}, topic, json_agg(position - 1)
    FROM unnest(:ids) WITH ORDINALITY AS given(id, position)
    CROSS JOIN LATERAL (
        SELECT number, topic, status FROM zmqcluster_messages WHERE id = given.id AND scope = :scope OFFSET 0
    ) AS m
    LEFT JOIN LATERAL (
        SELECT state, due_ms FROM zmqcluster_tasks WHERE +number = m.number AND +queue = :queue OFFSET 0
    ) AS t ON true
    GROUP BY 1, 2
    """,
)


class PageProgress(NamedTuple):
    """The state of the messages with some ids, in one snapshot.

    Attributes:
        counts: The number of messages for each field of ``QueueCounts``.
        queued_ids: The ids of the messages that are still in the queue, including dead letters.
        unknown_ids: The ids for which the store has no message.
        unmatched: A topic for each id that has only messages which this queue has not matched.
    """

    counts: Counter[str]
    queued_ids: list[str]
    unknown_ids: list[str]
    unmatched: dict[str, str]


async def examine_page(
    database: QueueDatabase, queue: QueueDefinition, ids: list[str], matches: Callable[[str, str], bool]
) -> PageProgress:
    """``matches`` takes a pattern and a topic."""
    [rows] = await database.read((STATUSES_OF_IDS, {"queue": queue.id, "scope": queue.scope, "ids": TextList(ids)}))
    counts = Counter[str]()
    queued: set[int] = set()
    unknown = set(range(len(ids)))
    unmatched: dict[int, str] = {}
    for status, topic, encoded_positions in rows:
        positions = json.loads(encoded_positions)
        is_foreign = status == "done" and not any(matches(pattern, topic) for pattern in queue.topics)
        if status == "unmatched" or is_foreign:
            unmatched |= dict.fromkeys(positions, topic)
            continue
        if status != "done":
            counts[status] += len(positions)
            queued.update(positions)
        unknown.difference_update(positions)
    return PageProgress(
        counts,
        [ids[each] for each in sorted(queued)],
        [ids[each] for each in sorted(unknown - unmatched.keys())],
        {ids[each]: unmatched[each] for each in sorted(unknown & unmatched.keys())},
    )
