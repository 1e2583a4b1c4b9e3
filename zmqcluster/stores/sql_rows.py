"""Rows of the SQL stores, and their tombstones: the rows of deleted states, which refuse stale instances.

A tombstone has no state. Its alarm is the time of the deletion plus an offset beyond all real alarms, so the index of
the alarms finds tombstones older than ``TOMBSTONE_MS``. They are removed at the next deletion of their kind. A node
that could not reach the store for longer may bring a deleted state back.

A server may then be recreated. Its first revision is taken from the clock, so no stale instance knows it.

A deletion may arrive late: it timed out, a retry succeeded, and the server was recreated. To detect this, a tombstone's
revision is higher by ``FORGET_STEP``, and a deletion is refused if the row is that far ahead of what it knew.
"""

import time
from collections.abc import Iterable, Iterator, Mapping

from zmqcluster.stores.store import Change

SqlRow = tuple[str, str, str, int, int, bytes | None, int | None]  # kind, name, and the rest of a change

TOMBSTONE_MS = 3_600_000
FORGOTTEN_MS = 1 << 50  # the year 37,648; later times are those of tombstones
REVISION_BITS = 20  # low bits of a first revision: room for the changes of a server within a millisecond
FORGET_STEP = 1 << 32  # more changes than a server makes while its state is being deleted
SMALL_STATE_BYTES = 2_048  # states up to this size are all loaded with one query
PART_ROWS_MAX = 128
PART_BYTES_MAX = 1024 * 1024  # larger states loaded per query; the event loop is blocked for a few milliseconds
# The name in the row of a kind's catalog, see index_store.py. It is part of the stored format.
CATALOG_NAME = "\x01"
STATE_KINDS = """
WITH RECURSIVE found (latest) AS (
    SELECT min(kind) FROM zmqcluster_state
    UNION ALL SELECT (SELECT min(kind) FROM zmqcluster_state WHERE kind > latest) FROM found WHERE latest IS NOT NULL)
SELECT latest FROM found WHERE latest IS NOT NULL
"""  # a loose index scan: one search for each kind
MAIL_KINDS = STATE_KINDS.replace("zmqcluster_state", "zmqcluster_mail")


def now_ms() -> int:
    return int(time.time() * 1000)


def rows_of(changes: Iterable[Change]) -> Iterator[SqlRow]:
    """Return the values of each change, with the loaded revision in place of the new one."""
    first_revision = now_ms() << REVISION_BITS
    forgotten_ms = FORGOTTEN_MS + now_ms()
    return (
        (kind, name, writer, loaded or first_revision, version, state, forgotten_ms if state is None else wake_ms)
        for (kind, name), writer, loaded, version, state, wake_ms in changes
    )


def expired_tombstones(changes: Iterable[Change]) -> list[tuple[str, int, int]]:
    """Return which tombstones to remove with these changes: their kind, and the limits of their alarms."""
    kinds = sorted({change.key.kind for change in changes if change.state is None})
    return [(kind, FORGOTTEN_MS, FORGOTTEN_MS + now_ms() - TOMBSTONE_MS) for kind in kinds]


def parts_of_large(sizes: Mapping[int, int]) -> Iterator[list[int]]:
    """Yield the positions of large states in parts to load at once. ``sizes`` are their bytes, by position."""
    part: list[int] = []
    part_bytes = 0
    for position, size_bytes in sizes.items():
        if part and (part_bytes + size_bytes > PART_BYTES_MAX or len(part) == PART_ROWS_MAX):
            yield part
            part, part_bytes = [], 0
        part.append(position)
        part_bytes += size_bytes
    if part:
        yield part
