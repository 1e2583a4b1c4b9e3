"""Evidence that the OS process of a node on this host has exited, from its name lock."""

import contextlib
import fcntl
import os
from collections.abc import Iterable
from pathlib import Path

from zmqcluster.network.transport.name_lock import read_holder
from zmqcluster.network.transport.run_directory import LOCK_SUFFIX, socket_path
from zmqcluster.support.system.processes import process_status


class NameHolder:
    """The OS process that runs a node on this host, known by the lock that it held when the node was connected.

    It has exited only if its lock is free and its process id is unused. Neither suffices: a process acquires another
    lock after a cleanup job removed the file, and the id of a process in a container may be unused here.
    """

    def __init__(self, fd: int, pid: int) -> None:
        self._fd = fd
        self.pid = pid

    @classmethod
    def find(cls, run_dirs: Iterable[Path], node: str) -> NameHolder | None:
        """Return the process that runs ``node``; None: none of ``run_dirs`` has a lock of it."""
        for path in (socket_path(run_dir, node, LOCK_SUFFIX) for run_dir in run_dirs):
            with contextlib.suppress(OSError, ValueError):
                fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
                if not _is_free(fd):
                    return cls(fd, int(read_holder(path)[0]))
                os.close(fd)
        return None

    def has_ended(self) -> bool:
        """Whether the process has certainly exited."""
        return _is_free(self._fd) and _is_unused(self.pid)

    def close(self) -> None:
        os.close(self._fd)


def has_process_ended(run_dirs: Iterable[Path], node: str, pid: int) -> bool:
    """Whether the process ``pid``, which ran ``node``, has certainly exited; see ``NameHolder``."""
    holder = NameHolder.find(run_dirs, node)
    if holder is not None:
        holder.close()
    return (holder is None or holder.pid != pid) and _is_unused(pid)


def _is_free(fd: int) -> bool:
    """Whether no process holds the lock. A node that starts at this moment retries."""
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    fcntl.flock(fd, fcntl.LOCK_UN)
    return True


def _is_unused(pid: int) -> bool:
    """Whether no process has this id, or only a zombie."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    except OSError:
        return False
    status = process_status(pid)
    return status is not None and status.is_zombie
