"""Runs the statements of stored queues on a connection of SQLite, which is in a transaction.

See stores/queues/database.py for their dialect.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Sequence
from functools import cache

from zmqcluster.stores.queues.database import JOIN_MESSAGE, VERSION, MessageBatch, Query, Rows
from zmqcluster.stores.sqlite.statements import write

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
INSERT_MESSAGES = """
INSERT INTO zmqcluster_messages (number, scope, publisher, time_ms, status, id, topic, expires_ms, headers, value)
VALUES {rows} ON CONFLICT (id, topic, scope) DO NOTHING
"""
INSERTED = "SELECT json_group_array(number) FROM zmqcluster_messages WHERE number > ?"
INSERT_TASKS = "INSERT INTO zmqcluster_tasks (number, queue) VALUES {rows}"


@cache
def _translated(text: str) -> tuple[str, list[str]]:
    """Return the statement for SQLite, which may be empty, and the names of its lists."""
    if text.startswith(ONLY_FOR_POSTGRES):
        return "", []
    text = text.replace(JOIN_MESSAGE, "JOIN zmqcluster_messages m ON m.number = t.number + 0")
    text = ROW_LOCK.sub("", text).replace("+number", "number").replace("= ANY(ARRAY(", "IN (SELECT * FROM (")
    return IN_LIST.sub(r"IN (SELECT value FROM json_each(:\1))", text), IN_LIST.findall(text)


def run_queries(queries: Sequence[Query], connection: sqlite3.Connection, now_ms: int) -> list[Rows]:
    answers = []
    for text, given in queries:
        statement = _translated(text)[0] if isinstance(text, str) else text.sqlite
        lists = [name for name, value in given.items() if type(value) is list]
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
    values: list[object] = []
    for number, (message_id, topic, keep_ms, headers, value) in enumerate(batch.messages, last_number + 1):
        status = "matched" if batch.queues[topic] else "unmatched"
        values += (number, batch.scope, batch.publisher, now_ms, status)
        values += (message_id, topic, now_ms + keep_ms, headers, bytearray(value))
    new = dict(enumerate(batch.messages, last_number + 1))
    if write(connection, INSERT_MESSAGES, "(?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", values) < len(new):
        [(numbers,)] = connection.execute(INSERTED, (last_number,))
        new = {number: new[number] for number in json.loads(numbers)}
    tasks: list[object] = []
    for number, message in new.items():
        for queue in batch.queues[message.topic]:
            tasks += (number, queue)
    write(connection, INSERT_TASKS, "(?, ?)", tasks)
    return [(message.id, message.topic) for message in new.values()]
