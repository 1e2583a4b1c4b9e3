"""Holders: the nodes that hold copies, and which two of them hold the row of a server.

The hash ring decides by the server's name, as it does for the children of a ClusterSupervisor. A child therefore
usually runs on the first holder of its state. The second holder is the next node of the ring that is on another host:
the copies are *spread*.

A peer that leaves gets no new copies, but is still asked for what it has. Hidden nodes are never holders.
"""

from collections import defaultdict
from collections.abc import Collection
from functools import lru_cache
from typing import Any

from zmqcluster.core import HashRing
from zmqcluster.ids import NodeName
from zmqcluster.stores.copies.protocol.rows import NAME, Row

COPIES = 2  # of each row
CACHED_MAX = 10_000  # servers whose holders are cached; a lookup in the hash ring takes a microsecond
SPREAD_DIGEST = 0x5350_5245_4144  # combined with the digest of the hash ring while copies are spread


@lru_cache(maxsize=4_096)
def host_of(node: str) -> str:
    """Return the host name or address in the name of a node."""
    return NodeName(node).host


def can_spread(nodes: Collection[str]) -> bool:
    """Whether spreading changes any holder: there are several hosts, and one of them has several nodes."""
    return 1 < len({host_of(node) for node in nodes}) < len(nodes)


def find_holders(ring: HashRing, name: str, *, is_spread: bool) -> tuple[str, ...]:
    """Return the holders of the server ``name``. ``is_spread`` requires that the ring has several hosts."""
    if not len(ring):
        return ()
    if not is_spread:
        return tuple(ring.owners(name, COPIES))
    count = COPIES
    while True:
        first, *others = ring.owners(name, count)
        for other in others:
            if host_of(other) != host_of(first):
                return first, other
        assert count < len(ring), "all nodes are on one host"
        count *= 2  # not all nodes at once: finding the last ones takes a walk around much of the ring


class CopyHolders:
    """What the node ``me`` knows of the holders. ``is_holder``: whether it is one itself."""

    def __init__(self, me: str, is_holder: bool = True) -> None:
        self.me = me
        self._cache: dict[str, tuple[str, ...]] = {}  # the holders of recently changed servers
        self._ring = HashRing([me] if is_holder else [])
        self._pairs: dict[tuple[str, ...], tuple[str, ...]] = {}  # one object for all servers with the same holders
        self.peers: list[str] = []  # sorted
        self.visible: list[str] = []  # the peers that may hold rows, sorted
        self._is_spread = False
        self._settled: dict[str, int] = {}  # the peers that have sent ``Settled``, and for which holders

    def belongs_here(self, name: str) -> bool:
        """Whether this node must hold the row of a server."""
        return self.me in self.holders_of(name)

    def holders_of(self, name: str) -> tuple[str, ...]:
        """Return the nodes that must hold the row of a server. The first one accepts or refuses its changes."""
        holders = self._cache.get(name)
        if holders is None:
            if len(self._cache) == CACHED_MAX:
                self._cache.clear()
            found = find_holders(self._ring, name, is_spread=self._is_spread)
            holders = self._cache[name] = self._pairs.setdefault(found, found)
        return holders

    def parts(self, rows: list[Row]) -> dict[str, list[Row]]:
        """Return the rows that each of the other nodes must hold."""
        if len(self._ring) <= COPIES:  # each holder has every row
            holders = self.holders_of(rows[0][NAME]) if rows else ()
            return {holder: rows.copy() for holder in holders if holder != self.me}
        parts: dict[str, list[Row]] = defaultdict(list)
        for row in rows:
            for holder in self._cache.get(row[NAME]) or self.holders_of(row[NAME]):
                if holder != self.me:
                    parts[holder].append(row)
        return parts

    def by_first(self, rows: list[Any]) -> dict[str, list[int]]:
        """Return the positions in ``rows`` by first holder, which is this node if there are no holders at all."""
        parts: dict[str, list[int]] = defaultdict(list)
        for position, row in enumerate(rows):
            holders = self._cache.get(row[NAME]) or self.holders_of(row[NAME])
            parts[holders[0] if holders else self.me].append(position)
        return parts

    def _set_ring(self, ring: HashRing) -> None:
        self._ring = ring
        self._is_spread = can_spread(ring.members)
        self._cache.clear()
        self._pairs.clear()

    def names(self) -> list[str]:
        """Return the nodes that get copies."""
        return [node for node in (self.me, *self.visible) if node in self._ring]

    def digest(self) -> int:
        """Return a number that all nodes with the same holders have."""
        return self._ring.digest() ^ SPREAD_DIGEST if self._is_spread else self._ring.digest()

    # --- changes

    def add(self, peer: str, *, is_holder: bool) -> None:
        self.peers = sorted({*self.peers, peer})
        if is_holder:
            self.visible = sorted({*self.visible, peer})
            self._set_ring(self._ring.add(peer))

    def retire(self, node: str) -> bool:
        """Give ``node`` no new copies; return whether it was a holder."""
        was_holder = node in self._ring
        self._set_ring(self._ring.remove(node))
        return was_holder

    def remove(self, peer: str) -> bool:
        """Remove a peer; return whether that changes the holders."""
        self.peers = [each for each in self.peers if each != peer]
        self.visible = [each for each in self.visible if each != peer]
        self._settled.pop(peer, None)
        return self.retire(peer)

    # --- peers whose rows are where they belong

    def on_settled(self, peer: str, digest: int) -> None:
        self._settled[peer] = digest

    def has_newcomers(self) -> bool:
        """Whether a peer may have later rows than this node: it has not offered all of them since it joined."""
        return any(peer not in self._settled for peer in self.visible)

    def are_settled(self) -> bool:
        """Whether each row has its two copies."""
        digest = self.digest()
        return all(self._settled.get(peer) == digest for peer in self.visible)
