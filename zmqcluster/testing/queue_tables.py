"""A simulation's queries of the tables of stored queues, which are a SQLite database in memory."""

from typing import NamedTuple
lazy from sqlite3 import Connection

PROGRESS = """
SELECT queue, state, count(*), sum(number), sum(failed_count) FROM zmqcluster_tasks GROUP BY queue, state
UNION ALL SELECT NULL, NULL, NULL, max(number), NULL FROM zmqcluster_messages
"""
# A dead letter is finished, and so is an ordered queue that a dead letter has stopped.
UNFINISHED = """
SELECT q.name, m.id, CASE t.state WHEN 'running' THEN 0 ELSE t.due_ms END, t.state = 'running'
FROM zmqcluster_tasks t JOIN zmqcluster_messages m USING (number) JOIN zmqcluster_queues q ON q.id = t.queue
WHERE t.state <> 'failed'
    AND NOT (q.is_ordered AND EXISTS (SELECT 1 FROM zmqcluster_tasks WHERE queue = q.id AND state = 'failed'))
"""


class UnfinishedMessage(NamedTuple):
    queue: str
    id: str
    due_ms: int  # in virtual time
    is_running: bool


def progress_of(database: Connection) -> object:
    """Return a value that changes when a message is enqueued, fetched or settled, but not when a lease is renewed."""
    return database.execute(PROGRESS).fetchall()


def unfinished_messages(database: Connection) -> list[UnfinishedMessage]:
    return [UnfinishedMessage(*row) for row in database.execute(UNFINISHED)]


def copy_of(database: Connection) -> Connection:
    import sqlite3  # slow to import

    copy = sqlite3.connect(":memory:", isolation_level=None)
    database.backup(copy)
    return copy
