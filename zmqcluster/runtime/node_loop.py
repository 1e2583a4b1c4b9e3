"""A node and its event loop: all nodes of an OS process share one thread, and the loop keeps its nodes alive."""

import contextlib
import signal
import threading
from asyncio import AbstractEventLoop
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from zmqcluster.core import reset_after_fork
from zmqcluster.errors import NameInUse, UsageError
from zmqcluster.runtime.forked_child import forbid_loop
from zmqcluster.runtime.introspection import is_importing_main
from zmqcluster.support.forks import reset_in_child

NO_MAIN_GUARD = (
    "the program runs it. This is a child of its process pool, which imports the program again and must not start the "
    "node again: start it below `if __name__ == '__main__':`"
)
SECOND_THREAD = (
    "a node runs in another thread of this process: start this one on the same loop, or in a process of its own. "
    "An open zc.Bus has such a node: open it only after this one has started. Or keep the order, and write "
    "zc.Background in place of zc.run or zc.running, and `await client.arun(...)` without `async with client`"
)
NODES = "_zmqcluster_nodes"  # the attribute of a loop with the nodes that run on it

_threads: WeakKeyDictionary[AbstractEventLoop, int] = WeakKeyDictionary()  # the thread of each loop that has had a node
_main_loops: WeakSet[AbstractEventLoop] = WeakSet()  # those of them in the main thread: no other handles signals
_claiming = threading.RLock()


def claim_thread(loop: AbstractEventLoop) -> None:
    """Let a node start on ``loop``, which runs in this thread.

    All nodes of an OS process run on one thread, because the package has global state that only
    this thread may change.

    Raises:
        UsageError: a loop with a node runs in another thread.
    """
    here = threading.get_ident()
    with _claiming:
        if any(thread != here and other.is_running() for other, thread in list(_threads.items())):
            raise UsageError(SECOND_THREAD)
        _threads[loop] = here
        if threading.current_thread() is threading.main_thread():
            _main_loops.add(loop)


def check_main_guard(error: BaseException) -> None:
    """Explain ``error`` if it occurred because a process pool's child imported the program and started its node.

    Raises:
        NameInUse: with the fix. Python's own hint appears only when the child starts processes itself.
    """
    if isinstance(error, NameInUse) and is_importing_main():
        raise NameInUse(error.name, NO_MAIN_GUARD) from None


def keep_node(loop: AbstractEventLoop, node: object) -> None:
    """Keep a started node as long as its loop: ``await Node().start()`` in a notebook leaves no other reference."""
    with _claiming:  # the loop's only other node may have stopped during this one's start
        _threads[loop] = threading.get_ident()
    nodes: list[object] = getattr(loop, NODES, [])
    with contextlib.suppress(AttributeError):  # a loop that takes no attributes; there the sockets of a node keep it
        setattr(loop, NODES, [*nodes, node])


def release_node(loop: AbstractEventLoop, node: object) -> None:
    """Undo ``keep_node``. After the last node of a loop, another thread may start one."""
    if nodes := getattr(loop, NODES, None):
        setattr(loop, NODES, [each for each in nodes if each is not node])
    if getattr(loop, NODES, None) == []:
        with _claiming:
            _threads.pop(loop, None)


def release_thread(loop: AbstractEventLoop) -> None:
    """Undo ``claim_thread`` for a loop that is about to end, as after a failed start, unless it still has a node."""
    if not nodes_on(loop):
        with _claiming:
            _threads.pop(loop, None)


def thread_of(loop: AbstractEventLoop) -> int | None:
    """Return the identifier of the thread in which a loop runs its nodes."""
    with _claiming:
        return _threads.get(loop)


def loop_of_nodes() -> AbstractEventLoop | None:
    """Return the running loop that has the nodes of this OS process, if any."""
    with _claiming:
        return next((loop for loop in _threads if loop.is_running()), None)


def nodes_on(loop: AbstractEventLoop) -> list[Any]:
    """Return the started nodes of a loop."""
    return getattr(loop, NODES, [])


def _after_fork() -> None:
    """The child has neither the parent's loops nor its running process; it may start a node of its own."""
    global _claiming
    _claiming = threading.RLock()
    if any(loop.is_running() for loop in _main_loops):  # otherwise the wake-up descriptor is the program's own
        signal.set_wakeup_fd(-1)  # or its signals would reach the parent's loop; asyncio's own hook misses a fork in C
    for loop, thread in _threads.items():
        if thread == threading.get_ident() and loop.is_running() and getattr(loop, NODES, None):
            forbid_loop(loop)
    _threads.clear()
    _main_loops.clear()
    reset_after_fork()


reset_in_child(_after_fork)
