"""Files: directories that only some systems have, types of file systems, lasting locks, flushes, and private files."""

import contextlib
import fcntl
import os
import struct
import sys
from functools import partial
from pathlib import Path

LOGIN_DIRECTORY = "/run/user"  # Source: systemd, pam_systemd(8)
SHARED_MEMORY = Path("/dev/shm")  # a service with PrivateTmp= has it too, and so has a read-only container

LOCKS = Path("/proc/locks")
HAS_LASTING_LOCKS = sys.platform == "linux"
F_OFD_SETLK = 37  # a Python that was built with old headers lacks the name
LINUX_LOCK = struct.Struct("hhqqi4x")  # struct flock


def exclusive_lock_holder(path: Path) -> int | None:
    """Return the process with an exclusive lock on that file; None if it is unknown, as in another container."""
    with contextlib.suppress(OSError):
        found = path.stat()
        wanted = f"{os.major(found.st_dev):02x}:{os.minor(found.st_dev):02x}:{found.st_ino}"
        for line in LOCKS.read_text().splitlines():
            match line.split():  # the line of a process that waits has one more word
                case [_, _, _, "WRITE", pid, file, _, _] if file == wanted and int(pid) > 0:
                    return int(pid)
    return None


def set_lasting_lock(fd: int, kind: int, start: int, length: int) -> None:
    """Set a lock of the open file description. Unlike a POSIX lock, it lasts when another descriptor is closed.

    Raises:
        OSError: another process holds the range; EINVAL in a sandbox that imitates Linux without these locks.
    """
    fcntl.fcntl(fd, F_OFD_SETLK, LINUX_LOCK.pack(kind, os.SEEK_SET, start, length, 0))


def flush_to_disk(fd: int) -> None:
    """Make a file survive a power failure. The ``fsync`` of macOS leaves it in the cache of the drive."""
    full_fsync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_fsync is not None:
        with contextlib.suppress(OSError):  # some file systems lack it, and ``fsync`` reports any other error too
            fcntl.fcntl(fd, full_fsync)
            return
    os.fsync(fd)


def file_system(path: Path, mounts: Path = Path("/proc/self/mountinfo")) -> str:
    """Return the type of the file system that ``path`` is on, such as "ext4"; "" if it is unknown."""
    try:
        lines = mounts.read_text(errors="replace").splitlines()
    except OSError:
        return ""
    found = {line.split()[4]: line.partition(" - ")[2].split()[0] for line in lines}
    return next((found[str(place)] for place in (path, *path.resolve().parents) if str(place) in found), "")


def write_private(path: Path, text: str) -> None:
    """Write ``text`` to a file. Only its owner can read a new file, whatever the umask. Raises OSError."""
    with open(path, "w", encoding="utf-8", opener=partial(os.open, mode=0o600)) as file:
        file.write(text)
