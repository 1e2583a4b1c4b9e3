"""Rows of the SQL stores, and their tombstones: the rows of forgotten servers, which refuse old copies that still run.

A tombstone has no state. Its alarm is the time when the server was forgotten, moved out of the reach of real alarms. So
the index of the alarms finds those that are older than ``TOMBSTONE_MS``. They are removed when the next server of their
kind is forgotten. A node that could not reach the store for longer may bring a forgotten server back.

After that the server may begin anew. Its first revision is taken from the clock, so it is none that an old copy knows.

A request to forget a server may arrive late: it was given up, another one was made, and the server has begun anew. So a
tombstone's revision is higher by ``FORGET_STEP``, and a request is refused if the row is so far ahead of what it knew.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping

from zmqcluster.stores.store import Change

__all__ = [
    "FORGET_STEP",
    "FORGOTTEN_MS",
    "PART_BYTES_MAX",
    "REVISION_BITS",
    "SMALL_STATE_BYTES",
    "SqlRow",
    "expired_tombstones",
    "now_ms",
    "parts_of_large",
    "rows_of",
]

SqlRow = tuple[str, str, str, int, int, bytes | None, int | None]  # kind, name, and the rest of a change

TOMBSTONE_MS = 3_600_000
FORGOTTEN_MS = 1 << 50  # the year 37,648; later times are those of tombstones
REVISION_BITS = 20  # for the changes of a server within a millisecond
FORGET_STEP = 1 << 32  # more changes than a server makes while it is being forgotten
SMALL_STATE_BYTES = 2_048  # up to here the states of all servers are loaded at once
PART_ROWS_MAX = 128
PART_BYTES_MAX = 1024 * 1024  # of larger states that are loaded at once: the event loop waits for some milliseconds


def now_ms() -> int:
    return int(time.time() * 1000)


def rows_of(changes: Iterable[Change]) -> list[SqlRow]:
    """Return the values of each change, with the loaded revision in place of the new one."""
    first_revision = now_ms() << REVISION_BITS
    forgotten_ms = FORGOTTEN_MS + now_ms()
    return [
        (kind, name, writer, loaded or first_revision, version, state, forgotten_ms if state is None else wake_ms)
        for (kind, name), writer, loaded, version, state, wake_ms in changes
    ]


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
