"""Recently received child records, which are relayed if their sender is lost.

    a ──record──> b       a is lost before it has sent the record to c. If placement chooses c to take the child
     ╳──────────> c       over, b sends c the records that it received from a within the last ``recent_ms``.

If the last digests show that all members have the same table, only ends are relayed, which are in no digest.

Digests would repair it too, but later. Source: reliable broadcast, where receivers relay the messages of a sender that
fails (Hadzilacos and Toueg); here only once it has failed.
"""

from collections import deque
from collections.abc import Iterator
from itertools import chain

from zmqcluster.cluster.supervisor.protocol.records import ChildRecord, ids_owned_by

RECENT_MS = 3_000  # the time to detect an unreachable peer in a data centre


class RecentUpdates:
    """The children whose records came from a peer within ``recent_ms``, by peer, the oldest first."""

    __slots__ = ("_received", "_recent_ms")

    def __init__(self, recent_ms: int) -> None:
        self._recent_ms = recent_ms
        self._received: dict[str, deque[tuple[int, list[str]]]] = {}

    def add(self, peer: str, children: list[ChildRecord], now_ms: int) -> None:
        """Add those of ``children``, received from ``peer``, that it owns."""
        self.add_ids(peer, ids_owned_by(peer, children), now_ms)

    def add_ids(self, peer: str, child_ids: list[str], now_ms: int) -> None:
        """Add these children, whose records were received from ``peer``, whoever owns them."""
        received = self._received.setdefault(peer, deque())
        if child_ids:
            received.append((now_ms, child_ids))
        while received and received[0][0] < now_ms - self._recent_ms:
            received.popleft()

    def pop(self, peer: str, now_ms: int) -> Iterator[str]:
        """Remove ``peer``; return the ids of its recent children, one that has changed n times n times."""
        received = self._received.pop(peer, ())
        return chain.from_iterable([ids for at_ms, ids in received if at_ms >= now_ms - self._recent_ms])
