"""Segments: anonymous files in memory, mapped by the node that writes one and by the peers that read it."""

import os
import resource
import sys

from zmqcluster.native.long_payload import Segment
from zmqcluster.support.forks import close_on_fork
from zmqcluster.support.system.memory import HAS_ANONYMOUS_FILES, create_anonymous_file, open_anonymous_file

IS_SUPPORTED = HAS_ANONYMOUS_FILES and sys.maxsize > 2**32
SEGMENT_BYTES = 256 * 1024 * 1024  # of addresses: only the slots take memory


def create_segment(token: str) -> Segment:
    """Raises OSError."""
    _check_address_space()
    return _map(create_anonymous_file(f"zmqcluster-{token}", SEGMENT_BYTES), is_writable=True)


def open_segment(pid: int, peer_fd: int, token: str) -> Segment:
    """Map the segment of another process for reading. Raises OSError."""
    _check_address_space()
    return _map(open_anonymous_file(pid, peer_fd, f"zmqcluster-{token}", SEGMENT_BYTES), is_writable=False)


def _map(fd: int, *, is_writable: bool) -> Segment:
    try:
        segment = Segment(fd, SEGMENT_BYTES, is_writable=is_writable)
    except OSError:
        os.close(fd)
        raise
    close_on_fork(segment)
    return segment


def _check_address_space() -> None:
    """Each segment counts in full against ``ulimit -v``, so the program's own allocations would fail."""
    if resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY:
        raise OSError("the address space of this process is limited")
