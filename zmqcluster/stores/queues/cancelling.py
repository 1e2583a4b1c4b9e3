"""Cancelling: removes messages from one stored queue, unless they are running.

It deletes the message's task in that queue, and retains the message, so its id stays in use. A tombstone records the
cancellation, so that ``enqueue`` can refuse another message with that id: see ``cancelled_scope``.

A cancel and a fetch lock the same task, so exactly one of them gets it. On PostgreSQL a locked task is skipped and
examined again, because waiting for the lock would delay everything else on this connection.
"""

import asyncio

from zmqcluster.stores.queues.database import (
    FROM_CURSOR,
    JOIN_MESSAGE,
    LAST_NUMBER,
    MAINTENANCE,
    NotCommitted,
    Query,
    QueueDatabase,
    Sql,
    within_step,
)
from zmqcluster.stores.queues.records import FAILED, PAUSED, RUNNING, WAITING, QueueDefinition, cancelled_scope
from zmqcluster.stores.queues.repairs import ADD_TOMBSTONES, EXAMINE_AGAIN
from zmqcluster.stores.queues.summary import NUMBERS_OF_ID

STEP_ROWS = 500
LOCKED_S_MAX = 30.0
LOCKED_PAUSE_S = 0.05

# The token is in no index. Without it, PostgreSQL might answer CANCELLABLE by reading the whole primary key.
CANDIDATE = "number, due_ms, token, (SELECT length(value) FROM zmqcluster_messages m WHERE m.number = t.number)"
PURGEABLE = f"""
SELECT {CANDIDATE} FROM zmqcluster_tasks t
WHERE queue = :queue AND state = :state AND {FROM_CURSOR} AND number + 0 <= :end
ORDER BY due_ms, number LIMIT :count
"""
IS_REMOVABLE = "+queue = :queue AND state NOT IN ('running', :kept_state)"  # which fits no index
CANCELLABLE = Sql(
    sqlite=f"SELECT {CANDIDATE} FROM zmqcluster_tasks t WHERE number IN ({NUMBERS_OF_ID}) AND {IS_REMOVABLE}",
    postgres=f"""
    SELECT {CANDIDATE} FROM zmqcluster_tasks t WHERE +number = ANY(ARRAY({NUMBERS_OF_ID})) AND {IS_REMOVABLE}
    """,
)

# SQLite reuses numbers, so a cancel checks the id again. A purge has the empty id.
SQLITE_REMOVED = f"""
FROM zmqcluster_tasks WHERE number IN (SELECT value FROM json_each(:numbers)) AND {IS_REMOVABLE}
    AND (:id = '' OR +number IN ({NUMBERS_OF_ID}))
"""
BURY = Sql(
    sqlite=f"""
    {ADD_TOMBSTONES} x'' FROM zmqcluster_messages WHERE number IN (SELECT number {SQLITE_REMOVED})
    ON CONFLICT DO NOTHING
    """,
    postgres="SELECT",  # REMOVE does it
)
REMOVE = Sql(
    sqlite=f"DELETE {SQLITE_REMOVED}",
    postgres=f"""
    WITH removed AS (
        DELETE FROM zmqcluster_tasks WHERE +queue = :queue AND +number = ANY(ARRAY(
            SELECT number FROM zmqcluster_tasks WHERE +number = ANY(:numbers) AND {IS_REMOVABLE} FOR UPDATE SKIP LOCKED
        )) RETURNING number
    ), tombstones AS (
        {ADD_TOMBSTONES} '' FROM removed t {JOIN_MESSAGE} ON CONFLICT DO NOTHING
    )
    SELECT count(*) FROM removed
    """,
)
REMOVED_COUNT = Sql(sqlite="SELECT changes()", postgres="SELECT")  # old versions of SQLite lack RETURNING


async def cancel(database: QueueDatabase, queue: QueueDefinition, message_id: str) -> int:
    """Remove the messages with this id, of any topic, except running ones. Return their number."""
    return await _remove(database, queue, (CANCELLABLE, {"id": message_id, "kept_state": RUNNING}))


async def purge(database: QueueDatabase, queue: QueueDefinition) -> int:
    """Remove the messages that wait for an attempt, and return their number. Those that arrive meanwhile stay."""
    [[(end,)]] = await database.read((LAST_NUMBER, {}))
    values = {"id": "", "kept_state": FAILED, "end": end, "count": STEP_ROWS}
    return sum([await _remove(database, queue, (PURGEABLE, values | {"state": each})) for each in (WAITING, PAUSED)])


async def _remove(database: QueueDatabase, queue: QueueDefinition, candidates: Query) -> int:
    """Remove tasks in short transactions, until the query finds none. Return their number."""
    statement, values = candidates
    values = values | {"queue": queue.id, "tombstone_scope": cancelled_scope(queue.scope), "due_ms": 0, "number": 0}
    total = 0
    locked_s = 0.0
    while locked_s < LOCKED_S_MAX:
        [rows] = await database.read((statement, values))
        if not rows:
            return total
        values["number"], values["due_ms"], *_ = rows[0]  # the first task may be locked, so it is read again
        chosen = values | {"numbers": [number for number, *_ in within_step(rows)]}
        steps = [(each, chosen) for each in (BURY, REMOVE, REMOVED_COUNT, EXAMINE_AGAIN)]
        _, _, postgres_count, sqlite_count, _ = await database.write(MAINTENANCE, *steps)
        [(removed_count,)] = postgres_count or sqlite_count
        total += removed_count
        if not removed_count:
            locked_s += LOCKED_PAUSE_S
            await asyncio.sleep(LOCKED_PAUSE_S)
    raise NotCommitted(f"another transaction has kept a message locked for {LOCKED_S_MAX:g} s")
