"""Runs the statements of stored queues on a connection of SQLite, which is in a transaction.

See stores/queues/database.py for their dialect.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Sequence
from functools import cache

from zmqcluster.stores.queues.database import JOIN_MESSAGE, Query, Rows

__all__ = ["run_queries"]

ONLY_FOR_POSTGRES = ("SELECT pg_", "SELECT set_config")
ROW_LOCK = re.compile(r"FOR [A-Z ]+ SKIP LOCKED")
IN_LIST = re.compile(r"= ANY\(:(\w+)\)")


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
        lists = [name for name, value in given.items() if isinstance(value, list)]
        values = given | {"now_ms": now_ms}
        for name in lists:
            values[name] = json.dumps(given[name])
        answers.append(connection.execute(statement, values).fetchall())
    return answers
