"""Lists the messages of one queue that have a status, a page at a time, so that a backlog of any size fits in memory.

The statuses are those of ``QueueCounts``. A listing leaves out the messages that arrive after its start. Its pages are
not from one snapshot, so a message whose state changes meanwhile may be missed, or may appear twice.
"""

from collections.abc import AsyncIterator

from zmqcluster.stores.queues.database import FROM_CURSOR, JOIN_MESSAGE, LAST_NUMBER, NOW_MS, QueueDatabase, Sql
from zmqcluster.stores.queues.records import PAUSED, WAITING, QueueDefinition
from zmqcluster.stores.queues.summary import NEVER_MS, TASK_FIELDS, QueuedTask, read_clock_ms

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
