"""Messages that carry child records. A large update is split, so that other messages can pass in between."""

from collections import deque
from collections.abc import Iterable
from typing import Any

from zmqcluster.cluster.supervisor.protocol.records import ChildRecord, merge, record_bytes
from zmqcluster.cluster.supervisor.protocol.replicated_table import TOMBSTONES_MAX, ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenUpdate, Members
from zmqcluster.network.protocol.effects import Effect, Send
from zmqcluster.network.protocol.transfer import Transfer, count_for_part

UPDATE_CHILDREN_MAX = 50  # records in one message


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
        self._records: dict[str, ChildRecord] = {}  # of the updates after the last of these messages
        self._number = 0  # the highest of those updates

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
