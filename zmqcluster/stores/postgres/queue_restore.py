"""Restores the stored queues of a backup into PostgreSQL. See stores/backup_queues.py.

The messages draw new numbers from the table's sequence, in their old order. Keeping the numbers would need ``setval``,
which the usual grants do not allow, and which a failed restore could not undo.
"""

import secrets
from array import array
from bisect import bisect_right
from collections.abc import Sequence
from typing import Any, Final

import psycopg

from zmqcluster.stores.backup_queues import BackupMessage, BackupQueue, BackupTask

# Each append, turn and backfill waits for the table of tasks. A lock on the messages as well would deadlock, because
# an append and the turn of a member lock these two tables in opposite orders.
LOCK_QUEUES: Final = "LOCK TABLE zmqcluster_tasks, zmqcluster_queues IN EXCLUSIVE MODE"
PUT_MESSAGES: Final = """
INSERT INTO zmqcluster_messages (scope, topic, id, publisher, time_ms, expires_ms, status, headers, value)
SELECT * FROM unnest(
    %b::text[], %b::text[], %b::text[], %b::text[], %b::bigint[], %b::bigint[], %b::text[], %b::text[], %b::bytea[]
) RETURNING number
"""
PUT_TASKS: Final = """
INSERT INTO zmqcluster_tasks (number, queue, state, due_ms, failed_count, is_suspect, error)
SELECT * FROM unnest(%b::bigint[], %b::bigint[], %b::text[], %b::bigint[], %b::bigint[], %b::int[], %b::text[])
"""
PUT_QUEUE: Final = """
INSERT INTO zmqcluster_queues (id, scope, name, is_ordered, since_ms, backfilled, backfill_end, topics, version)
VALUES (%s, %s, %s, %s, %s, %s, %s, %s, %s)
"""


class QueueRestore:
    """Writes into the emptied tables, in the transaction of ``connection``. It keeps 16 bytes for each message."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self._connection = connection
        self._version = secrets.randbits(63)
        self._old_numbers = array("q", [0])
        self._new_numbers = array("q", [0])

    def put(self, page: Sequence[Any]) -> None:
        """Write items of one type."""
        if isinstance(page[0], BackupMessage):
            self._put_messages(page)
        elif isinstance(page[0], BackupTask):
            self._put_tasks(page)
        else:
            self._put_queues(page)

    def _put_messages(self, messages: Sequence[BackupMessage]) -> None:
        numbers, *columns = map(list, zip(*messages, strict=True))
        self._old_numbers.extend(numbers)
        self._new_numbers.extend(sorted(number for (number,) in self._connection.execute(PUT_MESSAGES, columns)))

    def _put_tasks(self, tasks: Sequence[BackupTask]) -> None:
        numbers, *columns = map(list, zip(*tasks, strict=True))
        self._connection.execute(PUT_TASKS, [[self._renumbered(number) for number in numbers], *columns])

    def _put_queues(self, queues: Sequence[BackupQueue]) -> None:
        for queue in queues:
            end = self._renumbered(queue.backfill_end)
            is_marked = queue.backfilled > queue.backfill_end  # see queues/retention.py
            backfilled = end + 1 if is_marked else self._renumbered(queue.backfilled)
            row = queue._replace(backfilled=backfilled, backfill_end=end)
            self._connection.execute(PUT_QUEUE, (*row, self._version))

    def _renumbered(self, old_number: int) -> int:
        """Return the new number of that message. If it was deleted, return that of the one before it, or 0."""
        return self._new_numbers[bisect_right(self._old_numbers, old_number) - 1]
