"""Anti-entropy of a cluster supervisor: when a replica publishes the digest of its table, and when it compares tables.

    small cluster   all publish at each interval; a digest that differs twice in the same way is compared
    large cluster   one at a time publishes, in turn, if its table is settled; a replica whose own settled table
                    differs fetches the records. If its table still differs then, it has more, and publishes too

A table is *settled* if it has not changed for an interval, so that no record is in flight. All replicas have the same
table, so in a large cluster a digest of each would cost n² messages for every change, and tell nothing new.
Source: Trickle (RFC 6206), whose nodes are quiet while they hear what they have themselves.
"""

from zmqcluster.network.protocol.replication.digest_schedule import DigestSchedule

TURN_INTERVALS = 2  # between two digests in a large cluster


class DigestExchange:
    """The digests of one replica. ``schedule`` says whether the cluster is large."""

    __slots__ = ("_differing", "_digest", "_fetched", "_is_settled", "_schedule")

    def __init__(self, schedule: DigestSchedule) -> None:
        self._schedule = schedule
        self._digest: int | None = None  # at the end of the last interval
        self._is_settled = False  # at that time
        self._fetched: int | None = None  # the digest of the last table that was compared, until ours has settled
        self._differing: dict[str, tuple[int, int]] = {}  # by node, its last digest, and ours then

    def is_due(self, digest: int, interval: int, rank: int, members_count: int) -> bool:
        """Count an interval at whose end the table has ``digest``; return whether to publish it.

        Args:
            interval: its number on the wall clock.
            rank: the position of this replica among the members.
        """
        self._is_settled, self._digest = digest == self._digest, digest
        if not self._schedule.is_cluster_large:
            return True
        if not self._is_settled:
            return False
        has_more, self._fetched = self._fetched not in (None, digest), None
        return has_more or interval % (TURN_INTERVALS * members_count) == TURN_INTERVALS * rank

    def must_compare(self, peer: str, theirs: int, ours: int) -> bool:
        """Record the digest of ``peer``; return whether to ask it for the records in which the tables differ."""
        is_repeated = self._differing.get(peer) == (theirs, ours)
        self._differing[peer] = theirs, ours
        is_unchanged = ours == self._digest or self._fetched is not None  # what it has just fetched does not count
        is_settled = self._schedule.is_cluster_large and self._is_settled and is_unchanged
        if theirs == ours or not (is_repeated or is_settled):
            return False
        self._fetched = theirs
        return True

    def have_all(self, peers: tuple[str, ...], ours: int) -> bool:
        """Whether the last digest of each peer shows all our records of children that have not ended."""
        return all(peer in self._differing and self._differing[peer][0] == ours for peer in peers)

    def on_node_down(self, peer: str) -> None:
        self._differing.pop(peer, None)
