"""A temporary store that is as fast as the user's: a file in the same folder, or a schema in the same database.

The user's own store is never opened, so a measurement neither fills nor migrates it.
"""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

lazy import psycopg
lazy from psycopg.conninfo import make_conninfo

from zmqcluster.errors import ConfigError
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.store_address import postgres_conninfo
lazy from zmqcluster.stores.postgres.url import PostgresUrl


def sqlite_folder(store: str) -> Path | None:
    """Return the folder of a SQLite store, and None for PostgreSQL. Raises ConfigError for anything else."""
    path: Path | None = getattr(open_store(store), "path", None)
    return None if path is None else path if path.is_dir() else path.parent


@contextmanager
def scratch_store(store: str, name: str) -> Iterator[str]:
    """Yield the address of a new, empty store, and remove that store afterwards. Raises ConfigError."""
    if (parent := sqlite_folder(store)) is not None:
        try:
            folder = tempfile.TemporaryDirectory(prefix=name, dir=parent)
        except OSError as error:
            raise ConfigError(f"cannot create a temporary store in {parent}: {error.strerror}") from None
        with folder:
            yield f"{folder.name}/queue.db"
        return
    address = in_schema(store, name)
    try:
        _execute(address, f"CREATE SCHEMA {name}")
        yield address
    finally:
        _execute(address, f"DROP SCHEMA IF EXISTS {name} CASCADE")


def in_schema(store: str, schema: str) -> str:
    """Return the address of a PostgreSQL store with another schema. Raises ConfigError if that has no effect."""
    conninfo = postgres_conninfo(store) or store
    options = PostgresUrl(conninfo).parameters.get("options", os.environ.get("PGOPTIONS", ""))
    address = make_conninfo(conninfo, options=f"{options} -csearch_path={schema}")
    if _execute(address, "SHOW search_path") != [(schema,)]:
        raise ConfigError("a pooler ignores the choice of a temporary schema: give --store the address of the server")
    return address


def _execute(address: str, statement: str) -> list[Any]:
    url = PostgresUrl(address)
    parameters: dict[str, Any] = {**url.parameters, "connect_timeout": url.connect_s}
    try:
        with psycopg.connect(**parameters, autocommit=True) as connection:
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []
    except psycopg.Error as error:
        raise ConfigError(f"{url}: {statement} has failed: {error}") from None
