"""Fork cleanup: a forked child closes the descriptors that it inherited from a node.

    node ──fork──> child: the node's lock, listeners and connections are open there too; the child closes them at once

Otherwise, if the node dies before the child, its name and port stay in use, and its peers do not see their
connections close; and the workers of a process pool outlive a killed parent. A program that is started by exec inherits
nothing, because all descriptors are closed on exec.

libzmq does not expose its descriptors, so they are found by their addresses. Each is replaced by a descriptor of
/dev/null, so that its number stays in use. Python may still hold a socket object with that number, and would otherwise
close a descriptor that was opened later.
"""

from __future__ import annotations

import contextlib
import os
import socket
import threading
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Protocol
from weakref import ref

from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.network.transport.zeromq.connection_fds import borrowed_socket
from zmqcluster.support.system.descriptors import open_fds

__all__ = ["InheritedSockets", "close_on_fork", "fork_lock", "on_fork"]


class HasDescriptor(Protocol):
    def fileno(self) -> int:
        """Once it is closed, return -1 as a socket does, or raise ValueError as a file does."""
        ...


# A fork waits for this lock. Hold it while a descriptor is open but not registered here: a system call releases the
# GIL, so that is just when another thread would fork.
fork_lock = threading.RLock()

_holders: set[ref[HasDescriptor]] = set()
_numbers = count()
_callbacks: dict[int, Callable[[], object]] = {}


def on_fork(callback: Callable[[], object]) -> Callable[[], object]:
    """Call ``callback`` in each child that this process forks. Return a function that removes the callback."""
    number = next(_numbers)
    _callbacks[number] = callback
    return partial(_callbacks.pop, number, None)


def close_on_fork(holder: HasDescriptor) -> None:
    """Have each forked child close the descriptor that ``holder`` has at that moment."""
    _holders.add(ref(holder, _holders.discard))  # the callback of a WeakSet is Python code, where Ctrl-C would be lost


def _close_holders() -> None:
    fds: list[int] = []
    for reference in _holders.copy():
        holder = reference()
        if holder is not None:
            with contextlib.suppress(ValueError):
                fds.append(holder.fileno())
    _holders.clear()
    _replace_by_null([fd for fd in fds if fd >= 0])


def _replace_by_null(fds: list[int]) -> None:
    if fds:
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        for fd in fds:
            os.dup2(null, fd, inheritable=False)
        os.close(null)


def _run_callbacks() -> None:
    callbacks = [_close_holders, *_callbacks.values()]  # first, because a callback lowers the limit of descriptors
    _callbacks.clear()
    with contextlib.ExitStack() as stack:  # all run, also after one that raises; Python prints the exception
        for callback in reversed(callbacks):
            stack.callback(callback)


os.register_at_fork(before=fork_lock.acquire, after_in_parent=fork_lock.release, after_in_child=fork_lock.release)
os.register_at_fork(after_in_child=_run_callbacks)


class InheritedSockets:
    """The sockets of one node among all descriptors of a forked child.

    Args:
        run_dirs: the directories of the node's ipc sockets and of those it connects to.
        own: the endpoints at which the node listens.
        peers: the endpoints to which it is connected.
    """

    def __init__(self, run_dirs: Iterable[Path], own: Iterable[str], peers: Iterable[str]) -> None:
        self._run_dirs = tuple(f"{run_dir.absolute()}/" for run_dir in run_dirs)
        self._ports = {address[1] for endpoint in own if (address := tcp_address(endpoint))}
        self._peers = {address for endpoint in peers if (address := tcp_address(endpoint))}

    def close(self) -> None:
        """Close these sockets and no other descriptor."""
        _replace_by_null([fd for fd in open_fds() if self._is_inherited(fd)])

    def _is_inherited(self, fd: int) -> bool:
        with borrowed_socket(fd) as found:
            if found is None:
                return False
            own, peer = _address(found.getsockname), _address(found.getpeername)
            if found.family == socket.AF_UNIX:
                return any(isinstance(path, str) and path.startswith(self._run_dirs) for path in (own, peer))
            if found.family in (socket.AF_INET, socket.AF_INET6):
                return own[1] in self._ports or (peer[0].removeprefix("::ffff:"), peer[1]) in self._peers
        return False


def _address(get_name: Callable[[], Any]) -> Any:
    """Return the address of one end of a socket; an address that matches none if the socket has none."""
    try:
        return get_name()
    except OSError:
        return ("", 0)
