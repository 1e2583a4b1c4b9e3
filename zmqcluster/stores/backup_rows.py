"""Rows of a backup, and the revision that a restore gives them.

A restore is one more change of every row, by a writer of its own. Revisions therefore never go back, and every running
server is refused as a stale instance, even on nodes of earlier releases. States that the backup lacks are deleted.
The rows of Logs and Tables, the mail and the stored queues are replaced in the same transaction.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple
from uuid import uuid4

from zmqcluster.errors import ConfigError
from zmqcluster.stores.backup_queues import QueueItem
from zmqcluster.stores.row_store import Letter, Stage
from zmqcluster.stores.sql_rows import FORGET_STEP, FORGOTTEN_MS, REVISION_BITS, now_ms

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
