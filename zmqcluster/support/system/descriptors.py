"""File descriptors of this process: which are open, how many it may have, and the selectors that a child inherits."""

import fcntl
import os
import resource
import select
import sys
from collections.abc import Iterable
from contextlib import suppress
from glob import glob
from pathlib import Path

OPEN_MAX = 10_240  # the highest soft limit of macOS, whose hard limit is infinite. Source: setrlimit(2) there
PEER_HAS_CLOSED: int = getattr(select, "POLLRDHUP", select.POLLHUP)  # the event of ``poll``, for a connection


def open_fds() -> list[int]:
    """Return the descriptors that are open in this process, also where ``/proc`` is not mounted, as in some containers.

    Cost there: 0.3 s if the limit of descriptors is a million.
    """
    try:
        return [int(name) for name in os.listdir("/dev/fd")]
    except OSError:
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        poller = select.poll()
        for fd in range(soft):
            poller.register(fd, 0)
        closed = {fd for fd, events in poller.poll(0) if events & select.POLLNVAL}
        return [fd for fd in range(soft) if fd not in closed]


def is_open_for_writing(path: Path) -> bool:
    """Return whether this process has a descriptor for reading and writing the file that is now at ``path``."""
    wanted = path.stat()
    for fd in reversed(open_fds()):  # the latest first
        with suppress(OSError):  # it was closed meanwhile
            if os.path.samestat(os.fstat(fd), wanted) and fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_RDWR:
                return True
    return False


def replace_by_null(fds: list[int]) -> None:
    """Close descriptors but keep their numbers in use, because a Python object may still close those numbers later."""
    if fds:
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        for fd in fds:
            os.dup2(null, fd, inheritable=False)
        os.close(null)


def highest_fd_limit() -> int:
    """Return the highest soft limit of descriptors that this process may set."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return OPEN_MAX if hard == resource.RLIM_INFINITY else hard


def inheritable_selectors() -> set[int]:
    """Return the selectors that a forked child would share with this process: those of epoll, but none of kqueue."""
    fds = [int(os.path.basename(path)) for path in glob("/proc/self/fd/*")]
    return set(filter(_is_epoll, fds))


def empty_selectors(fds: Iterable[int]) -> None:
    """Replace each of ``fds`` that is still such a selector by one that watches nothing."""
    if sys.platform == "linux":
        for fd in filter(_is_epoll, fds):
            with select.epoll() as empty:
                os.dup2(empty.fileno(), fd, inheritable=False)


def _is_epoll(fd: int) -> bool:
    try:
        return os.readlink(f"/proc/self/fd/{fd}") == "anon_inode:[eventpoll]"
    except OSError:  # it was closed meanwhile
        return False
