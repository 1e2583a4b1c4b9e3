"""Takes from a starting Python what it lacks on macOS. like_macos.py puts this folder on ``PYTHONPATH``."""

import _socket
import fcntl
import os
import posix
import select
import sys
import time

ABSENT = {  # the beginnings of the names
    (select,): ("epoll", "EPOLL", "POLLRDHUP"),
    (os, posix): ("memfd_", "MFD_", "eventfd", "EFD_", "timerfd_", "pidfd_", "sched_getaffinity", "fdatasync"),
    (fcntl,): ("F_ADD_SEALS", "F_GET_SEALS", "F_SEAL_", "F_GETPIPE_SZ", "F_SETPIPE_SZ"),
    (_socket,): ("SO_PEERCRED", "SO_BINDTODEVICE", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT", "TCP_INFO", "TCP_QUICKACK"),
    (time,): ("pthread_getcpuclockid",),
}
# Python and the compiled code must read the same clock, and only the build with the C code's fallbacks avoids this one.
if os.environ.get("ZC_PORTABLE"):
    ABSENT[(time,)] += ("CLOCK_BOOTTIME",)


def remove_absent_names() -> None:
    for modules, beginnings in ABSENT.items():
        for module in modules:
            for name in [name for name in vars(module) if name.startswith(beginnings)]:
                delattr(module, name)
    os.__all__ = [name for name in os.__all__ if hasattr(os, name)]
    sys.modules["uvloop"] = None  # its import raises


def spawn_children() -> None:
    import multiprocessing  # only now, because it may import a module that looks for epoll

    multiprocessing.set_start_method("spawn")


def platform_by_caller(name: str) -> str:
    """Return ``sys.platform``: darwin for our package. Other libraries would look for macOS's own modules."""
    if name != "platform":
        raise AttributeError(f"module 'sys' has no attribute {name!r}")
    caller = sys._getframe(1).f_globals.get("__name__", "")
    return "darwin" if caller.startswith("zmqcluster.") else "linux"


remove_absent_names()
spawn_children()
del sys.platform
sys.__getattr__ = platform_by_caller
