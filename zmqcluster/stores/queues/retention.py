"""Retention: deletes a message when its time is over, some queue has matched it, and it has no task.

    unmatched ──a queue matches it──> matched ──its time is over──┬── it has no task ──> deleted
                                         ^                        └── it has one ──> expired
                                         └────────────── a task of it is deleted ───────┘

Only messages with the status "matched" are examined, so the cost does not grow with an old backlog.
"""

from __future__ import annotations

from zmqcluster.stores.queues.database import MAINTENANCE, QueueDatabase, within_step

__all__ = ["EXAMINE_AGAIN", "HAS_DUE", "delete_step"]

STEP_ROWS = 500

# Where the numbers are known, a status is compared with NOT IN, so that no planner prefers the index of the statuses.
DUE = "FROM zmqcluster_messages WHERE status = 'matched' AND expires_ms <= :now_ms ORDER BY expires_ms"
HAS_DUE = f"SELECT 1 {DUE} LIMIT 1"
NEXT_DUE = f"SELECT number, length(value) {DUE} LIMIT {STEP_ROWS}"
STILL_DUE = "number = ANY(:numbers) AND status NOT IN ('unmatched', 'expired') AND +expires_ms <= :now_ms"
TASKS = "SELECT 1 FROM zmqcluster_tasks WHERE +number = zmqcluster_messages.number"
# With the lock, whoever deletes that task sees the new status in its next statement, which is EXAMINE_AGAIN.
SET_EXPIRED = f"""
UPDATE zmqcluster_messages SET status = 'expired' WHERE {STILL_DUE} AND EXISTS ({TASKS} FOR KEY SHARE SKIP LOCKED)
"""
DELETE = f"DELETE FROM zmqcluster_messages WHERE {STILL_DUE} AND NOT EXISTS ({TASKS} LIMIT 1 OFFSET 0)"
EXAMINE_AGAIN = """
UPDATE zmqcluster_messages SET status = 'matched' WHERE number = :number AND status NOT IN ('unmatched', 'matched')
"""


async def delete_step(database: QueueDatabase) -> bool:
    """Examine some of the messages whose time is over. Return whether more are waiting."""
    [due] = await database.read((NEXT_DUE, {}))
    numbers = [number for number, _ in within_step(due)]
    if numbers:
        await database.write(MAINTENANCE, (SET_EXPIRED, {"numbers": numbers}), (DELETE, {"numbers": numbers}))
    return len(numbers) < len(due) or len(due) == STEP_ROWS
