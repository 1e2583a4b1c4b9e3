"""A consumer's exchange on SQLite: see exchange.py. The caller has begun a transaction, and is the only writer.

The statements that run for every message have positional parameters, which are faster. Each of them handles a whole
batch, whose message numbers replace ``{rows}``, because all other consumers wait for the lock meanwhile. They have
``OR FAIL`` for the reason that appending.py gives.
"""

import json
from sqlite3 import Connection

from zmqcluster.core import new_tuple
from zmqcluster.stores.queues.records import (
    ACKNOWLEDGED,
    BACKOFF_MS_MAX,
    FETCH_BYTES_MAX,
    PAUSED,
    Exchange,
    ExchangeResult,
    Fetch,
    FetchedMessage,
    Heartbeat,
    HeartbeatResult,
    Outlook,
    TaskLease,
    TaskOutcome,
    outcome_values,
)
from zmqcluster.stores.queues.retention import HAS_DUE
from zmqcluster.stores.sqlite.statements import filled_up, prepared

# --- outcomes

ACKNOWLEDGE = "DELETE FROM zmqcluster_tasks WHERE +queue = ? AND holder = ? AND token = ? AND number IN ({rows})"
ACKNOWLEDGE_LATE = """
DELETE FROM zmqcluster_tasks WHERE number = :number AND queue = :queue
    AND EXISTS (SELECT 1 FROM zmqcluster_queues WHERE id = :queue AND NOT is_ordered)
    AND (SELECT id, topic, time_ms FROM zmqcluster_messages WHERE number = :number) = (:id, :topic, :time_ms)
"""
EXAMINE_AGAIN = """
UPDATE OR FAIL zmqcluster_messages SET status = 'matched' WHERE +status = 'expired' AND number IN ({rows})
"""
END_ATTEMPT = """
UPDATE zmqcluster_tasks
SET state = :state, due_ms = CASE WHEN :state = 'paused' THEN :now_ms + :backoff_ms ELSE 0 END,
    failed_count = failed_count + :failures, error = CASE WHEN :failures > 0 THEN :error ELSE error END,
    is_suspect = :is_suspect, beat = max(beat, :heartbeat)
WHERE number = :number AND queue = :queue AND holder = :holder AND token = :token
    AND state = 'running' AND beat <= :last_heartbeat
"""

# --- the heartbeat

RESUME = """
UPDATE zmqcluster_tasks SET state = 'running', due_ms = token
WHERE number = ? AND queue = ? AND holder = ? AND beat < ? AND state = 'paused'
"""
RELEASE_UNKNOWN = """
UPDATE zmqcluster_tasks SET state = 'paused', due_ms = :now_ms, beat = :heartbeat
WHERE queue = :queue AND state = 'running' AND holder = :holder AND token < :heartbeat
    AND number NOT IN (SELECT value FROM json_each(:held))
"""
RENEW = """
UPDATE zmqcluster_tasks SET beat = :heartbeat
WHERE queue = :queue AND state = 'running' AND holder = :holder AND beat < :heartbeat
"""
END_LONG_BACKOFFS = f"""
UPDATE zmqcluster_tasks SET due_ms = 0 WHERE queue = :queue AND state = 'paused' AND due_ms > :now_ms + {BACKOFF_MS_MAX}
"""
HEARTBEATS = """
SELECT holder, max(beat) FROM zmqcluster_tasks
WHERE queue = :queue AND state = 'running' AND holder <> :holder GROUP BY holder
"""
ORDERING = """
SELECT is_ordered FROM zmqcluster_queues WHERE id = :queue AND backfilled >= backfill_end AND topics <> '[]'
"""

# --- the fetch

BLOCKING_TASK = """
SELECT 1 FROM zmqcluster_tasks WHERE queue = ? AND state IN ('failed', 'paused', 'running') AND state <> ? LIMIT 1
"""
NEXT_TASKS = """
SELECT t.number, failed_count, is_suspect, id, topic, time_ms, expires_ms, publisher, headers, value
FROM zmqcluster_tasks t CROSS JOIN zmqcluster_messages m ON m.number = t.number
WHERE queue = ? AND state = ? AND (due_ms, t.number) > (?, ?) AND due_ms <= ? AND is_suspect <= ?
    AND EXISTS (SELECT 1 FROM zmqcluster_queues WHERE id = ? AND backfilled >= backfill_end AND is_ordered = ?)
ORDER BY due_ms, t.number LIMIT ?
"""
LEASE = """
UPDATE OR FAIL zmqcluster_tasks SET state = 'running', holder = ?, token = ?, beat = ?, due_ms = ?
WHERE +queue = ? AND number IN ({rows})
"""
LOOKAHEAD = """
SELECT :now_ms,
    (
        SELECT number FROM zmqcluster_tasks
        WHERE queue = :queue AND state = 'waiting' AND due_ms = 0 AND number > :after_number ORDER BY number LIMIT 1
    ), (
        SELECT due_ms FROM zmqcluster_tasks
        WHERE queue = :queue AND state = 'waiting' AND due_ms >= max(1, :from_due_ms) ORDER BY due_ms LIMIT 1
    ), retry.due_ms, retry.is_suspect
FROM (SELECT 1) LEFT JOIN (
    SELECT due_ms, is_suspect FROM zmqcluster_tasks
    WHERE queue = :queue AND state = 'paused' AND due_ms >= :from_due_ms AND is_suspect <= :allows_suspect
        AND (:skipped = '' OR number NOT IN (SELECT value FROM json_each(:skipped)))
    ORDER BY due_ms, number LIMIT 1
) AS retry
"""


def exchange_on_sqlite(exchange: Exchange, connection: Connection, now_ms: int) -> ExchangeResult:
    _save(exchange, connection, now_ms)
    heartbeat = None
    if exchange.heartbeat is not None:
        heartbeat = _renew(exchange, exchange.heartbeat, connection, now_ms)
    fetched, is_full = ([], False) if exchange.fetch is None else _fetch(exchange, exchange.fetch, connection, now_ms)
    outlook = None
    if exchange.lookahead is not None:
        skipped = json.dumps(exchange.skipped) if exchange.skipped else ""
        values = exchange.lookahead._asdict() | {"queue": exchange.queue, "now_ms": now_ms, "skipped": skipped}
        [row] = connection.execute(LOOKAHEAD, values)
        outlook = Outlook._make(row)
    return new_tuple(ExchangeResult, fetched, is_full, (), outlook, heartbeat)


def _execute_for(numbers: list[int], connection: Connection, statement: str, *values: object) -> int:
    """Return the number of changed rows. Repeats fill up the list, so that few sizes have to stay prepared."""
    count = filled_up(len(numbers))
    padding = numbers[: count - len(numbers)]
    return connection.execute(prepared(statement, "?", count), (*values, *numbers, *padding)).rowcount


def _save(exchange: Exchange, connection: Connection, now_ms: int) -> None:
    acknowledged: dict[tuple[str, int], list[TaskOutcome]] = {}  # by the fetch that has leased them
    for outcome in exchange.outcomes:
        if outcome.state == ACKNOWLEDGED:
            acknowledged.setdefault((outcome.lease.holder, outcome.lease.token), []).append(outcome)
        else:
            connection.execute(END_ATTEMPT, outcome_values(exchange, outcome) | {"now_ms": now_ms})
    for (holder, token), outcomes in acknowledged.items():
        numbers = [outcome.lease.number for outcome in outcomes]
        if _execute_for(numbers, connection, ACKNOWLEDGE, exchange.queue, holder, token) < len(numbers):
            connection.executemany(ACKNOWLEDGE_LATE, [outcome_values(exchange, outcome) for outcome in outcomes])
        _execute_for(numbers, connection, EXAMINE_AGAIN)  # see retention.py


def _renew(exchange: Exchange, heartbeat: Heartbeat, connection: Connection, now_ms: int) -> HeartbeatResult:
    queue, holder, number = exchange.queue, exchange.holder, exchange.number
    connection.executemany(RESUME, [(each, queue, holder, number) for each in heartbeat.running])
    held = json.dumps(heartbeat.held)
    values = {"queue": queue, "holder": holder, "heartbeat": number, "held": held, "now_ms": now_ms}
    *_, heartbeats, ordering, expired = (
        connection.execute(statement, values).fetchall()
        for statement in (RELEASE_UNKNOWN, RENEW, END_LONG_BACKOFFS, HEARTBEATS, ORDERING, HAS_DUE.sqlite)
    )
    return HeartbeatResult(dict(heartbeats), bool(ordering[0][0]) if ordering else None, bool(expired))


def _fetch(exchange: Exchange, fetch: Fetch, connection: Connection, now_ms: int) -> tuple[list[FetchedMessage], bool]:
    """Return the messages, and whether they reach a limit of the fetch."""
    queue, holder, token = exchange.queue, exchange.holder, exchange.number
    state, due_ms, after_number, last_due_ms = fetch.index_range
    if exchange.is_ordered and connection.execute(BLOCKING_TASK, (queue, state)).fetchall():
        return [], False
    index_range = (queue, state, due_ms, after_number, min(last_due_ms, now_ms), int(fetch.allows_suspect))
    skipped = exchange.skipped if state == PAUSED else ()  # a new message may have reused such a number
    rows = connection.execute(
        NEXT_TASKS, (*index_range, queue, int(exchange.is_ordered), fetch.count_max + len(skipped))
    )
    fetched = []
    size_bytes = 0
    for number, *details, publisher, headers, value in rows:
        if number in skipped:
            continue
        lease = new_tuple(TaskLease, number, holder, token, *details)
        fetched.append(new_tuple(FetchedMessage, lease, publisher, headers, value))
        size_bytes += len(headers) + len(value)
        if size_bytes >= FETCH_BYTES_MAX or (skipped and len(fetched) == fetch.count_max):
            rows.close()
            break
    if fetched:
        _execute_for([each.lease.number for each in fetched], connection, LEASE, holder, token, token, token, queue)
    return fetched, len(fetched) == fetch.count_max or size_bytes >= FETCH_BYTES_MAX
