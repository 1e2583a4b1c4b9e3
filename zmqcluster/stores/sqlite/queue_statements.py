"""Runs the statements of stored queues on a connection of SQLite, which is in a transaction.

See stores/queues/database.py for their parameters.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence

from zmqcluster.stores.queues.database import Query, Rows

__all__ = ["run_queries"]


def run_queries(queries: Sequence[Query], connection: sqlite3.Connection, now_ms: int) -> list[Rows]:
    answers = []
    for text, given in queries:
        statement = text if isinstance(text, str) else text.sqlite
        lists = [name for name, value in given.items() if isinstance(value, list)]
        values = given | {"now_ms": now_ms}
        for name in lists:
            values[name] = json.dumps(given[name])
        answers.append(connection.execute(statement, values).fetchall())
    return answers
