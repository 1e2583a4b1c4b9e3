"""Cycles of programs that wait for each other in ``publish``: ``Waiters`` suspects one, and ``Deadlocks`` proves it.

``Waiters`` uses path pushing between nodes:

    script ──Stalled(script)──> worker ──Stalled(script, worker)──> script, which finds its own name

A node whose publisher makes no progress tells the awaited subscriptions so, and names itself and all nodes that wait
for it. A consumer that finds its own node among the names may have blocked a cycle with its small window. The consumer
then takes as much as an ordinary subscription. If that does not help, the names travel on to the next consumer of the
cycle. No window grows in a chain, however slow its last stage is.

Such a cycle is no proof, because another thread of a program or another consumer of a group may still read.
``Deadlocks`` therefore runs a diffusing computation, a *search*, between subscriptions. A subscription is *blocked* if
all its readers wait in ``publish``. A blocked subscription passes a probe to all subscriptions that its readers wait
for, and answers when they have all answered. It answers further probes of that search at once. Any other subscription
never answers. So a search ends only if nothing that it has reached can move.

Each blocked subscription starts searches, and ignores those of a subscription that is a worse victim. A subscription is
the *victim* if its own search has come back to it, and has ended. A deadlock thus has one victim.

A subscription without a handler or a loop may have no reader at all. It counts as blocked by all calls of its node,
because it holds its publishers only while such a call waits. It is the best victim, so no call raises on its account.

Sources: R. Obermarck, Distributed Deadlock Detection Algorithm, 1982. K. M. Chandy, J. Misra and L. M. Haas,
Distributed Deadlock Detection, 1983, for the communication model.
"""

from collections.abc import Hashable
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import NamedTuple

from zmqcluster.runtime.broadcasts.protocol.notices import DeadlockProbe

REPEAT_S = 0.9  # a stalled publisher repeats its notice at each review, which comes at least once a second
VALID_S = 3.0  # so that waits at different times do not add up to a cycle
NAMES_MAX = 100  # a notice must be short, and one name of a cycle is enough
SEARCH_S = 30.0  # a search that has not ended by then is forgotten
DEADLOCK_NAMES_MAX = 10


class Waiters:
    """The nodes that wait for ``node``, directly or through others."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._notices: dict[str, tuple[float, tuple[str, ...]]] = {}  # by sender, the time and the names; oldest first

    def on_stalled(self, sender: str, names: tuple[str, ...], now_s: float) -> None:
        self._notices.pop(sender, None)
        self._expire(now_s)
        self._notices[sender] = now_s, names

    def names(self, now_s: float) -> tuple[str, ...]:
        """Return the names for a notice of this node."""
        self._expire(now_s)
        others = {name for _, names in self._notices.values() for name in names} - {self._node}
        return self._node, *sorted(others)[: NAMES_MAX - 1]

    def _expire(self, now_s: float) -> None:
        while self._notices and self._notices[oldest := next(iter(self._notices))][0] < now_s - VALID_S:
            del self._notices[oldest]


class Victim(IntEnum):
    """What happens to a subscription that is the victim. The least is the best."""

    LETS_GO = 0  # it stops holding, once it has not been read for long enough
    CALL_RAISES = 1
    HANDLER_FAILS = 2


class Search(NamedTuple):
    """One search. Its first three fields rank the subscription that has started it: the least is the best victim."""

    victim: int
    node: str
    subscription: int
    number: int


class AwaitedRoom(NamedTuple):
    """A subscription for which a call of ``publish`` waits."""

    node: str
    subscription: int
    is_plain: bool


class Blockage(NamedTuple):
    """Why a subscription is not read. While it stays equal, none of the ``calls`` of its readers has returned."""

    victim: Victim
    calls: tuple[Hashable, ...]
    awaited: tuple[AwaitedRoom, ...]


class SendProbe(NamedTuple):
    node: str
    probe: DeadlockProbe


class ProvenDeadlock(NamedTuple):
    """``subscription`` of this node is the victim of a deadlock between ``nodes``."""

    subscription: int
    nodes: tuple[str, ...]


@dataclass
class Visit:
    """The part of one subscription in one search."""

    began_s: float
    blockage: Blockage
    asker: SendProbe | None  # the node that gets the answer, with its question. None where the search has started
    unanswered: set[AwaitedRoom]
    nodes: set[str]
    is_revisited: bool = False


class Deadlocks:
    """The searches that have reached the subscriptions of ``node``. Each method gets the current blockage."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._visits: dict[tuple[Search, int], Visit] = {}  # by search and subscription, the oldest first

    def start(self, subscription: int, number: int, blockage: Blockage, now_s: float) -> list[SendProbe]:
        """Start a search, unless one with this ``number`` has been started."""
        search = Search(int(blockage.victim), self._node, subscription, number)
        is_started = (search, subscription) in self._visits
        return [] if is_started else self._visit(search, subscription, blockage, None, now_s)

    def on_question(self, sender: str, probe: DeadlockProbe, blockage: Blockage, now_s: float) -> list[SendProbe]:
        """Call this only if the subscription has no room for ``sender``."""
        search = Search(*probe.search)
        visit = self._visits.get((search, probe.subscription))
        if visit is None:
            is_better_victim = search[:3] < (blockage.victim, self._node, probe.subscription)
            asker = SendProbe(sender, probe)
            return self._visit(search, probe.subscription, blockage, asker, now_s) if is_better_victim else []
        if visit.blockage != blockage:
            return []
        visit.is_revisited = True
        return [SendProbe(sender, replace(probe, nodes=(self._node,)))]

    def on_answer(self, sender: str, probe: DeadlockProbe, blockage: Blockage) -> list[SendProbe | ProvenDeadlock]:
        visit = self._visits.get((Search(*probe.search), probe.blocked))
        answered = AwaitedRoom(sender, probe.subscription, probe.is_plain)
        if visit is None or visit.blockage != blockage or answered not in visit.unanswered:
            return []
        visit.unanswered.remove(answered)
        visit.nodes.update(probe.nodes)
        if visit.unanswered:
            return []
        nodes = tuple(sorted(visit.nodes)[:DEADLOCK_NAMES_MAX])
        if visit.asker is not None:
            return [SendProbe(visit.asker.node, replace(visit.asker.probe, nodes=nodes))]
        return [ProvenDeadlock(probe.blocked, nodes)] if visit.is_revisited else []

    def forget(self) -> None:
        """No call of this node waits any longer."""
        self._visits.clear()

    def _visit(
        self, search: Search, subscription: int, blockage: Blockage, asker: SendProbe | None, now_s: float
    ) -> list[SendProbe]:
        while self._visits and self._visits[oldest := next(iter(self._visits))].began_s < now_s - SEARCH_S:
            del self._visits[oldest]
        self._visits[search, subscription] = Visit(now_s, blockage, asker, set(blockage.awaited), {self._node})
        plain = (search.victim, search.node, search.subscription, search.number)
        return [
            SendProbe(each.node, DeadlockProbe(plain, subscription, each.subscription, each.is_plain))
            for each in blockage.awaited
        ]
