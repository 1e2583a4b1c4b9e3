"""The text of an error about a lock of a SQLite store. It names the process that holds the lock, where Linux tells."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

__all__ = ["lock_is_held", "transaction_is_open"]

LOCKS = Path("/proc/locks")
IS_HELD = "{holder} has held the lock of {path} for {waited_s:g} s: is it stopped? {advice}"
IS_OPEN = "{holder} has kept a write transaction open on {path} for {waited_s:g} s, and SQLite allows only one writer"
OWN_TRANSACTION = (
    "If the program calls zmqcluster inside a transaction of its own, commit that transaction first, or give the store "
    "a file of its own"
)


def lock_is_held(path: Path, waited_s: float) -> str:
    """Explain why the lock of the file ``path`` could not be taken."""
    pid = _writer_of(path)
    if pid is None:
        advice = f"`lsof {path}` lists the candidates"
        return IS_HELD.format(holder="another process", path=path, waited_s=waited_s, advice=advice)
    advice = f"`kill -CONT {pid}` continues it, and ending it frees the lock too"
    return IS_HELD.format(holder=_described(pid), path=path, waited_s=waited_s, advice=advice)


def transaction_is_open(path: Path, waited_s: float) -> str:
    """Explain why SQLite was busy although the lock file was free: the writer is not a connection of zmqcluster."""
    pid = _writer_of(Path(f"{os.path.realpath(path)}-shm")) or _writer_of(path)
    if pid is not None and pid != os.getpid():
        return IS_OPEN.format(holder=_described(pid), path=path, waited_s=waited_s)
    holder = "another connection" if pid is None else "another connection of this process"
    return f"{IS_OPEN.format(holder=holder, path=path, waited_s=waited_s)}. {OWN_TRANSACTION}"


def _writer_of(path: Path) -> int | None:
    """Return the process with an exclusive lock on that file; None if it is unknown, as in another container."""
    with suppress(OSError):
        found = path.stat()
        wanted = f"{os.major(found.st_dev):02x}:{os.minor(found.st_dev):02x}:{found.st_ino}"
        for line in LOCKS.read_text().splitlines():
            match line.split():  # the line of a process that waits has one more word
                case [_, _, _, "WRITE", pid, file, _, _] if file == wanted and int(pid) > 0:
                    return int(pid)
    return None


def _described(pid: int) -> str:
    """The arguments of a process may have secrets, so only the name of its program is shown."""
    with suppress(OSError):
        return f"process {pid} ({Path(f'/proc/{pid}/comm').read_text(errors='replace').strip()})"
    return f"process {pid}"
