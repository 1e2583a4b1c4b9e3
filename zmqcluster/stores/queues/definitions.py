"""The definitions of stored queues: reads and creates them, and *backfills* a new queue with the retained messages.

A new queue notes the last message of the store. Each later message gets its task (its entry in that queue) from
``enqueue``. The earlier messages get theirs from the backfill, in short steps that any consumer can continue. Until the
backfill has ended, nobody fetches from the queue.

The queues of a scope share a random *version*, which changes with each change of a queue. By it, ``enqueue`` detects
that its copy of the definitions is stale.
"""

import json
import secrets
from collections.abc import Callable

from zmqcluster.stores.queues.database import (
    LAST_NUMBER,
    LOCK,
    MAINTENANCE,
    NOW_MS,
    Query,
    QueueDatabase,
    Sql,
    scope_lock_key,
    within_step,
)
from zmqcluster.stores.queues.records import QueueDefinition

PAGE_ROWS = 2_000

OF_SCOPE = "SELECT name, topics, is_ordered, version FROM zmqcluster_queues WHERE scope = :scope"
# All appends of the scope wait behind a change that waits for its lock.
SHORT_WAIT = Sql(sqlite="", postgres="SELECT set_config('lock_timeout', '1s', true)")
NEW_VERSION = "UPDATE zmqcluster_queues SET version = :version WHERE scope = :scope"
INTO_QUEUES = "zmqcluster_queues (id, scope, name, topics, is_ordered, version, since_ms, backfilled, backfill_end)"
CREATE = Sql(
    sqlite=f"""
    INSERT INTO {INTO_QUEUES}
    VALUES (:queue, :scope, :name, :topics, :is_ordered, 0, :now_ms - :past_ms, 0, ({LAST_NUMBER}))
    ON CONFLICT DO NOTHING
    """,
    postgres=f"""
    INSERT INTO {INTO_QUEUES}
    VALUES (:queue, :scope, :name, :topics, :is_ordered, 0, {NOW_MS} - :past_ms, 0, ({LAST_NUMBER}))
    ON CONFLICT DO NOTHING
    """,
)
PROGRESS = """
SELECT since_ms, backfilled, backfill_end FROM zmqcluster_queues WHERE id = :queue AND backfilled < backfill_end
"""
PAGE = f"""
SELECT number, scope, topic, time_ms, length(value) FROM zmqcluster_messages
WHERE number > :after AND number <= :end ORDER BY number LIMIT {PAGE_ROWS}
"""
IS_NEXT_STEP = "id = :queue AND backfilled = :after AND since_ms = :since_ms"
STILL_NEXT_STEP = f"EXISTS (SELECT 1 FROM zmqcluster_queues WHERE {IS_NEXT_STEP})"
SQLITE_CHOSEN = f"number IN (SELECT value FROM json_each(:numbers)) AND {STILL_NEXT_STEP}"
POSTGRES_CHOSEN = f"number = ANY(:numbers) AND {STILL_NEXT_STEP}"
# The time of a delayed message is its due time.
ADD_TASKS = Sql(
    sqlite=f"""
    INSERT INTO zmqcluster_tasks (number, queue, due_ms)
    SELECT number, :queue, CASE WHEN time_ms > :now_ms THEN time_ms ELSE 0 END
    FROM zmqcluster_messages WHERE {SQLITE_CHOSEN}
    """,
    postgres=f"""
    INSERT INTO zmqcluster_tasks (number, queue, due_ms)
    SELECT number, :queue, CASE WHEN time_ms > {NOW_MS} THEN time_ms ELSE 0 END
    FROM zmqcluster_messages WHERE {POSTGRES_CHOSEN}
    """,
)
MATCH_UNMATCHED = "zmqcluster_messages SET status = 'matched' WHERE status NOT IN ('matched', 'expired')"
SET_MATCHED = Sql(
    sqlite=f"UPDATE {MATCH_UNMATCHED} AND {SQLITE_CHOSEN}", postgres=f"UPDATE {MATCH_UNMATCHED} AND {POSTGRES_CHOSEN}"
)
ADVANCE = f"UPDATE zmqcluster_queues SET backfilled = :last WHERE {IS_NEXT_STEP}"
WAITING_COUNT = "SELECT count(*) FROM zmqcluster_tasks WHERE queue = :queue AND state = 'waiting'"


async def read_scope(database: QueueDatabase, scope: str, *checks: Query) -> tuple[int, dict[str, QueueDefinition]]:
    """Return the version of a scope, and its queues by name. ``checks`` run first, and only their errors matter."""
    *_, rows = await database.read(*checks, (OF_SCOPE, {"scope": scope}))
    queues = {
        name: QueueDefinition(scope, name, tuple(json.loads(topics)), bool(is_ordered))
        for name, topics, is_ordered, _ in rows
    }
    return rows[0][-1] if rows else 0, queues


async def change_scope(database: QueueDatabase, scope: str, *changes: Query) -> None:
    """Commit changes of the queues of a scope, between two appends."""
    lock = (LOCK, {"key": scope_lock_key(scope)})
    new_version = (NEW_VERSION, {"scope": scope, "version": secrets.randbits(63)})
    await database.write((SHORT_WAIT, {}), lock, *changes, new_version)


async def create_queue(database: QueueDatabase, wanted: QueueDefinition, past_ms: int) -> QueueDefinition:
    """Create a queue unless it exists, and return it as it is stored."""
    values = wanted._asdict() | {"queue": wanted.id, "topics": json.dumps(wanted.topics), "past_ms": past_ms}
    while True:
        _, queues = await read_scope(database, wanted.scope)
        if wanted.name in queues:
            return queues[wanted.name]
        await change_scope(database, wanted.scope, (CREATE, values))


async def backfill_step(database: QueueDatabase, queue: QueueDefinition, matches: Callable[[str], bool]) -> bool:
    """Return False if the backfill had ended. ``matches`` takes a topic."""
    [progress] = await database.read((PROGRESS, {"queue": queue.id}))
    if not progress:
        return False
    [(since_ms, after, end)] = progress
    [page] = await database.read((PAGE, {"after": after, "end": end}))
    page = within_step(page)
    numbers = [
        number
        for number, scope, topic, time_ms, _ in page
        if scope == queue.scope and time_ms > since_ms and matches(topic)
    ]
    last = page[-1][0] if page else end
    values = {"queue": queue.id, "since_ms": since_ms, "after": after, "last": last, "numbers": numbers}
    await database.write(MAINTENANCE, (ADD_TASKS, values), (SET_MATCHED, values), (ADVANCE, values))
    return True


async def waiting_count(database: QueueDatabase, queue: QueueDefinition) -> int:
    [[(count,)]] = await database.read((WAITING_COUNT, {"queue": queue.id}))
    return int(count)
