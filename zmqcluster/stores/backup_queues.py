"""The stored queues in a backup. stores/queues explains their tables.

A backup has no leases: a task that was running is paused and due, with the attempts that had failed before.

Invariant: no outcome of an attempt that began before a restore matches a restored task. The restore may have undone
what that attempt committed, so even a late acknowledgement would lose the message. A restore therefore gives every
message a new number.

The queues get a new version, so that running programs read them again before they store another message.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final, NamedTuple

from zmqcluster.errors import ConfigError
from zmqcluster.stores.migrations import WITH_QUEUES
from zmqcluster.support.own_command import own_command


class BackupMessage(NamedTuple):
    number: int
    scope: str
    topic: str
    id: str
    publisher: str
    time_ms: int
    expires_ms: int
    status: str
    headers: str
    value: bytes


class BackupTask(NamedTuple):
    number: int
    queue: int
    state: str
    due_ms: int
    failed_count: int
    is_suspect: int
    error: str


class BackupQueue(NamedTuple):
    id: int
    scope: str
    name: str
    is_ordered: int
    since_ms: int
    backfilled: int
    backfill_end: int
    topics: str

    @property
    def definition(self) -> tuple[str, str, str, int]:
        return self.scope, self.name, self.topics, self.is_ordered


QueueItem = BackupMessage | BackupTask | BackupQueue  # a backup has them in this order, and the messages by number

QUEUE_TABLES: Final = ("zmqcluster_messages", "zmqcluster_tasks", "zmqcluster_queues")
MESSAGES: Final = """
SELECT number, scope, topic, id, publisher, time_ms, expires_ms, status, headers, {value}
FROM zmqcluster_messages ORDER BY number
"""
TASKS: Final = """
SELECT number, queue, CASE state WHEN 'running' THEN 'paused' ELSE state END,
    CASE state WHEN 'running' THEN 0 ELSE due_ms END, failed_count, is_suspect, error
FROM zmqcluster_tasks JOIN zmqcluster_messages USING (number)
"""
QUEUES: Final = f"SELECT {', '.join(BackupQueue._fields)} FROM zmqcluster_queues"
MESSAGES_COUNT: Final = "SELECT count(*) FROM zmqcluster_messages"


def has_queue_tables(store: object, tables: Collection[str], applied_count: int) -> bool:
    """Return whether they are among the ``tables`` of a store. Raises ConfigError if one has been dropped.

    The count of migrations does not tell: a dump of release 0.6 brings its own count back, and leaves these tables.
    """
    missing = [table for table in QUEUE_TABLES if table not in tables]
    if missing and applied_count >= WITH_QUEUES:
        raise ConfigError(
            f"{store}: its table {missing[0]} has been dropped. Nothing was changed. To accept the loss, see "
            "'Removing the stored queues' in docs/reference/operation-rules.md"
        )
    return not missing


def require_queues[Item](store: object, present: Iterable[Any], items: Iterable[Item]) -> Iterator[Item]:
    """Yield the items of a backup. Then raise ConfigError if they lack one of the ``present`` rows of QUEUES."""
    lacking = {queue.definition for queue in map(BackupQueue._make, present) if queue.topics != "[]"}  # or deleted
    for item in items:
        if isinstance(item, BackupQueue):
            lacking.discard(item.definition)
        yield item
    if lacking:
        scope, name, *_ = min(lacking)
        raise ConfigError(
            f"{store} has the stored queue {name!r} in {scope!r}, which the backup lacks or defines differently. "
            "Nothing was changed: stop the programs of that store, add --replace, and then start them again"
        )


def not_migrated(store: object) -> ConfigError:
    """Return the error of a restore that has met a ``QueueItem``, for a store without the tables."""
    return ConfigError(
        f"the backup has stored queues, and {store} lacks their tables. Nothing was changed. First migrate that "
        f"store with: {own_command('upgrade')}"
    )
