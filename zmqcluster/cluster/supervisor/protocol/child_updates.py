"""Replication of the records of children between the replicas of a cluster supervisor.

    UpdateSender     sends each change to all members, and holds the caller's reply until one has acknowledged it
    UnsentMessages   splits a large update, so that other messages can pass in between
    RecentUpdates    relays the last changes of a member that is lost
    DigestExchange   finds and repairs any difference that remains
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

from zmqcluster.cluster.supervisor.protocol.records import ChildRecord, ids_owned_by, merge, record_bytes
from zmqcluster.cluster.supervisor.protocol.replicated_table import TOMBSTONES_MAX, ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenUpdate, Members
from zmqcluster.network.protocol.effects import Effect, Respond, Send
from zmqcluster.network.protocol.replication.digest_schedule import DigestSchedule
from zmqcluster.network.protocol.transfer import Transfer, count_for_part

UPDATE_CHILDREN_MAX = 50  # records in one message

RECENT_MS = 3_000  # the time to detect an unreachable peer in a data centre

TURN_INTERVALS = 2  # intervals between two digests in a large cluster


class UpdateSender:
    """The outgoing updates of one replica, and the replies that wait until another member has acknowledged them.

        add(record), reply_when_known(record, refs, value)  ->   flush: ChildrenUpdate(7, records) to every member
        UpdateAcknowledged(7) from any member               ->   Respond(ref, value)

    A caller gets its reply when another member has the record too, so the child survives the loss of any one node. A
    flush sends all records together, and only the latest of each child.
    """

    __slots__ = ("_number", "_records", "_sent", "_unacknowledged", "_waiting")

    def __init__(self) -> None:
        self._records: dict[str, ChildRecord] = {}  # the records for the next update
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


# --- messages that carry records


class LargeUpdate(Transfer):
    """Records for one peer that travel in several messages. The last one carries the ``number`` to acknowledge."""

    __slots__ = ("_sent_count", "children", "number")

    def __init__(self, number: int, children: list[ChildRecord]) -> None:
        self.number = number
        self.children = children
        self._sent_count = 0

    def __bool__(self) -> bool:
        return self._sent_count < len(self.children)

    def next_part(self) -> ChildrenUpdate:
        """Return the next message. It is built lazily: building all 2,000 for 100,000 records would block the loop."""
        some = self.children[self._sent_count : self._sent_count + UPDATE_CHILDREN_MAX]
        del some[count_for_part(some, record_bytes) :]
        self._sent_count += len(some)
        return ChildrenUpdate(0 if self else self.number, some)


class UnsentMessages(Transfer):
    """All that waits for one peer, in order: a large update and what must follow it, or what found no room.

    Updates that follow each other are merged, so a peer that reads nothing costs one reference for each child.
    They alternate with the parts of a copy of the table, because callers wait for them, and records can be merged in
    any order. They overtake no other message, except a ``report`` that only marks the end of the copy.

    Args:
        table: the records of the sending replica.
        report: its members now.
    """

    __slots__ = ("_copy", "_is_report_due", "_is_update_next", "_messages", "_number", "_records", "_report", "_table")

    def __init__(self, first: Any, table: ReplicatedTable, report: Members) -> None:
        is_copy = type(first) is LargeUpdate and first.number == 0
        self._table = table
        self._report = report
        self._copy: LargeUpdate | None = first if is_copy else None
        self._is_report_due = False  # whether ``report`` follows the copy
        self._is_update_next = False
        self._messages: deque[Any] = deque() if is_copy else deque([first])
        self._records: dict[str, ChildRecord] = {}  # merged from the updates after the last of these messages
        self._number = 0  # the highest number of those updates

    def __bool__(self) -> bool:
        return bool(self._copy or self._is_report_due or self._messages or self._records)

    def append(self, message: Any) -> None:
        if type(message) in (ChildrenUpdate, LargeUpdate) and message.children:
            self._merge(message)
        elif self._copy and not self._messages and not self._records and message == self._report:
            self._is_report_due = True
        else:
            self._close_update()
            self._messages.append(message)

    def _merge(self, message: ChildrenUpdate | LargeUpdate) -> None:
        records = self._records
        for record in message.children:
            known = records.get(record.id)
            records[record.id] = record if known is None else merge(known, record)
        self._number = max(self._number, message.number)
        children = self._table.children
        if len(records) > len(children) + TOMBSTONES_MAX:  # the table has forgotten that many ended children
            self._records = {child_id: record for child_id, record in records.items() if child_id in children}

    def cancel(self) -> None:
        self._copy = None
        self._is_report_due = False
        self._messages.clear()
        self._records.clear()

    def next_part(self) -> Any:
        if not self._messages:
            self._close_update()
        if self._copy:
            has_update = bool(self._messages) and type(self._messages[0]) is LargeUpdate
            self._is_update_next = has_update and not self._is_update_next
            if not self._is_update_next:
                return self._copy.next_part()
        elif self._is_report_due:
            self._is_report_due = False
            return self._report
        first = self._messages[0]
        if type(first) is not LargeUpdate:
            return self._messages.popleft()
        part = first.next_part()
        if not first:
            self._messages.popleft()
        return part

    def _close_update(self) -> None:
        if self._records:
            self._messages.append(LargeUpdate(self._number, list(self._records.values())))
            self._records = {}
            self._number = 0


def updates_to(peer: str, records: Iterable[ChildRecord], number: int = 0) -> list[Effect]:
    """Return the effect that sends ``records``. The last message carries the ``number`` to acknowledge, if not 0."""
    some = list(records)
    if len(some) > UPDATE_CHILDREN_MAX or (len(some) > 1 and count_for_part(some, record_bytes) < len(some)):
        return [Send(peer, LargeUpdate(number, some))]
    return [Send(peer, ChildrenUpdate(number, some))] if some or number else []


# --- repairs


class RecentUpdates:
    """The children whose records came from a peer within ``recent_ms``. They are relayed if that peer is lost.

        a ──record──> b       a is lost before it has sent the record to c. If placement chooses c to take the child
         ╳──────────> c       over, b sends c the records that it received from a within the last ``recent_ms``.

    If the last digests show that all members have the same table, only ends are relayed, which are in no digest.

    Digests would repair it too, but later. Source: reliable broadcast, where receivers relay the messages of a sender
    that fails (Hadzilacos and Toueg); here only once it has failed.
    """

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


class DigestExchange:
    """Anti-entropy: when a replica publishes the digest of its table, and when it compares tables.

        small cluster   all publish at each interval; a digest that differs twice in the same way is compared
        large cluster   one at a time publishes, in turn, if its table is settled; a replica whose own settled table
                        differs fetches the records. If its table still differs then, it has more, and publishes too

    A table is *settled* if it has not changed for an interval, so that no record is in flight. All replicas have the
    same table, so in a large cluster a digest of each would cost n² messages for every change, and tell nothing new.
    Source: Trickle (RFC 6206), whose nodes are quiet while they hear what they have themselves.
    """

    __slots__ = ("_differing", "_digest", "_fetched", "_is_settled", "_schedule")

    def __init__(self, schedule: DigestSchedule) -> None:
        self._schedule = schedule
        self._digest: int | None = None  # the table's digest at the end of the last interval
        self._is_settled = False  # whether the table was settled at that time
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
