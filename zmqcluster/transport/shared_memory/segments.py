"""Segments: anonymous files in memory, which a peer opens through ``/proc``.

Such a file has no name in any directory, so it ends with its last user. Its size is sealed, so no access raises SIGBUS.
"""

from __future__ import annotations

import fcntl
import os
import resource
import sys

from zmqcluster.native.long_payload import Segment
from zmqcluster.transport.fork_cleanup import close_on_fork

__all__ = ["IS_SUPPORTED", "SEGMENT_BYTES", "create_segment", "open_segment"]

IS_SUPPORTED = (
    sys.platform == "linux" and sys.maxsize > 2**32 and hasattr(os, "memfd_create") and hasattr(fcntl, "F_ADD_SEALS")
)
SEGMENT_BYTES = 256 * 1024 * 1024  # of addresses: only the slots take memory


def create_segment(token: str) -> Segment:
    """Raises OSError."""
    _check_address_space()
    fd = os.memfd_create(f"zmqcluster-{token}", os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
    try:
        os.fchmod(fd, 0o400)
        os.ftruncate(fd, SEGMENT_BYTES)
        fcntl.fcntl(fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW)
        segment = Segment(fd, SEGMENT_BYTES, is_writable=True)
    except OSError:
        os.close(fd)
        raise
    close_on_fork(segment)
    return segment


def open_segment(pid: int, peer_fd: int, token: str) -> Segment:
    """Map the segment of another process for reading. Raises OSError."""
    _check_address_space()
    fd = _open_if_named(f"/proc/{pid:d}/fd/{peer_fd:d}", f"/memfd:zmqcluster-{token} (deleted)")
    try:
        is_sealed = fcntl.fcntl(fd, fcntl.F_GET_SEALS) & fcntl.F_SEAL_SHRINK
        status = os.fstat(fd)
        if not is_sealed or status.st_uid != os.geteuid() or status.st_size != SEGMENT_BYTES:
            raise PermissionError("the file is no segment of this user")
        segment = Segment(fd, SEGMENT_BYTES, is_writable=False)
    except OSError:
        os.close(fd)
        raise
    close_on_fork(segment)
    return segment


def _check_address_space() -> None:
    """Each segment counts in full against ``ulimit -v``, so the program's own allocations would fail."""
    if resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY:
        raise OSError("the address space of this process is limited")


def _open_if_named(path: str, name: str) -> int:
    """In another container the peer's pid is some other process, whose pipe or device must not be opened."""
    handle = os.open(path, os.O_PATH)
    try:
        own_path = f"/proc/self/fd/{handle}"
        if os.readlink(own_path) != name:
            raise FileNotFoundError(f"{path} is another file")
        return os.open(own_path, os.O_RDONLY)
    finally:
        os.close(handle)
