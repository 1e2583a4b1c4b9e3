"""The losses of queues of which one publisher could not yet tell a member.

The publisher skips a broadcast if it knows no member for its topic, and a gap stays unreported if it knows no member of
the queue. In both cases there may be one that it has yet to meet. So it remembers when that last happened, and a member
that had joined by then gets a gap when it is met.
"""

from math import inf

from zmqcluster.runtime.broadcasts.protocol.ledger import forget_oldest
from zmqcluster.runtime.broadcasts.protocol.notices import QueueMember
from zmqcluster.support.frozen import mutable

QUEUES_MAX = 10_000  # the oldest is forgotten. Then each broadcast to its topic so far counts as skipped


@mutable
class Coverage:
    """What the members of one queue have got of one topic or pattern."""

    until_s: float = -inf  # when such a member last stopped taking broadcasts
    skipped_s: float = -inf


class QueueLosses:
    def __init__(self) -> None:
        self._coverages: dict[tuple[str, str, str, bool], Coverage] = {}
        self._unreported_s: dict[tuple[str, str], float] = {}  # by scope and queue

    def on_first_member(self, member: QueueMember, published_s: float) -> None:
        """A topic or pattern has a member in its queue again. ``published_s`` is the time of its latest broadcast."""
        coverage = self._coverage_of(member)
        if published_s >= coverage.until_s:
            coverage.skipped_s = published_s

    def on_member_gone(self, member: QueueMember, now_s: float) -> None:
        self._coverage_of(member).until_s = now_s

    def on_unreported_gap(self, scope: str, queue: str, now_s: float) -> None:
        self._unreported_s[scope, queue] = now_s
        forget_oldest(self._unreported_s, QUEUES_MAX)

    def claim_skipped(self, member: QueueMember, since_s: float) -> bool:
        """Return whether a broadcast for a member was skipped after it had joined. Each is claimed only once."""
        coverage = self._coverage_of(member)
        if coverage.skipped_s < since_s:
            return False
        coverage.skipped_s = -inf
        return True

    def claim_unreported(self, member: QueueMember, since_s: float) -> bool:
        """The same for a gap of its queue."""
        if self._unreported_s.get((member.scope, member.queue), -inf) < since_s:
            return False
        del self._unreported_s[member.scope, member.queue]
        return True

    def _coverage_of(self, member: QueueMember) -> Coverage:
        coverage = self._coverages.setdefault((member.scope, member.queue, member.topic, member.is_pattern), Coverage())
        forget_oldest(self._coverages, QUEUES_MAX)
        return coverage
