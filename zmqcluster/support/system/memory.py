"""Memory: how much of it a process has resident, and anonymous files, through which processes share it.

An *anonymous file* has no name in any directory, so it ends with its last user. Another process opens it through
``/proc``. Its size is sealed, so no access to its mapping raises SIGBUS.
"""

import contextlib
import errno
import fcntl
import os
import resource
import sys

from zmqcluster.support.system.memfd import create_memfd

HAS_ANONYMOUS_FILES = sys.platform == "linux"

# A Python that was built with old headers lacks these names. Source: linux/fcntl.h
F_ADD_SEALS = 1033
F_GET_SEALS = 1034
F_SEAL_SHRINK = 2
F_SEAL_GROW = 4


class ResidentMemory:
    """Reads the resident memory of a process, by default of this one, with one system call each time.

    Raises:
        OSError: the process has ended, or the system does not tell.
    """

    def __init__(self, pid: int | None = None) -> None:
        self._fd = os.open(f"/proc/{pid or 'self'}/statm", os.O_RDONLY)

    def read_bytes(self) -> int:
        return int(os.pread(self._fd, 128, 0).split()[1]) * resource.getpagesize()

    def close(self) -> None:
        os.close(self._fd)


def resident_bytes(pid: int | None = None) -> int | None:
    """Read ``ResidentMemory`` once; None if it cannot be read."""
    try:
        with contextlib.closing(ResidentMemory(pid)) as memory:
            return memory.read_bytes()
    except OSError:
        return None


def peak_resident_bytes() -> int:
    """Return the most memory that this process has had resident, which every system tells."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024


def create_anonymous_file(name: str, size_bytes: int) -> int:
    """Return the descriptor of a new file, which others can only read. Raises OSError."""
    with contextlib.ExitStack() as undo:
        fd = create_memfd(name)
        undo.callback(os.close, fd)
        os.fchmod(fd, 0o400)
        os.ftruncate(fd, size_bytes)
        fcntl.fcntl(fd, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW)
        undo.pop_all()
    return fd


def open_anonymous_file(pid: int, peer_fd: int, name: str, size_bytes: int) -> int:
    """Open for reading the file that another process of this user has created. Raises OSError."""
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, "this system has no anonymous files")
    # In another container the peer's pid is some other process, whose pipe or device must not be opened.
    path = f"/proc/{pid:d}/fd/{peer_fd:d}"
    handle = os.open(path, os.O_PATH)
    try:
        own_path = f"/proc/self/fd/{handle}"
        if os.readlink(own_path) != f"/memfd:{name} (deleted)":
            raise FileNotFoundError(f"{path} is another file")
        fd = os.open(own_path, os.O_RDONLY)
    finally:
        os.close(handle)
    with contextlib.ExitStack() as undo:
        undo.callback(os.close, fd)
        is_sealed = fcntl.fcntl(fd, F_GET_SEALS) & F_SEAL_SHRINK
        status = os.fstat(fd)
        if not is_sealed or status.st_uid != os.geteuid() or status.st_size != size_bytes:
            raise PermissionError("the file is no segment of this user")
        undo.pop_all()
    return fd
