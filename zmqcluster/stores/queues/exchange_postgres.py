"""A consumer's exchange on PostgreSQL: see exchange.py. database.py explains how each statement is led to its index.

Rule: no statement waits for a row lock, because its owner may be a client that has gone silent. A locked task is
skipped, and its outcome is reported as unsaved.

Rule: the answer is small. The server holds the transaction's locks while it sends rows, and a frozen client reads none.
So large values are read in a second transaction, after the commit.
"""

import time
from collections.abc import Iterator
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.stores.queues.database import NOW_MS, NotCommitted, Rows, Transact
from zmqcluster.stores.queues.records import (
    ACKNOWLEDGED,
    BACKOFF_MS_MAX,
    FETCH_BYTES_MAX,
    Exchange,
    ExchangeResult,
    Fetch,
    FetchedMessage,
    HeartbeatResult,
    Outlook,
    TaskLease,
    TaskOutcome,
    outcome_values,
)
from zmqcluster.stores.queues.retention import HAS_DUE

Statement = tuple[str, dict[str, Any]]

INLINE_BYTES_MAX = 16 * 1024  # of the values in one answer, which then fits into the buffer of a socket

IS_RUNNING = "state NOT IN ('failed', 'paused', 'waiting')"  # unlike an equality, this fits no index
IS_PAUSED = "state NOT IN ('failed', 'running', 'waiting')"

# --- outcomes

ACKNOWLEDGE = """
DELETE FROM zmqcluster_tasks WHERE +queue = :queue AND +number = ANY(ARRAY(
    SELECT number FROM zmqcluster_tasks
    WHERE +number = ANY(:numbers) AND +queue = :queue AND holder = :holder
        AND token = (:tokens)[array_position(:numbers, number)]
    FOR UPDATE SKIP LOCKED
))
RETURNING number, token
"""
# This statement and the next return whether their task is locked.
ACKNOWLEDGE_LATE = """
WITH finished AS (
    SELECT number FROM zmqcluster_tasks WHERE +number = :number AND +queue = :queue AND (
        (holder = :holder AND token = :token) OR (
            EXISTS (SELECT 1 FROM zmqcluster_queues WHERE id = :queue AND is_ordered = 0)
            AND (SELECT (id, topic, time_ms) = (:id, :topic, :time_ms) FROM zmqcluster_messages WHERE number = :number)
        )
    )
), deleted AS (
    DELETE FROM zmqcluster_tasks WHERE +queue = :queue AND +number = (
        SELECT number FROM zmqcluster_tasks WHERE +number = (SELECT number FROM finished) AND +queue = :queue
        FOR UPDATE SKIP LOCKED
    )
    RETURNING 1
)
SELECT EXISTS (SELECT 1 FROM finished) AND NOT EXISTS (SELECT 1 FROM deleted)
"""
HAS_LEASE = f"""
+number = :number AND +queue = :queue AND holder = :holder AND token = :token
    AND {IS_RUNNING} AND beat <= :last_heartbeat
"""
END_ATTEMPT = f"""
WITH ended AS (
    UPDATE zmqcluster_tasks
    SET state = :state, due_ms = CASE WHEN :state = 'paused' THEN {NOW_MS} + :backoff_ms ELSE 0 END,
        failed_count = failed_count + :failures, error = CASE WHEN :failures > 0 THEN :error ELSE error END,
        is_suspect = :is_suspect, beat = greatest(beat, :heartbeat)
    WHERE +queue = :queue AND +number = (
        SELECT number FROM zmqcluster_tasks WHERE {HAS_LEASE} FOR NO KEY UPDATE SKIP LOCKED
    )
    RETURNING 1
)
SELECT EXISTS (SELECT 1 FROM zmqcluster_tasks WHERE {HAS_LEASE}) AND NOT EXISTS (SELECT 1 FROM ended)
"""
# It needs a later snapshot than the deletion of the tasks: see retention.py. A locked message is being examined anyway.
EXAMINE_AGAIN = """
UPDATE zmqcluster_messages SET status = 'matched' WHERE number = ANY(ARRAY(
    SELECT number FROM zmqcluster_messages WHERE number = ANY(:numbers) AND status NOT IN ('unmatched', 'matched')
    FOR NO KEY UPDATE SKIP LOCKED
))
"""

# --- the heartbeat

RENEW = f"""
UPDATE zmqcluster_tasks SET state = 'running', due_ms = token, beat = :heartbeat
WHERE +queue = :queue AND +number = ANY(ARRAY(
    SELECT number FROM zmqcluster_tasks
    WHERE +number = ANY(:held) AND +queue = :queue AND holder = :holder AND beat < :heartbeat
        AND ({IS_RUNNING} OR ({IS_PAUSED} AND number = ANY(:running)))
    FOR NO KEY UPDATE SKIP LOCKED
))
"""
# One statement, because each pass over the running tasks also reads all that have ended since the oldest snapshot.
RELEASE_UNKNOWN_AND_READ_HEARTBEATS = f"""
WITH running AS (
    SELECT number, holder, beat FROM zmqcluster_tasks WHERE queue = :queue AND state = 'running'
), released AS (
    UPDATE zmqcluster_tasks SET state = 'paused', due_ms = {NOW_MS}, beat = :heartbeat
    WHERE +queue = :queue AND +number = ANY(ARRAY(
        SELECT number FROM zmqcluster_tasks
        WHERE +number = ANY(ARRAY(SELECT number FROM running WHERE holder = :holder AND number <> ALL(:held)))
            AND +queue = :queue AND holder = :holder AND token < :heartbeat AND {IS_RUNNING}
        FOR NO KEY UPDATE SKIP LOCKED
    ))
)
SELECT holder, max(beat) FROM running WHERE holder <> :holder GROUP BY holder
"""
END_LONG_BACKOFFS = f"""
UPDATE zmqcluster_tasks SET due_ms = 0 WHERE +queue = :queue AND +number = ANY(ARRAY(
    SELECT number FROM zmqcluster_tasks
    WHERE queue = :queue AND state = 'paused' AND due_ms > {NOW_MS} + {BACKOFF_MS_MAX}
    FOR NO KEY UPDATE SKIP LOCKED
))
"""
ORDERING = """
SELECT is_ordered FROM zmqcluster_queues WHERE id = :queue AND backfilled >= backfill_end AND topics <> '[]'
"""

# --- the fetch

# The fetches of an ordered queue take turns. The wait is short, because the connection also serves other queues.
LOCK_QUEUE = "SELECT set_config('lock_timeout', '500ms', true), pg_advisory_xact_lock(:queue)"
FETCH = f"""
WITH candidates AS (
    SELECT number, failed_count, is_suspect FROM zmqcluster_tasks
    WHERE queue = :queue AND state = :state AND (due_ms, number) > (:due_ms, :after_number)
        AND due_ms <= least(:last_due_ms, {NOW_MS}) AND is_suspect <= :allows_suspect AND number <> ALL(:skipped)
        AND EXISTS (
            SELECT 1 FROM zmqcluster_queues
            WHERE id = :queue AND backfilled >= backfill_end AND is_ordered = :is_ordered
        )
        AND (:is_ordered = 0 OR NOT EXISTS (
            SELECT 1 FROM zmqcluster_tasks
            WHERE queue = :queue AND state IN ('failed', 'paused', 'running') AND state <> :state
        ))
    ORDER BY due_ms, number LIMIT :count_max FOR NO KEY UPDATE SKIP LOCKED
), sized AS (
    SELECT *, sum(size_bytes) OVER (ROWS UNBOUNDED PRECEDING) AS total_bytes
    FROM candidates t CROSS JOIN LATERAL (
        SELECT id, topic, time_ms, expires_ms, publisher, headers, value,
            octet_length(headers) + octet_length(value) AS size_bytes
        FROM zmqcluster_messages WHERE number = t.number OFFSET 0
    ) AS m
), chosen AS (
    SELECT * FROM sized WHERE total_bytes - size_bytes < {FETCH_BYTES_MAX}
), leased AS (
    UPDATE zmqcluster_tasks SET state = 'running', holder = :holder, token = :token, beat = :token, due_ms = :token
    WHERE +queue = :queue AND +number = ANY(ARRAY(SELECT number FROM chosen))
)
SELECT total_bytes, number, failed_count, is_suspect, id, topic, time_ms, expires_ms, publisher,
    CASE WHEN total_bytes <= {INLINE_BYTES_MAX} THEN headers END,
    CASE WHEN total_bytes <= {INLINE_BYTES_MAX} THEN value END
FROM chosen
"""
LARGE_VALUES = "SELECT number, headers, value FROM zmqcluster_messages WHERE number = ANY(:numbers)"
LOOKAHEAD = f"""
SELECT {NOW_MS},
    (
        SELECT number FROM zmqcluster_tasks
        WHERE queue = :queue AND state = 'waiting' AND due_ms = 0 AND number > :after_number ORDER BY number LIMIT 1
    ), (
        SELECT due_ms FROM zmqcluster_tasks
        WHERE queue = :queue AND state = 'waiting' AND due_ms >= greatest(1, :from_due_ms) ORDER BY due_ms LIMIT 1
    ), retry.due_ms, retry.is_suspect
FROM (SELECT 1) AS one LEFT JOIN (
    SELECT due_ms, is_suspect FROM zmqcluster_tasks
    WHERE queue = :queue AND state = 'paused' AND due_ms >= :from_due_ms AND is_suspect <= :allows_suspect
        AND number <> ALL(:skipped)
    ORDER BY due_ms, number LIMIT 1
) AS retry ON true
"""

# --- the usual exchange of a consumer with concurrency=1

# ACKNOWLEDGE and FETCH for one message each, which costs the server a third less than the general statements. It needs
# no EXAMINE_AGAIN, because it deletes the task only if the message has still not expired when the task is locked.
ACKNOWLEDGE_AND_FETCH_ONE = f"""
WITH acknowledged AS (
    DELETE FROM zmqcluster_tasks WHERE ctid = (
        SELECT ctid FROM zmqcluster_tasks
        WHERE +number = :number AND +queue = :queue AND holder = :holder AND token = :earlier_token
        FOR UPDATE SKIP LOCKED
    ) AND :expires_ms > date_part('epoch', clock_timestamp()) * 1000 + 1
    RETURNING number
), leased AS (
    UPDATE zmqcluster_tasks SET state = 'running', holder = :holder, token = :token, beat = :token, due_ms = :token
    WHERE ctid = (
        SELECT ctid FROM zmqcluster_tasks
        WHERE queue = :queue AND state = 'waiting' AND due_ms = 0 AND number > :after_number AND EXISTS (
            SELECT 1 FROM zmqcluster_queues WHERE id = :queue AND backfilled >= backfill_end AND is_ordered = 0
        )
        ORDER BY number LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED
    )
    RETURNING number, failed_count, is_suspect
)
SELECT is_acknowledged, size_bytes, t.number, failed_count, is_suspect, id, topic, time_ms, expires_ms, publisher,
    CASE WHEN size_bytes <= {INLINE_BYTES_MAX} THEN headers END,
    CASE WHEN size_bytes <= {INLINE_BYTES_MAX} THEN value END
FROM (SELECT EXISTS (SELECT 1 FROM acknowledged) AS is_acknowledged) AS one LEFT JOIN (
    leased t CROSS JOIN LATERAL (
        SELECT id, topic, time_ms, expires_ms, publisher, headers, value,
            octet_length(headers) + octet_length(value) AS size_bytes
        FROM zmqcluster_messages WHERE number = t.number OFFSET 0
    ) AS m
) ON true
"""


def exchange_on_postgres(exchange: Exchange, transact: Transact) -> ExchangeResult:
    fetch = exchange.fetch
    is_plain = exchange.heartbeat is None and not exchange.is_ordered
    if is_plain and fetch is not None and fetch.count_max == 1 and fetch.source == "new":
        match exchange.outcomes:
            case []:
                return _acknowledge_and_fetch_one(exchange, None, fetch, transact)
            case [outcome] if outcome.state == ACKNOWLEDGED and not (
                outcome.is_repeated or _has_expired(outcome.lease)
            ):
                return _acknowledge_and_fetch_one(exchange, outcome.lease, fetch, transact)
    return _any_exchange(exchange, transact)


def _has_expired(lease: TaskLease) -> bool:
    """This program's clock only chooses the statement. If it is wrong, the acknowledgement is repeated."""
    return lease.expires_ms <= time.time() * 1000


def _acknowledge_and_fetch_one(
    exchange: Exchange, lease: TaskLease | None, fetch: Fetch, transact: Transact
) -> ExchangeResult:
    values = {
        "queue": exchange.queue,
        "holder": exchange.holder,
        "number": 0 if lease is None else lease.number,  # no message has the number 0
        "earlier_token": 0 if lease is None else lease.token,
        "expires_ms": 0 if lease is None else lease.expires_ms,
        "token": exchange.number,
        "after_number": fetch.after_number,
    }
    outlook = None
    if exchange.lookahead is None:
        [[row]] = transact((ACKNOWLEDGE_AND_FETCH_ONE, values))
    else:
        lookahead = (LOOKAHEAD, values | exchange.lookahead._asdict() | {"skipped": list(exchange.skipped)})
        [row], [outlook_row] = transact((ACKNOWLEDGE_AND_FETCH_ONE, values), lookahead)
        outlook = Outlook._make(outlook_row)
    is_acknowledged, size_bytes = row[:2]
    fetched, is_full = _fetched(exchange, fetch, [] if size_bytes is None else [row[1:]], transact)
    return ExchangeResult(fetched, is_full, () if lease is None or is_acknowledged else [lease], outlook, None)


def _any_exchange(exchange: Exchange, transact: Transact) -> ExchangeResult:
    # Most acknowledgements go in one statement. Those that miss their task are repeated one by one.
    batch = [each.lease for each in exchange.outcomes if each.state == ACKNOWLEDGED and not each.is_repeated]
    singles = [each for each in exchange.outcomes if each.state != ACKNOWLEDGED or each.is_repeated]
    statements = [*_saving(exchange, batch, singles), *_renewing_and_fetching(exchange)]
    answers = transact(*statements)
    rows = {text: answer for (text, _), answer in zip(statements, answers, strict=True)}

    unsaved = [each.lease for each, [(is_locked,)] in zip(singles, answers, strict=False) if is_locked]
    if len(rows.get(ACKNOWLEDGE, ())) < len(batch):
        unsaved += [lease for lease in batch if (lease.number, lease.token) not in rows[ACKNOWLEDGE]]
    heartbeat = None
    if exchange.heartbeat is not None:
        is_ordered = bool(rows[ORDERING][0][0]) if rows[ORDERING] else None
        heartbeats: dict[str, int] = dict(rows[RELEASE_UNKNOWN_AND_READ_HEARTBEATS])
        heartbeat = HeartbeatResult(heartbeats, is_ordered, bool(rows[HAS_DUE.postgres]))
    fetch = exchange.fetch
    fetched, is_full = ([], False) if fetch is None else _fetched(exchange, fetch, rows[FETCH], transact)
    outlook = None if exchange.lookahead is None else Outlook._make(rows[LOOKAHEAD][0])
    return ExchangeResult(fetched, is_full, unsaved, outlook, heartbeat)


def _saving(exchange: Exchange, batch: list[TaskLease], singles: list[TaskOutcome]) -> Iterator[Statement]:
    """The first statements are those of ``singles``, in their order."""
    for outcome in singles:
        yield ACKNOWLEDGE_LATE if outcome.state == ACKNOWLEDGED else END_ATTEMPT, outcome_values(exchange, outcome)
    numbers = [lease.number for lease in batch]
    if batch:
        tokens = [lease.token for lease in batch]
        yield ACKNOWLEDGE, {"queue": exchange.queue, "holder": exchange.holder, "numbers": numbers, "tokens": tokens}
    acknowledged = numbers + [each.lease.number for each in singles if each.state == ACKNOWLEDGED]
    if acknowledged:
        yield EXAMINE_AGAIN, {"numbers": acknowledged}


def _renewing_and_fetching(exchange: Exchange) -> Iterator[Statement]:
    consumer = {"queue": exchange.queue, "holder": exchange.holder, "skipped": list(exchange.skipped)}
    if exchange.heartbeat is not None:
        values = consumer | exchange.heartbeat._asdict() | {"heartbeat": exchange.number}
        for text in (RENEW, RELEASE_UNKNOWN_AND_READ_HEARTBEATS, END_LONG_BACKOFFS, ORDERING, HAS_DUE.postgres):
            yield text, values
    if (fetch := exchange.fetch) is not None:
        if exchange.is_ordered:
            yield LOCK_QUEUE, consumer
        state, due_ms, after_number, last_due_ms = fetch.index_range
        wanted = {
            "token": exchange.number,
            "is_ordered": int(exchange.is_ordered),
            "state": state,
            "due_ms": due_ms,
            "after_number": after_number,
            "last_due_ms": last_due_ms,
            "allows_suspect": int(fetch.allows_suspect),
            "count_max": fetch.count_max,
        }
        yield FETCH, consumer | wanted
    if exchange.lookahead is not None:
        yield LOOKAHEAD, consumer | exchange.lookahead._asdict()


def _fetched(exchange: Exchange, fetch: Fetch, rows: Rows, transact: Transact) -> tuple[list[FetchedMessage], bool]:
    """Return the messages, and whether they reach a limit of the fetch."""
    fetched = []
    total_bytes = 0
    for row in sorted(rows):
        total_bytes, number, *details, publisher, headers, value = row
        lease = TaskLease(number, exchange.holder, exchange.number, *details)
        fetched.append(FetchedMessage(lease, publisher, headers, value))
    is_full = len(fetched) == fetch.count_max or total_bytes >= FETCH_BYTES_MAX
    if total_bytes > INLINE_BYTES_MAX:
        large = {row[1] for row in rows if row[0] > INLINE_BYTES_MAX}
        fetched = _with_large_values(fetched, large, transact)
    return fetched, is_full


def _with_large_values(fetched: list[FetchedMessage], large: set[int], transact: Transact) -> list[FetchedMessage]:
    """A message is left out if a late acknowledgement has completed it, and it was deleted meanwhile."""
    try:
        [rows] = transact((LARGE_VALUES, {"numbers": sorted(large)}))
    except (NotCommitted, ConfigError) as error:
        raise OSError(str(error)) from None  # the exchange itself was committed
    contents = {number: {"headers": headers, "value": value} for number, headers, value in rows}
    deleted = large - contents.keys()
    return [
        each._replace(**contents.get(each.lease.number, {})) for each in fetched if each.lease.number not in deleted
    ]
