"""Round trips to a real PostgreSQL, as a proxy counts them, and what reads that share one do to each other."""

from __future__ import annotations

import asyncio
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.postgres_server import WITHIN_S, new_database, pgbouncer, sql, with_store_path
from tests.support.running import run_real, until
from tests.support.stores.counting_proxy import CountingProxy, counting_proxy
from zmqcluster.durable.cleanup import sweeper
from zmqcluster.durable.state.state_writer import awake_servers, current_writer
from zmqcluster.durable.workers import due_scan, waker
from zmqcluster.stores.index_store import IndexRange
from zmqcluster.stores.postgres import client
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.row_store import InboxRange, Letter, RowChange, RowRange, RowWrites
from zmqcluster.stores.store import Change, Key

KEYS = [Key("shelves", f"shelf {number}") for number in range(40)]


class Parcel(zc.GenServer, durable="test round trips"):
    weight: int = 0

    @zc.call
    def weigh(self, weight: int) -> None:
        self.weight = weight

    @zc.call
    def forward(self, to: str) -> None:
        parcels[to].weigh.on_commit(7)


parcels = zc.Workers(Parcel)


@pytest.fixture(scope="module")
def url() -> str:
    """A store in which each of KEYS has its name as its state, its row, its letter and its entry in an index."""
    url = new_database()

    def change_of(key: Key) -> RowChange:
        name = key.name.encode()
        writes = RowWrites(1, 1, written=[("log", b"k", name)], sent=[Letter(key, b"1", key, 0, name)])
        change = RowChange.of(Change(key, "w", 0, 1, name, 1), writes)
        change.entries = {"by_name": {name: b"[]"}}
        return change

    with_store(url, lambda store: store.save(list(map(change_of, KEYS))))
    return url


@pytest.fixture
def proxy(url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[CountingProxy]:
    """Nothing periodic adds to its count, however slow the machine is."""
    monkeypatch.setattr(client, "LATE_S", 600.0)
    monkeypatch.setattr(sweeper, "CHECK_S", 600.0)
    monkeypatch.setattr(due_scan, "SCAN_S", 600.0)
    monkeypatch.setattr(waker, "CONFIRMED_S", 600.0)
    with counting_proxy(url) as proxy:
        yield proxy


def with_store(url: str, use: Callable[[PostgresStore], Awaitable[Any]]) -> Any:
    async def main() -> Any:
        store = PostgresStore(url)
        try:
            return await asyncio.wait_for(use(store), WITHIN_S)
        finally:
            await store.close()

    return asyncio.run(main())


async def listed(items: AsyncIterator[Any]) -> list[Any]:
    return [item async for item in items]


def entry_of(key: Key) -> IndexRange:
    return IndexRange(key.kind, "by_name", key.name.encode(), key.name.encode() + b"\0", 5)


async def read_all_of(store: PostgresStore, key: Key) -> None:
    """Ask everything about a key at once, and check that each answer is its own."""
    name, rows = key.name.encode(), RowRange(key, 1, "log", b"", b"z", 5)
    [saved], [page], counts, [mail], (_, hits), (_, hits_count), due, inboxes = await asyncio.gather(
        store.load([key]),
        store.read_rows([rows]),
        store.count_rows([rows]),
        store.read_mail([InboxRange(key, 1, 5)]),
        store.read_index(entry_of(key)),
        store.count_index(entry_of(key)),
        listed(store.due(key.kind, 1)),
        listed(store.inboxes(key.name, 1)),
    )
    assert (saved.state, page.items, counts, mail.items[0].body) == (name, [(b"k", name)], [1], name)
    assert ([hit.name for hit in hits.items], hits_count, len(due), inboxes) == ([key.name], 1, len(KEYS), [])


@pytest.mark.parametrize("is_pooled", [False, True], ids=["direct", "pgbouncer"])
def test_concurrent_reads_take_one_round_trip_on_each_connection(proxy, url: str, is_pooled: bool) -> None:
    async def read(store: PostgresStore) -> None:
        await read_all_of(store, KEYS[0])
        proxy.take()
        await asyncio.gather(*(read_all_of(store, key) for key in KEYS))

    with ExitStack() as stack:
        with_store(stack.enter_context(pgbouncer(url)) if is_pooled else proxy.url, read)
    assert len(proxy.take()) == (0 if is_pooled else 3)  # for workers, for finds and for counts


def test_the_scans_of_200_kinds_take_one_round_trip(proxy: CountingProxy) -> None:
    async def scan(store: PostgresStore) -> None:
        await store.identity()
        proxy.take()
        scans = [each(f"kind {number}", 1) for number in range(200) for each in (store.due, store.inboxes)]
        assert not any(await asyncio.gather(*map(listed, scans)))

    with_store(proxy.url, scan)
    assert len(proxy.take()) == 1


def test_a_commit_waits_for_one_transaction_of_reads(proxy: CountingProxy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "READS_MAX", 10)

    async def commit_beside_reads(store: PostgresStore) -> None:
        await store.identity()
        proxy.take()
        reads = [asyncio.ensure_future(store.load([key])) for key in KEYS]
        await reads[0]
        await store.save([Change(Key("others", "quick"), "w", 0, 1, b"urgent")])
        await asyncio.gather(*reads)

    with_store(proxy.url, commit_beside_reads)
    assert [b"urgent" in trip for trip in proxy.take()] == [False, False, True, False, False]


def test_large_answers_are_not_all_in_memory_at_once(proxy: CountingProxy, monkeypatch: pytest.MonkeyPatch) -> None:
    answer_bytes = 100_000
    monkeypatch.setattr(client, "ANSWERS_BYTES_MAX", 3.5 * answer_bytes)

    async def read_large(store: PostgresStore, number: int) -> None:
        query = Statement(f"SELECT $1, convert_to(repeat('x', {answer_bytes}), 'UTF8')", [number])
        [(found, body)] = await store._read(query)
        assert (found, len(body)) == (number, answer_bytes)

    async def read(store: PostgresStore) -> int:
        await store.identity()
        proxy.take()
        tracemalloc.start()
        try:
            await asyncio.gather(*(read_large(store, number) for number in range(100)))
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert with_store(proxy.url, read) < 40 * answer_bytes
    assert len(proxy.take()) == 25


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("SELECT 1 / ($1 - 1)", "division by zero"),
        ("SELECT no_such_column, $1", "does not exist"),  # it fails when it is prepared
        ("SELECT pg_sleep(600 * $1)", "statement timeout"),
        ("SELECT pg_terminate_backend(pg_backend_pid()), $1", "terminating connection"),
    ],
    ids=["refused", "not prepared", "slow", "connection ends"],
)
def test_a_read_fails_alone(url: str, query: str, problem: str) -> None:
    limit = Statement("SELECT set_config('statement_timeout', '200', true)")

    async def read(store: PostgresStore) -> None:
        loads = [store.load([key]) for key in KEYS[:6]]
        failing = store._client.reads.read(*[limit] * ("sleep" in query), Statement(query, [1]))
        *found, accepted = await asyncio.gather(
            *loads[:3], failing, *loads[3:], store.save([Change(Key("others", query), "w", 0, 1, b"")]),
            return_exceptions=True,
        )  # fmt: skip
        assert problem in str(found.pop(3)) and accepted == [True]
        assert [each and each[0].state for each in found] == [key.name.encode() for key in KEYS[:6]]  # type: ignore[index]

    with_store(url, read)


def test_a_read_is_abandoned_only_if_nobody_waits_for_its_transaction(url: str) -> None:
    blocked = Statement("SELECT 1 FROM pg_advisory_xact_lock_shared($1)", [7])

    def count_blocked() -> int:
        return len(sql(url, "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND objid = 7 AND NOT granted"))

    async def cancel(store: PostgresStore) -> None:
        with psycopg.connect(with_store_path(url)) as holder:
            holder.execute("SELECT pg_advisory_xact_lock(7)")
            alone = asyncio.ensure_future(store._client.reads.read(blocked))
            await until(lambda: count_blocked() == 1)
            alone.cancel()
            assert (await store.load(KEYS[:1]))[0].state  # on a new connection
            connection = store._client._connection
            first, second = (asyncio.ensure_future(store._client.reads.read(blocked)) for _ in range(2))
            await until(lambda: count_blocked() == 2)
            first.cancel()
            await asyncio.wait([first])
        assert await second == [(1,)] and store._client._connection is connection

    with_store(url, cancel)


def test_closing_the_store_fails_the_reads_that_wait(url: str) -> None:
    async def close(store: PostgresStore) -> None:
        loads = [asyncio.ensure_future(store.load([key])) for key in KEYS[:2]]
        await asyncio.sleep(0)
        await store.close()
        assert [type(each) for each in await asyncio.gather(*loads, return_exceptions=True)] == [OSError, OSError]

    with_store(url, close)


@both_layouts
def test_a_node_starts_and_wakes_a_worker_in_few_round_trips(proxy: CountingProxy, shards: int | None) -> None:
    receiver = f"receiver {shards}"

    async def main() -> None:
        await zc.Supervisor.start_link([parcels])
        await parcels[f"sender {shards}"].weigh.within(WITHIN_S)(1)
        assert len(proxy.take()) <= 13  # 11 with the login, unless the first scans miss the other reads
        await until(lambda: awake_servers("test round trips").with_old_letters is not None)  # its first scan
        await parcels[f"sender {shards}"].forward.within(WITHIN_S)(receiver)
        await until(lambda: len(current_writer().commits) == 3, WITHIN_S)
        _, start, *_ = (trip for trip in proxy.take() if receiver.encode() in trip)  # the first sends the letter
        assert start.count(receiver.encode()) == 2  # for its state, and for its first page

    run_real(main, store=proxy.url)
