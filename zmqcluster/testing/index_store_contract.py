"""Contract tests of a store with indexes: each rule that ``IndexStore`` adds to ``RowStore`` is a test method."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import wraps

from zmqcluster.stores.index_store import Hit, IndexedState, IndexRange, IndexStore, Repair
from zmqcluster.stores.row_store import (
    PAGE_BYTES_MAX,
    Entries,
    IndexedChange,
    RowChange,
    RowWrites,
    Stage,
    with_entries,
)
from zmqcluster.stores.store import Key, Saved, Store
from zmqcluster.testing.row_store_contract import END, LIFE, THIRD_KEY, all_of, put
from zmqcluster.testing.store_contract import (
    KEY,
    LISTED_COUNT,
    OTHER_KEY,
    RACES_COUNT,
    ContractBase,
    change,
    listed,
    load,
    rule,
    save,
)

KIND = KEY.kind
WHOLE = IndexRange(KIND, "by_city", b"", END, 100)
FIRST, SECOND = '{"b": 1,  "a": "é"}', '{"b": 2}'  # catalogs, whose text a store must not normalize


def at(*keys: bytes, index_name: str = WHOLE.index_name, columns: bytes = b"{}") -> dict[str, dict[bytes, bytes]]:
    return {index_name: dict.fromkeys(keys, columns)}


def indexed(entries: Entries, key: Key = KEY, *, writer: str = "a", state: bytes = b"state") -> IndexedChange:
    return with_entries(change(writer, 0, state, key), entries)


async def entries_of(store: IndexStore, key: Key = KEY) -> Entries:
    (found,) = await store.load_indexed(key.kind, [key.name])
    return found.entries


async def hits(store: IndexStore, wanted: IndexRange = WHOLE) -> list[tuple[bytes, str]]:
    """Return the keys and names of all pages."""
    found: list[tuple[bytes, str]] = []
    while True:
        _, page = await store.read_index(wanted)
        assert len(page.items) <= wanted.count_max
        found += [(hit.key, hit.name) for hit in page.items]
        assert len(set(found)) == len(found), "a page repeats a hit"
        if not page.may_have_more:
            return found
        wanted = wanted._replace(after=found[-1])


async def with_indexes(store: Store) -> IndexStore:
    assert isinstance(store, IndexStore), f"{type(store).__name__} lacks a method of IndexStore"
    assert await store.stage() is not Stage.NO_ROWS
    assert await store.has_indexes()
    return store


def index_rule[Contract: ContractBase](
    test: Callable[[Contract, IndexStore], Awaitable[None]],
) -> Callable[[Contract], None]:
    """As ``rule``, for a store with indexes."""

    @wraps(test)
    async def run(self: Contract, store: Store) -> None:
        await test(self, await with_indexes(store))

    return rule(run)


class IndexStoreContract(ContractBase):
    """A pytest suite that checks how a custom store keeps the entries of an ``Index``.

    Subclass it, and override ``create_database`` and ``open_store``, as for ``StoreContract``.
    """

    # --- commits

    @index_rule
    async def test_hit_has_the_present_state_and_the_catalog(self, store: IndexStore) -> None:
        assert await store.read_index(WHOLE) == (None, ([], False))
        await store.write_catalog(KIND, None, FIRST)
        assert await store.read_index(WHOLE) == (FIRST, ([], False))
        await save(store, indexed(at(b"k")))
        await save(store, change("a", 0, b""))
        other = await with_indexes(self._open())
        assert await other.read_index(WHOLE) == (FIRST, ([Hit(b"k", KEY.name, await load(store))], False))
        assert await other.count_index(WHOLE) == (FIRST, 1)

    @index_rule
    async def test_entries_replace_those_of_their_indexes_only(self, store: IndexStore) -> None:
        kept, new = at(b"k", index_name="zc.other"), at(b"b", b"c", columns='{"é":  1.10}'.encode())
        await save(store, *(indexed(at(b"a", b"b") | kept, key) for key in (KEY, OTHER_KEY, THIRD_KEY)))
        await save(store, indexed(new))
        assert await entries_of(store) == new | kept
        await save(store, indexed(at()))
        assert await entries_of(store) == kept
        assert await hits(store) == [(b"a", OTHER_KEY.name), (b"b", OTHER_KEY.name)]
        assert await entries_of(store, THIRD_KEY) == at(b"a", b"b") | kept

    @index_rule
    async def test_refused_change_writes_no_entries(self, store: IndexStore) -> None:
        await save(store, indexed(at(b"a")))
        assert await save(store, indexed(at(b"stale"), writer="b"), indexed(at(b"b"), OTHER_KEY)) == [False, True]
        without_letter = RowChange.of(indexed(at(b"refused")), RowWrites(1, LIFE, consumed=[b"missing"]))
        assert await save(store, without_letter, indexed(at(b"c"), OTHER_KEY)) == [False, True]
        assert await hits(store) == [(b"a", KEY.name), (b"c", OTHER_KEY.name)]

    @index_rule
    async def test_retry_leaves_the_same_entries(self, store: IndexStore) -> None:
        with_rows = RowChange.of(indexed(at(b"a")), RowWrites(1, LIFE, written=put(b"row")))
        for _ in range(2):
            assert await save(store, with_rows, indexed(at(b"b"), OTHER_KEY)) == [True, True]
            assert await hits(store) == [(b"a", KEY.name), (b"b", OTHER_KEY.name)]

    @index_rule
    async def test_entries_are_those_of_the_writer_that_wins(self, store: IndexStore) -> None:
        stores = {"a": store, "b": await with_indexes(self._open())}
        for number in range(RACES_COUNT):
            key = Key(KIND, str(number))
            changes = [indexed(at(writer.encode()), key, writer=writer, state=writer.encode()) for writer in stores]
            if number % 2:
                await asyncio.gather(*(save(stores[each.writer], each) for each in changes))
            else:
                await save(store, *changes)
            assert await entries_of(store, key) == at((await load(store, key)).state or b"")

    @index_rule
    async def test_deletion_removes_all_entries_of_its_server(self, store: IndexStore) -> None:
        entries = at(b"a", b"b") | at(b"k", index_name="zc.other")
        await save(store, *(indexed(entries, key) for key in (KEY, OTHER_KEY, THIRD_KEY)))
        assert await save(store, change("b", (await load(store)).revision, None)) == [True]
        assert [await entries_of(store, key) for key in (KEY, OTHER_KEY, THIRD_KEY)] == [{}, entries, entries]

    @index_rule
    async def test_entries_and_catalogs_are_not_listed_as_rows(self, store: IndexStore) -> None:
        await store.write_catalog(KIND, None, FIRST)
        await save(store, *(indexed(at(b"k"), Key(KIND, str(number))) for number in range(LISTED_COUNT)))
        await save(store, RowChange.of(indexed(at(b"k")), RowWrites(1, LIFE, written=put(b"row"))))
        assert await all_of(store.lives(KIND)) == await all_of(store.lives(KIND, KEY.name)) == [(KEY.name, LIFE)]
        assert [row.key for row in await all_of(store.rows_of(KEY, LIFE))] == [b"row"]
        assert await store.remove_life(KEY, LIFE, 100) == 1
        assert await entries_of(store) == at(b"k")

    # --- queries

    @index_rule
    async def test_range_has_its_start_and_not_its_end(self, store: IndexStore) -> None:
        keys = [b"", b"\0", b"\0\0", b"a", b"a" * 1_400, b"\x80", b"\xff"]
        await save(store, indexed(at(*keys[::-1])))
        for first, end in [(0, 6), (1, 4), (4, 5), (2, 2), (5, 1)]:
            wanted = WHOLE._replace(start=keys[first], end=keys[end])
            expected = [(key, KEY.name) for key in keys[first:end]]
            assert await hits(store, wanted) == expected
            assert await hits(store, wanted._replace(is_reversed=True)) == expected[::-1]
            assert await store.count_index(wanted._replace(count_max=1)) == (None, len(expected))

    @index_rule
    async def test_pages_of_equal_keys_have_each_hit_once(self, store: IndexStore) -> None:
        names = ["a", "A", "a ", "ab", "é", "😀", "'\"\\%", "x" * 1_000 + "1", "x" * 1_000 + "2"]
        await save(store, *(indexed(at(b"a", b"b"), Key(KIND, name)) for name in names))
        found = await hits(store)
        assert sorted(found) == [(key, name) for key in (b"a", b"b") for name in sorted(names)]
        for count_max in (1, 4):
            assert await hits(store, WHOLE._replace(count_max=count_max)) == found
            assert await hits(store, WHOLE._replace(count_max=count_max, is_reversed=True)) == found[::-1]

    @index_rule
    async def test_cursor_does_not_widen_a_range(self, store: IndexStore) -> None:
        await save(store, indexed(at(b"b", b"c", b"d")))
        wanted = WHOLE._replace(start=b"c", end=b"d")
        assert await hits(store, wanted._replace(after=(b"a", "gone"))) == [(b"c", KEY.name)]
        assert await hits(store, wanted._replace(after=(b"e", "gone"), is_reversed=True)) == [(b"c", KEY.name)]
        assert await hits(store, wanted._replace(after=(b"e", "gone"))) == []

    @index_rule
    async def test_large_states_end_a_page(self, store: IndexStore) -> None:
        states = {name: name.encode() * (PAGE_BYTES_MAX // 2 + 1) for name in "abc"}
        await save(store, *(indexed(at(state[:1]), Key(KIND, name), state=state) for name, state in states.items()))
        for page in ((await store.read_index(WHOLE))[1], await store.scan_states(KIND, "", 100)):
            assert [(each.name, each.saved.state) for each in page.items] == [*states.items()][:2]
            assert page.may_have_more
        assert {each.name: each.saved.state for each in await store.load_indexed(KIND, [*states])} == states

    # --- the backfill

    @index_rule
    async def test_catalog_is_replaced_only_if_it_is_as_expected(self, store: IndexStore) -> None:
        assert await store.write_catalog(KIND, FIRST, SECOND) is None
        assert await store.write_catalog(KIND, None, FIRST) == await store.write_catalog("funds", None, SECOND) == []
        for old, new in [(None, SECOND), (None, None), (SECOND, SECOND), (SECOND, None)]:
            assert await store.write_catalog(KIND, old, new, [Repair(KEY.name, 0, at(b"k"))]) is None
        assert await hits(store) == []
        assert await store.catalogs() == {KIND: FIRST, "funds": SECOND}
        assert (await store.catalogs([KIND, "other"]), await store.catalogs([])) == ({KIND: FIRST}, {})
        assert await store.write_catalog(KIND, FIRST, None) == []
        assert await store.catalogs() == {"funds": SECOND}

    @index_rule
    async def test_one_of_two_writers_replaces_a_catalog(self, store: IndexStore) -> None:
        stores = [store, await with_indexes(self._open())]
        old = None
        for number in range(RACES_COUNT):
            texts = [f'{{"a": {number}}}', f'{{"b": {number}}}']
            answers = await asyncio.gather(*(stores[each].write_catalog(KIND, old, texts[each]) for each in (0, 1)))
            assert answers.count(None) == 1
            old = texts[answers.index([])]
            assert await store.catalogs() == {KIND: old}

    @index_rule
    async def test_catalog_belongs_to_no_server(self, store: IndexStore) -> None:
        await store.write_catalog(KIND, None, FIRST)
        for key in (Key(KIND, ""), Key(KIND, "\x01")):  # under which a store might keep it
            await save(store, indexed(at(b"k"), key))
            assert (await entries_of(store, key), await hits(store)) == (at(b"k"), [(b"k", key.name)])
            await save(store, change("a", 0, None, key))
        assert await store.count_index(WHOLE) == (FIRST, 0)
        assert await all_of(store.orphans(KIND)) == []

    @index_rule
    async def test_repair_needs_its_revision_and_keeps_it(self, store: IndexStore) -> None:
        await save(store, indexed(at(b"old")), indexed(at(b"old"), OTHER_KEY))
        saved, outdated = await store.load([KEY, OTHER_KEY])
        await save(store, change("a", 0, b"later", OTHER_KEY))
        repairs = [
            Repair(OTHER_KEY.name, outdated.revision, at()),
            Repair(KEY.name, saved.revision, at(b"new")),
        ]
        assert await store.write_catalog(KIND, None, FIRST, repairs) == [False, True]
        repairs = [Repair(KEY.name, 0, at()), Repair("missing", saved.revision, at(b"k"))]
        assert await store.write_catalog(KIND, FIRST, FIRST, repairs) == [False, False]
        assert await hits(store) == [(b"new", KEY.name), (b"old", OTHER_KEY.name)]
        assert await load(store) == saved
        assert await save(store, change("a", 0, b"its writer is not stale")) == [True]

    @index_rule
    async def test_commit_prevails_over_a_concurrent_repair(self, store: IndexStore) -> None:
        other = await with_indexes(self._open())
        await store.write_catalog(KIND, None, FIRST)
        for number in range(RACES_COUNT):
            key = Key(KIND, str(number))
            await save(store, indexed(at(b"old"), key))
            repair = Repair(key.name, (await load(store, key)).revision, at(b"repaired"))
            later = indexed(at(b"new"), key) if number % 2 else change("a", 0, None, key)
            requests = [save(store, later), other.write_catalog(KIND, FIRST, FIRST, [repair])]
            await asyncio.gather(*(requests if number % 4 < 2 else requests[::-1]))
            assert await entries_of(store, key) == (at(b"new") if number % 2 else {})

    @index_rule
    async def test_scan_has_each_state_with_its_entries(self, store: IndexStore) -> None:
        entries = {"a": at(b"a", b"b"), "B": {}, "c": at(b"c") | at(b"k", index_name="by_age"), "é": {}}
        await save(store, *(indexed(each, Key(KIND, name)) for name, each in entries.items()))
        await save(store, change("a", 0, None), indexed(at(b"k"), THIRD_KEY))
        names = await listed(store)
        expected = [IndexedState(name, await load(store, Key(KIND, name)), entries[name]) for name in names]
        assert await store.scan_states(KIND, "", 3) == (expected[:3], True)
        assert await store.scan_states(KIND, names[2], 3) == (expected[3:], False)
        assert await store.count_states(KIND) == 4
        expected += IndexedState(KEY.name, await load(store), {}), IndexedState("missing", Saved(0, 0, None), {})
        assert await store.load_indexed(KIND, [each.name for each in expected]) == expected

    @index_rule
    async def test_entries_without_a_state_are_orphans(self, store: IndexStore) -> None:
        names = [f"{number:04}" for number in range(LISTED_COUNT)]
        await save(store, indexed(at(b"k")))
        await store.write_catalog(KIND, None, FIRST, [Repair(name, 0, at(b"a", b"b")) for name in names])
        assert sorted(await all_of(store.orphans(KIND))) == names
        assert (await store.read_index(WHOLE))[1].items[0].saved.state is None
        await store.write_catalog(KIND, FIRST, FIRST, [Repair(name, 0, at()) for name in names])
        assert (await all_of(store.orphans(KIND)), await hits(store)) == ([], [(b"k", KEY.name)])
