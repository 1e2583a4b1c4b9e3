"""Contract tests of a store: each rule of ``Store`` is a test method, which the store's own test class inherits.

The tests are plain functions that run an event loop of their own, so they need no plugin and no fixture.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any

from zmqcluster.stores.store import Change, Key, Saved, Store

KEY = Key("donors", "aisha")
OTHER_KEY = Key("donors", "omar")
NOW_MS = 1_800_000_000_000  # a Unix time, which does not fit into 32 bits
LISTED_COUNT = 1_200  # more than a page of a listing
RACES_COUNT = 20


def change(writer: str, loaded: int, state: bytes | None, key: Key = KEY, wake_ms: int | None = None) -> Change:
    return Change(key, writer, loaded, 1, state, wake_ms)


async def save(store: Store, *changes: Change) -> list[bool | None]:
    return list(await store.save(list(changes)))


async def check(store: Store, *changes: Change) -> list[bool | None]:
    return list(await store.check(list(changes)))


async def load(store: Store, key: Key = KEY) -> Saved:
    (saved,) = await store.load([key])
    return saved


async def due(store: Store, until_ms: int = NOW_MS, kind: str = KEY.kind) -> list[str]:
    return [name async for name in store.due(kind, until_ms)]


async def listed(store: Store, after: str = "", kind: str = KEY.kind) -> list[str]:
    return [name async for name, _ in store.states(kind, after)]


def rule[Contract: ContractBase](test: Callable[[Contract, Store], Awaitable[None]]) -> Callable[[Contract], None]:
    """Make a plain test method of an async one that takes a store with an empty database."""

    def run(self: Contract) -> None:
        asyncio.run(self._run(test))

    run.__name__, run.__qualname__, run.__doc__ = test.__name__, test.__qualname__, test.__doc__
    return run


class ContractBase:
    """How the tests of a contract get their stores."""

    timeout_s: float = 60.0
    """A test that takes longer fails with TimeoutError."""

    def create_database(self, folder: Path) -> Any:
        """Override this method to create an empty database, and return whatever ``open_store`` needs in order to open
        it.

        Args:
            folder: An empty directory, which is removed after the test.
        """
        raise NotImplementedError(f"{type(self).__name__} needs the method create_database(folder)")

    def open_store(self, database: Any) -> Store:
        """Override this method to return a new store object for a database, as each node would have. The test closes
        the store.

        Args:
            database: The result of ``create_database``.
        """
        raise NotImplementedError(f"{type(self).__name__} needs the method open_store(database)")

    async def _run[Contract: ContractBase](self: Contract, test: Callable[[Contract, Store], Awaitable[None]]) -> None:
        async with AsyncExitStack() as self._resources:
            self._folder = self._resources.enter_context(TemporaryDirectory())
            self._database = self._create()
            async with asyncio.timeout(self.timeout_s):
                await test(self, self._open())

    def _create(self) -> Any:
        return self.create_database(Path(mkdtemp(dir=self._folder)))

    def _open(self) -> Store:
        return self._closing(self.open_store(self._database))

    def _closing(self, store: Store) -> Store:
        assert isinstance(store, Store), f"{type(store).__name__} lacks a method of Store"
        self._resources.push_async_callback(store.close)
        return store


class StoreContract(ContractBase):
    """A pytest suite that checks a custom store against the rules that durable servers rely on.

    Subclass it, and say how your store is opened::

        class TestFileStore(StoreContract):
            def create_database(self, folder):
                return folder / "state.db"

            def open_store(self, database):
                return FileStore(database)

    For a store that connects to a server, subclass ``ServerStoreContract``, which also tests network faults.
    """

    async def remove_tombstones(self, database: Any) -> None:
        """If your store eventually removes the rows of forgotten servers, override this method to remove them
        immediately.

        Args:
            database: The result of ``create_database``.
        """

    # --- identity and load

    @rule
    async def test_identity_is_the_same_for_all_nodes(self, store: Store) -> None:
        """Also if they start at the same time, or later."""
        first, *others = await asyncio.gather(store.identity(), *(self._open().identity() for _ in range(3)))
        assert isinstance(first, str) and first
        assert {*others, await self._open().identity(), await store.identity()} == {first}

    @rule
    async def test_identity_differs_between_databases(self, store: Store) -> None:
        assert await store.identity() != await self._closing(self.open_store(self._create())).identity()

    @rule
    async def test_unknown_server_has_revision_zero(self, store: Store) -> None:
        assert await load(store) == Saved(0, 0, None)

    @rule
    async def test_load_answers_each_key_in_order(self, store: Store) -> None:
        changes = [change("a", 0, b"1")._replace(version=3), change("b", 0, b"2", OTHER_KEY)]
        assert await save(store, *changes) == [True, True]
        other, nothing, one, again = await store.load([OTHER_KEY, Key("donors", "nobody"), KEY, OTHER_KEY])
        assert nothing.state is None
        assert [(each.version, each.state) for each in (one, other, again)] == [(3, b"1"), (1, b"2"), (1, b"2")]

    @rule
    async def test_states_are_any_bytes_of_any_size(self, store: Store) -> None:
        sizes = [1, 256, 2_048, 2_049, 300_000, 400_000, 500_000, 1_200_000]
        states = {Key("donors", str(size)): (bytes(range(256)) * (size // 256 + 1))[:size] for size in sizes}
        assert all(await save(store, *(change("a", 0, state, key) for key, state in states.items())))
        found = await store.load(list(states))
        assert [key for key, saved in zip(states, found, strict=True) if saved.state != states[key]] == []

    @rule
    async def test_similar_keys_are_different_servers(self, store: Store) -> None:
        keys = [Key("a", name) for name in ("b", "B", "b ", "b:c", "b/c", "u", "ü", "%", "'\n\"", "😀")]
        keys += [Key(kind, name) for kind, name in (("A", "b"), ("a:b", "c"), ("a/b", "c"), ("ab", ""))]
        assert all(await save(store, *(change("a", 0, repr(key).encode(), key) for key in keys)))
        assert [saved.state for saved in await store.load(keys)] == [repr(key).encode() for key in keys]
        assert sorted(await listed(store, kind="a")) == sorted(key.name for key in keys if key.kind == "a")

    # --- which changes are accepted

    @rule
    async def test_last_writer_is_accepted_without_loading_again(self, store: Store) -> None:
        for state in (b"1", b"1", b"2"):  # the second one is a retry after a lost answer
            assert await save(store, change("a", 0, state)) == [True]
            assert (await load(store)).state == state

    @rule
    async def test_stale_writer_is_refused_and_changes_nothing(self, store: Store) -> None:
        assert await save(store, change("a", 0, b"1")) == [True]
        stale = await load(store)
        assert await save(store, change("a", 0, b"2")) == [True]
        current = await load(store)
        for loaded in (0, stale.revision):
            assert await save(store, change("b", loaded, b"x", wake_ms=NOW_MS)) == [False]
        assert (await load(store), await due(store)) == (current, [])

    @rule
    async def test_writer_that_loaded_a_higher_revision_is_refused(self, store: Store) -> None:
        """An old backup was restored, and another process has written the row since."""
        assert await save(store, change("a", 0, b"1")) == [True]
        assert await save(store, change("b", (await load(store)).revision + 1, b"x")) == [False]

    @rule
    async def test_writer_that_loaded_the_last_revision_takes_over(self, store: Store) -> None:
        other = self._open()
        assert await save(store, change("a", 0, b"1")) == [True]
        assert await save(other, change("b", (await load(other)).revision, b"2")) == [True]
        assert await save(store, change("a", 0, b"x")) == [False]
        assert (await load(store)).state == b"2"

    @rule
    async def test_one_of_two_concurrent_writers_is_accepted(self, store: Store) -> None:
        """The condition and the change are one step, for a new row and for one that exists."""
        other = self._open()
        for number in range(RACES_COUNT):
            key = Key("donors", str(number // 2))
            loaded = (await load(store, key)).revision
            ours, theirs = change(f"a{number}", loaded, b"a", key), change(f"b{number}", loaded, b"b", key)
            answers = [*await asyncio.gather(save(store, ours), save(other, theirs))]
            assert answers in ([[True], [False]], [[False], [True]])
            assert (await load(store, key)).state == (b"a" if answers[0] == [True] else b"b")

    @rule
    async def test_each_change_of_a_batch_has_its_own_answer(self, store: Store) -> None:
        """Two servers of one node may have the same key: the first one counts."""
        batch = [change("a", 0, b"1", OTHER_KEY), change("b", 0, b"x", OTHER_KEY), change("c", 0, b"2")]
        assert await save(store, *batch) == [True, False, True]
        assert [saved.state for saved in await store.load([OTHER_KEY, KEY])] == [b"1", b"2"]

    @rule
    async def test_each_change_raises_the_revision_by_one(self, store: Store) -> None:
        assert await save(store, change("a", 0, b"1")) == [True]
        first = (await load(store)).revision
        assert first > 0
        for count, (writer, loaded) in enumerate([("a", 0), ("a", 0), ("b", first + 2)], 1):
            assert await save(store, change(writer, loaded, b"1")) == [True]
            assert (await load(store)).revision == first + count
        assert await save(store, change("a", 7, b"1", OTHER_KEY)) == [True]  # a missing row counts from ``loaded``
        assert (await load(store, OTHER_KEY)).revision == 8

    @rule
    async def test_change_of_a_missing_row_is_accepted(self, store: Store) -> None:
        """The row was deleted: the server that still runs brings its state back."""
        assert await check(store, change("a", 7, b"1")) == [True]
        assert await save(store, change("a", 7, b"1")) == [True]
        assert (await load(store)).state == b"1"
        assert await save(store, change("old", 1, b"x"), change("a", 7, b"2")) == [False, True]

    @rule
    async def test_other_nodes_see_a_change_when_save_returns(self, store: Store) -> None:
        other = self._open()
        for state in (b"1", b"2"):
            assert (await load(other)).state != state
            assert await save(store, change("a", 0, state)) == [True]
            assert (await load(other)).state == state

    @rule
    async def test_check_answers_as_save_would(self, store: Store) -> None:
        assert await save(store, change("a", 0, b"1")) == [True]
        changes = [change("b", (await load(store)).revision, b"2"), change("a", 0, b"3"), change("c", 0, b"x")]
        assert await check(store, *changes) == [True, True, False]
        assert await save(self._open(), changes[0]) == [True]
        assert await check(store, *changes) == [True, False, False]

    @rule
    async def test_check_writes_nothing(self, store: Store) -> None:
        assert await save(store, change("a", 0, b"1")) == [True]
        before = await load(store)
        await check(store, change("a", 0, b"x", wake_ms=NOW_MS), change("a", 0, b"x", OTHER_KEY))
        assert (await load(store), await listed(store), await due(store)) == (before, [KEY.name], [])

    # --- forgotten servers

    @rule
    async def test_server_is_forgotten_though_it_has_changed_since(self, store: Store) -> None:
        assert await save(store, change("a", 0, b"1")) == [True]
        seen = await load(store)
        assert await save(store, change("a", 0, b"2")) == [True]
        assert await save(store, change("tool", seen.revision, None)) == [True]
        assert (await load(store)).state is None

    @rule
    async def test_old_copy_of_a_forgotten_server_is_refused(self, store: Store) -> None:
        old = await self._forget(store)
        copies = [change("a", 0, b"x"), change("b", old.revision, b"x")]
        assert await check(store, *copies) == [False, False]
        assert await save(store, *copies) == [False, False]

    @rule
    async def test_forgotten_server_starts_again_with_unused_revisions(self, store: Store) -> None:
        old = await self._forget(store)
        await self.remove_tombstones(self._database)
        assert await save(store, change("b", (await load(store)).revision, b"new")) == [True]
        assert await save(store, change("c", old.revision, b"x"), change("a", 0, b"x")) == [False, False]
        assert (await load(store)).state == b"new"

    @rule
    async def test_late_request_to_forget_is_refused_after_a_new_start(self, store: Store) -> None:
        old = await self._forget(store)
        assert await save(store, change("b", (await load(store)).revision, b"new")) == [True]
        assert await save(store, change("late", old.revision, None)) == [False]
        assert (await load(store)).state == b"new"

    async def _forget(self, store: Store) -> Saved:
        """Save a server as the writer ``a``, and forget it; return what was saved in between."""
        assert await save(store, change("a", 0, b"1", wake_ms=NOW_MS)) == [True]
        old = await load(store)
        assert await save(store, change("tool", old.revision, None)) == [True]
        return old

    # --- listings

    @rule
    async def test_forgotten_server_is_not_listed_and_has_no_alarm(self, store: Store) -> None:
        await self._forget(store)
        assert (await listed(store), await due(store, 2 * NOW_MS)) == ([], [])

    @rule
    async def test_states_lists_a_kind_by_name(self, store: Store) -> None:
        names = [f"d{number:04}" for number in range(LISTED_COUNT)]
        keys = [Key("donors", name) for name in names]
        changes = [change("a", 0, key.name.encode(), key) for key in [*reversed(keys), Key("donors2", "d0500x")]]
        assert all(await save(store, *changes))
        assert [each async for each in store.states("donors")] == [*zip(names, await store.load(keys), strict=True)]
        assert await listed(store, names[-3]) == names[-2:]
        assert await listed(store, names[-3] + "x") == names[-2:]

    @rule
    async def test_due_lists_a_kind_until_a_time_earliest_first(self, store: Store) -> None:
        alarms = {"a": NOW_MS, "b": NOW_MS - 2, "c": NOW_MS + 1, "d": None, "e": NOW_MS - 1}
        changes = [change("a", 0, b"1", Key("donors", name), wake_ms) for name, wake_ms in alarms.items()]
        assert all(await save(store, *changes, change("a", 0, b"1", Key("bells", "f"), NOW_MS)))
        assert await due(store) == ["b", "e", "a"]

    @rule
    async def test_due_lists_all_alarms_of_the_same_time(self, store: Store) -> None:
        names = [f"d{number:04}" for number in range(LISTED_COUNT)]
        assert all(await save(store, *(change("a", 0, b"1", Key("donors", name), NOW_MS) for name in names)))
        assert sorted(await due(store)) == names

    @rule
    async def test_each_change_replaces_the_alarm(self, store: Store) -> None:
        for wake_ms, now, later in ((NOW_MS, 1, 1), (NOW_MS + 1, 0, 1), (None, 0, 0)):
            assert await save(store, change("a", 0, b"1", wake_ms=wake_ms)) == [True]
            assert (await due(store), await due(store, NOW_MS + 1)) == ([KEY.name] * now, [KEY.name] * later)

    @rule
    async def test_requests_are_answered_during_a_listing(self, store: Store) -> None:
        """A node starts the servers that are due, and these load and save, before it asks for the next name."""
        assert all(await save(store, *(change("a", 0, b"1", key, NOW_MS) for key in (KEY, OTHER_KEY))))
        async for name in store.due("donors", NOW_MS):
            assert (await load(store, Key("donors", name))).state == b"1"
        async for name, _ in store.states("donors"):
            assert await save(store, change("a", 0, b"2", Key("donors", name), NOW_MS)) == [True]
        answers = await asyncio.gather(listed(store), due(store), save(store, change("a", 0, b"3", KEY, NOW_MS)))
        assert [sorted(answers[0]), sorted(answers[1]), answers[2]] == [["aisha", "omar"], ["aisha", "omar"], [True]]
