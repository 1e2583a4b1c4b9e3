"""Index entries on PostgreSQL: overlapping transactions, connections, and stores that lack something."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import nullcontext
from typing import Any

import psycopg
import pytest

from tests.support.postgres_server import WITHIN_S, new_database, new_role, pgbouncer, sql, with_store_path
from tests.support.running import until
from tests.support.stores.released_schema import OF_0_1, OF_0_2
from tests.unit.stores.test_postgres_stages import ask
from zmqcluster.stores.index_store import IndexRange, Repair
from zmqcluster.stores.postgres import indexes
from zmqcluster.stores.postgres import store as postgres_store
from zmqcluster.stores.postgres.backup import read_rows, restore_rows
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.row_store import Entries, IndexedChange, RowChange, RowWrites
from zmqcluster.stores.store import Change, Key

Request = Callable[[PostgresStore], Awaitable[Any]]
ALL = IndexRange("k", "i", b"", b"\xff", 100)
WAITING = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
# A transaction that has written the value "gate" waits in its COMMIT while the test holds the advisory lock.
GATE = """
CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
CREATE CONSTRAINT TRIGGER gate AFTER INSERT OR UPDATE ON zmqcluster_rows INITIALLY DEFERRED FOR EACH ROW
WHEN (NEW.value = 'gate') EXECUTE FUNCTION gate()
"""
GATED: Entries = {"i": {b"first": b"gate"}}
SECOND: Entries = {"i": {b"second": b"{}"}}


def change(name: str, entries: Entries, state: bytes | None = b"s") -> IndexedChange:
    """The first change of a name gives it the revision 2."""
    made = IndexedChange(Key("k", name), "w", 1, 1, state)
    made.entries = entries
    return made


def save(*changes: Change) -> Request:
    return lambda store: store.save(list(changes))


def repair(*repairs: Repair) -> Request:
    return lambda store: store.write_catalog("k", None, None, repairs)


async def found(store: PostgresStore) -> list[tuple[bytes, str]]:
    return [hit[:2] for hit in (await store.read_index(ALL))[1].items]


@pytest.fixture
def url(monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr(postgres_store, "LOCK_MS", 8_000)
    made = new_database()
    ask(made, save(change("a", {"i": {b"old": b"{}"}})))
    sql(made, GATE)
    return made


def overlap(url: str, first: Request, second: Request, *, waits: bool = True, is_one_node: bool = False) -> list[Any]:
    """Start ``second`` while ``first`` is at the gate, which opens when ``second`` waits too, or else has ended."""

    async def main() -> list[Any]:
        one, other = PostgresStore(url), PostgresStore(url)
        with psycopg.connect(with_store_path(url)) as gate:
            gate.execute("SELECT pg_advisory_xact_lock(1)")
            earlier = asyncio.ensure_future(first(one))
            await until(lambda: len(sql(url, WAITING)) == 1, WITHIN_S)
            later = asyncio.ensure_future(second(one if is_one_node else other))
            await until((lambda: len(sql(url, WAITING)) == 2) if waits else later.done, WITHIN_S)
        sql(url, "SET lock_timeout = '20s'; LOCK zmqcluster_state")  # both end while the event loop stands still
        answers = [await earlier, await later]
        await one.close()
        await other.close()
        return answers

    return asyncio.run(main())


@pytest.mark.parametrize("state", [b"s", None], ids=["change", "tombstone"])
@pytest.mark.parametrize(
    "first", [repair(Repair("a", 2, GATED)), save(change("a", GATED))], ids=["repair", "commit"]
)
def test_a_commit_replaces_the_entries_that_it_has_waited_for(url: str, first: Request, state: bytes | None) -> None:
    assert overlap(url, first, save(change("a", SECOND, state))) == [[True], [True]]
    assert ask(url, found) == ([(b"second", "a")] if state else [])


def test_a_commit_replaces_entries_from_between_its_snapshot_and_its_lock(url: str) -> None:
    sql(url, "CREATE TRIGGER gate BEFORE INSERT ON zmqcluster_state FOR EACH ROW EXECUTE FUNCTION gate()")
    between = repair(Repair("a", 2, {"i": {b"between": b"{}"}}))
    assert overlap(url, save(change("a", SECOND)), between, waits=False) == [[True], [True]]
    assert ask(url, found) == [(b"second", "a")]


def test_a_repair_skips_a_locked_state(url: str) -> None:
    repairs = repair(Repair("a", 2, SECOND), Repair("a", 0, SECOND), Repair("b", 0, SECOND))
    assert overlap(url, save(change("a", GATED)), repairs, waits=False) == [[True], [False, False, True]]
    assert ask(url, found) == [(b"first", "a"), (b"second", "b")]
    assert sql(url, "SELECT name FROM zmqcluster_state") == [("a",)]


def test_a_first_commit_wins_against_the_repair_of_a_missing_state(url: str) -> None:
    assert overlap(url, save(change("b", GATED)), repair(Repair("b", 0, {"i": {}}))) == [[True], [False]]
    assert overlap(url, repair(Repair("c", 0, GATED)), save(change("c", SECOND))) == [[True], [True]]
    assert ask(url, found) == [(b"first", "b"), (b"old", "a"), (b"second", "c")]


@pytest.mark.parametrize("old", [None, "old"])
def test_of_two_overlapping_swaps_one_holds(url: str, old: str | None) -> None:
    for new in (None, "old", "new"):
        assert ask(url, lambda store: store.write_catalog("k", None, old)) == []
        assert overlap(
            url,
            lambda store: store.write_catalog("k", old, "gate"),
            lambda store, new=new: store.write_catalog("k", old, new, [Repair("a", 2, SECOND)]),
        ) == [[], None]
        assert ask(url, lambda store: store.write_catalog("k", "gate", None)) == []
    assert ask(url, found) == [(b"old", "a")] and ask(url, PostgresStore.catalogs) == {}


@pytest.mark.parametrize(
    "slow", [repair(Repair("a", 2, GATED)), lambda store: store.count_index(ALL)], ids=["backfill", "count"]
)
def test_commits_and_finds_pass_a_slow_request(url: str, slow: Request, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(indexes, "COUNT", f"{indexes.COUNT}, pg_advisory_xact_lock(1)")

    async def others(store: PostgresStore) -> list[tuple[bytes, str]]:
        assert await store.save([change("b", SECOND)]) == [True] and await store.catalogs(["k"]) == {}
        return await found(store)

    assert overlap(url, slow, others, waits=False, is_one_node=True)[1] == [(b"old", "a"), (b"second", "b")]


async def one_by_one(store: PostgresStore, wanted: IndexRange) -> AsyncIterator[str]:
    while hits := (await store.read_index(wanted._replace(count_max=1)))[1].items:
        assert hits[0].saved.state == b"s"
        yield hits[0].name
        wanted = wanted._replace(after=hits[0][:2])


@pytest.mark.parametrize("setup", ["pgbouncer", "ICU", "SQL_ASCII"])
def test_any_name_is_found_repaired_and_restored(setup: str, monkeypatch: pytest.MonkeyPatch) -> None:
    options = {"ICU": "ENCODING UTF8 LOCALE_PROVIDER icu ICU_LOCALE 'en'", "SQL_ASCII": "ENCODING SQL_ASCII"}
    try:
        url = new_database(f"TEMPLATE template0 LOCALE 'C' {options.get(setup, '')}")
    except (psycopg.errors.SyntaxError, psycopg.errors.FeatureNotSupported):
        pytest.skip("this server has no databases with ICU")
    names = sorted(["\x01", "B", "a", "a\"'\\,{", "é", *("é" * 300 + end for end in "abc")])
    monkeypatch.setattr(indexes, "PAGE_NAMES", 2)

    async def write(store: PostgresStore) -> None:
        await store.save([change(name, GATED) for name in names])
        repairs = [Repair(name, 2, SECOND) for name in names]
        assert all(await store.write_catalog("k", None, "é", repairs) or [False])

    async def check(store: PostgresStore) -> None:
        forwards = [name async for name in one_by_one(store, ALL)]
        assert sorted(forwards) == names
        assert [name async for name in one_by_one(store, ALL._replace(is_reversed=True))] == forwards[::-1]
        in_order = [(name, saved, SECOND) async for name, saved in store.states("k")]
        assert (await store.scan_states("k", "", 100)).items == in_order
        assert await store.load_indexed("k", names) == sorted(in_order)
        assert [name async for name in store.orphans("k")] == []
        sql(url, "DELETE FROM zmqcluster_state")
        assert sorted([name async for name in store.orphans("k")]) == names
        await store.save([change(name, {}, None) for name in names])
        assert await store.count_index(ALL) == ("é", 0)

    with pgbouncer(url) if setup == "pgbouncer" else nullcontext(url) as through:
        ask(through, write)
        restore_rows(through, list(read_rows(through)), may_replace=True)
        ask(through, check)


def test_lives_are_found_among_entries(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(postgres_store, "PAGE_ROWS", 2)
    monkeypatch.setattr(indexes, "COUNTED_MAX", 10)
    names = ["000", "099", "199", "300", "999"]
    rows = RowWrites(1, 7, written=[("log", b"k", b"v")])

    async def check(store: PostgresStore) -> None:
        await store.save([change(f"{number:03}", SECOND) for number in range(1_000)])
        await store.save([RowChange.of(change(name, {}), rows) for name in names])
        assert [each async for each in store.lives("k")] == [(name, 7) for name in names]
        assert [each async for each in store.lives("k", "098")] == []
        assert await store.count_states("k") == 1_001

    ask(url, check)


@pytest.mark.parametrize("released", [OF_0_1, OF_0_2], ids=["no table", "no rights"])
def test_tombstones_and_catalogs_work_before_and_after_a_migration(released: str) -> None:
    url = new_database()
    role, as_role = new_role(url)
    sql(url, f"REVOKE CREATE ON SCHEMA public FROM PUBLIC; {released.replace('shop', role)}")
    if released is OF_0_2:
        sql(url, f"REVOKE ALL ON zmqcluster_rows FROM {role}")

    async def check(store: PostgresStore) -> None:
        assert await store.catalogs(["k"]) == {} and not await store.has_indexes()
        assert await store.save([change("a", {}, None)]) == [True]
        await asyncio.to_thread(ask, url, PostgresStore.migrate)
        assert await store.save([change("b", SECOND), change("b", {}, None)]) == [True, True]
        assert await store.has_indexes() and await found(store) == []

    ask(as_role, check)
