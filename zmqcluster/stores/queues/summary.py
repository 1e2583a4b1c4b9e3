"""Summaries of stored queues for operators: approximate counts, the messages that have had an error, and listings.

The cost does not grow with a backlog: a count reads only an index, and stops at QUEUE_COUNT_MAX. Each queue has a
transaction of its own, so that the other users of the connection wait only briefly. progress.py has the exact counts.
"""

import json
from collections.abc import AsyncIterator
from typing import NamedTuple

from zmqcluster.stores.queues.database import FROM_CURSOR, JOIN_MESSAGE, LAST_NUMBER, NOW_MS, Query, QueueDatabase, Sql
from zmqcluster.stores.queues.records import FAILED, PAUSED, RUNNING, WAITING, QueueDefinition
from zmqcluster.support.constants import QUEUE_COUNT_MAX

SAMPLE_ROWS = 1_000  # the unmatched messages whose topics are read
TOPICS_MAX = 10
NEVER_MS = 2**62

QUEUES = """
SELECT scope, name, topics, is_ordered FROM zmqcluster_queues q
WHERE topics <> '[]' OR :with_deleted = 1
    OR (SELECT 1 FROM zmqcluster_tasks WHERE queue = q.id ORDER BY state LIMIT 1) = 1
"""
IN_ORDER = "ORDER BY due_ms, number LIMIT :count"
FIRST = f"SELECT number FROM zmqcluster_tasks WHERE queue = :queue AND state = :state {IN_ORDER}"
CLOCK = Sql(sqlite="SELECT :now_ms", postgres=f"SELECT {NOW_MS}")
COUNT_AND_TIME = f"""
SELECT total, first_due_ms, (SELECT time_ms FROM zmqcluster_messages WHERE number = oldest)
FROM (
    SELECT count(*) AS total, min(due_ms) AS first_due_ms, min(number) AS oldest FROM (
        SELECT number, due_ms FROM zmqcluster_tasks
        WHERE queue = :queue AND state = :state AND due_ms BETWEEN :from_ms AND :to_ms {IN_ORDER}
    ) AS tasks
) AS counted
"""
UNMATCHED = "FROM zmqcluster_messages WHERE status = 'unmatched' ORDER BY expires_ms LIMIT :count"
UNMATCHED_COUNT = f"SELECT count(*) FROM (SELECT 1 {UNMATCHED}) AS messages"
UNMATCHED_TOPICS = f"SELECT DISTINCT scope, topic FROM (SELECT scope, topic {UNMATCHED}) AS messages"
NUMBERS_OF_ID = "SELECT number FROM zmqcluster_messages WHERE id = :id"
# The fields of a QueuedTask, except for the last.
TASK_FIELDS = "t.number, id, topic, publisher, time_ms, state, failed_count, error, holder, due_ms"
# The tasks with these ``numbers``.
SQLITE_TASKS = f"""
SELECT {TASK_FIELDS}, due_ms <= :now_ms
FROM (SELECT * FROM zmqcluster_tasks WHERE number IN (SELECT * FROM ({{numbers}})) AND +queue = :queue) AS t
JOIN zmqcluster_messages m ON m.number = t.number + 0
"""
POSTGRES_TASKS = f"""
SELECT {TASK_FIELDS}, due_ms <= {NOW_MS}
FROM (SELECT * FROM zmqcluster_tasks WHERE +number = ANY(ARRAY({{numbers}})) AND +queue = :queue) AS t
{JOIN_MESSAGE}
"""
IN_STATE = Sql(sqlite=SQLITE_TASKS.format(numbers=FIRST), postgres=POSTGRES_TASKS.format(numbers=FIRST))
WITH_ID = Sql(sqlite=SQLITE_TASKS.format(numbers=NUMBERS_OF_ID), postgres=POSTGRES_TASKS.format(numbers=NUMBERS_OF_ID))
CONTENT = "SELECT headers, value FROM zmqcluster_messages WHERE number = :number"


class QueueSummary(NamedTuple):
    """The figures of one queue. Their names are keys of ``queues --json``.

    Attributes:
        waiting: the backlog, which includes the messages that wait for a retry.
        oldest_s: the age of the oldest message that waits or runs, counted from the end of its ``delay_s``.
        delayed: the messages whose ``delay_s`` has not passed. They are no backlog, so no other figure includes them.
    """

    waiting: int
    running: int
    failed: int
    oldest_s: float | None
    delayed: int


class TaskGroupCount(NamedTuple):
    """The row of COUNT_AND_TIME. The times are None if ``total`` is 0."""

    total: int
    first_due_ms: int | None
    first_enqueued_ms: int | None


class TaskGroups(NamedTuple):
    """The tasks of one queue at the time ``now_ms``. ``due`` and ``delayed`` are those that have a ``delay_s``."""

    now_ms: int
    undelayed: TaskGroupCount
    due: TaskGroupCount
    delayed: TaskGroupCount
    due_retries: TaskGroupCount
    in_backoff: TaskGroupCount
    running: TaskGroupCount
    failed: TaskGroupCount


class UnmatchedMessages(NamedTuple):
    """Those of all scopes. ``topics`` are examples, each after its scope."""

    total: int
    topics: list[tuple[str, str]]

    def may_include(self, scope: str) -> bool:
        has_all_topics = self.total <= SAMPLE_ROWS and len(self.topics) < TOPICS_MAX
        return not has_all_topics or any(its_scope == scope for its_scope, _ in self.topics)


class QueuedTask(NamedTuple):
    """A message in one queue. ``error`` is that of its last failed attempt, usually a traceback."""

    number: int
    id: str
    topic: str
    publisher: str
    time_ms: int
    state: str
    failed_count: int
    error: str
    holder: str  # of its last lease
    due_ms: int  # of a waiting or paused task: the end of its delay or backoff, or 0
    is_due: int  # of a waiting or paused task: whether its delay or backoff has passed

    @property
    def error_line(self) -> str:
        """The line that names the last exception."""
        lines = self.error.rpartition("Traceback (most recent call last):\n")[2].splitlines()
        lines = [line.partition("| ")[2] if line.lstrip().startswith("| ") else line for line in lines]  # of a group
        return next((line for line in lines if line[:1].strip()), "")


async def all_queues(database: QueueDatabase, *, with_deleted: bool = False) -> list[QueueDefinition]:
    """Return those of all scopes, sorted. One without topics is being deleted, and is deleted once it has no tasks."""
    [rows] = await database.read((QUEUES, {"with_deleted": int(with_deleted)}))
    return sorted(
        QueueDefinition(scope, name, tuple(json.loads(topics)), bool(is_ordered))
        for scope, name, topics, is_ordered in rows
    )


async def read_clock_ms(database: QueueDatabase) -> int:
    [[(now_ms,)]] = await database.read((CLOCK, {}))
    return int(now_ms)


async def count_groups(database: QueueDatabase, queue: QueueDefinition) -> TaskGroups:
    def group(state: str, from_ms: int = 0, to_ms: int = NEVER_MS) -> Query:
        values = {"queue": queue.id, "state": state, "from_ms": from_ms, "to_ms": to_ms, "count": QUEUE_COUNT_MAX}
        return COUNT_AND_TIME, values

    now_ms = await read_clock_ms(database)
    waiting_groups = group(WAITING, 0, 0), group(WAITING, 1, now_ms), group(WAITING, now_ms + 1)
    paused_groups = group(PAUSED, 0, now_ms), group(PAUSED, now_ms + 1)
    answers = await database.read(*waiting_groups, *paused_groups, group(RUNNING), group(FAILED))
    return TaskGroups(now_ms, *(TaskGroupCount(*row) for [row] in answers))


async def count_queue(database: QueueDatabase, queue: QueueDefinition) -> QueueSummary:
    groups = await count_groups(database, queue)
    backlog = (groups.undelayed, groups.due_retries, groups.in_backoff)
    times_ms = [groups.due.first_due_ms, *(each.first_enqueued_ms for each in (*backlog, groups.running))]
    oldest_s = max((max(0, groups.now_ms - each) / 1000 for each in times_ms if each is not None), default=None)
    waiting_count = min(sum(each.total for each in (*backlog, groups.due)), QUEUE_COUNT_MAX)
    return QueueSummary(waiting_count, groups.running.total, groups.failed.total, oldest_s, groups.delayed.total)


async def count_unmatched(database: QueueDatabase) -> UnmatchedMessages:
    [(total,)], topics = await database.read(
        (UNMATCHED_COUNT, {"count": QUEUE_COUNT_MAX}), (UNMATCHED_TOPICS, {"count": SAMPLE_ROWS})
    )
    return UnmatchedMessages(total, sorted(topics)[:TOPICS_MAX])


async def tasks_with_errors(database: QueueDatabase, queue: QueueDefinition, count_max: int) -> list[QueuedTask]:
    """Return the first failed tasks, and after them those that are being retried."""
    values = {"queue": queue.id, "count": count_max}
    answers = await database.read(*[(IN_STATE, values | {"state": state}) for state in (FAILED, PAUSED, RUNNING)])
    tasks = [QueuedTask(*row) for rows in answers for row in sorted(rows)]
    return [task for task in tasks if task.error][:count_max]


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


# --- listings
#
# A listing has the messages of one queue that have a status, a page at a time, so a backlog of any size fits in memory.
#
# The statuses are those of ``QueueCounts``. A listing leaves out the messages that arrive after its start. Its pages
# are not from one snapshot, so a message whose state changes meanwhile may be missed, or may appear twice.


PAGE_ROWS = 500

IN_RANGE = f"""
WHERE queue = :queue AND state = :state AND {FROM_CURSOR} AND due_ms <= :to_ms AND t.number + 0 <= :end
ORDER BY due_ms, t.number LIMIT :count
"""
LISTED_PAGE = Sql(
    sqlite=f"""
    SELECT {TASK_FIELDS}, due_ms <= :now_ms
    FROM zmqcluster_tasks t CROSS JOIN zmqcluster_messages m ON m.number = t.number {IN_RANGE}
    """,
    postgres=f"SELECT {TASK_FIELDS}, due_ms <= {NOW_MS} FROM zmqcluster_tasks t {JOIN_MESSAGE} {IN_RANGE}",
)


async def pages_with_status(
    database: QueueDatabase, queue: QueueDefinition, status: str, *, states: tuple[str, ...] = (PAUSED, WAITING)
) -> AsyncIterator[list[QueuedTask]]:
    """Waiting and delayed messages come from each of ``states`` in turn, in the order of their due times."""
    now_ms = await read_clock_ms(database)
    [[(end,)]] = await database.read((LAST_NUMBER, {}))
    from_ms = now_ms + 1 if status == "delayed" else 0
    to_ms = now_ms if status == "waiting" else NEVER_MS
    for state in states if status in ("waiting", "delayed") else (status,):
        values = {"queue": queue.id, "state": state, "to_ms": to_ms, "end": end, "count": PAGE_ROWS}
        cursor = {"due_ms": from_ms, "number": 0}
        while True:
            [rows] = await database.read((LISTED_PAGE, values | cursor))
            if not rows:
                break
            page = [QueuedTask(*row) for row in rows]
            yield page
            cursor = {"due_ms": page[-1].due_ms, "number": page[-1].number + 1}
