"""The text of an error about a lock of a SQLite store. It names the process that holds the lock, where Linux tells."""

import os
from pathlib import Path

from zmqcluster.support.system.files import exclusive_lock_holder
from zmqcluster.support.system.processes import program_name

IS_HELD = "{holder} has held the lock of {path} for {waited_s:g} s: is it stopped? {advice}"
IS_OPEN = "{holder} has kept a write transaction open on {path} for {waited_s:g} s, and SQLite allows only one writer"
OWN_TRANSACTION = (
    "If the program calls zmqcluster inside a transaction of its own, commit that transaction first, or give the store "
    "a file of its own"
)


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
