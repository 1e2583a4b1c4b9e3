"""Rows and mail in PostgreSQL: the contract, and requests that overlap. A second connection decides their order."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from tests.support.postgres_server import WITHIN_S, new_hosted_database, pgbouncer, sql, with_store_path
from tests.support.running import until
from zmqcluster.stores.postgres import row_queries
from zmqcluster.stores.postgres.batch import statements_for
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.row_store import InboxRange, Letter, RowChange, RowRange, RowWrites, StoredRow
from zmqcluster.stores.store import Change, Key, RevisionsWentBack, Store
from zmqcluster.testing import IndexStoreContract, ServerRowStoreContract

WAITING = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
EMPTY = """
DELETE FROM zmqcluster_state; DELETE FROM zmqcluster_rows; DELETE FROM zmqcluster_mail; DELETE FROM zmqcluster_store
"""
A, B = Key("accounts", "a"), Key("accounts", "b")


class TestPostgresStore(ServerRowStoreContract, IndexStoreContract):
    url = ""

    def create_database(self, folder: Path) -> str:
        """Return the same database, emptied: creating one takes longer than a test."""
        TestPostgresStore.url = self.url or new_hosted_database()
        if sql(self.url, "SELECT to_regclass('zmqcluster_state')") != [(None,)]:
            sql(self.url, EMPTY)
        return self.url

    def open_store(self, database: str) -> Store:
        return PostgresStore(database)

    def server_address(self, database: str) -> str:
        return f"{conninfo_to_dict(database)['host']}/.s.PGSQL.5432"

    def open_store_at(self, database: str, host: str, port: int) -> Store:
        return PostgresStore(make_conninfo(database, host=host, port=port))


class Nodes:
    """Three stores on one empty database."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.stores = [PostgresStore(url) for _ in range(3)]
        for store, first in zip(self.stores, count(0, 1_000)):
            store._saves_count = first  # a later one stands for the same node after it has abandoned a request

    @contextmanager
    def holding(self, statement: str) -> Iterator[None]:
        with psycopg.connect(with_store_path(self.url)) as connection:
            connection.execute(statement.encode())
            yield

    async def blocked(self, request: Awaitable[Any]) -> asyncio.Future[Any]:
        """Begin a request, and return it when it has its snapshot and waits for a lock."""
        before, task = len(sql(self.url, WAITING)), asyncio.ensure_future(request)
        await until(lambda: task.done() or len(sql(self.url, WAITING)) > before, WITHIN_S)
        assert not task.done(), task.result()
        return task

    def mail(self) -> list[tuple[str, bytes]]:
        return sql(self.url, "SELECT name, id FROM zmqcluster_mail ORDER BY name, id")

    def rows(self) -> list[bytes]:
        return [value for (value,) in sql(self.url, "SELECT value FROM zmqcluster_rows ORDER BY key")]


Run = Callable[[Callable[..., Awaitable[None]]], None]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setattr("zmqcluster.stores.postgres.store.LOCK_MS", 8_000)  # the test decides when a wait ends

    async def main(test: Callable[..., Awaitable[None]], url: str) -> None:
        nodes = Nodes(url)
        try:
            await nodes.stores[0].identity()
            await test(nodes, *nodes.stores)
        finally:
            for store in nodes.stores:
                await store.close()

    return lambda test: asyncio.run(main(test, TestPostgresStore().create_database(tmp_path)))


def change(key: Key, number: int, writer: str = "w", loaded: int = 0, **writes: Any) -> RowChange:
    return RowChange.of(Change(key, writer, loaded, 1, f"{writer}{number}".encode()), RowWrites(number, 1, **writes))


def letter(to: Key, letter_id: bytes, due_ms: int | None = 0) -> Letter:
    return Letter(to, letter_id, A, due_ms, b"body")


def forward(number: int = 2, writer: str = "w", loaded: int = 0) -> RowChange:
    """Return a change of A that consumes a letter, notes it and sends one."""
    name = writer.encode()
    return change(A, number, writer, loaded, consumed=[b"in"], written=[("log", name, name)], sent=[letter(B, name)])


def lock_of(key: Key) -> str:
    return f"SELECT 1 FROM zmqcluster_state WHERE name = '{key.name}' FOR UPDATE"


async def listed(items: AsyncIterator[Any]) -> list[Any]:
    return [item async for item in items]


@pytest.mark.parametrize("order", ["abandoned first", "retry first"])
@pytest.mark.parametrize("has_state", [True, False])
def test_a_request_and_its_retry_that_overlap_write_once(run: Run, order: str, has_state: bool) -> None:
    """Neither snapshot has the other's commit. The first change of a server consumes nothing: only its number tells."""
    repeated = forward()
    if not has_state:
        repeated.rows = repeated.rows._replace(consumed=())

    async def test(nodes: Nodes, other: PostgresStore, abandoned: PostgresStore, retry: PostgresStore) -> None:
        first = change(A if has_state else B, 1, sent=[letter(A, b"in")] * has_state + [letter(B, b"w")])
        assert await other.save([first]) == [True]
        stores = [abandoned, retry] if order == "abandoned first" else [retry, abandoned]
        with nodes.holding("SELECT 1 FROM zmqcluster_mail WHERE id = 'w' FOR UPDATE"):  # the last write of the first
            requests = [await nodes.blocked(store.save([repeated])) for store in stores]
            writing = sql(nodes.url, "SELECT backend_xid::text FROM pg_stat_activity ORDER BY query_start")
        assert await asyncio.gather(*requests) == [[True], [True]]
        assert (nodes.mail(), nodes.rows()) == ([("b", b"w")], [b"w"])
        assert sql(nodes.url, "SELECT xmin::text FROM zmqcluster_mail")[0] == [x for x in writing if x[0]][1]

    run(test)


def test_a_late_request_sends_no_letter_again_even_after_a_plain_change(run: Run) -> None:
    async def test(nodes: Nodes, late: PostgresStore, store: PostgresStore, later: PostgresStore) -> None:
        sending = change(A, 1, sent=[letter(B, b"1")])
        assert await store.save([sending]) == await store.save([change(B, 1, consumed=[b"1"])]) == [True]
        assert await store.save([Change(A, "w", 0, 1, b"plain")]) == [True]
        assert await late.save([sending]) == await later.save([sending]) == [True]
        assert (nodes.mail(), (await store.load([A]))[0].state) == ([], b"plain")

    run(test)


@pytest.mark.parametrize("winner", ["w", "successor"])
def test_of_an_instance_and_its_successor_one_consumes_a_letter(run: Run, winner: str) -> None:
    async def test(nodes: Nodes, first: PostgresStore, second: PostgresStore, third: PostgresStore) -> None:
        assert await first.save([change(A, 1, sent=[letter(A, b"in")])]) == [True]
        (saved,) = await first.load([A])
        changes = {"w": forward(), "successor": forward(1, "successor", saved.revision)}
        with nodes.holding(lock_of(A)):
            won = await nodes.blocked(second.save([changes.pop(winner)]))
            lost = await nodes.blocked(third.save([*changes.values()]))
        assert [await won, await lost] == [[True], [False]]
        assert (nodes.mail(), nodes.rows()) == ([("b", winner.encode())], [winner.encode()])

    run(test)


def test_a_letter_that_is_dropped_after_the_snapshot_is_not_consumed(run: Run) -> None:
    async def test(nodes: Nodes, store: PostgresStore, command: PostgresStore, _: PostgresStore) -> None:
        assert await store.save([change(A, 1, sent=[letter(A, b"in")])]) == [True]
        batch = [forward(), change(B, 1, written=[("log", b"k", b"of b")])]
        with nodes.holding(lock_of(A)):
            saving = await nodes.blocked(store.save(batch))
            assert await command.replace_letter(letter(A, b"in"), letter(A, b"moved"))
        assert await saving == [False, True]
        assert (nodes.mail(), nodes.rows()) == ([("a", b"moved")], [b"of b"])

    run(test)


def test_a_sender_does_not_wait_for_its_receiver(run: Run) -> None:
    async def test(nodes: Nodes, store: PostgresStore, other: PostgresStore, _: PostgresStore) -> None:
        assert await store.save([change(A, 1), change(B, 1, sent=[letter(B, b"1")])]) == [True, True]
        with nodes.holding("SELECT 1 FROM zmqcluster_mail FOR UPDATE"):
            to_a = await nodes.blocked(other.save([change(B, 2, consumed=[b"1"], sent=[letter(A, b"2")])]))
            assert await store.save([change(A, 2, sent=[letter(B, b"2")])]) == [True]
        assert await to_a == [True]
        assert nodes.mail() == [("a", b"2"), ("b", b"2")]

    run(test)


@pytest.mark.parametrize("step", [1, -1])
def test_a_batch_locks_its_states_in_key_order_and_before_its_letters(run: Run, step: int) -> None:
    async def test(nodes: Nodes, store: PostgresStore, *_: PostgresStore) -> None:
        assert await store.save([change(B, 1, sent=[letter(B, b"1")]), change(A, 1)]) == [True, True]
        with nodes.holding(lock_of(A)):
            saving = await nodes.blocked(store.save([change(B, 2, consumed=[b"1"]), change(A, 2)][::step]))
            assert sql(nodes.url, f"{lock_of(B)} SKIP LOCKED") == [(1,)]
            assert sql(nodes.url, "SELECT 1 FROM zmqcluster_mail FOR UPDATE SKIP LOCKED") == [(1,)]
        assert await saving == [True, True]

    run(test)


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_node_that_freezes_after_its_request_holds_no_lock(run: Run, is_refused: bool) -> None:
    """It reads no answer. One with the names of the batch would fill the socket, and the server would not commit."""
    keys = [Key("accounts", f"{number:02000}") for number in range(300)]

    async def test(nodes: Nodes, store: PostgresStore, *_: PostgresStore) -> None:
        assert all(await store.save([change(key, 1, "other" if is_refused else "w") for key in keys]))
        batch = [change(key, 2, written=[("log", b"k", b"v")]) for key in keys]
        with nodes.holding(lock_of(keys[-1])):
            saving = await nodes.blocked(store.save(batch))
        locked = sql(nodes.url, "SET lock_timeout = '5s'; LOCK zmqcluster_state")  # the event loop stands still
        assert (locked, len(nodes.rows())) == ([], 0 if is_refused else 300)
        assert await saving == [not is_refused] * 300

    run(test)


def test_only_the_last_statement_of_a_batch_has_its_data() -> None:
    *before, _ = statements_for([forward()], 1, ("", "", 0), 1)
    assert not any("zmqcluster_" in statement.text for statement in before)


def test_nothing_is_written_to_a_database_that_has_gone_back(run: Run) -> None:
    async def test(nodes: Nodes, store: PostgresStore, *_: PostgresStore) -> None:
        assert await store.save([change(A, 1, sent=[letter(A, b"in")])]) == [True]
        sql(nodes.url, "UPDATE zmqcluster_state SET revision = revision - 1")
        with pytest.raises(RevisionsWentBack):
            await store.save([forward()])
        assert (nodes.mail(), nodes.rows()) == ([("a", b"in")], [])

    run(test)


def test_the_longest_names_have_rows_with_the_longest_keys(run: Run) -> None:
    text = random.Random(1).randbytes(1_300).hex()
    keys, row_key = [Key("accounts", text[1:] + last) for last in "12"], random.Random(2).randbytes(512)

    async def test(_: Nodes, store: PostgresStore, *__: PostgresStore) -> None:
        for key in keys:
            row, sent = StoredRow("log", row_key, key.name.encode()), Letter(key, row_key, key, 0, b"")
            assert await store.save([change(key, 1, written=[row], sent=[sent])]) == [True]
            assert await listed(store.rows_of(key, 1)) == [row]
            assert await listed(store.lives(*key)) == [(key.name, 1)]
            assert await store.count_rows([RowRange(key, 1, "log", b"", b"\xff" * 513)]) == [1]
            assert await listed(store.letters(*key)) == (await store.read_mail([InboxRange(key, 0, 5)]))[0].items
            assert await listed(store.letters(*key)) == [sent]
        assert sorted(await listed(store.inboxes("accounts", 0))) == [(key.name, 1) for key in keys]
        for key in keys:
            assert await store.save([change(key, 2, consumed=[row_key], written=[("log", row_key, None)])]) == [True]
        assert await listed(store.lives("accounts")) == await listed(store.letters()) == []

    run(test)


def test_pages_beyond_the_size_of_one_answer_are_complete(run: Run) -> None:
    rows = [("log", b"%d" % number, bytes(600_000)) for number in range(3)]
    ranges_count = row_queries.ANSWER_BYTES_MAX // 1_200_000 + 3

    async def test(_: Nodes, store: PostgresStore, *__: PostgresStore) -> None:
        assert await store.save([change(A, 1, written=rows)]) == [True]
        pages = await store.read_rows([RowRange(key, 1, "log", b"", b"9", 9) for key in [A, B] * ranges_count])
        found = [([key for key, _ in page.items], page.may_have_more) for page in pages]
        assert found == [([b"0", b"1"], True), ([], False)] * ranges_count

    run(test)


@pytest.mark.parametrize("extra", [-1, 0, 1])
def test_an_inbox_is_read_by_id_whether_few_or_many_letters_are_due(run: Run, extra: int) -> None:
    due = [letter(A, b"%03d" % number, 999 - number) for number in range(row_queries.FEW_LETTERS + extra)]
    due[2] = due[2]._replace(sender=B)

    async def test(_: Nodes, store: PostgresStore, *__: PostgresStore) -> None:
        others = [letter(A, b"001 parked", None), letter(A, b"001 delayed", 1_000)]
        assert await store.save([change(A, 1, sent=[*due, *others])]) == [True]
        pages = await store.read_mail([InboxRange(A, 999, 2, b"000", [B]), InboxRange(A, 999, 999)])
        assert pages == [([due[1], due[3]], True), (due, False)]

    run(test)


def test_many_inboxes_at_once_have_the_same_pages_as_each_alone(run: Run) -> None:
    draw = random.Random(1)
    keys = [Key("accounts", f"{number:0{draw.choice([1, 300])}}") for number in range(4 * row_queries.INBOXES_MIN)]
    bodies = [b"", bytes(50_000), *[b"body"] * 30]
    sent = [
        Letter(key, draw.randbytes(4), draw.choice([A, B]), draw.choice([0, 0, 5, 6, None]), draw.choice(bodies))
        for key in keys
        for _ in range(draw.randrange(row_queries.LONG_COUNT + 3))
    ]
    ranges = [
        InboxRange(key, 5, draw.choice([1, 3, 99]), draw.choice([b"", b"@"]), draw.choice([[], [B]])) for key in keys
    ]

    async def test(_: Nodes, store: PostgresStore, *__: PostgresStore) -> None:
        assert await store.save([change(A, 1, sent=sent)]) == [True]
        assert await store.read_mail(ranges) == [(await store.read_mail([each]))[0] for each in ranges]

    run(test)


def test_of_letters_with_one_id_the_last_of_an_accepted_change_is_kept(run: Run) -> None:
    first, last, refused = (letter(B, b"1", due_ms) for due_ms in range(3))

    async def test(_: Nodes, store: PostgresStore, *__: PostgresStore) -> None:
        assert await store.save([change(B, 1, "other")]) == [True]
        assert await store.save([change(B, 1, sent=[refused]), change(A, 1, sent=[first, last])]) == [False, True]
        assert await listed(store.letters()) == [last]

    run(test)


def test_rows_and_mail_pass_through_pgbouncer_and_leave_no_setting(tmp_path: Path) -> None:
    async def main(url: str) -> None:
        store = PostgresStore(url)
        assert await store.save([change(A, 1, sent=[letter(A, b"in")])]) == [True]
        assert await store.save([forward()]) == await store.save([forward()]) == [True]
        assert await store.read_mail([InboxRange(B, 0, 5)]) == [([letter(B, b"w")], False)]
        assert await store.read_rows([RowRange(A, 1, "log", b"", b"z", 5)]) == [([(b"w", b"w")], False)]
        await store.close()

    with pgbouncer(TestPostgresStore().create_database(tmp_path)) as pooled:
        asyncio.run(main(pooled))
        assert sql(pooled, "SELECT name FROM pg_settings WHERE source = 'session'") == [("application_name",)]
        assert sql(pooled, "SELECT name FROM pg_prepared_statements") == []
