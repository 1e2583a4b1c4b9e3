"""The file ``-lock`` beside a SQLite store: the lock that serializes its writers, and a note that they keep.

Writers and checkpoints are serialized because releases of SQLite before 3.51.3 can corrupt a file in which two
connections do these at once. Source: https://sqlite.org/wal.html#walresetbug

Nothing in a write-ahead log says which file it belongs to, so SQLite applies it to a backup that was copied over that
file. The note says it: the log with this salt continues the file with this modification time and size. It counts only
while the lock file has that time too, so it is void in a copy of the folder that has not kept the times.
"""

import fcntl
import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zmqcluster.support.forks import close_on_fork, fork_lock
from zmqcluster.support.system.files import exclusive_lock_holder, flush_to_disk
from zmqcluster.support.system.processes import program_name

LOCK_S_MAX = 10.0
PAUSE_S_MIN = 0.0001
PAUSE_S_MAX = 0.001  # busy writers leave the lock free only for moments, so a waiting writer must look often
STUCK_S = 1.0  # after so long a wait, the holder is probably stopped or in a long transaction
STUCK_PAUSE_S = 0.01
NOTE_BYTES_MAX = 100

IS_HELD = "{holder} has held the lock of {path} for {waited_s:g} s: is it stopped? {advice}"
IS_OPEN = "{holder} has kept a write transaction open on {path} for {waited_s:g} s, and SQLite allows only one writer"
OWN_TRANSACTION = (
    "If the program calls zmqcluster inside a transaction of its own, commit that transaction first, or give the store "
    "a file of its own"
)


class LockIsHeld(BlockingIOError):
    """Another connection has the lock. Nothing was changed."""


class LogBase(NamedTuple):
    """The file that the write-ahead log with this ``salt`` continues."""

    salt: int
    modified_ns: int
    size_bytes: int


def lock_pauses(limit_s: float | None = None) -> Iterator[float]:
    """Yield the pauses between the attempts at a lock, until ``limit_s`` has passed, by default LOCK_S_MAX.

    A wait in the kernel could have no time limit.
    """
    limit_s = LOCK_S_MAX if limit_s is None else limit_s
    began_s = time.monotonic()
    pause_s = PAUSE_S_MIN
    while (waited_s := time.monotonic() - began_s) < limit_s:
        yield pause_s if waited_s < STUCK_S else STUCK_PAUSE_S
        pause_s = min(2 * pause_s, PAUSE_S_MAX)


def wait_for_lock(take: Callable[[], object], path: Path) -> None:
    """Call ``take`` until it has the lock of the file ``path``. Raises TimeoutError."""
    pauses = None
    while True:
        try:
            take()
            return
        except (BlockingIOError, PermissionError):  # POSIX allows both for a lock that is taken
            pauses = pauses or lock_pauses()
            if (pause_s := next(pauses, None)) is None:
                raise TimeoutError(lock_is_held(path, LOCK_S_MAX)) from None
        time.sleep(pause_s)


class LockFile:
    """``with`` holds the lock, or raises LockIsHeld unless it ``waits``. The kernel releases a killed process's."""

    def __init__(self, path: Path, *, waits: bool = True) -> None:
        self._path = path
        self._waits = waits
        with fork_lock:
            self._file = path.open("a+b", buffering=0)
            close_on_fork(self._file)  # or a child would keep the lock of a parent that is killed during a commit

    def __enter__(self) -> None:
        if self._waits:
            wait_for_lock(self.take, self._path)
        else:
            self.take()

    def __exit__(self, *_: object) -> None:
        self.release()

    def take(self) -> None:
        """Take the lock, or raise LockIsHeld."""
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except (BlockingIOError, PermissionError):
            raise LockIsHeld from None

    def release(self) -> None:
        fcntl.flock(self._file, fcntl.LOCK_UN)

    def close(self) -> None:
        with fork_lock:
            self._file.close()

    def mode(self) -> int:
        return os.fstat(self._file.fileno()).st_mode

    def read_note(self) -> LogBase | None:
        try:
            salt, modified_ns, size_bytes = map(int, os.pread(self._file.fileno(), NOTE_BYTES_MAX, 0).split())
        except ValueError:
            return None
        is_void = os.fstat(self._file.fileno()).st_mtime_ns != modified_ns
        return None if is_void else LogBase(salt, modified_ns, size_bytes)

    def write_note(self, base: LogBase) -> None:
        """On a full disk, or in the lock file of another user, the note is void. That must not fail a commit."""
        with suppress(OSError):
            self._file.truncate(0)
            self._file.write(b"%d %d %d\n" % base)
            os.utime(self._file.fileno(), ns=(base.modified_ns, base.modified_ns))

    def erase_note(self) -> None:
        """Return when the note is gone, even after a power failure."""
        self._file.truncate(0)
        flush_to_disk(self._file.fileno())


# --- the text of an error about a lock, which names the process that holds the lock where Linux tells


def lock_is_held(path: Path, waited_s: float) -> str:
    """Explain why the lock of the file ``path`` could not be taken."""
    pid = exclusive_lock_holder(path)
    if pid is None:
        advice = f"`lsof {path}` lists the candidates"
        return IS_HELD.format(holder="another process", path=path, waited_s=waited_s, advice=advice)
    advice = f"`kill -CONT {pid}` continues it, and ending it frees the lock too"
    return IS_HELD.format(holder=_described(pid), path=path, waited_s=waited_s, advice=advice)


def transaction_is_open(path: Path, waited_s: float) -> str:
    """Explain why SQLite was busy although the lock file was free: the writer is not a connection of zmqcluster."""
    pid = exclusive_lock_holder(Path(f"{os.path.realpath(path)}-shm")) or exclusive_lock_holder(path)
    if pid is not None and pid != os.getpid():
        return IS_OPEN.format(holder=_described(pid), path=path, waited_s=waited_s)
    holder = "another connection" if pid is None else "another connection of this process"
    return f"{IS_OPEN.format(holder=holder, path=path, waited_s=waited_s)}. {OWN_TRANSACTION}"


def _described(pid: int) -> str:
    """The arguments of a process may have secrets, so only the name of its program is shown."""
    name = program_name(pid)
    return f"process {pid}" if name is None else f"process {pid} ({name})"
