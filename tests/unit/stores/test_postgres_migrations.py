"""Migrations of PostgreSQL: beside commits and open transactions, killed, published, and without the rights."""

import asyncio
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import psycopg
import pytest

import zmqcluster as zc
from tests.support.postgres_server import WITHIN_S, new_database, pgbouncer, postgres_program, sql
from tests.support.running import run_real, until
from tests.support.stores.released_schema import OF_0_1, OF_0_2
from tests.unit.stores.test_postgres_stages import as_shop, ask
from zmqcluster.__main__ import main as command
from zmqcluster.stores.migrations import MIGRATIONS
from zmqcluster.stores.postgres import migrator
from zmqcluster.stores.postgres.backup import read_rows
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Change, Key

LAST = len(MIGRATIONS)
OURS = "relnamespace = coalesce(to_regnamespace('zmqcluster'), 'public'::regnamespace)"
SHAPE = f"""
SELECT relname::text, attname::text FROM pg_class JOIN pg_attribute ON attrelid = oid WHERE {OURS} AND attnum > 0
UNION SELECT relname::text, indisvalid::text FROM pg_class JOIN pg_index ON indexrelid = oid WHERE {OURS}
UNION SELECT relname::text, relreplident::text FROM pg_class WHERE {OURS} ORDER BY 1, 2
"""
STORE = "SELECT id, format, migrations FROM zmqcluster_store"
BUILDERS = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND query LIKE 'CREATE INDEX CONC%'"
WAITING_BUILDERS = f"{BUILDERS} AND wait_event_type = 'Lock'"


class Meter(zc.GenServer, durable="test meters in postgres"):
    total: int = 0

    @zc.call
    def add(self) -> int:
        self.total += 1
        return self.total


async def add_once() -> int:
    return await (await Meter.start(name="a")).add.once("first").within(WITHIN_S)()


@pytest.fixture(scope="module")
def new_shape() -> list[Any]:
    url = new_database()
    sql(url, "DO $$ BEGIN CREATE ROLE shop LOGIN; EXCEPTION WHEN duplicate_object THEN NULL; END $$")
    assert ask(url, PostgresStore.schema) == (LAST, LAST) and ask(url, PostgresStore.stage) is Stage.UPGRADED
    return sql(url, SHAPE)


@pytest.fixture
def url(new_shape: list[Any], monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr(migrator, "CLAIM", migrator.CLAIM.replace(f"'{migrator.CLAIM_S} s'", "'0.5 s'"))
    made = new_database()
    sql(made, "REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    return made


@asynccontextmanager
async def migrating(url: str, count: int = 1) -> AsyncIterator[asyncio.Future[Any]]:
    stores = [PostgresStore(url) for _ in range(count)]
    tasks = asyncio.gather(*(store.migrate() for store in stores))
    try:
        yield tasks
    finally:
        tasks.cancel()
        await asyncio.gather(tasks, return_exceptions=True)
        for store in stores:
            await store.close()


def open_snapshot(url: str) -> psycopg.Connection[Any]:
    """Return a transaction that locks none of our tables, and for which the build of an index waits."""
    connection = psycopg.connect(url)
    connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    connection.execute("SELECT 1")
    return connection


def program(name: str) -> Path:
    return postgres_program("initdb").with_name(name)


def psql(url: str, script: str) -> None:
    run = subprocess.run([program("psql"), "-Xq", url], input=script, text=True, capture_output=True)
    assert run.returncode == 0 and "ERROR" not in run.stderr, run.stderr


@pytest.mark.parametrize("is_pooled", [False, True], ids=["direct", "pgbouncer"])
@pytest.mark.parametrize("released", [OF_0_1, OF_0_2], ids=["0.1.0", "0.2.0"])
def test_nodes_that_start_together_migrate_a_published_store(url, new_shape, released: str, is_pooled: bool) -> None:
    sql(url, f"{released} CREATE PUBLICATION everything FOR ALL TABLES")

    async def main(through: str) -> None:
        async with migrating(through, 4) as done:
            assert await done == [(LAST, LAST)] * 4

    with pgbouncer(url) if is_pooled else nullcontext(url) as through:
        asyncio.run(main(through))
        assert sql(through, "SHOW lock_timeout") == [("0",)]
    assert sql(url, STORE) == [("first", 2, LAST)] and sql(url, SHAPE) == new_shape
    assert ask(as_shop(url), PostgresStore.stage) is Stage.UPGRADED  # it has got the rights on the new tables


def test_each_table_has_a_key_and_alarms_are_indexed_with_their_names(new_shape: list[Any]) -> None:
    tables = {name for name, identity in new_shape if identity == "d"}
    assert len(tables) == 8 and all((f"{table}_pkey", "true") in new_shape for table in tables)
    assert {("zmqcluster_alarms", column) for column in ("kind", "wake_ms", "name")} <= set(new_shape)


def test_a_node_serves_while_its_index_is_built_whatever_timeouts_its_role_has(url: str, new_shape) -> None:
    sql(url, OF_0_2)

    async def main() -> None:
        with open_snapshot(url):
            assert await add_once() == 1
            await until(
                lambda: sql(url, f"{WAITING_BUILDERS} AND query_start < now() - interval '1 s'") != [], WITHIN_S
            )
            assert await (await Meter.start(name="b")).add() == 1
        await until(lambda: sql(url, STORE) == [("first", 2, LAST)], WITHIN_S)

    run_real(main, store=f"{url}&options=-clock_timeout%3D100")
    assert sql(url, SHAPE) == new_shape


def test_commits_pass_a_migration_that_waits_for_an_open_transaction(url: str) -> None:
    sql(url, OF_0_2)
    waiting_builds = "SELECT pid FROM pg_stat_progress_create_index WHERE current_locker_pid <> 0"

    async def main() -> None:
        store = PostgresStore(url)
        async with migrating(url) as done:
            with psycopg.connect(url) as other:
                other.execute("INSERT INTO zmqcluster_state VALUES ('k', 'other', 1, 'w', 1, '', NULL)")
                await until(lambda: sql(url, waiting_builds), WITHIN_S)
                assert await store.save([Change(Key("k", "n"), "w", 0, 1, b"1")]) == [True]
                assert await store.schema() == (4, LAST)
            await done
        await store.close()

    asyncio.run(main())


@pytest.mark.parametrize("killed", ["node", "server process"])
def test_a_build_that_is_killed_continues(url: str, new_shape: list[Any], killed: str) -> None:
    sql(url, OF_0_2)

    async def main() -> None:
        with open_snapshot(url) as snapshot:
            async with migrating(url):
                await until(lambda: sql(url, WAITING_BUILDERS) != [], WITHIN_S)
            if killed == "server process":
                sql(url, f"SELECT pg_terminate_backend(pid) FROM ({BUILDERS}) AS builders")
                await until(lambda: sql(url, BUILDERS) == [], WITHIN_S)
            assert ("zmqcluster_alarms_new", "false") in sql(url, SHAPE)
            sql(url, "UPDATE zmqcluster_store SET claimed_at = NULL")
            if killed == "node":
                with pytest.raises(OSError, match="under way"):
                    await PostgresStore(url)._apply_next()
            snapshot.commit()
        async with migrating(url) as done:
            await done

    asyncio.run(main())
    assert sql(url, SHAPE) == new_shape


@pytest.mark.parametrize("released", [OF_0_1, OF_0_2], ids=["0.1.0", "0.2.0"])
def test_a_role_that_may_not_migrate_serves_and_names_the_command(url, new_shape, released, caplog, capsys) -> None:
    sql(url, released)
    before = sql(url, SHAPE)
    assert run_real(add_once, store=as_shop(url)) == 1
    assert "python -m zmqcluster upgrade --sql" in caplog.text
    assert command(["upgrade", "--sql", "--store", as_shop(url)]) == 0
    assert sql(url, SHAPE) == before and sql(url, "SELECT max(format) FROM zmqcluster_store") == [(1,)]
    script = capsys.readouterr().out
    for _ in range(2):
        psql(url, script)
        assert sql(url, STORE) == [("first", 2, LAST)] and sql(url, SHAPE) == new_shape
    caplog.clear()
    assert run_real(add_once, store=as_shop(url)) == 1 and not caplog.text


def test_a_role_that_may_not_migrate_is_only_warned_by_the_command(url: str, capsys) -> None:
    sql(url, f"{OF_0_2}; UPDATE zmqcluster_store SET format = 2")
    assert command(["upgrade", "--store", as_shop(url)]) == 0
    assert "upgrade --sql" in capsys.readouterr().err


def test_a_member_of_the_owner_that_may_not_set_its_role_migrates(url: str, new_shape: list[Any]) -> None:
    member = f"member_of_{sql(url, 'SELECT current_database()')[0][0]}"
    option = "WITH SET FALSE" if int(sql(url, "SHOW server_version_num")[0][0]) >= 160_000 else ""
    sql(url, f"GRANT CREATE ON SCHEMA public TO shop; CREATE ROLE {member} LOGIN; GRANT shop TO {member} {option}")
    sql(as_shop(url), OF_0_1)
    assert ask(url.replace("test@", f"{member}@"), PostgresStore.migrate) == (LAST, LAST)
    assert sql(url, SHAPE) == new_shape and run_real(add_once, store=as_shop(url)) == 1


def test_an_older_dump_brings_its_own_count_back(url: str, new_shape: list[Any]) -> None:
    sql(url, OF_0_2)
    dump = subprocess.check_output([program("pg_dump"), "--clean", "--if-exists", url], text=True)
    for _ in range(2):
        assert ask(url, PostgresStore.schema) == (2, LAST)
        ask(url, PostgresStore.migrate)
        assert sql(url, SHAPE) == new_shape
        psql(url, dump)


def test_a_store_of_a_later_release_is_used_but_not_backed_up(url: str, caplog) -> None:
    assert run_real(add_once, store=url) == 1
    sql(url, f"UPDATE zmqcluster_store SET migrations = {LAST + 1}")
    assert run_real(add_once, store=url) == 1 and "of a later release" in caplog.text
    with pytest.raises(zc.ConfigError, match="use the later release"):
        list(read_rows(url))


@pytest.mark.parametrize("words", ["upgrade --check", "upgrade --sql", "states donors", "mail"])
def test_a_command_that_only_reads_creates_nothing(url: str, words: str) -> None:
    assert command([*words.split(), "--store", url]) == (0 if "--sql" in words else 2)
    assert sql(url, SHAPE) == []
    sql(url, OF_0_1)
    before = sql(url, SHAPE)
    command([*words.split(), "--store", url])
    assert sql(url, SHAPE) == before
