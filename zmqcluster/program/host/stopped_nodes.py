"""``StoppedNodes``: bounds the memory of a program that starts a node for each call.

A stopped node and its event loop are cyclic garbage: few objects, with large buffers. Python counts objects, so it lets
dozens of such nodes pile up before a full collection. glibc then keeps their pages, in the arena of each thread that
has run one. We free both when the nodes take a share of the memory. A larger program, whose collections take longer,
therefore has fewer of them.

A collection of the young generations would not do: it makes the newest node old, and delays Python's own full ones.
"""

from __future__ import annotations

import gc
import weakref

from zmqcluster.core import release_freed_memory
from zmqcluster.program.host.lease import Lease
from zmqcluster.support.system.memory import peak_resident_bytes, resident_bytes
from zmqcluster.support.system.threads import Thread

__all__ = ["StoppedNodes"]

NODE_BYTES = 400_000  # an estimate for a stopped node with the loop of uvloop
MEMORY_SHARE_MAX = 0.02
WAIT_S_MAX = 0.25


class StoppedNodes:
    """Counts the nodes that have stopped and are not freed yet. Only the host's thread uses it."""

    def __init__(self) -> None:
        self._leases: list[weakref.ref[Lease]] = []  # those since our last collection

    def before_start(self, starting: Lease) -> None:
        """Free the nodes that have stopped, if they are many."""
        if not gc.isenabled() or gc.get_threshold()[0] == 0:
            return
        self._leases = [each for each in self._leases if each() is not None]
        if self._are_many():
            self._leases = []  # those that the program still holds must not cause another collection
            _collect_in_thread()
        self._leases.append(weakref.ref(starting))

    def _are_many(self) -> bool:
        leases = [each() for each in self._leases]
        count = sum(lease is not None and lease.ended.done() for lease in leases)
        return count > 0 and count * NODE_BYTES > MEMORY_SHARE_MAX * (resident_bytes() or peak_resident_bytes())


def _collect_in_thread() -> None:
    """A collection runs the program's finalizers, so it needs a thread of its own.

    In the main thread, a finalizer would swallow a Ctrl-C. On the loop, it could wait forever for a lock of the caller
    that waits for the start, such as that of a handler of logging.
    """
    thread = Thread(target=_collect, name="zmqcluster-collector", daemon=False)  # the exit must not cut a finalizer off
    try:
        thread.start()
    except RuntimeError:  # the program exits, or has too many threads. Python's own collections remain
        return
    thread.join(WAIT_S_MAX)


def _collect() -> None:
    gc.collect()
    release_freed_memory()
