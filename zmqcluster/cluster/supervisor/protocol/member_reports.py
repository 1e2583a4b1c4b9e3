"""When a replica of a cluster supervisor reports its members. A report of each to each has n³ pids in all.

    a member is lost    to all: its children wait for the reports. In a large cluster, in a batch of a few milliseconds
    a member joins      to all. In a large cluster, to that member at once, and to the others after an interval
    a member leaves     only to those that may not know: the member has told all that it reaches

A peer may not know of a leave if its last report lacks that member. If it is cut off from the member just then, it
reports the loss. The first report of a peer after a leave is therefore answered.
"""

from collections.abc import Collection

from zmqcluster.cluster.supervisor.protocol.supervisor_members import SupervisorMembers
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import Members
from zmqcluster.network.protocol.effects import Effect, Send

REPORTS_AT_ONCE_MAX = 20  # with more peers, changes of the members are reported in batches
LOSS_BATCH_MS = 10


class MemberReports:
    """Sends the reports of ``members``.

    Attributes:
        due_ms: when the next batch is sent.
    """

    __slots__ = ("_join_batch_ms", "_members", "_uninformed", "due_ms")

    def __init__(self, members: SupervisorMembers, join_batch_ms: int) -> None:
        self.due_ms: int | None = None
        self._members = members
        self._join_batch_ms = join_batch_ms
        self._uninformed: set[str] = set()  # peers that have had no report since a member left; never iterated

    def on_lost(self, now_ms: int) -> list[Effect]:
        return self._send_to_all_by(now_ms + LOSS_BATCH_MS, ())

    def on_joined(self, peer: str, now_ms: int) -> list[Effect]:
        return self._send_to_all_by(now_ms + self._join_batch_ms, (peer,))

    def on_left(self, unaware: Collection[str]) -> list[Effect]:
        """A member has left gracefully; the peers in ``unaware`` did not reach it."""
        self._uninformed = set(self._members.peers)
        return self._send(unaware)

    def on_report(self, peer: str) -> list[Effect]:
        return self._send((peer,)) if peer in self._uninformed else []

    def on_tick(self, now_ms: int) -> list[Effect]:
        return self._send_to_all() if self.due_ms is not None and self.due_ms <= now_ms else []

    def _send_to_all_by(self, due_ms: int, at_once: Collection[str]) -> list[Effect]:
        if len(self._members.peers) <= REPORTS_AT_ONCE_MAX:
            return self._send_to_all()
        self.due_ms = due_ms if self.due_ms is None else min(due_ms, self.due_ms)
        return self._send(at_once)

    def _send_to_all(self) -> list[Effect]:
        self.due_ms = None
        return self._send(self._members.peers)

    def _send(self, peers: Collection[str]) -> list[Effect]:
        self._uninformed.difference_update(peers)
        report = Members(self._members.report())
        return [Send(peer, report) for peer in peers]
