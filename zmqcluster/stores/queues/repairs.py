"""Repairs of stored queues: the changes that an operator or a program makes while consumers may be running.

Rule: bulk work goes in short transactions, and may be interrupted and repeated. It passes once over the messages that
existed at its start, so it ends even while messages keep failing.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterable

from zmqcluster.stores.queues.database import (
    FROM_CURSOR,
    JOIN_MESSAGE,
    LAST_NUMBER,
    MAINTENANCE,
    NOW_MS,
    NotCommitted,
    Query,
    QueueDatabase,
    Rows,
    Sql,
    within_step,
)
from zmqcluster.stores.queues.definitions import change_scope
from zmqcluster.stores.queues.records import FAILED, PAUSED, RUNNING, WAITING, QueueDefinition, cancelled_scope
from zmqcluster.stores.queues.summary import (
    NUMBERS_OF_ID,
    POSTGRES_TASKS,
    SQLITE_TASKS,
    QueuedTask,
    pages_with_status,
    tasks_with_id,
)

STEP_ROWS = 500
NUMBER_MAX = 2**63 - 1

PAGE = "number > :after AND number <= :end ORDER BY number LIMIT :count"
NUMBER_AND_SIZE = "number, (SELECT length(value) FROM zmqcluster_messages m WHERE m.number = t.number)"
FAILED_PAGE = f"""
SELECT {NUMBER_AND_SIZE} FROM zmqcluster_tasks t WHERE queue = :queue AND state = 'failed' AND due_ms = 0 AND {PAGE}
"""
SQLITE_NUMBERS = "SELECT value FROM json_each(:numbers)"
SQLITE_CHOSEN = f"number IN ({SQLITE_NUMBERS}) AND +queue = :queue"
POSTGRES_CHOSEN = "+number = ANY(:numbers) AND +queue = :queue"
# These conditions fit no index, so the rows are found by their numbers.
IS_FAILED = "state NOT IN ('paused', 'running', 'waiting')"
IS_PAUSED = "state NOT IN ('failed', 'running', 'waiting')"
IS_EXPIRED = "status NOT IN ('unmatched', 'matched')"
IS_UNMATCHED = "status NOT IN ('matched', 'expired')"

STILL_FAILED = Sql(
    sqlite=SQLITE_TASKS.format(numbers=SQLITE_NUMBERS) + f"WHERE {IS_FAILED}",
    postgres=POSTGRES_TASKS.format(numbers="SELECT unnest(:numbers)") + f"WHERE {IS_FAILED}",
)
# It locks the tasks, so no consumer fetches one between STILL_FAILED and the change.
FAIL_PAUSED = Sql(
    sqlite=f"UPDATE zmqcluster_tasks SET state = 'failed' WHERE {SQLITE_CHOSEN} AND {IS_PAUSED}",
    postgres=f"UPDATE zmqcluster_tasks SET state = 'failed' WHERE {POSTGRES_CHOSEN} AND {IS_PAUSED}",
)
START_OVER = "SET state = 'paused', due_ms = 0, failed_count = 0"
RETRY = Sql(
    sqlite=f"UPDATE zmqcluster_tasks {START_OVER} WHERE {SQLITE_CHOSEN} AND {IS_FAILED}",
    postgres=f"UPDATE zmqcluster_tasks {START_OVER} WHERE {POSTGRES_CHOSEN} AND {IS_FAILED}",
)
STILL_PAUSED = Sql(
    sqlite=SQLITE_TASKS.format(numbers=SQLITE_NUMBERS) + f"WHERE {IS_PAUSED}",
    postgres=POSTGRES_TASKS.format(numbers="SELECT unnest(:numbers)") + f"WHERE {IS_PAUSED}",
)
END_BACKOFF = Sql(
    sqlite=f"UPDATE zmqcluster_tasks SET due_ms = 0 WHERE {SQLITE_CHOSEN} AND {IS_PAUSED}",
    postgres=f"UPDATE zmqcluster_tasks SET due_ms = 0 WHERE {POSTGRES_CHOSEN} AND {IS_PAUSED}",
)
# See ``cancelled_scope``. The statement continues with an empty value, and the messages.
ADD_TOMBSTONES = """
INSERT INTO zmqcluster_messages (scope, topic, id, publisher, time_ms, expires_ms, status, headers, value)
SELECT :tombstone_scope, topic, id, publisher, time_ms, expires_ms, 'matched', '',
"""
BURY_FAILED = Sql(
    sqlite=f"""
    {ADD_TOMBSTONES} x'' FROM zmqcluster_messages
    WHERE number IN (SELECT number FROM zmqcluster_tasks WHERE {SQLITE_CHOSEN} AND {IS_FAILED}) ON CONFLICT DO NOTHING
    """,
    postgres=f"""
    {ADD_TOMBSTONES} ''
    FROM (SELECT number FROM zmqcluster_tasks WHERE {POSTGRES_CHOSEN} AND {IS_FAILED} FOR UPDATE) t {JOIN_MESSAGE}
    ON CONFLICT DO NOTHING
    """,
)
DROP = Sql(
    sqlite=f"DELETE FROM zmqcluster_tasks WHERE {SQLITE_CHOSEN} AND {IS_FAILED}",
    postgres=f"DELETE FROM zmqcluster_tasks WHERE {POSTGRES_CHOSEN} AND {IS_FAILED}",
)
# It follows each deletion of tasks, or their expired messages would stay for ever: see retention.py.
EXAMINE_AGAIN = Sql(
    sqlite=f"UPDATE zmqcluster_messages SET status = 'matched' WHERE number IN ({SQLITE_NUMBERS}) AND {IS_EXPIRED}",
    postgres=f"UPDATE zmqcluster_messages SET status = 'matched' WHERE number = ANY(:numbers) AND {IS_EXPIRED}",
)

SET_TOPICS = "UPDATE zmqcluster_queues SET topics = :topics WHERE id = :queue"
SET_ORDERED = "UPDATE zmqcluster_queues SET is_ordered = :is_ordered WHERE id = :queue"
CLOSE_AT = "UPDATE zmqcluster_queues SET topics = '[]', backfilled = backfill_end, since_ms = {} WHERE id = :queue"
CLOSE = Sql(sqlite=CLOSE_AT.format(":now_ms"), postgres=CLOSE_AT.format(NOW_MS))
CLOSED = "FROM zmqcluster_queues WHERE id = :queue AND topics = '[]'"
# See FROM_CURSOR for why it has a cursor.
REMAINING = f"""
SELECT state, due_ms, {NUMBER_AND_SIZE} FROM zmqcluster_tasks t
WHERE queue = :queue AND (state, due_ms, number) >= (:state, :due_ms, :number) AND EXISTS (SELECT 1 {CLOSED})
ORDER BY state, due_ms, number LIMIT :count
"""
DELETE_TASKS = Sql(
    sqlite=f"DELETE FROM zmqcluster_tasks WHERE {SQLITE_CHOSEN} AND EXISTS (SELECT 1 {CLOSED})",
    postgres=f"DELETE FROM zmqcluster_tasks WHERE {POSTGRES_CHOSEN} AND EXISTS (SELECT 1 {CLOSED})",
)
DELETE_QUEUE = f"DELETE {CLOSED} AND NOT EXISTS (SELECT 1 FROM zmqcluster_tasks WHERE queue = :queue)"

EARLIEST_TO_DELETION = "SELECT {} - :past_ms, since_ms " + CLOSED
REPLAYED_TIMES = Sql(sqlite=EARLIEST_TO_DELETION.format(":now_ms"), postgres=EARLIEST_TO_DELETION.format(NOW_MS))

MESSAGE_PAGE = f"SELECT number, scope, topic, status, time_ms, length(value) FROM zmqcluster_messages WHERE {PAGE}"
STILL_UNMATCHED = Sql(
    sqlite=f"SELECT number FROM zmqcluster_messages WHERE number IN ({SQLITE_NUMBERS}) AND {IS_UNMATCHED}",
    postgres=f"SELECT number FROM zmqcluster_messages WHERE number = ANY(:numbers) AND {IS_UNMATCHED}",
)
DROP_UNMATCHED = Sql(
    sqlite=f"DELETE FROM zmqcluster_messages WHERE number IN ({SQLITE_NUMBERS}) AND {IS_UNMATCHED}",
    postgres=f"DELETE FROM zmqcluster_messages WHERE number = ANY(:numbers) AND {IS_UNMATCHED}",
)


async def failed_pages(database: QueueDatabase, queue: QueueDefinition) -> AsyncIterator[list[int]]:
    """Yield the numbers of the failed messages, each time as many as one transaction may change."""
    async for page in _pages(database, FAILED_PAGE, queue=queue.id):
        yield [number for number, _ in page]


async def retry(database: QueueDatabase, queue: QueueDefinition, message_id: str) -> int:
    """Give the messages with this id all their attempts again, if they are failed or paused. Return their number."""
    numbers = [task.number for task in await tasks_with_id(database, queue, message_id)]
    return len(await retry_failed(database, queue, numbers, fails_paused=True)) if numbers else 0


async def retry_failed(
    database: QueueDatabase, queue: QueueDefinition, numbers: list[int], *, fails_paused: bool = False
) -> list[QueuedTask]:
    """Give those that are failed all their attempts again, and return them as they were."""
    return await _change_failed(database, queue, numbers, [RETRY], fails_paused)


async def end_backoffs(database: QueueDatabase, queue: QueueDefinition) -> AsyncIterator[list[QueuedTask]]:
    """Make the messages that wait for a retry due, and yield them in pages. They keep their count of attempts."""
    # All are found first. Otherwise a message that fails again would be found again, until it had no attempt left.
    pages = pages_with_status(database, queue, "delayed", states=(PAUSED,))
    for numbers in [[task.number for task in page] async for page in pages]:
        values = {"queue": queue.id, "numbers": numbers}
        _, _, rows = await database.write(MAINTENANCE, (END_BACKOFF, values), (STILL_PAUSED, values))
        yield [QueuedTask(*row) for row in sorted(rows)]


async def drop_failed(
    database: QueueDatabase, queue: QueueDefinition, numbers: list[int], *, fails_paused: bool = False
) -> list[QueuedTask]:
    """Remove those that are failed from this queue, as a cancel does, and return them."""
    return await _change_failed(database, queue, numbers, [BURY_FAILED, DROP, EXAMINE_AGAIN], fails_paused)


async def _change_failed(
    database: QueueDatabase, queue: QueueDefinition, numbers: list[int], changes: list[Sql], fails_paused: bool
) -> list[QueuedTask]:
    """With ``fails_paused``, the transaction first fails those that wait for a retry."""
    values = {"queue": queue.id, "numbers": numbers, "tombstone_scope": cancelled_scope(queue.scope)}
    statements = [FAIL_PAUSED, STILL_FAILED, *changes] if fails_paused else [STILL_FAILED, *changes]
    _, *answers = await database.write(MAINTENANCE, *[(text, values) for text in statements])
    return [QueuedTask(*row) for row in sorted(answers[statements.index(STILL_FAILED)])]


async def change_queue(
    database: QueueDatabase, queue: QueueDefinition, topics: Iterable[str] | None, is_ordered: bool | None
) -> None:
    """None leaves a setting as it is. The queue keeps the messages that it has."""
    changes: list[Query] = []
    if topics is not None:
        changes.append((SET_TOPICS, {"queue": queue.id, "topics": json.dumps(sorted(topics))}))
    if is_ordered is not None:
        changes.append((SET_ORDERED, {"queue": queue.id, "is_ordered": is_ordered}))
    await change_scope(database, queue.scope, *changes)


async def delete_queue(database: QueueDatabase, queue: QueueDefinition) -> int:
    """Return how many tasks it had. It first loses its topics and its backfill, so that it gets no further ones.

    The queue's row stays, with the time of the deletion in ``since_ms``: see ``repeated_times``.
    """
    values = {"queue": queue.id, "count": STEP_ROWS}
    await change_scope(database, queue.scope, MAINTENANCE, (CLOSE, values))
    deleted_count = 0
    cursor = head = {"state": "", "due_ms": 0, "number": 0}
    while True:
        [rows] = await database.read((REMAINING, values | cursor))
        if not rows and cursor is head:
            break
        if not rows:
            cursor = head  # a consumer may have moved a task behind the cursor
            continue
        cursor = dict(zip(head, rows[0][:-1], strict=True))
        numbers = [number for *_, number, _ in within_step(rows)]
        chosen = {"queue": queue.id, "numbers": numbers}
        await database.write(MAINTENANCE, (DELETE_TASKS, chosen), (EXAMINE_AGAIN, chosen))
        deleted_count += len(numbers)
    return deleted_count


async def repeated_times(database: QueueDatabase, wanted: QueueDefinition, past_ms: int) -> range:
    """Return the times of the messages that both the new queue ``wanted`` and its deleted predecessor would get."""
    [times] = await database.read((REPLAYED_TIMES, {"queue": wanted.id, "past_ms": past_ms}))
    return next((range(earliest_ms + 1, deleted_ms + 1) for earliest_ms, deleted_ms in times), range(0))


async def matched_topics(database: QueueDatabase, scope: str, times_ms: range, after: int) -> tuple[set[str], int]:
    """Read a page of messages. Return the topics of those that a queue has matched, and the next ``after`` or 0."""
    values = {"after": after, "end": NUMBER_MAX, "count": STEP_ROWS}
    [page] = await database.read((MESSAGE_PAGE, values))
    topics = {
        topic
        for _, its_scope, topic, status, time_ms, _ in page
        if its_scope == scope and status != "unmatched" and time_ms in times_ms
    }
    return topics, page[-1][0] if len(page) == STEP_ROWS else 0


async def release_name(database: QueueDatabase, queue: QueueDefinition) -> None:
    """Remove the row of a deleted queue, so that a queue of that name can be created."""
    await change_scope(database, queue.scope, (DELETE_QUEUE, {"queue": queue.id}))


async def drop_unmatched(database: QueueDatabase, scope: str, matches: Callable[[str], bool]) -> int:
    """Delete the messages that no queue has matched, and return their number. ``matches`` takes a topic."""
    dropped_count = 0
    async for page in _pages(database, MESSAGE_PAGE):
        numbers = [
            number
            for number, its_scope, topic, status, *_ in page
            if status == "unmatched" and its_scope == scope and matches(topic)
        ]
        if numbers:
            chosen = {"numbers": numbers}
            _, dropped, _ = await database.write(MAINTENANCE, (STILL_UNMATCHED, chosen), (DROP_UNMATCHED, chosen))
            dropped_count += len(dropped)
    return dropped_count


async def _pages(database: QueueDatabase, query: str, **values: int) -> AsyncIterator[Rows]:
    """Each row of ``query`` begins with the number of a message, and ends with its size."""
    [[(end,)]] = await database.read((LAST_NUMBER, {}))
    after = 0
    while True:
        [rows] = await database.read((query, values | {"after": after, "end": end, "count": STEP_ROWS}))
        page = within_step(rows)
        if not page:
            return
        yield page
        after = page[-1][0]


# --- cancelling
#
# A cancel or a purge removes messages from one stored queue, unless they are running.
#
# It deletes the message's task in that queue, and retains the message, so its id stays in use. A tombstone records the
# cancellation, so that ``enqueue`` can refuse another message with that id: see ``cancelled_scope``.
#
# A cancel and a fetch lock the same task, so exactly one of them gets it. On PostgreSQL a locked task is skipped and
# examined again, because waiting for the lock would delay everything else on this connection.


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
