"""PostgreSQL servers of the tests, each on a Unix socket in a folder of its own. The shared one runs until they end."""

from __future__ import annotations

import atexit
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

USER = "nobody"  # PostgreSQL does not run as root
AS_USER: dict[str, Any] = {"user": USER} if os.geteuid() == 0 else {}
PGBOUNCER = shutil.which("pgbouncer", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
WITHIN_S = 30.0
_numbers = count()
_behind_poolers: dict[str, str] = {}  # the direct URL for each pooled one


def new_database(options: str = "") -> str:
    """Return the URL of an empty database; skip the test where no server can run."""
    folder, name = server(), f"test_{next(_numbers)}"
    sql(f"postgresql://test@/postgres?host={folder}", f"CREATE DATABASE {name} {options}")
    return f"postgresql://test@/{name}?host={folder}"


def new_database_for_all_releases() -> str:
    """Return the URL of an empty database whose store will be in ``public``, where releases up to 0.9 look for it."""
    return f"{new_database()}&options=-csearch_path%3Dpublic"


def new_role(url: str, attributes: str = "") -> tuple[str, str]:
    """Create a role that is no superuser. Return its name, and ``url`` for it."""
    name = f"role_{next(_numbers)}"
    sql(url, f"CREATE ROLE {name} LOGIN {attributes}")
    return name, re.sub(r"//\w+@", f"//{name}@", url)


def new_hosted_database() -> str:
    """Return the URL of an empty database for its owner, who is no superuser, as at a provider."""
    url = new_database()
    owner, owners_url = new_role(url)
    sql(url, f"ALTER DATABASE {conninfo_to_dict(url)['dbname']} OWNER TO {owner}")
    return owners_url


def as_superuser(url: str) -> str:
    return re.sub(r"//\w+@", "//test@", url)


def with_store_path(url: str) -> str:
    """Return ``url`` for a connection that finds the store's tables in either default schema, if it sets no options."""
    url = _behind_poolers.get(url, url)  # a pooler refuses options
    return url if "options=" in url else make_conninfo(url, options="-csearch_path=zmqcluster,public")


def sql(url: str, text: str) -> list[Any]:
    """Run SQL on a connection of its own, and return its rows. It may name the store's tables without their schema."""
    conninfo = with_store_path(url) if "zmqcluster_" in text else url
    with psycopg.connect(conninfo, autocommit=True, client_encoding="UTF8") as connection:
        cursor = connection.execute(text.encode())
        return cursor.fetchall() if cursor.description else []


def postgres_program(name: str) -> Path | None:
    """Return the path of a program beside initdb: in the folder PG_BIN, on the PATH, or where Debian has it."""
    if chosen := os.environ.get("PG_BIN"):
        assert Path(chosen, name).exists(), f"PG_BIN is {chosen}, which has no {name}"
        return Path(chosen, name).absolute()
    found = shutil.which("initdb") or max(map(str, Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None)
    return None if found is None else Path(found).resolve().with_name(name)


def new_folder() -> Path:
    """Return a folder for a server, with a path that is short enough for a socket."""
    folder = Path(tempfile.mkdtemp(prefix="pg"))
    if AS_USER:
        shutil.chown(folder, USER)
    return folder


class Server:
    """A server with the superuser ``test``: a new one, or a standby of ``primary``. Skips the test if none can run."""

    def __init__(self, primary: Server | None = None) -> None:
        found = postgres_program("initdb")
        if found is None:
            pytest.skip("no PostgreSQL server is installed")
        self._binaries = found.parent
        self.folder = new_folder()
        self.url = f"postgresql://test@/postgres?host={self.folder}"
        if primary is None:
            self.run("initdb", "-A", "trust", "-U", "test", "-N", "data")
        else:
            self.run("pg_basebackup", "-d", primary.url, "-D", "data", "-R", "-N", "-c", "fast")

    def run(self, program: str, *arguments: str, check: bool = True) -> None:
        command = [self._binaries / program, *arguments]
        # PostgreSQL hangs at its start with the AddressSanitizer that make test-sanitized preloads.
        environment = {name: value for name, value in os.environ.items() if name != "LD_PRELOAD"}
        subprocess.run(command, check=check, capture_output=True, cwd=self.folder, env=environment, **AS_USER)

    def start(self, options: str = "") -> None:
        options = f"-c listen_addresses= -c unix_socket_directories={self.folder} {options}"
        self.run("pg_ctl", "-D", "data", "-o", options, "-l", "log", "start")

    def crash(self) -> None:
        self.run("pg_ctl", "-D", "data", "-m", "immediate", "stop")

    def promote(self) -> None:
        self.run("pg_ctl", "-D", "data", "promote")

    def close(self) -> None:
        self.run("pg_ctl", "-D", "data", "-m", "immediate", "stop", check=False)  # it may have crashed already
        shutil.rmtree(self.folder, ignore_errors=True)


@cache
def server() -> Path:
    """Start the shared server; return the folder of its socket."""
    shared = Server()
    atexit.register(shared.close)
    shared.start()
    return shared.folder


@contextmanager
def pgbouncer(url: str, pool_size: int = 1) -> Iterator[str]:
    """Run PgBouncer in transaction mode, with so many connections to the shared server. Yield ``url`` through it."""
    if PGBOUNCER is None:
        pytest.skip("no PgBouncer is installed: apt-get install pgbouncer")
    folder = new_folder()
    (folder / "pgbouncer.ini").write_text(
        f"[databases]\n* = host={server()} user=test\n[pgbouncer]\nunix_socket_dir = {folder}\nlisten_port = 5432\n"
        f"auth_type = any\npool_mode = transaction\ndefault_pool_size = {pool_size}\n"
    )
    process = subprocess.Popen([PGBOUNCER, "-q", "pgbouncer.ini"], cwd=folder, **AS_USER)
    pooled = url.replace(str(server()), str(folder))
    _behind_poolers[pooled] = url
    try:
        deadline_s = time.monotonic() + WITHIN_S
        while psycopg.pq.PGconn.ping(pooled.encode()) != psycopg.pq.Ping.OK:
            assert time.monotonic() < deadline_s, "PgBouncer has not started"
            time.sleep(0.02)
        yield pooled
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(folder)
