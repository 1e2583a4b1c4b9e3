"""Connection to the file of a SQLite store. Invariant: a commit that returns is in the files that will be opened next.

    state.db        complete when the store is idle, or closed
    state.db-wal    the write-ahead log: commits that no checkpoint has copied to state.db yet
    state.db-shm    its index, see pin.py
    state.db-lock   see lock.py

Before each request the files on disk are compared with the open ones. One thread at a time uses a connection.

A node without peers has a *watch* on the index, which shows it the commits of other programs without a request: see
native/durable/commit_tracker.pxi.
"""

import logging
import os
import sqlite3
import stat
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from weakref import WeakSet

from zmqcluster.core import CommitWatch
from zmqcluster.errors import ConfigError
from zmqcluster.stores.sqlite.lock import LOCK_S_MAX, LockFile, LockIsHeld, LogBase
from zmqcluster.stores.sqlite.pin import FileId, LogIndex, Pin, beside, read_index
from zmqcluster.stores.sqlite.schema import allow_writes, check_tables, create_tables
from zmqcluster.support.forks import is_forked
from zmqcluster.support.system.descriptors import is_open_for_writing
from zmqcluster.support.system.file_identity import file_id
from zmqcluster.support.system.files import file_system

log = logging.getLogger("zmqcluster.durable")

LOG_BYTES_MAX = 16 * 1024 * 1024  # the size of the write-ahead log that triggers a checkpoint
IDLE_S = 0.5  # idle time before a checkpoint, which runs at most twice this long after the last commit
PAGE_BYTES = 4096
STATEMENTS_MAX = 320  # that stay prepared: about twenty, each in eleven sizes, and the single ones
TRANSIENT_ERRORS = {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR}
ACCESS_ERRORS = {sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN}  # transient if the file was usable before
CORRUPTION = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
LOG_DELETED = (
    "%s was deleted while this node had it open, so it opens the store again. If that was done with rm, and a node "
    "has started since, the commits in it are lost"
)
OVERWRITTEN = (
    "{0} was overwritten, as by a backup, and {0}-wal belongs to the file that was there before. Stop all nodes that "
    "use it. Then delete {0.name}-wal to continue from the new file, or {0.name}-lock if only the time of the file has "
    "changed. 'python -m zmqcluster restore' needs none of this"
)

NETWORK_FILE_SYSTEMS = {
    *("nfs", "nfs4", "cifs", "smb3", "smbfs", "afs", "ceph", "lustre", "gpfs", "beegfs", "gfs2", "ocfs2"),
    *("fuse.sshfs", "fuse.glusterfs", "fuse.ceph", "fuse.s3fs"),
}

_connected: WeakSet[SqliteFile] = WeakSet()
_inherited: list[SqliteFile] = []
_watches: dict[CommitWatch, FileId | None] = {}  # those that are attached, each with the log of its file

INHERITED = (
    "store={!r}: this process has a SQLite connection to that file whose log has since been deleted, so using the file "
    "here could corrupt it. This happens if the program had its own connection when it forked. Close that connection "
    "before the fork (in Django: connections.close_all()), start the child with the method 'spawn' or with uWSGI's "
    "--lazy-apps, or give the store a file of its own"
)


def disconnect_all() -> None:
    """Close the connections of this process, while no thread uses one: see forks.py."""
    for file in list(_connected):
        file._close_long_reader()
        file._disconnect()
        file._is_suspended = True


def keep_inherited() -> None:
    """In a forked child: never close the parent's connections, because that would release the parent's pins."""
    _inherited.extend(_connected)
    _connected.clear()
    _watches.clear()


def is_busy(error: BaseException) -> bool:
    """Whether one of SQLite's own locks was taken, as by a connection that does not know the lock file."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_BUSY


def explain_error(error: sqlite3.DatabaseError, path: Path, *, was_usable: bool) -> OSError | ConfigError:
    """Return an OSError if a retry may succeed, and otherwise a ConfigError."""
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    if code in TRANSIENT_ERRORS or (code in ACCESS_ERRORS and was_usable):
        return OSError(f"{path}: {error}")
    if code in CORRUPTION:
        return ConfigError(
            f"{path} is corrupted, or is not a SQLite file: {error}. Stop the nodes, move {path.name}* aside, and "
            "restore a backup, or what the command .recover of sqlite3 finds"
        )
    return ConfigError(f"{path} cannot be used as a store: {error}")


@contextmanager
def explained_errors(path: Path, *, was_usable: bool = False) -> Iterator[None]:
    """Replace the errors of SQLite by those of ``explain_error``."""
    try:
        yield
    except sqlite3.DatabaseError as error:
        raise explain_error(error, path, was_usable=was_usable) from error


def check_log(path: Path, lock: LockFile) -> None:
    """Raise ConfigError if a connection would apply a log that belongs to another file. Call it with the lock."""
    if path.exists() and _size(beside(path, "-wal")) and _is_overwritten(path, lock, read_index(path)):
        raise ConfigError(OVERWRITTEN.format(path))


class SqliteFile:
    """Opens ``path``, and creates its tables unless it ``only_reads``. Raises ConfigError, OSError, SQLite's errors.

    Unless it ``waits``, it connects at its first use, and a method that needs a lock which is taken raises LockIsHeld,
    or an error that ``is_busy``. That method has then changed nothing.

    Attributes:
        was_usable: whether it has ever been open.
    """

    def __init__(self, path: Path, *, only_reads: bool = False, is_synced: bool = True, waits: bool = True) -> None:
        self.was_usable = False
        self._synchronous = "FULL" if is_synced else "NORMAL"
        self._busy_s = LOCK_S_MAX if waits else 0.0
        self._path = path
        self._log_path = beside(path, "-wal")
        self._name = os.fsencode(path)  # for the checks before each request: a Path is converted at each use
        self._log_name = os.fsencode(self._log_path)
        self._only_reads = only_reads
        lock_path = path.with_name(path.name + "-lock")
        check_place(path, lock_path)
        self._is_open = False
        self._is_suspended = False  # by a fork, until the next request
        self._long_reader: LongReader | None = None
        self._watch: CommitWatch | None = None
        self._file_id: FileId | None = None
        self._log_id: FileId | None = None
        self._noted_salt = 0
        self._status: tuple[int, ...] | None = None  # of the file, when it was last found to be the one that is open
        self._lock = LockFile(lock_path, waits=waits)
        try:
            if waits:
                self.reader()
        except BaseException:
            self._lock.close()
            raise

    def reader(self) -> sqlite3.Connection:
        """Return the connection for a query."""
        if not self._is_as_before():
            try:
                with self._lock:
                    self._examine()
            except LockIsHeld:
                if not self._open_beside_writer():
                    raise
        return self._database

    def _open_beside_writer(self) -> bool:
        """Open the file without the lock if that is safe, so that a writer that is stopped prevents no query."""
        if self._is_open or not self._only_reads or not self._log_path.exists():
            return False
        if self.was_usable and file_id(self._path) != self._file_id:
            return False
        try:
            check_log(self._path, self._lock)
            self._connect()
            check_tables(self._database, self._path)
        except (OSError, ConfigError, sqlite3.DatabaseError):  # the writer may be creating the store, or checkpointing
            self._disconnect()
            return False
        self._become_usable()
        return True

    def long_reader(self) -> LongReader:
        """Return the connection for one long query, after the last one has ended."""
        self.reader()
        if self._pin.index().frames_count * PAGE_BYTES >= LOG_BYTES_MAX:  # the log cannot start over during a query
            with self._lock:
                self._examine()
                self._try_checkpoint()
        if self._long_reader is None:
            self._long_reader = LongReader(self._path)
        return self._long_reader

    def attach(self, watch: CommitWatch) -> None:
        """Show the commits to ``watch`` until this connection is closed. Call it after ``reader``.

        The watch stays detached unless the pin is lasting, because it would read from a truncated file otherwise.
        """
        if watch is not self._watch and self._pin.is_lasting:
            self._detach()
            with suppress(OSError):  # the file system maps no files, so each reply asks the store
                watch.attach(self._pin.map_index(), self._has_same_files)
                self._watch = watch
                _watches[watch] = self._log_id

    def watches(self) -> Sequence[CommitWatch]:
        """Return the watches that all connections of this process have on this store."""
        return [watch for watch, log_id in _watches.copy().items() if log_id == self._log_id] if _watches else ()

    @contextmanager
    def transaction(self, unaffected: Sequence[CommitWatch] = ()) -> Iterator[sqlite3.Connection]:
        """Commit what the block writes. After an OSError it may still have been committed.

        Args:
            unaffected: the watches of the nodes whose servers this commit cannot make stale.
        """
        with self._lock:
            if not self._is_as_before():
                self._examine()
            try:
                with self._database:
                    self._database.execute("BEGIN IMMEDIATE")
                    for watch in unaffected:
                        watch.begin_commit()
                    yield self._database
                    self._database.execute("COMMIT")  # unlike that of ``with``, this statement stays prepared
            except sqlite3.OperationalError as error:
                if not is_busy(error):
                    self._try_checkpoint()  # the log may fill the disk: the retry begins a new one
                raise
            finally:
                for watch in unaffected:
                    watch.end_commit()
            if not self._pin.is_lasting and not self._has_log():
                raise OSError(f"{self._log_path} was deleted during a commit")
            index = self._pin.index()
            if index.frames_count * PAGE_BYTES >= LOG_BYTES_MAX:
                self._try_checkpoint()
            elif index.salt != self._noted_salt:
                self._note()

    def complete_if_idle(self, idle_s: float) -> bool:
        """Empty the log into the file if nobody has written for ``idle_s``. Return whether the file is complete."""
        with suppress(FileNotFoundError):  # then the commits that it had are copied now
            found = self._log_path.stat()
            if not found.st_size or abs(time.time() - found.st_mtime) < idle_s:
                return not found.st_size
        try:
            self._lock.take()
        except LockIsHeld:  # queries must not wait for a process that is stopped
            return False
        try:
            self._examine()
            return self._checkpoint("TRUNCATE")
        finally:
            self._lock.release()

    def close(self) -> None:
        self._close_long_reader()
        self._detach()
        try:
            with suppress(OSError, ConfigError, sqlite3.DatabaseError):  # then the log stays, for the next connection
                self._lock.take()
                if self._is_open or self._is_suspended:
                    self._examine()
                    self._checkpoint("TRUNCATE")
                    self._pin.release()
        finally:
            self._disconnect()
            self._lock.close()

    def _close_long_reader(self) -> None:
        reader, self._long_reader = self._long_reader, None
        if reader is not None:
            reader.close()

    def _detach(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.detach()
            _watches.pop(watch, None)

    def _has_same_files(self) -> bool:
        """Whether the files are exactly as the last request has found them. Any thread may call it."""
        try:
            return _status(self._name) == self._status and file_id(self._log_name) == self._log_id
        except OSError:  # the next request reports it
            return False

    def _is_as_before(self) -> bool:
        """Whether the files are those that are open. Without the lock, a checkpoint may make this false."""
        if not self._is_open or not self._has_log():
            return False
        status = _status(self._name)
        if status != self._status:
            if status[:2] != self._file_id or _is_overwritten(self._path, self._lock, self._pin.index()):
                return False
            self._status = status
        return True

    def _has_log(self) -> bool:
        """Whether the log that is open is still beside the file. From now on no other connection deletes it."""
        if not self._pin.is_lasting:
            self._pin.take()
        return file_id(self._log_name) == self._log_id

    # --- with the lock

    def _open(self) -> None:
        check_log(self._path, self._lock)
        self._connect()
        try:
            self._examine()  # other nodes may have it open, and have cached the pages of the file before
            prepare_tables = check_tables if self._only_reads else create_tables
            prepare_tables(self._database, self._path)
            self._try_checkpoint("TRUNCATE")
        except BaseException:
            self._disconnect()
            raise
        self._become_usable()

    def _become_usable(self) -> None:
        self._database.execute("PRAGMA temp_store=MEMORY")  # each statement of a batch has an undo journal
        self.was_usable = True

    def _connect(self) -> None:
        create_privately(self._path, self._lock.mode())
        database = sqlite3.connect(
            self._path,
            isolation_level=None,
            timeout=self._busy_s,
            check_same_thread=False,
            cached_statements=STATEMENTS_MAX,
        )
        try:
            allow_writes(database)
            database.execute(f"PRAGMA synchronous={self._synchronous}")
            database.execute("PRAGMA fullfsync=ON")  # fsync of macOS leaves the data in the cache of the drive
            database.execute("PRAGMA journal_mode=WAL")
            database.execute("PRAGMA wal_autocheckpoint=0")
            database.execute(f"PRAGMA journal_size_limit={LOG_BYTES_MAX}")
            database.execute("SELECT count(*) FROM sqlite_master").fetchall()  # which opens the log
            self._pin = Pin(self._path)
        except BaseException as error:
            with closing(database):
                if may_come_from_index(error, self._path):
                    check_index(self._path, was_usable=self.was_usable)
            raise
        self._database, self._is_open = database, True
        self._is_suspended = False
        _connected.add(self)
        self._file_id, self._log_id = file_id(self._path), file_id(self._log_path)
        self._status = None
        try:
            self._pin.take()
            check_index(self._path, was_usable=self.was_usable)  # until now, the index could still be deleted
        except BaseException:
            self._disconnect()
            raise

    def _disconnect(self) -> None:
        """While the pin is held, SQLite neither copies the log to the file nor deletes it."""
        if self._is_open:
            self._is_open = False
            _connected.discard(self)
            self._detach()
            self._database.close()
            self._pin.close()

    def _examine(self) -> None:
        """Raise OSError if the file is no longer the one that was opened. Replace a log that was deleted."""
        if self.was_usable and file_id(self._path) != self._file_id:
            raise OSError(
                f"{self._path} was removed or replaced while this node has it open: put it back, or restart the node"
            )
        if self._is_open and _is_overwritten(self._path, self._lock, self._pin.index()):
            raise OSError(OVERWRITTEN.format(self._path))
        if self._is_open and not self._has_log():
            self._close_long_reader()
            if not self._log_path.exists() and not self._checkpoint("TRUNCATE"):
                raise OSError(f"{self._log_path} was deleted, and a reader keeps this node from saving what was in it")
            log.warning(LOG_DELETED, self._log_path)
            self._disconnect()
        if not self._is_open:
            self._open()

    def _try_checkpoint(self, mode: str = "PASSIVE") -> None:
        with suppress(OSError, sqlite3.OperationalError):  # the commits stay in the log, and the next one tries again
            self._checkpoint(mode)

    def _checkpoint(self, mode: str) -> bool:
        """Copy the log to the file; return whether all was copied. It blocks writers, so it waits for no reader."""
        self._lock.erase_note()
        self._database.execute("PRAGMA busy_timeout=0")
        try:
            ((is_blocked, _, _),) = self._database.execute(f"PRAGMA wal_checkpoint({mode})")
        finally:
            self._database.execute(f"PRAGMA busy_timeout={int(self._busy_s * 1000)}")
        self._note()
        return not is_blocked

    def _note(self) -> None:
        self._noted_salt, status = self._pin.index().salt, self._pin.synced_status()
        self._lock.write_note(LogBase(self._noted_salt, status.st_mtime_ns, status.st_size))


def _is_overwritten(path: Path, lock: LockFile, index: LogIndex) -> bool:
    """Whether the file has changed since the note, though no checkpoint has begun."""
    base = lock.read_note()
    if base is None or not index.salt or index.salt != base.salt or index.copied_count:
        return False
    return _status(path)[2:] != (base.modified_ns, base.size_bytes)


def _status(path: Path | bytes) -> tuple[int, ...]:
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return ()
    return found.st_dev, found.st_ino, found.st_mtime_ns, found.st_size


def _size(path: Path) -> int:
    return (_status(path) or (0,))[-1]


def check_place(path: Path, lock_path: Path) -> None:
    """Raise ConfigError if the store cannot be at ``path``. Its write-ahead log needs shared memory."""
    folder = path.parent
    if not folder.is_dir():
        raise ConfigError(f"store={str(path)!r}: there is no folder {folder}; create it")
    if path.is_dir():  # such as a mount of Docker whose source is missing
        raise ConfigError(f"store={str(path)!r} is a folder, and must be a file")
    for place in (folder, path, lock_path):
        if place.exists() and not os.access(place, os.W_OK, effective_ids=True):
            raise ConfigError(f"store={str(path)!r}: this user cannot write to {place}; change its permissions")
    found = file_system(path)
    if found in NETWORK_FILE_SYSTEMS:
        raise ConfigError(
            f"store={str(path)!r} is on a network file system ({found}), which can corrupt it: use a disk of "
            "this host, or PostgreSQL for nodes on several hosts"
        )


def create_privately(path: Path, usual_mode: int) -> None:
    """Create an empty store unless there is one, so that only those can read it who may also write to it.

    ``usual_mode`` is that of an ordinary new file. It lets the group write if the umask or an ACL says so, as where the
    nodes and the web server are different users. Otherwise the store gets 0600. SQLite gives its log the same mode.
    """
    mode = 0o660 if usual_mode & stat.S_IWGRP else 0o600
    if usual_mode & stat.S_IWOTH:
        mode = 0o666
    with suppress(FileExistsError):
        os.close(os.open(path.resolve(), os.O_CREAT | os.O_EXCL | os.O_WRONLY, mode))


# --- the connection for long queries
#
# It only reads, and serves the queries whose time grows with the store. Another thread uses it, so commits continue.
#
# It is closed before the connection that writes: SQLite shares the index of the log among the connections of a process,
# so one that stayed open would pass the index of a deleted log on to the next.


class LongReader:
    """The second connection of a ``SqliteFile``, whose thread opens and closes it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._in_use = threading.Lock()
        self._is_closed = False
        address = f"{path.absolute().as_uri()}?mode=ro"
        self._database = sqlite3.connect(address, uri=True, timeout=LOCK_S_MAX, check_same_thread=False)
        try:
            self._database.execute("SELECT count(*) FROM sqlite_master").fetchall()  # which opens the log
        except BaseException:
            self._database.close()
            raise

    def read[T](self, query: Callable[..., T], *arguments: Any) -> T:
        """Call ``query``, which executes one statement. Raises OSError if it is closed meanwhile."""
        with self._in_use:
            try:
                return query(self._database, *arguments)
            except sqlite3.DatabaseError as error:
                if self._is_closed:
                    raise OSError(f"{self._path} was closed during a query") from error
                raise

    def close(self) -> None:
        self._is_closed = True
        self._database.interrupt()
        with self._in_use:
            self._database.close()


# --- connections that a forked child has inherited
#
# A store is refused if an inherited SQLite connection would make the child corrupt the file.
#
# A fork closes the store's connections first (see forks.py), but it cannot close those of the program. All connections
# of a process to one file share the index of the write-ahead log (the file ``-shm``), and the locks that keep other
# processes from deleting that index. A child inherits the index but not the locks, and SQLite does not take them again.
# Source: https://sqlite.org/howtocorrupt.html#_carrying_an_open_database_connection_across_a_fork_
#
# While the store is connected, its pin replaces those locks (see pin.py). So the child is safe unless the index was
# deleted before it connects, which happens when all other processes have closed the file. The child would then write to
# the new log by the old index.
#
# Limit: a transaction that was open at the fork is not detected. docs/reference/node-rules.md has its effects.


def check_index(path: Path, *, was_usable: bool) -> None:
    """Raise ConfigError if the new connection of a forked child does not use the index that is beside ``path``.

    If the store ``was_usable``, raise OSError, because a retry succeeds once the outdated connection is closed.
    """
    if is_forked() and not _uses(beside(path, "-shm")):
        raise (OSError if was_usable else ConfigError)(INHERITED.format(str(path)))


def may_come_from_index(error: BaseException, path: Path) -> bool:
    """Return whether a deleted index may have made a new connection fail. It can make a sound file look corrupted."""
    if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_CORRUPT:
        return beside(path, "-wal").exists()  # a connection that has opened no log, as to a backup, uses no index
    return isinstance(error, FileNotFoundError)


def _uses(index: Path) -> bool:
    """SQLite opens the index for writing if it may, and a pin never does."""
    try:
        return is_open_for_writing(index) or not os.access(index, os.W_OK)
    except FileNotFoundError:
        return False
