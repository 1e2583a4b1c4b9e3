"""A second set of the shared locks with which a SQLite connection tells other processes that it is open.

SQLite takes POSIX locks, and a process loses all of these on a file when it closes any descriptor of it, for example
when it zips its data folder. The next process that closes the database then deletes the write-ahead log, and later
commits go into a file without a name. Source: https://sqlite.org/howtocorrupt.html#posix_close_bug

On Linux a pin has open file description locks, which nothing else releases. Elsewhere it has POSIX locks, which its
owner takes again before each request and after each commit.

Rule: a descriptor is closed only when the database has no connection, because the program may have one of its own.
"""

import errno
import fcntl
import mmap
import os
import struct
from pathlib import Path
from typing import NamedTuple

from zmqcluster.stores.sqlite.lock import wait_for_lock
from zmqcluster.support.forks import fork_lock, reset_in_child
from zmqcluster.support.system.file_identity import file_id
from zmqcluster.support.system.files import HAS_LASTING_LOCKS, flush_to_disk, set_lasting_lock

# Start and length of the locked bytes. Source: https://sqlite.org/walformat.html#locking_matrix, and os_unix.c
DATABASE_BYTES, INDEX_BYTES = (0x4000_0002, 510), (128, 1)
INDEX_HEADER = struct.Struct("=16xI12xQ88xI")  # mxFrame, the salt, nBackfillAttempted

FileId = tuple[int, int]

_unused: dict[int, tuple[FileId, Path]] = {}  # by descriptor: its file, and the log of the database


class LogIndex(NamedTuple):
    """The header of the file ``-shm``. ``salt`` changes when the log starts over; it is 0 before the first commit."""

    frames_count: int
    salt: int
    copied_count: int  # of the frames that a checkpoint has begun to copy to the database


class Pin:
    """The locks of a database to which this process has a connection in WAL mode."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.is_lasting = HAS_LASTING_LOCKS
        self._database = _borrow(path)
        try:
            self._index = _borrow(beside(path, "-shm"))
        except OSError:
            _give_back(path, self._database)
            raise

    def take(self) -> None:
        wait_for_lock(lambda: self._lock(self._database, *DATABASE_BYTES), self._path)
        wait_for_lock(lambda: self._lock(self._index, *INDEX_BYTES), self._path)

    def release(self) -> None:
        """Let the last connection clean up when it is closed."""
        if self.is_lasting:
            for descriptor in (self._database, self._index):
                set_lasting_lock(descriptor, fcntl.F_UNLCK, 0, 0)

    def close(self) -> None:
        self.release()
        _give_back(self._path, self._database, self._index)

    def index(self) -> LogIndex:
        return _index_in(self._index)

    def map_index(self) -> mmap.mmap:
        """Map the header of the index. Unmap it before ``release``: the next process to connect may truncate the file.

        The mapping has no descriptor of its own, whose close would release SQLite's locks.
        """
        return mmap.mmap(self._index, INDEX_HEADER.size, access=mmap.ACCESS_READ, trackfd=False)

    def synced_status(self) -> os.stat_result:
        """Return the status of the database, which it still has after a power failure."""
        flush_to_disk(self._database)
        return os.fstat(self._database)

    def _lock(self, descriptor: int, start: int, length: int) -> None:
        if self.is_lasting:
            try:
                set_lasting_lock(descriptor, fcntl.F_RDLCK, start, length)
                return
            except OSError as error:
                if error.errno != errno.EINVAL:  # a sandbox that imitates Linux may lack these locks
                    raise
                self.is_lasting = False
        fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB, length, start)


def beside(path: Path, suffix: str) -> Path:
    """Return the file that SQLite keeps beside a database. It follows symbolic links."""
    return Path(os.path.realpath(path) + suffix)


def read_index(path: Path) -> LogIndex:
    """Return the header of the index of a database, without a connection."""
    try:
        descriptor = _borrow(beside(path, "-shm"))
    except FileNotFoundError:
        return LogIndex(0, 0, 0)
    try:
        return _index_in(descriptor)
    finally:
        _give_back(path, descriptor)


def _index_in(descriptor: int) -> LogIndex:
    return LogIndex(*INDEX_HEADER.unpack(os.pread(descriptor, INDEX_HEADER.size, 0).ljust(INDEX_HEADER.size, b"\0")))


def _borrow(path: Path) -> int:
    wanted = file_id(path)
    with fork_lock:
        for descriptor, (found, _) in _unused.items():
            if found == wanted:
                del _unused[descriptor]
                return descriptor
    return os.open(path, os.O_RDONLY)


def _give_back(database: Path, *descriptors: int) -> None:
    with fork_lock:
        for descriptor in descriptors:
            found = os.fstat(descriptor)
            _unused[descriptor] = (found.st_dev, found.st_ino), beside(database, "-wal")
        for descriptor, (_, log) in list(_unused.items()):
            if not os.path.exists(log) or os.fstat(descriptor).st_nlink == 0:
                del _unused[descriptor]
                os.close(descriptor)


def _close_inherited() -> None:
    """A forked process has no POSIX locks to lose, and must not share these descriptors with its parent."""
    while _unused:
        os.close(_unused.popitem()[0])


reset_in_child(_close_inherited)
