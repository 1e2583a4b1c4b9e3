"""The summary of stored queues: their counts, and the messages that have had an error.

Rule: the cost does not grow with a backlog. A count reads only an index, and stops at QUEUE_COUNT_MAX. Each queue has
a transaction of its own, so that the other users of the connection wait only briefly.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from zmqcluster.stores.queues.database import JOIN_MESSAGE, QueueDatabase
from zmqcluster.stores.queues.records import FAILED, PAUSED, RUNNING, WAITING, QueueDefinition
from zmqcluster.support.constants import QUEUE_COUNT_MAX

__all__ = [
    "TASKS",
    "QueueCounts",
    "QueuedTask",
    "UnmatchedMessages",
    "all_queues",
    "count_queue",
    "count_unmatched",
    "read_content",
    "tasks_in_state",
    "tasks_with_errors",
    "tasks_with_id",
]

SAMPLE_ROWS = 1_000  # the unmatched messages whose topics are read
TOPICS_MAX = 10

QUEUES = "SELECT scope, name, topics, is_ordered FROM zmqcluster_queues"
FIRST = (
    "SELECT number FROM zmqcluster_tasks WHERE queue = :queue AND state = :state ORDER BY due_ms, number LIMIT :count"
)
COUNT_AND_AGE = f"""
SELECT total, (SELECT :now_ms - time_ms FROM zmqcluster_messages WHERE number = oldest)
FROM (SELECT count(*) AS total, min(number) AS oldest FROM ({FIRST}) AS tasks) AS counted
"""
UNMATCHED = "FROM zmqcluster_messages WHERE status = 'unmatched' ORDER BY expires_ms LIMIT :count"
UNMATCHED_COUNT = f"SELECT count(*) FROM (SELECT 1 {UNMATCHED}) AS messages"
UNMATCHED_TOPICS = f"SELECT DISTINCT scope, topic FROM (SELECT scope, topic {UNMATCHED}) AS messages"
TASKS = f"""
SELECT t.number, id, topic, publisher, time_ms, state, failed_count, error, holder
FROM (SELECT * FROM zmqcluster_tasks WHERE +number = ANY({{numbers}}) AND +queue = :queue) AS t
{JOIN_MESSAGE}
"""
IN_STATE = TASKS.format(numbers=f"ARRAY({FIRST})")
WITH_ERRORS = IN_STATE + "WHERE error <> ''"
WITH_ID = TASKS.format(numbers="ARRAY(SELECT number FROM zmqcluster_messages WHERE id = :id)")
CONTENT = "SELECT headers, value FROM zmqcluster_messages WHERE number = :number"


class QueueCounts(NamedTuple):
    """``waiting`` includes those between two tries. ``oldest_s`` is the age of the oldest that waits or runs."""

    waiting: int
    running: int
    failed: int
    oldest_s: float | None


class UnmatchedMessages(NamedTuple):
    """Those of all scopes. ``topics`` are examples, each after its scope."""

    total: int
    topics: list[tuple[str, str]]

    def may_include(self, scope: str) -> bool:
        has_all_topics = self.total <= SAMPLE_ROWS and len(self.topics) < TOPICS_MAX
        return not has_all_topics or any(its_scope == scope for its_scope, _ in self.topics)


class QueuedTask(NamedTuple):
    """A message in one queue. ``error`` is that of its last failed try, usually a traceback."""

    number: int
    id: str
    topic: str
    publisher: str
    time_ms: int
    state: str
    failed_count: int
    error: str
    holder: str  # of its last lease

    @property
    def error_line(self) -> str:
        """The line that names the last exception."""
        lines = self.error.rpartition("Traceback (most recent call last):\n")[2].splitlines()
        lines = [line.partition("| ")[2] if line.lstrip().startswith("| ") else line for line in lines]  # of a group
        return next((line for line in lines if line[:1].strip()), "")


async def all_queues(database: QueueDatabase) -> list[QueueDefinition]:
    """Return those of all scopes, sorted. One without topics is being deleted."""
    [rows] = await database.read((QUEUES, {}))
    return sorted(
        QueueDefinition(scope, name, tuple(json.loads(topics)), bool(is_ordered))
        for scope, name, topics, is_ordered in rows
    )


async def count_queue(database: QueueDatabase, queue: QueueDefinition) -> QueueCounts:
    values = {"queue": queue.id, "count": QUEUE_COUNT_MAX}
    states = (WAITING, PAUSED, RUNNING, FAILED)
    answers = await database.read(*[(COUNT_AND_AGE, values | {"state": state}) for state in states])
    waiting, paused, running, failed = (count for [(count, _)] in answers)
    ages_s = [max(0, age_ms) / 1000 for [(_, age_ms)] in answers[:-1] if age_ms is not None]
    return QueueCounts(min(waiting + paused, QUEUE_COUNT_MAX), running, failed, max(ages_s, default=None))


async def count_unmatched(database: QueueDatabase) -> UnmatchedMessages:
    [(total,)], topics = await database.read(
        (UNMATCHED_COUNT, {"count": QUEUE_COUNT_MAX}), (UNMATCHED_TOPICS, {"count": SAMPLE_ROWS})
    )
    return UnmatchedMessages(total, sorted(topics)[:TOPICS_MAX])


async def tasks_with_errors(database: QueueDatabase, queue: QueueDefinition, count_max: int) -> list[QueuedTask]:
    """Return the first failed tasks, and after them those that are being retried."""
    values = {"queue": queue.id, "count": count_max}
    answers = await database.read(*[(WITH_ERRORS, values | {"state": state}) for state in (FAILED, PAUSED, RUNNING)])
    return [QueuedTask(*row) for rows in answers for row in sorted(rows)][:count_max]


async def tasks_in_state(
    database: QueueDatabase, queue: QueueDefinition, state: str, count_max: int
) -> list[QueuedTask]:
    [rows] = await database.read((IN_STATE, {"queue": queue.id, "count": count_max, "state": state}))
    return [QueuedTask(*row) for row in sorted(rows)]


async def tasks_with_id(database: QueueDatabase, queue: QueueDefinition, message_id: str) -> list[QueuedTask]:
    """There are several if messages of different topics have that id."""
    [rows] = await database.read((WITH_ID, {"queue": queue.id, "id": message_id}))
    return [QueuedTask(*row) for row in sorted(rows)]


async def read_content(database: QueueDatabase, task: QueuedTask) -> tuple[dict[str, str], bytes] | None:
    """Return the headers and the encoded value; None if the message has been deleted."""
    [rows] = await database.read((CONTENT, {"number": task.number}))
    return next(((json.loads(headers or "{}"), value) for headers, value in rows), None)
