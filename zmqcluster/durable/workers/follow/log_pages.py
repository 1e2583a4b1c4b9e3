"""Reads the items of a Log after a cursor from the store, without its worker.

A *cursor* is the position of a reader, with what proves that it belongs to this log: the *life*, which changes when the
log is deleted; the *era*, which jumps when a backup is restored; and a checksum of the last item that was read. A
*page* holds the next items, or the problem for which the reader cannot continue.
"""

import asyncio
from itertools import starmap
from typing import Any, NamedTuple
from zlib import crc32

from zmqcluster.durable.rows.collection import PAGE_ROWS, RowReader
from zmqcluster.durable.rows.stored_format import LOG, CollectionHead, position_key, saved_heads
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.sql_rows import FORGET_STEP
from zmqcluster.stores.store import Key, Saved

TRIMMED = "trimmed"
REPLACED = "replaced"
CORRUPT = "corrupt"
REFUSED = "refused"
ERA_REVISIONS = FORGET_STEP // 2  # commits may take a revision into the next era; only a restore takes it further

Address = tuple[str, str]  # the key of a worker, and the name of its Log


class Cursor(NamedTuple):
    """Where a reader stands. The fields of a ``Mark`` are None while they are unknown."""

    next: int | None  # None: wherever the log starts
    life: int | None = None
    era: int | None = None
    checksum: int | None = None  # of the item before ``next``
    idle_revision: int | None = None  # a revision of the state at which ``next`` was the end

    def after(self, values: list[bytes]) -> Cursor:
        """Return the cursor of a reader that has taken these items."""
        assert self.next is not None
        return Cursor(self.next + len(values), self.life, self.era, crc32(values[-1]))


class LogPage(NamedTuple):
    """The encoded items from ``cursor`` on, or a problem. The detail of TRIMMED is the start, of the others a text."""

    cursor: Cursor
    values: list[bytes]
    has_more: bool = False
    problem: str = ""
    detail: Any = None


def life_of(life: int, collection: str) -> int:
    """Return the number that tells a Log from others, and from those that had its name before."""
    return crc32(f"{life} {collection}".encode())


async def read_pages(kind: str, wanted: list[tuple[Address, Cursor]]) -> list[LogPage]:
    """Return a page for each cursor, with one request for all states and one for all rows. Waits out an outage."""
    writer = current_writer()
    if not writer.stages.may_have_rows:
        return [_without_rows(cursor) for _, cursor in wanted]
    ask = writer.queries.ask
    load = writer.store.load
    loads = {name: ask(load, Key(kind, name)) for name in dict.fromkeys(name for (name, _), _ in wanted)}
    pages: dict[int, LogPage] = {}
    changed = {}
    for index, ((name, attribute), cursor) in enumerate(wanted):
        try:
            saved = await loads[name]
        except Exception as error:
            pages[index] = _failed(cursor, error)
            continue
        if saved.revision == cursor.idle_revision:
            pages[index] = LogPage(cursor, [])
        else:
            changed[index] = (Key(kind, name), attribute, cursor, saved)
    pages.update(zip(changed, await asyncio.gather(*starmap(_read_page, changed.values())), strict=True))
    return [pages[index] for index in range(len(wanted))]


async def _read_page(key: Key, attribute: str, cursor: Cursor, saved: Saved) -> LogPage:
    writer = current_writer()
    try:
        writer.check_stores()
        if writer.stage is Stage.NO_ROWS:
            return _without_rows(cursor)
        life, heads = saved_heads(saved.state)
        head = heads.get(attribute)
        if head is None or head.type != LOG:
            head = CollectionHead(LOG, "")
        problem = _check(cursor, life_of(life, head.collection), saved.revision, head)
        if problem is not None:
            return problem
        if head.end == 0:
            return LogPage(Cursor(0, idle_revision=saved.revision), [])
        cursor = cursor._replace(life=life_of(life, head.collection), era=saved.revision // ERA_REVISIONS % 2**32)
        return await _read_rows(key, life, head, cursor, saved.revision)
    except Exception as error:
        return _failed(cursor, error)


def _check(cursor: Cursor, life: int, revision: int, head: CollectionHead) -> LogPage | None:
    """Return the problem of a cursor that cannot continue in this log."""
    if cursor.life not in (None, life):
        return LogPage(cursor, [], problem=REPLACED, detail="the log was deleted, or the position is of another one")
    if cursor.era is not None and (revision // ERA_REVISIONS - cursor.era) % 2**32 > 1:
        return LogPage(cursor, [], problem=REPLACED, detail="a backup was restored")
    if cursor.next is not None and cursor.next > head.end:
        return LogPage(cursor, [], problem=REPLACED, detail=f"the log has had only {head.end} items")
    if cursor.next is not None and cursor.next < head.start:
        return LogPage(cursor, [], problem=TRIMMED, detail=head.start)
    return None


async def _read_rows(key: Key, life: int, head: CollectionHead, cursor: Cursor, revision: int) -> LogPage:
    """Read the page after a cursor, and the item before it, to compare its checksum.

    A commit may have deleted rows since ``revision``.
    """
    writer = current_writer()
    reader = RowReader(writer.row_store, key, life, writer.queries.ask)
    position = head.start if cursor.next is None else cursor.next
    first = max(head.start, position - (cursor.checksum is not None))
    keys = position_key(first), position_key(head.end)
    found, is_full = await reader.page(head.collection, *keys, PAGE_ROWS) if first < head.end else ([], False)
    rows: dict[int, bytes] = {int.from_bytes(row_key): value for row_key, value in found}
    if position - 1 in rows and crc32(rows[position - 1]) != cursor.checksum:
        return LogPage(
            cursor, [], problem=REPLACED, detail="the store has gone back in time, and has another item there"
        )
    if cursor.next is None:
        position = min(rows, default=position)
    values: list[bytes] = []
    while position + len(values) in rows:
        values.append(rows[position + len(values)])
    if values or position == head.end:
        cursor = cursor._replace(next=position, idle_revision=None if values else revision)
        return LogPage(cursor, values, position + len(values) < head.end)
    if is_full and list(rows) == [position - 1]:  # that item has filled the page
        return LogPage(cursor._replace(checksum=None), [], has_more=True)
    if (await writer.queries.ask(writer.store.load, key)).revision != revision:
        return LogPage(cursor, [], has_more=True)
    problem = f"the store lacks the item {position}: was its state copied or restored without its rows?"
    return LogPage(cursor, [], problem=CORRUPT, detail=problem)


def _without_rows(cursor: Cursor) -> LogPage:
    return _failed(cursor, ConfigError(f"{current_writer().store!r} has no rows: use SQLite or PostgreSQL"))


def _failed(cursor: Cursor, error: Exception) -> LogPage:
    if isinstance(error, DecodeError):
        return LogPage(cursor, [], problem=CORRUPT, detail=error.problem)
    return LogPage(cursor, [], problem=REFUSED, detail=str(error) if isinstance(error, ConfigError) else repr(error))
