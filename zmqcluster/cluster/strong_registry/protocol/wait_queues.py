"""Wait queues: the claims of one node that wait for a name, in the order in which they came.

    name x    first: claim 7    behind it: 9, 12, 13 ...
              └─ requested      └─ no voter has heard of these

A voter tells each claim that it knows of every new holder. It knows one waiting claim of each node, so a hand-over
costs the same however many processes wait. The next claim is requested when the first gets the name, and so before that
releases it. It has kept its age, so the oldest claim of the cluster is still next.
Invariant: every claim that waits for its name and is not answered is in one queue. A queued claim holds nothing.
Source: cohort locks (Dice, Marathe, Shavit 2012), but the name is not passed on within the node.
"""

import heapq
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field

from zmqcluster.cluster.strong_registry.protocol.claim import Claim
from zmqcluster.cluster.strong_registry.protocol.lease_messages import ClaimId
from zmqcluster.cluster.strong_registry.protocol.voter_leases import NEVER_MS
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key


@dataclass(slots=True)
class WaitQueue:
    """The claims that wait for one name. ``last_holder`` is what those before ``first`` have heard of it."""

    first: Claim
    behind: OrderedDict[ClaimId, Claim] = field(default_factory=OrderedDict)
    last_holder: Pid | None = None


class WaitQueues:
    """The queues of one node. ``queued`` has the claims that are behind the first of theirs."""

    def __init__(self) -> None:
        self.of_name: dict[Key, WaitQueue] = {}
        self.queued: dict[ClaimId, Claim] = {}
        self._deadlines: list[tuple[int, ClaimId]] = []  # a heap; also of claims that are no longer queued

    def add(self, claim: Claim) -> bool:
        """Put ``claim`` at the end of the queue of its name; return whether it is the first."""
        queue = self.of_name.get(claim.name)
        if queue is None:
            self.of_name[claim.name] = WaitQueue(claim)
            return True
        queue.behind[claim.id] = self.queued[claim.id] = claim
        if claim.until_ms is not None:
            if len(self._deadlines) > 2 * len(self.queued):
                self._deadlines = sorted(each for each in self._deadlines if each[1] in self.queued)
            heapq.heappush(self._deadlines, (claim.until_ms, claim.id))
        return False

    def remove(self, claim: Claim, holder: Pid | None) -> Claim | None:
        """Remove ``claim``, which may have heard of a ``holder``; return the claim that is the first in its place."""
        queue = self.of_name[claim.name]
        if queue.first is not claim:
            del queue.behind[claim.id], self.queued[claim.id]
            return None
        if not queue.behind:
            del self.of_name[claim.name]
            return None
        _, queue.first = queue.behind.popitem(last=False)
        del self.queued[queue.first.id]
        queue.last_holder = holder or queue.last_holder
        return queue.first

    def expired(self, now_ms: int) -> Iterator[Claim]:
        """Yield the queued claims that have timed out, for the caller to remove."""
        while self._deadlines and self._deadlines[0][0] <= now_ms:
            _, id = heapq.heappop(self._deadlines)
            if id in self.queued:
                yield self.queued[id]

    def deadline_ms(self) -> int:
        """Return a time before which no queued claim expires."""
        return self._deadlines[0][0] if self._deadlines else NEVER_MS
