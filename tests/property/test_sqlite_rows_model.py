"""SqliteStore against MemoryStore: the same requests about rows and mail get the same answers."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import InboxRange, Letter, RowChange, RowRange, RowStore, RowWrites
from zmqcluster.stores.sqlite import SqliteStore
from zmqcluster.stores.store import Change, Key

KEYS = [Key("a", "x"), Key("a", "x\0é"), Key("b", ""), Key("a", "7")]
ROW_KEYS, IDS, COLLECTIONS = [b"", b"\0", b"k", b"k\0", b"\xff"], [b"\0", b"1", b"\xff"], ["", "log"]

keys, row_keys, ids = st.sampled_from(KEYS), st.sampled_from(ROW_KEYS), st.sampled_from(IDS)
collections, lives = st.sampled_from(COLLECTIONS), st.sampled_from([1, 2**63 - 1])
values = st.sampled_from([b"", b"\0v", b"w" * 40_000])
letters = st.builds(Letter, keys, ids, keys, st.sampled_from([0, 5, 9, None]), values)
writes = st.builds(
    RowWrites,
    st.integers(1, 4),
    lives,
    st.lists(st.tuples(collections, row_keys, row_keys), max_size=1),
    st.lists(st.tuples(collections, row_keys, st.none() | values), max_size=4, unique_by=lambda row: row[:2]),
    st.lists(st.integers(0, 3), max_size=1),  # which letter of the inbox; a missing one if there are fewer
    st.lists(letters, max_size=3),
)
changes = st.tuples(keys, st.sampled_from("aab"), st.booleans(), st.none() | writes | writes)
row_ranges = st.builds(RowRange, keys, lives, collections, row_keys, row_keys, st.integers(1, 3), st.booleans())
inbox_ranges = st.builds(
    InboxRange, keys, st.sampled_from([0, 5, 9]), st.integers(1, 3), row_keys, st.lists(keys, max_size=2)
)


async def listed(items: AsyncIterator[Any]) -> list[Any]:
    return [item async for item in items]


async def save(store: RowStore, batch: list[tuple[Key, str, bool, Any]]) -> list[bool | None]:
    """A writer is either current or stale, because the stores count revisions differently.

    Its changes of one key in one batch have the same ``loaded``, as those of a real instance do.
    """
    made: list[Change] = []
    loaded: dict[tuple[Key, str], int] = {}
    for position, (key, writer, is_current, rows) in enumerate(batch):
        (saved,) = await store.load([key])
        revision = loaded.setdefault((key, writer), saved.revision if is_current else 0)
        change = Change(key, writer, revision, 1, b"%d" % position)
        if rows is not None:
            inbox = [letter.id async for letter in store.letters(*key)]
            consumed = [inbox[index] if index < len(inbox) else b"missing" for index in rows.consumed]
            sent = [letter for letter in rows.sent if letter.to == key or letter.to not in consumers(batch)]
            change = RowChange.of(change, rows._replace(consumed=consumed, sent=sent))
        made.append(change)
    return list(await store.save(made))


def consumers(batch: list[tuple[Key, str, bool, Any]]) -> list[Key]:
    """A store need not order a letter and its consumption by another server within one batch."""
    return [key for key, _, _, rows in batch if rows is not None and rows.consumed]


async def answers(store: RowStore, batches: list[Any], ranges: list[RowRange], inboxes: list[InboxRange]) -> list[Any]:
    found: list[Any] = [await save(store, batch) for batch in batches]
    found += [await store.read_rows(ranges), await store.count_rows(ranges), await store.read_mail(inboxes)]
    found += [[saved.state for saved in await store.load(KEYS)], await listed(store.inboxes("a", 5))]
    for wanted in ranges:
        found += [await store.remove_life(wanted.key, wanted.life, 1), await listed(store.lives(*wanted.key))]
    for kind in "ab":
        found += [await listed(store.rows_of(Key(kind, name), life)) async for name, life in store.lives(kind)]
    for letter in (await listed(store.letters("a")))[:2]:
        found += [await store.replace_letter(letter, letter._replace(due_ms=None)) for _ in range(2)]
    return [*found, await listed(store.letters()), await listed(store.letters(None, "x"))]


@settings(max_examples=25, deadline=None)
@given(
    st.lists(st.lists(changes, min_size=1, max_size=5), min_size=1, max_size=5),
    st.lists(row_ranges, max_size=4),
    st.lists(inbox_ranges, max_size=4),
    st.sampled_from([14, 999]),
)
def test_sqlite_answers_as_the_store_in_memory(
    batches: list[Any], ranges: list[RowRange], inboxes: list[InboxRange], values_max: int
) -> None:
    async def main(path: Path) -> None:
        store = SqliteStore(path)
        try:
            store._executor.reader().execute("PRAGMA synchronous=OFF")
            store._executor.reader().setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, values_max)
            expected = await answers(MemoryStore(), batches, ranges, inboxes)
            assert await answers(store, batches, ranges, inboxes) == expected
        finally:
            await store.close()

    with TemporaryDirectory() as folder:
        asyncio.run(main(Path(folder) / "s.db"))
