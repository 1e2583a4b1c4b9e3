"""Index entries in SQLite, beyond the contract: cost, long queries, unusual files and names, and the view."""

import asyncio
import json
import sqlite3
import threading
from collections.abc import Awaitable
from contextlib import closing
from pathlib import Path

import pytest

from tests.unit.stores.test_sqlite_files import OLD_TABLES, elsewhere
from tests.unit.stores.test_sqlite_rows import using
from zmqcluster.stores.index_store import Repair
from zmqcluster.stores.sqlite import SqliteStore
from zmqcluster.stores.sqlite import file as sqlite_file
from zmqcluster.stores.sqlite import store as sqlite_store
from zmqcluster.stores.store import Key
from zmqcluster.testing.index_store_contract import FIRST, KIND, WHOLE, at, entries_of, hits, indexed
from zmqcluster.testing.row_store_contract import all_of
from zmqcluster.testing.store_contract import KEY, OTHER_KEY, change, load


async def steps_among(count: int, store: SqliteStore, *, is_analyzed: bool) -> dict[str, int]:
    """Return how many instructions SQLite runs for each request, among ``count`` equal keys."""
    keys = [Key(KIND, f"{number:08}") for number in range(count)]
    await store.save([indexed(at(b"k"), key) for key in keys])
    if is_analyzed:
        store._executor.reader().execute("ANALYZE")
    middle = keys[count // 2]
    page = WHOLE._replace(start=b"k", end=b"k\0", count_max=9, after=(b"k", middle.name))
    repair = Repair(middle.name, (await load(store, middle)).revision, at(b"z"))
    requests: dict[str, Awaitable[object]] = {
        "first page": store.read_index(page._replace(after=None)),
        "later page": store.read_index(page),
        "reversed": store.read_index(page._replace(is_reversed=True)),
        "repair": store.write_catalog(KIND, None, FIRST, [repair]),
        "count": store.count_index(WHOLE._replace(start=b"z")),
        "catalog": store.catalogs([KIND]),
        "catalogs": store.catalogs(),
        "scan": store.scan_states(KIND, middle.name, 9),
        "load": store.load_indexed(KIND, [middle.name]),
        "move": store.save([indexed(at(b"m"), key) for key in keys[:2]]),
        "forget": store.save([change("a", 0, None, middle)]),
    }
    steps = dict.fromkeys(requests, 0)
    for name, request in requests.items():
        store._executor.reader().set_progress_handler(lambda name=name: steps.update({name: steps[name] + 1}), 1)
        await request
    return steps


@pytest.mark.parametrize("is_analyzed", [False, True])
def test_requests_cost_the_same_among_many_equal_keys(tmp_path: Path, is_analyzed: bool) -> None:
    few, many = (
        using(tmp_path / f"{n}.db", lambda store, n=n: steps_among(n, store, is_analyzed=is_analyzed))
        for n in (600, 3_000)
    )
    assert {name: (few[name], many[name]) for name in few if not 0 < many[name] < 1.2 * few[name]} == {}


def test_entries_add_two_statements_to_a_batch(tmp_path: Path) -> None:
    async def main(store: SqliteStore) -> None:
        keys, statements = [Key(KIND, str(number)) for number in range(64)], []
        store._executor.reader().set_trace_callback(statements.append)
        for entries in ({}, at(b"k")):
            await store.save([indexed(entries, key) for key in keys])
        assert sum("zmqcluster_rows" in each for each in statements) == 2

    using(tmp_path / "s.db", main)


def test_large_state_is_of_the_same_commit_as_its_entry(tmp_path: Path) -> None:
    def change_before_loading(statement: str) -> None:
        if "json_each" in statement:
            with closing(sqlite3.connect(tmp_path / "s.db", isolation_level=None)) as other:
                other.execute("UPDATE zmqcluster_state SET state = x'00'")

    async def main(store: SqliteStore) -> None:
        await store.save([indexed(at(b"k"), state=bytes(5_000))])
        store._executor.reader().set_trace_callback(change_before_loading)
        for expected in (bytes(5_000), b"\0"):
            assert (await store.read_index(WHOLE))[1].items[0].saved.state == expected

    using(tmp_path / "s.db", main)


def test_late_deletion_keeps_the_entries_of_the_next_life(tmp_path: Path) -> None:
    async def main(store: SqliteStore) -> None:
        await store.save([indexed(at(b"old"))])
        deletion = change("tool", (await load(store)).revision, None)
        await store.save([deletion])
        await store.save([indexed(at(b"new"), writer="b")._replace(loaded=(await load(store)).revision)])
        assert (await store.save([deletion]), await entries_of(store)) == ([False], at(b"new"))

    using(tmp_path / "s.db", main)


def test_commits_continue_during_long_counts_and_the_log_starts_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite_store, "SHORT_COUNT", 2)
    monkeypatch.setattr(sqlite_file, "LOG_BYTES_MAX", 4_096)
    meeting = threading.Barrier(2, timeout=30)

    def held_hex(value: bytes) -> str:
        """The query calls it while it has its snapshot."""
        meeting.wait()
        meeting.wait()
        return value.hex()

    async def main(store: SqliteStore) -> None:
        await store.write_catalog(KIND, None, FIRST)
        await store.save([indexed(at(b"a", b"b", b"c"))])
        store._executor._long_reader()._database.create_function("hex", 1, held_hex)
        frames = []
        for number in range(5):
            counting = asyncio.create_task(store.count_index(WHOLE))
            await asyncio.to_thread(meeting.wait)
            assert await store.save([indexed(at(b"d"), Key(KIND, str(number)))]) == [True]
            await asyncio.to_thread(meeting.wait)
            assert await counting == (FIRST, 3 + number)
            frames.append(store._executor._opened()._pin.index().frames_count)
        assert frames[-1] == frames[0]

    using(tmp_path / "s.db", main)
    assert not (tmp_path / "s.db-wal").exists()


def test_close_ends_a_long_query_and_those_that_wait(tmp_path: Path) -> None:
    has_begun = threading.Event()

    def endless(database: sqlite3.Connection) -> None:
        database.create_function("begun", 0, has_begun.set)
        database.execute("WITH RECURSIVE n (x) AS (SELECT begun() UNION ALL SELECT x FROM n) SELECT count(x) FROM n")

    async def main() -> None:
        store = SqliteStore(tmp_path / "s.db")
        queries = asyncio.gather(store._executor.read_long(endless), store.count_states(KIND), return_exceptions=True)
        assert await asyncio.to_thread(has_begun.wait, 30)
        await store.close()
        assert [type(each) for each in await queries] == [OSError, OSError]

    asyncio.run(main())


def test_log_that_is_deleted_after_a_long_query_loses_nothing(tmp_path: Path) -> None:
    path = tmp_path / "what? #1.db"

    async def main(store: SqliteStore) -> None:
        await store.save([indexed(at(b"k"))])
        assert await store.count_states(KIND) == 1
        for suffix in ("-wal", "-shm"):
            Path(f"{path}{suffix}").unlink()
        await store.save([indexed(at(b"k"), OTHER_KEY)])
        assert (await store.count_states(KIND), elsewhere(path, "SELECT count(*) FROM zmqcluster_index")) == (2, "2")

    using(path, main)


@pytest.mark.parametrize("encoding", ["UTF-8", "UTF-16le"])
def test_names_with_nul_are_paged_repaired_and_forgotten(tmp_path: Path, encoding: str) -> None:
    with closing(sqlite3.connect(tmp_path / "s.db")) as database:
        database.executescript(f"PRAGMA encoding='{encoding}'; CREATE TABLE own (x)")
    names = ["\0", "a", "a\0", "a\0\0", "a\0b"]

    async def main(store: SqliteStore) -> None:
        await store.save([indexed(at(b"k"), Key(KIND, name), state=name.encode() * 1_000) for name in names])
        assert await hits(store, WHOLE._replace(count_max=1)) == [(b"k", name) for name in names]
        found = (await store.scan_states(KIND, "", 9)).items
        assert [each.saved.state for each in found] == [name.encode() * 1_000 for name in names]
        assert await store.load_indexed(KIND, names) == found
        repairs = [Repair("a\0", found[2].saved.revision, at())]
        assert await store.write_catalog(KIND, None, FIRST, repairs) == [True]
        await store.save([change("a", 0, None, Key(KIND, "a\0b"))])
        store._executor.reader().execute("DELETE FROM zmqcluster_state")
        assert (await all_of(store.orphans(KIND)), await store.catalogs()) == (["\0", "a", "a\0\0"], {KIND: FIRST})

    using(tmp_path / "s.db", main)


def test_older_file_has_no_catalogs_and_keeps_entries_before_its_migration(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "s.db")) as old:
        old.executescript(OLD_TABLES)

    async def read(store: SqliteStore) -> None:
        store.restrict_to_reading()
        assert (await store.catalogs(), await store.catalogs([KIND]), await store.has_indexes()) == ({}, {}, False)

    async def write(store: SqliteStore) -> None:
        await store.save([indexed(at(b"k"))])
        assert [each.entries for each in (await store.scan_states(KIND, "", 9)).items] == [at(b"k"), {}]
        assert (await all_of(store.rows_of(KEY, 0)), await store.remove_life(KEY, 0, 9)) == ([], 0)
        assert not await store.has_indexes()
        await store.migrate()
        assert (await store.has_indexes(), await hits(store)) == (True, [(b"k", KEY.name)])

    using(tmp_path / "s.db", read)
    using(tmp_path / "s.db", write)


def test_view_leaves_out_incomplete_and_built_in_indexes(tmp_path: Path) -> None:
    columns = '{"city": "Zürich", "total": 12345678901234567890.10}'
    entries = at(b"k", columns=columns.encode()) | at(b"k", index_name="by_age") | at(b"k", index_name="zc.jobs")
    catalog = json.dumps({"indexes": {"by_city": {"status": "complete"}, "by_age": {"status": "building"}}})
    using(tmp_path / "s.db", lambda store: store.write_catalog(KIND, None, catalog, [Repair(KEY.name, 0, entries)]))
    with closing(sqlite3.connect(tmp_path / "s.db")) as database:
        assert database.execute("SELECT * FROM zmqcluster_index").fetchall() == [(KIND, "by_city", KEY.name, columns)]
        with pytest.raises(sqlite3.OperationalError, match="is a view"):
            database.execute("DELETE FROM zmqcluster_index")
