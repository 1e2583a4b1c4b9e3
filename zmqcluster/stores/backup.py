"""Backups: their contents in all stores, and the revisions and numbers that a restore gives.

A restore is one more change of every row, by a writer of its own. Revisions therefore never go back, and every running
server is refused as a stale instance, even on nodes of earlier releases. States that the backup lacks are deleted.
The rows of Logs and Tables, the mail and the stored queues are replaced in the same transaction.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple
from uuid import uuid4

from zmqcluster.errors import ConfigError
from zmqcluster.stores.migrations import WITH_QUEUES
from zmqcluster.stores.row_store import Letter, Stage
from zmqcluster.stores.sql_rows import FORGET_STEP, FORGOTTEN_MS, REVISION_BITS, now_ms
from zmqcluster.support.own_command import own_command

# --- stored queues
#
# stores/queues explains their tables.
#
# A backup has no leases: a task that was running is paused and due, with the attempts that had failed before.
#
# Invariant: no outcome of an attempt that began before a restore matches a restored task. The restore may have undone
# what that attempt committed, so even a late acknowledgement would lose the message. A restore therefore gives every
# message a new number.
#
# The queues get a new version, so that running programs read them again before they store another message.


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
            "'Removing the stored queues' in docs/operation/upgrading.md"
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


# --- states, rows and mail


BackupRow = tuple[str, str, int, int, bytes, int | None]  # the columns of ROWS


class LifeRow(NamedTuple):
    """A row of one life of a server, see row_store.py. Life 0 has the entries and catalogs of index_store.py."""

    kind: str
    name: str
    life: int
    collection: str
    key: bytes
    value: bytes


BackupItem = Stage | BackupRow | LifeRow | Letter | QueueItem  # a backup has one stage, then the others in this order

ROWS: Final = "SELECT kind, name, revision, version, state, wake_ms FROM zmqcluster_state WHERE state IS NOT NULL"
SUMMARY: Final = """
SELECT coalesce(max(revision), 0), count(CASE WHEN state IS NOT NULL AND substr(kind, 1, 3) <> 'zc.' THEN 1 END)
FROM zmqcluster_state
"""
NO_MERGE: Final = (
    ". A restore does not merge. To keep the messages of both stores, see 'Moving to another store' in "
    "docs/reference/stored-queue-rules.md"
)


def restored_stage(present: Stage, backup: Stage) -> Stage:
    """Return the stage of a store after a restore. It never goes back: nodes rely on the stage that they have read."""
    if Stage.UPGRADED in (present, backup):
        return Stage.UPGRADED
    return present if backup is Stage.NEW or present is Stage.NO_ROWS else Stage.SHARED


@dataclass(frozen=True, slots=True)
class Restore:
    """What one restore writes into each row; ``forgotten_ms`` is the alarm of its tombstones."""

    writer: str
    revision: int
    forgotten_ms: int

    @classmethod
    def after(
        cls,
        store: object,
        summary: tuple[int, int],
        *,
        may_replace: bool,
        letters_count: int = 0,
        messages_count: int = 0,
    ) -> Restore:
        """Plan the restore into a store with this answer to SUMMARY. Raises ConfigError if it would destroy data."""
        revision_max, states_count = summary
        counts = {
            "the states of {} server(s)": states_count,
            "{} undelivered message(s)": letters_count,
            "{} message(s) of stored queues": messages_count,
        }
        found = " and ".join(text.format(count) for text, count in counts.items() if count)
        if found and not may_replace:
            raise ConfigError(
                f"{store} has {found}, which a restore would replace or delete. Nothing "
                f"was changed: back it up, then add --replace{NO_MERGE if messages_count else ''}"
            )
        # The last bit keeps it from being a time: a server without a row claims the time as its loaded revision.
        revision = (max(revision_max, now_ms() << REVISION_BITS) + FORGET_STEP) | 1
        return cls(f"restore {uuid4().hex}#{0:015}", revision, FORGOTTEN_MS + now_ms())
