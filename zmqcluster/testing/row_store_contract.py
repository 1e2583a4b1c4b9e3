"""Contract tests of a store with rows and mail: each rule that ``RowStore`` adds to ``Store`` is a test method."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import wraps
from typing import Any

from zmqcluster.stores.row_store import (
    PAGE_BYTES_MAX,
    InboxRange,
    Letter,
    Page,
    RowChange,
    RowRange,
    RowStore,
    RowWrites,
    Stage,
    StoredRow,
)
from zmqcluster.stores.store import Key, Store
from zmqcluster.testing.store_contract import (
    KEY,
    LISTED_COUNT,
    NOW_MS,
    OTHER_KEY,
    RACES_COUNT,
    ContractBase,
    change,
    load,
    rule,
    save,
)

LIFE = 2**63 - 1
END = b"\xff" * 9  # after all keys of these tests
THIRD_KEY = Key("funds", "aisha")


def row_change(
    number: int, *, writer: str = "a", loaded: int = 0, key: Key = KEY, life: int = LIFE, **writes: Any
) -> RowChange:
    """Return a change whose state is its writer and number."""
    return RowChange.of(change(writer, loaded, f"{writer}{number}".encode(), key), RowWrites(number, life, **writes))


def put(*keys: bytes, value: bytes | None = b"v", collection: str = "log") -> list[tuple[str, bytes, bytes | None]]:
    return [(collection, key, value) for key in keys]


def letter(letter_id: bytes, to: Key = OTHER_KEY, due_ms: int | None = 0, sender: Key = KEY) -> Letter:
    return Letter(to, letter_id, sender, due_ms, b"\0body " + letter_id)


def whole(key: Key = KEY, life: int = LIFE, collection: str = "log") -> RowRange:
    return RowRange(key, life, collection, b"", END, 100)


async def stored(store: RowStore, key: Key = KEY) -> dict[bytes, bytes]:
    (page,) = await store.read_rows([whole(key)])
    return dict(page.items)


async def inbox(store: RowStore, key: Key = OTHER_KEY) -> list[bytes]:
    (page,) = await store.read_mail([InboxRange(key, NOW_MS, 100)])
    return [each.id for each in page.items]


async def all_of[T](items: AsyncIterator[T]) -> list[T]:
    return [item async for item in items]


def with_rows(store: Store) -> RowStore:
    assert isinstance(store, RowStore), f"{type(store).__name__} lacks a method of RowStore"
    return store


def row_rule[Contract: ContractBase](
    test: Callable[[Contract, RowStore], Awaitable[None]],
) -> Callable[[Contract], None]:
    """As ``rule``. A node asks for the stage before anything else about rows."""

    @wraps(test)
    async def run(self: Contract, store: Store) -> None:
        assert await with_rows(store).stage() is not Stage.NO_ROWS
        await test(self, with_rows(store))

    return rule(run)


def _keys_of(pages: Sequence[Page[Any]], field: int) -> list[tuple[list[bytes], bool]]:
    return [([item[field] for item in page.items], page.may_have_more) for page in pages]


class RowStoreContract(ContractBase):
    """A pytest suite that checks how a custom store keeps logs, tables and stored messages.

    Subclass it, and say how your store is opened::

        class TestFileStoreRows(RowStoreContract):
            def create_database(self, folder):
                return folder / "state.db"

            def open_store(self, database):
                return FileStore(database)

    For a store that connects to a server, subclass ``ServerRowStoreContract``, which also tests network faults.
    """

    # --- what a change commits

    @row_rule
    async def test_state_rows_and_mail_are_committed_together(self, store: RowStore) -> None:
        other, sent = with_rows(self._open()), letter(b"1")
        assert await save(store, row_change(1, written=put(b"k"), sent=[sent])) == [True]
        assert ((await load(other)).state, await stored(other)) == (b"a1", {b"k": b"v"})
        assert await other.read_mail([InboxRange(OTHER_KEY, NOW_MS, 2)]) == [Page([sent], False)]
        assert (await load(other, OTHER_KEY)).state is None

    @row_rule
    async def test_stale_change_writes_nothing(self, store: RowStore) -> None:
        assert await save(store, row_change(1, written=put(b"k"), sent=[letter(b"1", KEY)])) == [True]
        stale = row_change(
            2, writer="b", deleted=[("log", b"", END)], written=put(b"x"), consumed=[b"1"], sent=[letter(b"x")]
        )
        assert await save(store, stale, row_change(1, key=THIRD_KEY, written=put(b"t"))) == [False, True]
        assert (await stored(store), await inbox(store, KEY), await inbox(store)) == ({b"k": b"v"}, [b"1"], [])
        assert await stored(store, THIRD_KEY) == {b"t": b"v"}

    @row_rule
    async def test_repeated_change_is_accepted_and_not_applied_again(self, store: RowStore) -> None:
        """Its answer was lost, and the receiver has consumed the letter meanwhile. Both changes are repeated."""
        sending, consuming = row_change(1, sent=[letter(b"1")]), row_change(1, key=OTHER_KEY, consumed=[b"1"])
        assert await save(store, sending) == [True]
        assert await save(store, consuming) == [True]
        for repeated in (consuming, sending):
            assert (await save(self._open(), repeated), await inbox(store)) == ([True], [])

    @row_rule
    async def test_late_change_does_not_undo_a_later_one(self, store: RowStore) -> None:
        """Also if a change without rows came between them."""
        first = row_change(1, written=put(b"k", value=b"old"))
        for each in (first, row_change(5, written=put(b"k", value=b"new")), change("a", 0, b"last")):
            assert await save(store, each) == [True]
        await save(store, first)
        assert ((await load(store)).state, await stored(store)) == (b"last", {b"k": b"new"})

    @row_rule
    async def test_numbers_count_for_each_writer_and_key(self, store: RowStore) -> None:
        assert await save(store, row_change(7, written=put(b"a"))) == [True]
        taking_over = row_change(1, writer="b", loaded=(await load(store)).revision, written=put(b"b"))
        assert await save(store, taking_over, row_change(1, key=OTHER_KEY, written=put(b"c"))) == [True, True]
        assert await save(store, row_change(2, writer="b", written=put(b"d"))) == [True]
        assert ([*await stored(store)], [*await stored(store, OTHER_KEY)]) == ([b"a", b"b", b"d"], [b"c"])

    @row_rule
    async def test_first_of_two_writers_in_a_batch_counts(self, store: RowStore) -> None:
        """Two servers of one node may have the same key."""
        batch = [row_change(1, writer=name, written=put(name.encode()), sent=[letter(name.encode())]) for name in "ab"]
        assert await save(store, *batch, change("c", 0, b"plain", THIRD_KEY)) == [True, False, True]
        assert ([*await stored(store)], await inbox(store)) == ([b"a"], [b"a"])

    @row_rule
    async def test_change_is_refused_unless_each_consumed_letter_exists(self, store: RowStore) -> None:
        assert await save(store, row_change(1, sent=[letter(b"1"), letter(b"2", THIRD_KEY)])) == [True]
        consuming = row_change(1, key=OTHER_KEY, consumed=[b"1", b"2"], written=put(b"x"), sent=[letter(b"x", KEY)])
        assert await save(store, consuming) == [False]
        assert ((await load(store, OTHER_KEY)).state, await stored(store, OTHER_KEY)) == (None, {})
        assert [await inbox(store, key) for key in (KEY, OTHER_KEY, THIRD_KEY)] == [[], [b"1"], [b"2"]]
        assert await save(store, consuming) == [False]  # its number was not recorded either

    @row_rule
    async def test_letter_is_consumed_or_dropped_but_never_both(self, store: RowStore) -> None:
        """The condition and the deletion are in the commit of the change."""
        other = with_rows(self._open())
        for number in range(1, RACES_COUNT + 1):
            sent = letter(b"%d" % number)
            assert await save(store, row_change(number, sent=[sent])) == [True]
            consuming = row_change(number, key=OTHER_KEY, consumed=[sent.id])
            (is_consumed,), is_dropped = await asyncio.gather(save(store, consuming), other.replace_letter(sent, None))
            assert is_consumed is not is_dropped
            assert ((await load(store, OTHER_KEY)).state == consuming.state, await inbox(store)) == (is_consumed, [])

    @row_rule
    async def test_one_of_two_concurrent_instances_writes_its_rows(self, store: RowStore) -> None:
        other = self._open()
        for number in range(RACES_COUNT):
            key = Key("donors", str(number // 2))
            loaded, before = (await load(store, key)).revision, await stored(store, key)
            ours, theirs = (
                row_change(1, writer=name, loaded=loaded, key=key, written=put(name.encode()))
                for name in (f"a{number}", f"b{number}")
            )
            answers = [*await asyncio.gather(save(store, ours), save(other, theirs))]
            assert answers in ([[True], [False]], [[False], [True]])
            assert await stored(store, key) == {**before, (ours if answers[0][0] else theirs).writer.encode(): b"v"}

    @row_rule
    async def test_sent_letter_replaces_one_with_its_id(self, store: RowStore) -> None:
        """Also one that the change consumes."""
        assert await save(store, row_change(1, sent=[letter(b"1"), letter(b"2")])) == [True]
        again = [Letter(OTHER_KEY, letter_id, THIRD_KEY, NOW_MS, b"again") for letter_id in (b"1", b"2")]
        assert await save(store, row_change(1, key=OTHER_KEY, consumed=[b"1"], sent=again)) == [True]
        assert await all_of(store.letters()) == again

    @row_rule
    async def test_ranges_are_deleted_before_rows_are_written(self, store: RowStore) -> None:
        kept = put(b"b", collection="other")
        assert await save(store, row_change(1, written=put(b"a", b"b", b"c", b"d", b"e", b"e\0") + kept)) == [True]
        written = put(b"a", b"c", value=b"new") + put(b"e", b"missing", value=None)
        assert await save(store, row_change(2, deleted=[("log", b"b", b"d")], written=written)) == [True]
        assert await stored(store) == {b"a": b"new", b"c": b"new", b"d": b"v", b"e\0": b"v"}
        assert await store.count_rows([whole(collection="other")]) == [1]

    @row_rule
    async def test_mail_survives_when_its_servers_are_forgotten(self, store: RowStore) -> None:
        assert await save(store, row_change(1, sent=[letter(b"1")])) == [True]
        loaded = (await load(store)).revision
        assert all(await save(store, change("tool", loaded, None), change("tool", 0, None, OTHER_KEY)))
        assert await inbox(store) == [b"1"]

    # --- rows

    @row_rule
    async def test_ranges_are_read_in_the_order_of_bytes(self, store: RowStore) -> None:
        keys = [b"", b"\0", b"\0\0", b"A", b"a", b"a\0", b"\x80", b"\xff"]
        assert await save(store, row_change(1, written=put(*reversed(keys), value=b""))) == [True]
        inner = whole()._replace(start=keys[1], end=keys[5])
        ranges = [inner._replace(count_max=2, is_reversed=True), whole(), whole(OTHER_KEY), inner]
        ranges += [inner._replace(count_max=4), inner._replace(start=END)]
        expected = [
            ([b"a", b"A"], True),
            (keys, False),
            ([], False),
            (keys[1:5], False),
            (keys[1:5], True),
            ([], False),
        ]
        assert _keys_of(await store.read_rows(ranges), 0) == expected
        assert await store.count_rows(ranges) == [4, 8, 0, 4, 4, 0]
        assert await stored(store) == dict.fromkeys(keys, b"")

    @row_rule
    async def test_servers_lives_and_collections_have_their_own_rows(self, store: RowStore) -> None:
        ranges = [whole(), whole(OTHER_KEY), whole(THIRD_KEY), whole(Key("donors", "'\n\"😀")), whole(life=LIFE - 1)]
        ranges.append(whole(collection="Log"))
        for number, (key, life, collection, *_) in enumerate(ranges, 1):
            writes = put(b"k", value=b"%d" % number, collection=collection)
            each = row_change(number, key=key, life=life, deleted=[(collection, b"", END)], written=writes)
            assert await save(store, each) == [True]
        assert _keys_of(await store.read_rows(ranges), 1) == [([b"%d" % number], False) for number in range(1, 7)]

    @row_rule
    async def test_page_ends_with_the_item_that_makes_it_too_large(self, store: RowStore) -> None:
        values = [bytes(range(256)) * (PAGE_BYTES_MAX // 512), b"\1" * (PAGE_BYTES_MAX // 2), b"\0", b"last"]
        rows = [(b"%d" % position, value) for position, value in enumerate(values)]
        sent = [letter(key)._replace(body=value) for key, value in rows]
        assert await save(store, row_change(1, written=[("log", *row) for row in rows], sent=sent)) == [True]
        pages: list[Page[Any]] = [*await store.read_rows([whole()] * 2)]
        pages += await store.read_mail([InboxRange(OTHER_KEY, 0, 9)])
        assert [(len(page.items), page.may_have_more) for page in pages] == [(3, True)] * 3
        listings: list[list[Any]] = [await all_of(store.rows_of(KEY, LIFE)), await all_of(store.letters())]
        are_whole = [pages[0].items == rows[:3], pages[1].items == rows[:3], pages[2].items == sent[:3]]
        are_whole += [[item[-1] for item in items] == values for items in listings]
        assert are_whole == [True] * 5

    @row_rule
    async def test_rows_of_a_life_are_listed_and_removed_in_steps(self, store: RowStore) -> None:
        keys = [b"%04d" % number for number in range(LISTED_COUNT // 2)]
        written = put(*reversed(keys)) + put(*keys, collection="table")
        assert await save(store, row_change(1, life=1, written=written)) == [True]
        assert await save(store, row_change(2, written=put(b"kept"))) == [True]
        log, table = ([StoredRow(collection, key, b"v") for key in keys] for collection in ("log", "table"))
        assert await all_of(store.rows_of(KEY, 1)) in (log + table, table + log)
        loaded = (await load(store)).revision
        assert [await store.remove_life(KEY, 1, 1_000, loaded) for _ in range(3)] == [1_000, LISTED_COUNT - 1_000, 0]
        assert (await all_of(store.lives(KEY.kind)), await stored(store)) == ([(KEY.name, LIFE)], {b"kept": b"v"})

    @row_rule
    async def test_lives_lists_each_life_with_rows_once(self, store: RowStore) -> None:
        names = ["", KEY.name, *(f"d{number:04}" for number in range(LISTED_COUNT))]
        keys = [*(Key(KEY.kind, name) for name in names), THIRD_KEY]
        assert all(await save(store, *(row_change(1, key=key, written=put(b"1", b"2")) for key in keys)))
        assert all(await save(store, row_change(2, life=1, written=put(b"1")), row_change(1, key=OTHER_KEY)))
        expected = sorted([(KEY.name, 1), *((name, LIFE) for name in names)])
        assert sorted(await all_of(store.lives(KEY.kind))) == expected
        assert sorted(await all_of(store.lives(*KEY))) == [(KEY.name, 1), (KEY.name, LIFE)]
        assert await all_of(store.lives(KEY.kind, "")) == [("", LIFE)]

    # --- mail

    @row_rule
    async def test_due_letters_are_read_by_id(self, store: RowStore) -> None:
        times = {b"\xff": 0, b"5": NOW_MS - 1, b"4": None, b"3": NOW_MS + 1, b"2": 0, b"\0": NOW_MS}
        sent = [letter(letter_id, due_ms=due_ms) for letter_id, due_ms in times.items()]
        assert await save(store, row_change(1, sent=[*sent, letter(b"1", THIRD_KEY)])) == [True]
        due = InboxRange(OTHER_KEY, NOW_MS, 9)
        ranges = [due, due._replace(count_max=2), due._replace(after=b"2"), due._replace(until_ms=0)]
        assert _keys_of(await store.read_mail([*ranges, due._replace(key=KEY)]), 1) == [
            ([b"\0", b"2", b"5", b"\xff"], False),
            ([b"\0", b"2"], True),
            ([b"5", b"\xff"], False),
            ([b"2", b"\xff"], False),
            ([], False),
        ]

    @row_rule
    async def test_letters_of_skipped_senders_take_no_place_in_a_page(self, store: RowStore) -> None:
        senders = [KEY, KEY, Key("funds", "'\"😀"), THIRD_KEY, Key("funds", "omar"), OTHER_KEY]
        sent = [letter(b"%d" % position, sender=sender) for position, sender in enumerate(senders)]
        assert await save(store, row_change(1, sent=sent)) == [True]
        ranges = [InboxRange(OTHER_KEY, 0, 2, skipped=skipped) for skipped in ([KEY, senders[2]], [])]
        assert await store.read_mail(ranges) == [Page(sent[3:5], True), Page(sent[:2], True)]

    @row_rule
    async def test_inboxes_counts_the_due_letters_of_a_kind(self, store: RowStore) -> None:
        names = ["", *(f"d{number:04}" for number in range(LISTED_COUNT))]
        sent = [letter(b"1", Key(KEY.kind, name)) for name in names]
        sent += [letter(b"%d" % at, due_ms=due_ms) for at, due_ms in enumerate([0, NOW_MS, NOW_MS + 1, None])]
        sent += [letter(b"1", KEY, NOW_MS + 1), letter(b"1", THIRD_KEY)]
        assert await save(store, row_change(1, sent=sent)) == [True]
        assert sorted(await all_of(store.inboxes(KEY.kind, NOW_MS))) == [*((name, 1) for name in names), ("omar", 2)]

    @row_rule
    async def test_letters_lists_also_delayed_and_parked_ones(self, store: RowStore) -> None:
        times = [0, None, NOW_MS, NOW_MS]
        many = [letter(b"%04d" % number, due_ms=times[number % 4]) for number in range(LISTED_COUNT)]
        first, last = letter(b"z", KEY, None), letter(b"0", THIRD_KEY)
        assert await save(store, row_change(1, sent=[last, *reversed(many), first])) == [True]
        assert await all_of(store.letters(*OTHER_KEY)) == many
        assert await all_of(store.letters(KEY.kind)) in ([first, *many], [*many, first])
        assert sorted(await all_of(store.letters()), key=lambda each: each.to) == [first, *many, last]
        assert await inbox(store) == [each.id for each in many if each.due_ms is not None][:100]

    @row_rule
    async def test_letter_is_replaced_only_if_it_is_unchanged(self, store: RowStore) -> None:
        parked, moved = letter(b"1", due_ms=None), letter(b"2", KEY)
        assert await save(store, row_change(1, sent=[parked])) == [True]
        for changed in (parked._replace(due_ms=0), parked._replace(body=b"other")):
            assert not await store.replace_letter(changed, moved)
        assert await all_of(store.letters()) == [parked]
        assert [await store.replace_letter(parked, moved) for _ in range(2)] == [True, False]
        assert await all_of(store.letters()) == [moved]
        assert (await store.replace_letter(moved, None), await all_of(store.letters())) == (True, [])

    @row_rule
    async def test_rows_and_mail_are_written_during_a_listing(self, store: RowStore) -> None:
        assert await save(store, row_change(1, written=put(b"k"), sent=[letter(b"1")])) == [True]
        listings = [store.lives(KEY.kind), store.rows_of(KEY, LIFE), store.inboxes(KEY.kind, 0), store.letters()]
        for number, listing in enumerate(listings, 2):
            async for _ in listing:
                assert await save(store, row_change(number, written=put(b"k", value=b"%d" % number))) == [True]
                assert (await inbox(store), await store.remove_life(KEY, 1, 1)) == ([b"1"], 0)
        assert await stored(store) == {b"k": b"5"}

    # --- stages

    @row_rule
    async def test_stage_changes_only_from_the_expected_one(self, store: RowStore) -> None:
        other = with_rows(self._open())
        if (first := await other.stage()) is not Stage.UPGRADED:  # a new store may begin at either stage
            assert first is Stage.NEW
            assert await store.change_stage(Stage.NEW, Stage.SHARED) is Stage.SHARED
            assert await other.change_stage(Stage.NEW, Stage.UPGRADED) is Stage.SHARED
        assert await other.change_stage(Stage.SHARED, Stage.UPGRADED) is Stage.UPGRADED
        assert await store.change_stage(Stage.NEW, Stage.SHARED) is Stage.UPGRADED
        for number, each in enumerate((store, other, with_rows(self._open())), 1):
            assert (await each.stage(), await save(each, row_change(number))) == (Stage.UPGRADED, [True])
