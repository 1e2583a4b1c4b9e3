"""Queue of gossip frames that are each published a limited number of times, because any of them may be lost.

    add(key, frame) ──> [least published first, then the newest] ──take()──> mult × ceil(log10(n + 1)) times each

Invariant: there is one frame per key; a newer one replaces it and resets its count. The queue always empties, and
the chance that all n nodes receive a frame does not fall with n.
Source: the TransmitLimitedQueue of memberlist.
"""

from math import ceil, log10

from zmqcluster.support.frozen import mutable


def transmits_max(nodes: int, mult: int) -> int:
    """Return how often each frame is published in a cluster of ``nodes``."""
    return mult * ceil(log10(nodes + 1))


@mutable
class QueuedBroadcast:
    frame: bytes
    added: int
    transmits: int = 0


class BroadcastQueue:
    """The queue of one node.

    Args:
        mult: how often a frame is published in a cluster of up to 9 nodes.
    """

    def __init__(self, mult: int) -> None:
        self._mult = mult
        self._queue: dict[str, QueuedBroadcast] = {}
        self.keys = self._queue.keys()  # of the frames that are queued
        self._added = 0

    def add(self, key: str, frame: bytes) -> None:
        """Queue ``frame`` in place of the one for ``key``."""
        self._added += 1
        self._queue[key] = QueuedBroadcast(frame, self._added)

    def drop(self, key: str) -> None:
        """Remove the frame for ``key``, which is stale."""
        self._queue.pop(key, None)

    def take(self, nodes: int, count: int) -> list[bytes]:
        """Return at most ``count`` frames to publish now, in a cluster of ``nodes``."""
        queue = sorted(self._queue.items(), key=lambda item: (item[1].transmits, -item[1].added))
        limit = transmits_max(nodes, self._mult)
        for key, queued in queue[:count]:
            queued.transmits += 1
            if queued.transmits >= limit:
                del self._queue[key]
        return [queued.frame for _, queued in queue[:count]]
