"""Outgoing updates of child records, and the replies that wait until another member has acknowledged them.

    add(record), reply_when_known(record, refs, value)  ->   flush: ChildrenUpdate(7, records) to every member
    UpdateAcknowledged(7) from any member               ->   Respond(ref, value)

A caller gets its reply when another member has the record too, so the child survives the loss of any one node. A flush
sends all records together, and only the latest of each child.
"""

from collections import deque
from typing import Any

from zmqcluster.cluster.supervisor.protocol.child_record import ChildRecord
from zmqcluster.cluster.supervisor.protocol.child_updates import updates_to
from zmqcluster.network.protocol.effects import Effect, Respond


class UpdateSender:
    """The outgoing updates of one replica."""

    __slots__ = ("_number", "_records", "_sent", "_unacknowledged", "_waiting")

    def __init__(self) -> None:
        self._records: dict[str, ChildRecord] = {}  # for the next update
        self._waiting: list[tuple[ChildRecord, Respond]] = []  # the replies that wait for the next update
        # The unacknowledged updates: the number, the records and the waiting replies of each.
        self._sent: deque[tuple[int, dict[str, ChildRecord], list[tuple[ChildRecord, Respond]]]] = deque()
        self._unacknowledged: dict[str, int] = {}  # by child, the number of its last update
        self._number = 0

    def add(self, record: ChildRecord) -> None:
        """Send ``record`` with the next update."""
        self._records[record.id] = record

    def tables(self) -> list[dict[str, Any]]:
        """Return every dict that is keyed by child id."""
        return [self._records, self._unacknowledged, *[records for _, records, _ in self._sent]]

    def has_unsent(self) -> bool:
        return bool(self._records or self._waiting)

    def is_sending(self) -> bool:
        """Whether no other member has acknowledged the last update yet."""
        return bool(self._unacknowledged)

    def is_known(self, child_id: str) -> bool:
        """Whether another member has the last record of this child, or there is no other member."""
        return child_id not in self._records and child_id not in self._unacknowledged

    def reply_when_known(self, record: ChildRecord, refs: tuple[Any, ...], value: Any) -> list[Effect]:
        """Reply ``value`` to ``refs`` once another member has ``record`` or a later one; at once if it has."""
        if self.is_known(record.id):
            return [Respond(ref, value) for ref in refs]
        for ref in refs:
            self._waiting.append((record, Respond(ref, value)))
        return []

    def repeat(self, children: dict[str, ChildRecord]) -> None:
        """Resend the current records of all pending replies: the members that received them may be lost."""
        pending = [reply for _, _, replies in self._sent for reply in replies]
        for record, _ in pending:
            self._records[record.id] = children.get(record.id, record)
        self._waiting = pending + self._waiting
        self._sent = deque([(number, records, []) for number, records, _ in self._sent])

    def flush(self, peers: tuple[str, ...]) -> list[Effect]:
        """Send ``peers`` what was added since the last flush. Without a peer, no reply has to wait."""
        if not self.has_unsent():
            return []
        records = self._records
        self._number += 1
        for child_id in records:
            self._unacknowledged[child_id] = self._number
        self._sent.append((self._number, records, self._waiting))
        self._records, self._waiting = {}, []
        if not peers:
            return self.on_acknowledged(self._number)
        return [effect for peer in peers for effect in updates_to(peer, records.values(), self._number)]

    def on_acknowledged(self, number: int) -> list[Effect]:
        """Return the replies whose records have arrived at a member: those of every update up to ``number``."""
        replies: list[Effect] = []
        while self._sent and self._sent[0][0] <= number:
            update, records, waiting = self._sent.popleft()
            for child_id in records:
                if self._unacknowledged.get(child_id) == update:  # otherwise a later update has it too
                    del self._unacknowledged[child_id]
            for _, reply in waiting:
                replies.append(reply)
        return replies
