"""Store in a SQLite file, which all nodes of one host share. Each transaction is on the disk before its answer.

It refuses a network file system. Do not put it on a volume that several hosts mount either: SQLite's write-ahead log
needs shared memory. Source: https://sqlite.org/wal.html

Writers and checkpoints take turns by a lock of our own, because releases of SQLite before 3.51.3 can corrupt a file in
which two connections do these at once. Source: https://sqlite.org/wal.html#walresetbug
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import sqlite3
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from secrets import token_hex
from typing import IO, Any, TypeVar

from zmqcluster.errors import ConfigError
from zmqcluster.stores import sqlite_batches
from zmqcluster.stores.sql_rows import expired_tombstones
from zmqcluster.stores.store import Change, Key, Saved

__all__ = ["SqliteStore"]

FORMAT = 1  # of the tables; the file may have others, and a version of its own
LOCK_S_MAX = 10.0
LOCK_PAUSE_S_MIN, LOCK_PAUSE_S_MAX = 0.0005, 0.005
LOG_BYTES_MAX = 16 * 1024 * 1024  # of the write-ahead log, after which its pages are copied to the file
PAGE_BYTES = 4096
PAGE_ROWS = 500  # of a listing
PASSING_ERRORS = {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR}
ACCESS_ERRORS = {sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN}  # they pass if the file could be used before
CORRUPTION = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
NETWORK_FILE_SYSTEMS = {
    *("nfs", "nfs4", "cifs", "smb3", "smbfs", "afs", "ceph", "lustre", "gpfs", "beegfs", "gfs2", "ocfs2"),
    *("fuse.sshfs", "fuse.glusterfs", "fuse.ceph", "fuse.s3fs"),
}

TABLE = """
CREATE TABLE IF NOT EXISTS zmqcluster_state (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    revision INTEGER NOT NULL,
    writer TEXT NOT NULL,
    version INTEGER NOT NULL,
    state BLOB,
    wake_ms INTEGER,
    PRIMARY KEY (kind, name)
) WITHOUT ROWID
"""
STORE = "CREATE TABLE IF NOT EXISTS zmqcluster_store (id TEXT NOT NULL, format INTEGER NOT NULL)"
INDEX = "CREATE INDEX IF NOT EXISTS zmqcluster_alarms ON zmqcluster_state (kind, wake_ms) WHERE wake_ms IS NOT NULL"
REMOVE = "DELETE FROM zmqcluster_state WHERE kind = ? AND wake_ms BETWEEN ? AND ? AND state IS NULL"
DUE = """
SELECT wake_ms, name FROM zmqcluster_state
WHERE kind = ? AND wake_ms <= ? AND (wake_ms, name) > (?, ?) ORDER BY wake_ms, name LIMIT ?
"""
LIST = """
SELECT name, revision, version, state FROM zmqcluster_state
WHERE kind = ? AND name > ? AND state IS NOT NULL ORDER BY name LIMIT ?
"""

T = TypeVar("T")


class SqliteStore:
    """The file ``path``; it is created at the first use, and a file beside it that is the lock."""

    def __init__(self, path: str | Path) -> None:
        self.path = Path(path).absolute()
        self._lock_path = self.path.with_name(self.path.name + "-lock")
        self._thread = ThreadPoolExecutor(1, "zmqcluster-sqlite")  # a commit waits for the disk
        self._database: sqlite3.Connection | None = None
        self._lock: IO[bytes] | None = None
        self._file_id: tuple[int, int] | None = None

    def __repr__(self) -> str:
        return f"SqliteStore({str(self.path)!r})"

    # --- requests

    async def identity(self) -> str:
        return await self._run(lambda: str(self._open().execute("SELECT id FROM zmqcluster_store").fetchone()[0]))

    async def load(self, keys: list[Key]) -> list[Saved]:
        return await self._run(lambda: sqlite_batches.load(self._open(), keys))

    async def save(self, changes: list[Change]) -> list[bool]:
        return await self._run(self._save, changes)

    async def check(self, changes: list[Change]) -> list[bool]:
        return await self._run(lambda: sqlite_batches.check(self._open(), changes))

    async def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        last = (0, "")
        while page := await self._run(self._due_page, kind, until_ms, last):
            for _, name in page:
                yield name
            last = page[-1]

    async def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        while True:
            page = await self._run(self._page, kind, after)
            for name, saved in page:
                yield name, saved
            if len(page) < PAGE_ROWS:
                return
            after = page[-1][0]

    async def close(self) -> None:
        await self._run(self._close)
        self._thread.shutdown(wait=False)

    async def _run(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call ``function`` in the thread of the file. Raises OSError where another try may succeed."""
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._guarded, function, *arguments)

    # --- in the thread

    def _guarded(self, function: Callable[..., T], *arguments: Any) -> T:
        try:
            return function(*arguments)
        except sqlite3.DatabaseError as error:
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if code in PASSING_ERRORS or (code in ACCESS_ERRORS and self._database is not None):
                raise OSError(f"{self.path}: {error}") from error
            if code in CORRUPTION:
                raise ConfigError(
                    f"{self.path} is corrupted, or no SQLite file: {error}. Stop the nodes, and restore a backup, or "
                    "what the command .recover of sqlite3 finds"
                ) from error
            raise ConfigError(f"{self.path} cannot be used as a store: {error}") from error

    def _open(self) -> sqlite3.Connection:
        if self._database is None:
            self._check_place()
            database = sqlite3.connect(self.path, isolation_level=None, timeout=LOCK_S_MAX, check_same_thread=False)
            try:
                self._prepare(database)
            except BaseException:
                database.close()
                raise
            self._file_id = _file_id(self.path)
            self._database = database
        return self._database

    def _check_place(self) -> None:
        """Raise ConfigError if no file can be there."""
        folder = self.path.parent
        if not folder.is_dir():
            raise ConfigError(f"store={str(self.path)!r}: there is no folder {folder}; create it")
        if self.path.is_dir():  # such as a mount of Docker whose source is missing
            raise ConfigError(f"store={str(self.path)!r} is a folder, and must be a file")
        for place in (folder, self.path, self._lock_path):
            if place.exists() and not os.access(place, os.W_OK, effective_ids=True):
                raise ConfigError(f"store={str(self.path)!r}: this user cannot write to {place}; mend its permissions")
        found = file_system(self.path)
        if found in NETWORK_FILE_SYSTEMS:
            raise ConfigError(
                f"store={str(self.path)!r} is on a network file system ({found}), which can corrupt it: take a disk of "
                "this host, or PostgreSQL for nodes on several hosts"
            )

    def _prepare(self, database: sqlite3.Connection) -> None:
        if self._lock is None:
            self._lock = self._lock_path.open("ab")
        with _Locked(self._lock):
            database.execute("PRAGMA journal_mode=WAL")
            database.execute("PRAGMA synchronous=FULL")
            database.execute(f"PRAGMA wal_autocheckpoint={LOG_BYTES_MAX // PAGE_BYTES}")  # at a commit, with our lock
            database.execute(f"PRAGMA journal_size_limit={LOG_BYTES_MAX}")
            with database:
                database.execute("BEGIN IMMEDIATE")
                database.execute(STORE)
                found = database.execute("SELECT format FROM zmqcluster_store").fetchone()
                if found is None:
                    database.execute("INSERT INTO zmqcluster_store VALUES (?, ?)", (token_hex(16), FORMAT))
                elif found[0] > FORMAT:
                    raise ConfigError(
                        f"{self.path} was written by a later release of zmqcluster: its format is {found[0]}"
                    )
                database.execute(TABLE)
                database.execute(INDEX)

    def _close(self) -> None:
        if self._database is not None:
            self._database.close()
            self._database = None
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    def _save(self, changes: list[Change]) -> list[bool]:
        database = self._open()
        assert self._lock is not None
        with _Locked(self._lock):
            if _file_id(self.path) != self._file_id:
                raise OSError(
                    f"{self.path} was removed or replaced while this node has it open: put it back, or restart the node"
                )
            try:
                with database:
                    database.execute("BEGIN IMMEDIATE")
                    accepted = sqlite_batches.save(database, changes)
                    database.executemany(REMOVE, expired_tombstones(changes))
            except sqlite3.OperationalError:
                with suppress(sqlite3.OperationalError):  # the log may fill the disk: the next try begins a new one
                    database.execute("PRAGMA wal_checkpoint(PASSIVE)")
                raise
        return accepted

    def _due_page(self, kind: str, until_ms: int, after: tuple[int, str]) -> list[tuple[int, str]]:
        return self._open().execute(DUE, (kind, until_ms, *after, PAGE_ROWS)).fetchall()

    def _page(self, kind: str, after: str) -> list[tuple[str, Saved]]:
        rows = self._open().execute(LIST, (kind, after, PAGE_ROWS)).fetchall()
        return [(name, Saved(*saved)) for name, *saved in rows]


def _file_id(path: Path) -> tuple[int, int] | None:
    """Return what tells a file from another one that takes its place."""
    try:
        found = path.stat()
    except FileNotFoundError:
        return None
    return found.st_dev, found.st_ino


def file_system(path: Path, mounts: Path = Path("/proc/self/mountinfo")) -> str:
    """Return the type of the file system that ``path`` is on, such as "ext4"; "" where Linux does not tell."""
    try:
        lines = mounts.read_text(errors="replace").splitlines()
    except OSError:
        return ""
    found = {line.split()[4]: line.partition(" - ")[2].split()[0] for line in lines}
    return next((found[str(place)] for place in (path, *path.resolve().parents) if str(place) in found), "")


class _Locked:
    """Holds the lock of a file. The kernel releases it when the process is killed.

    It is asked for again and again, because a thread that waits in ``flock`` would keep the program from ending.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def __enter__(self) -> None:
        end_s = time.monotonic() + LOCK_S_MAX
        pause_s = LOCK_PAUSE_S_MIN
        while True:
            try:
                fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            except BlockingIOError:
                if time.monotonic() > end_s:
                    raise TimeoutError(
                        f"another process has held the lock of {self._file.name} for {LOCK_S_MAX:g} s: is it stopped?"
                    ) from None
            time.sleep(pause_s)
            pause_s = min(2 * pause_s, LOCK_PAUSE_S_MAX)

    def __exit__(self, *_: object) -> None:
        fcntl.flock(self._file, fcntl.LOCK_UN)
