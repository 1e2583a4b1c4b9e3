"""Holders that were lost together, and may have the only copies of some rows.

    all rows have their copies ──> a is lost ──> b is lost ──> HolderLoss(stayed=[c, d, e], gone=[a, b])

If both holders of a server are gone, a missing row does not mean that nothing was saved. The hash ring of ``stayed``
and ``gone`` identifies such servers: a node that has joined or left meanwhile only takes servers away from a pair.
While the copies are spread, no pair is on one host, so the loss of a single host hides nothing.
A loss is forgotten when those nodes are back, or after ``give_up_ms``. Nodes report their losses in their view, so
that a joining node learns them too.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache

from zmqcluster.core import HashRing
from zmqcluster.stores.copies.protocol.copy_holders import COPIES, can_spread, find_holders, host_of
from zmqcluster.stores.copies.protocol.copy_messages import HolderLoss
from zmqcluster.stores.copies.protocol.copy_quorum import UNKNOWN


@dataclass(slots=True)
class Period:
    """From a moment when all rows had their copies until the next one. ``gone`` has the incarnations."""

    stayed: set[str]
    gone: dict[str, int]
    until_ms: int = 0
    source: str | None = None  # a node that was alone when this one joined it: its rows have no second copy yet

    def loss(self) -> HolderLoss:
        return HolderLoss(sorted(self.stayed), sorted(self.gone), can_spread({*self.stayed, *self.gone}))

    def may_hide_rows(self) -> bool:
        """Whether the nodes that are gone may have both copies of a row."""
        if self.source in self.gone:
            return True
        if len(self.gone) < COPIES:
            return False
        hosts = {host_of(node) for node in self.gone}
        return len(hosts) >= COPIES or not self.loss().is_spread


class LostHolders:
    """The losses that one node has seen."""

    def __init__(self, give_up_ms: int) -> None:
        self._give_up_ms = give_up_ms
        self._periods = [Period(set(), {})]  # the last one is the current one

    def on_settled(self, holders: Iterable[str]) -> None:
        """All rows that the connected nodes have are on their holders."""
        present = set(holders)
        awaited = [each for each in self._periods if each.may_hide_rows() and not present >= each.gone.keys()]
        self._periods = [*awaited, Period(present, {})]

    def on_joined(self, members: set[str]) -> None:
        """This node has met a cluster that it was no member of: the rows are on that one's members."""
        period = self._periods[-1]
        period.stayed = members - period.gone.keys()
        period.source = min(members) if len(members) == 1 else None

    def on_lost(self, holder: str, incarnation: int, now_ms: int) -> None:
        period = self._periods[-1]
        period.stayed.discard(holder)
        period.gone[holder] = period.gone.get(holder) or incarnation
        period.until_ms = now_ms + self._give_up_ms

    def on_left(self, holder: str) -> None:
        self._periods[-1].stayed.discard(holder)

    def on_back(self, holder: str, incarnation: int) -> None:
        """A node is connected. Unless it was restarted, it has its rows."""
        for period in self._periods:
            if period.gone.get(holder) in (incarnation, UNKNOWN):
                del period.gone[holder]
                period.stayed.add(holder)

    def give_up(self, now_ms: int) -> None:
        """Forget the losses that are old enough."""
        for period in self._periods:
            if period.may_hide_rows() and period.until_ms <= now_ms:
                period.gone.clear()

    def deadline_ms(self) -> int | None:
        return min((period.until_ms for period in self._periods if period.may_hide_rows()), default=None)

    def losses(self) -> list[HolderLoss]:
        return [period.loss() for period in self._periods if period.may_hide_rows()]


def absent_holders(name: str, losses: Sequence[HolderLoss], present: Collection[str]) -> list[str]:
    """Return the nodes that are not connected and may have the only copies of the server ``name``."""
    for stayed, gone, is_spread in losses:
        holders = find_holders(_ring_of((*stayed, *gone)), name, is_spread=is_spread)
        if set(holders) <= set(gone) and (absent := sorted(each for each in holders if each not in present)):
            return absent
    return []


@lru_cache(maxsize=8)
def _ring_of(nodes: tuple[str, ...]) -> HashRing:
    return HashRing(nodes)
