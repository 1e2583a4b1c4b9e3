"""Runs the statements of stored queues on a connection of SQLite, which is in a transaction.

See stores/queues/database.py for their dialect.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Sequence
from functools import cache

from zmqcluster.stores.queues.database import VERSION, MessageBatch, Query, Rows

__all__ = ["append_messages", "run_queries"]

ONLY_FOR_POSTGRES = ("SELECT pg_", "SELECT set_config")
ROW_LOCK = re.compile(r"FOR [A-Z ]+ SKIP LOCKED")
IN_LIST = re.compile(r"= ANY\(:(\w+)\)")

# No number is used again while a backfill may still read it. AUTOINCREMENT would write a further page in each commit.
LAST_NUMBER = """
SELECT max(
    (SELECT coalesce(max(number), 0) FROM zmqcluster_messages),
    (SELECT coalesce(max(backfill_end), 0) FROM zmqcluster_queues)
)"""
HEAD = f"SELECT ({VERSION}), ({LAST_NUMBER})"
INSERT_MESSAGE = """
INSERT INTO zmqcluster_messages (number, scope, publisher, time_ms, status, id, topic, expires_ms, headers, value)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT (id, topic, scope) DO NOTHING
"""
INSERT_TASK = "INSERT INTO zmqcluster_tasks (number, queue) VALUES (?, ?)"


@cache
def _translated(text: str) -> tuple[str, list[str]]:
    """Return the statement for SQLite, which may be empty, and the names of its lists."""
    if text.startswith(ONLY_FOR_POSTGRES):
        return "", []
    text = ROW_LOCK.sub("", text).replace("+number", "number").replace("= ANY(ARRAY(", "IN (SELECT * FROM (")
    return IN_LIST.sub(r"IN (SELECT value FROM json_each(:\1))", text), IN_LIST.findall(text)


def run_queries(queries: Sequence[Query], connection: sqlite3.Connection, now_ms: int) -> list[Rows]:
    answers = []
    for text, given in queries:
        statement, lists = _translated(text)
        values = given | {"now_ms": now_ms}
        for name in lists:
            values[name] = json.dumps(given[name])
        answers.append(connection.execute(statement, values).fetchall())
    return answers


def append_messages(batch: MessageBatch, connection: sqlite3.Connection, now_ms: int) -> list[tuple[str, str]] | None:
    """See ``QueueDatabase.append``."""
    [(version, last_number)] = connection.execute(HEAD, {"scope": batch.scope})
    if version != batch.version:
        return None
    new = []
    for number, (message_id, topic, keep_ms, headers, value) in enumerate(batch.messages, last_number + 1):
        queues = batch.queues[topic]
        status = "matched" if queues else "unmatched"
        row = (
            number,
            batch.scope,
            batch.publisher,
            now_ms,
            status,
            message_id,
            topic,
            now_ms + keep_ms,
            headers,
            value,
        )
        if connection.execute(INSERT_MESSAGE, row).rowcount:
            new.append((message_id, topic))
            for queue in queues:
                connection.execute(INSERT_TASK, (number, queue))
    return new
