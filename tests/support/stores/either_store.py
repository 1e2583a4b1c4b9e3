"""SQL for a store that is a SQLite file or a database of PostgreSQL."""

from __future__ import annotations

import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.support.postgres_server import sql

UPGRADE_GUIDE = Path(__file__).parents[3] / "docs/operation/upgrading.md"


def execute(store: str, statement: str) -> list[Any]:
    if not store.endswith(".db"):
        return sql(store, statement)
    with closing(sqlite3.connect(store, isolation_level=None, timeout=60)) as database:
        return database.execute(statement).fetchall()


def remove_stored_queues(store: str) -> None:
    """Give a store the schema of release 0.6.0, as the guide to a rollback does."""
    [script] = re.findall("```sql\n(DROP TABLE .*?)```", UPGRADE_GUIDE.read_text("utf-8"), re.DOTALL)
    for statement in script.splitlines():
        execute(store, statement)
