"""Absent members of a cluster supervisor: one that returns after hours must not resurrect terminated children.

    c is cut off ── x is terminated ── an hour later its tombstone is dropped ── c returns, and lists x as running

Before the cut c and this replica had the same records. If c lists a child that began before the cut, and this
replica does not know it, then the child has ended meanwhile. One time per member replaces a tombstone per child.
A child that began within ``SETTLED_MS`` before the cut is exempt: its record may never have arrived here, and the
clocks of the two nodes differ.
"""

from zmqcluster.cluster.supervisor.protocol.replicated_table import TOMBSTONE_MS

SETTLED_MS = 10_000
ABSENT_MAX = 1_000  # members that are remembered, the latest ones


class AbsentMembers:
    """When members joined and left, by node."""

    __slots__ = ("_joined_ms", "_left_ms", "_returned")

    def __init__(self) -> None:
        self._joined_ms: dict[str, int] = {}
        self._left_ms: dict[str, int] = {}  # the earliest first
        self._returned: dict[str, tuple[int, int]] = {}  # until when they send old records, and their horizon

    def on_joined(self, node: str, now_ms: int) -> None:
        left_ms = self._left_ms.pop(node, now_ms)
        self._joined_ms[node] = now_ms
        if now_ms - left_ms >= TOMBSTONE_MS:
            self._returned[node] = (now_ms + SETTLED_MS, left_ms - SETTLED_MS)

    def on_left(self, node: str, now_ms: int) -> None:
        self._returned.pop(node, None)
        if now_ms - self._joined_ms.pop(node, now_ms) < SETTLED_MS:
            return  # the two may never have had the same records
        self._left_ms[node] = now_ms
        if len(self._left_ms) > ABSENT_MAX:
            del self._left_ms[next(iter(self._left_ms))]

    def horizon_ms(self, node: str, now_ms: int) -> int:
        """Return the time before which every child that ``node`` lists was known here; 0 after a short absence."""
        until_ms, horizon_ms = self._returned.get(node, (0, 0))
        if until_ms > now_ms:
            return horizon_ms
        self._returned.pop(node, None)
        return 0
