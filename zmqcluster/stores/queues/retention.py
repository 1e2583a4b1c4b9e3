"""Retention: deletes a message when its time is over, some queue has matched it, and it has no task.

    unmatched ──a queue matches it──> matched ──its time is over──┬── it has no task ──> deleted
                                         ^                        └── it has one ──> expired
                                         └────────────── a task of it is deleted ───────┘

Only messages with the status "matched" are examined, so the cost does not grow with an old backlog. Whoever deletes a
task must therefore, in a later statement of that transaction, change an "expired" message back to "matched".

A deleted message leaves no trace, so each queue of its scope notes that the store no longer knows all its ids. The mark
is a ``backfilled`` that exceeds ``backfill_end``. A queue whose backfill has not ended has handled no message yet.
"""

from zmqcluster.stores.queues.database import MAINTENANCE, NOW_MS, QueueDatabase, Sql, TextList, within_step
from zmqcluster.stores.queues.records import QueueDefinition

STEP_ROWS = 500

SQLITE_DUE = "FROM zmqcluster_messages WHERE status = 'matched' AND expires_ms <= :now_ms"
POSTGRES_DUE = f"FROM zmqcluster_messages WHERE status = 'matched' AND expires_ms <= {NOW_MS}"
HAS_DUE = Sql(
    sqlite=f"SELECT 1 {SQLITE_DUE} ORDER BY expires_ms LIMIT 1",
    postgres=f"SELECT 1 {POSTGRES_DUE} ORDER BY expires_ms LIMIT 1",
)
NEXT_STEP = f"expires_ms >= :from_ms ORDER BY expires_ms LIMIT {STEP_ROWS}"  # see FROM_CURSOR for why it has a start
NEXT_DUE = Sql(
    sqlite=f"SELECT number, expires_ms, scope, length(value) {SQLITE_DUE} AND {NEXT_STEP}",
    postgres=f"SELECT number, expires_ms, scope, length(value) {POSTGRES_DUE} AND {NEXT_STEP}",
)
# The deletion can be done later, so it never keeps the other users of its connection waiting for long.
BRIEF_WAIT = Sql(sqlite="", postgres="SELECT set_config('lock_timeout', '500ms', true)")

# Where the numbers are known, a status is compared with NOT IN, so that no planner prefers the index of the statuses.
IS_MATCHED = "status NOT IN ('unmatched', 'expired')"
SQLITE_STILL_DUE = f"number IN (SELECT value FROM json_each(:numbers)) AND {IS_MATCHED} AND expires_ms <= :now_ms"
POSTGRES_STILL_DUE = f"number = ANY(:numbers) AND {IS_MATCHED} AND +expires_ms <= {NOW_MS}"
SET_EXPIRED = Sql(
    sqlite=f"""
    UPDATE zmqcluster_messages SET status = 'expired'
    WHERE {SQLITE_STILL_DUE} AND EXISTS (SELECT 1 FROM zmqcluster_tasks WHERE number = zmqcluster_messages.number)
    """,
    # With the lock on the task, whoever deletes that task sees the new status in its next statement.
    postgres=f"""
    UPDATE zmqcluster_messages SET status = 'expired' WHERE {POSTGRES_STILL_DUE}
        AND EXISTS (SELECT 1 FROM zmqcluster_tasks WHERE +number = zmqcluster_messages.number FOR KEY SHARE SKIP LOCKED)
    """,
)
MARK = "UPDATE zmqcluster_queues SET backfilled = backfill_end + 1 WHERE backfilled = backfill_end AND scope IN"
MARK_QUEUES = Sql(sqlite=f"{MARK} (SELECT value FROM json_each(:scopes))", postgres=f"{MARK} (SELECT unnest(:scopes))")
IS_MARKED = "SELECT 1 FROM zmqcluster_queues WHERE id = :queue AND backfilled > backfill_end"
DELETE = Sql(
    sqlite=f"""
    DELETE FROM zmqcluster_messages
    WHERE {SQLITE_STILL_DUE} AND NOT EXISTS (SELECT 1 FROM zmqcluster_tasks WHERE number = zmqcluster_messages.number)
    """,
    postgres=f"""
    DELETE FROM zmqcluster_messages WHERE {POSTGRES_STILL_DUE}
        AND NOT EXISTS (SELECT 1 FROM zmqcluster_tasks WHERE +number = zmqcluster_messages.number LIMIT 1 OFFSET 0)
    """,
)


async def delete_step(database: QueueDatabase, from_ms: int = 0) -> int | None:
    """Examine some of the messages whose time is over. If more are waiting, return the ``from_ms`` of the next step."""
    [due] = await database.read((NEXT_DUE, {"from_ms": from_ms}))
    numbers = [number for number, *_ in within_step(due)]
    if numbers:
        chosen = {"numbers": numbers}
        mark = (MARK_QUEUES, {"scopes": TextList(sorted({scope for _, _, scope, _ in due}))})
        await database.write((BRIEF_WAIT, {}), MAINTENANCE, (SET_EXPIRED, chosen), (DELETE, chosen), mark)
    has_more = len(numbers) < len(due) or len(due) == STEP_ROWS
    return due[0][1] if has_more else None


async def knows_all_ids(database: QueueDatabase, queue: QueueDefinition) -> bool:
    """Return True if the store still has each message that the queue has ever had."""
    [rows] = await database.read((IS_MARKED, {"queue": queue.id}))
    return not rows
