"""File descriptor limit: it is raised while a node runs, and the ipc sockets are hidden while few descriptors are free.

Forked children get the old limit back. A program that is started by exec keeps the raised one: Python calls nothing
between fork and exec.

libzmq 4.3.5 aborts the process if it has no descriptor left to accept an ipc connection; for tcp it only reports the
error. While few are free, the ipc sockets are hidden, so the nodes of this host connect over tcp, or retry.
Under a low limit they are also hidden after a flood of handshakes, which can use up all descriptors within a tick.
Source: libzmq, ipc_listener.cpp, accept(): EMFILE is not among the errors it expects.
"""

import contextlib
import math
import os
import resource

from zmqcluster.support.frozen import mutable
from zmqcluster.support.system.descriptors import highest_fd_limit, open_fds

FDS_PER_PEER = 7
PEERS_SHARE_MAX = 0.75  # of the limit; the rest is for the program, and for the eighth that must be free
FREE_PART_MIN = 8  # an eighth of the limit must be free
OPENED_PER_S_MAX = 20_000  # descriptors; it says how long the spare ones last, and so when to count them again


@mutable
class RaisedLimit:
    original: int
    raised: int
    nodes_count: int = 0


_limits: list[RaisedLimit] = []  # one element while a node of this process runs


def has_room_for(peers_count: int) -> bool:
    """Return whether the soft limit is enough for so many peers."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return soft == resource.RLIM_INFINITY or peers_count * FDS_PER_PEER <= soft * PEERS_SHARE_MAX


def raise_fd_limit() -> None:
    """Raise the soft limit to the hard limit, until ``release_fd_limit``.

    The soft limit is low for programs that use select(2), which the asyncio loops of Unix do not.
    Source: Go's runtime does the same, the manual of systemd recommends it.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = highest_fd_limit()
    if soft != resource.RLIM_INFINITY and soft < highest:
        with contextlib.suppress(ValueError, OSError):  # an administrator may have set a lower one for all processes
            resource.setrlimit(resource.RLIMIT_NOFILE, (highest, hard))
    if not _limits:
        _limits.append(RaisedLimit(soft, resource.getrlimit(resource.RLIMIT_NOFILE)[0]))
    _limits[0].nodes_count += 1


def release_fd_limit() -> None:
    """Undo one ``raise_fd_limit``. The last one restores the limit."""
    if _limits:
        _limits[0].nodes_count -= 1
        if _limits[0].nodes_count == 0:
            restore_fd_limit()


def restore_fd_limit() -> None:
    """Set the soft limit back, after the last node or in a forked child, unless the program has set another one.

    If the open descriptors fill an eighth of the old limit or more, as in the child of a node with hundreds of peers,
    the raised limit stays; otherwise the process would soon run out of descriptors.
    """
    if not _limits:
        return
    limit = _limits.pop()
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    is_ours = soft == limit.raised != limit.original
    if is_ours and len(open_fds()) < limit.original // FREE_PART_MIN:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit.original, hard))


def spare_fds() -> float:
    """Return how many descriptors can be opened until only an eighth are free, but no more than that eighth.

    It goes by the lowest free number, and higher ones may be in use.
    """
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return math.inf
    reserve = max(soft // FREE_PART_MIN, 1)
    return max(0, min(soft - reserve - _lowest_free_fd(), reserve))


def _lowest_free_fd() -> float:
    """Return the number that the next descriptor gets; infinity if there is none left."""
    try:
        lowest = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return math.inf
    os.close(lowest)
    return lowest
