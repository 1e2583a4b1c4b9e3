"""A PostgreSQL store of 0.1.0 gets the tables for rows and mail, if its role may; a backup has them and the stage."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import psycopg
import pytest

from tests.support.postgres_server import WITHIN_S, new_database, sql
from tests.support.running import until
from tests.support.stores.released_schema import OF_0_1 as RELEASED
from tests.support.stores.released_schema import ROWS_DDL, STATES_DDL
from zmqcluster.errors import ConfigError
from zmqcluster.stores.backup import BackupItem, LifeRow
from zmqcluster.stores.postgres.backup import read_rows, restore_rows
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.row_store import Letter, RowChange, RowWrites, Stage
from zmqcluster.stores.store import Change, Key

KEY = Key("accounts", "é" * 300)
LETTER = Letter(KEY, b"1", Key("accounts", "b"), None, b"body")
ROW = LifeRow(*KEY, 7, "log", b"k", b"v")
WAITING = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"


@pytest.fixture(scope="module")
def database() -> str:
    url = new_database()
    sql(url, "DO $$ BEGIN CREATE ROLE shop LOGIN; EXCEPTION WHEN duplicate_object THEN NULL; END $$")
    return url


@pytest.fixture
def url(database: str) -> str:
    sql(database, "DROP SCHEMA IF EXISTS public, zmqcluster, test CASCADE; CREATE SCHEMA public")
    sql(database, "GRANT USAGE ON SCHEMA public TO shop")
    return database


def as_shop(url: str) -> str:
    return url.replace("test@", "shop@")


def ask(url: str, request: Callable[[PostgresStore], Awaitable[Any]]) -> Any:
    async def main() -> Any:
        store = PostgresStore(url)
        try:
            return await request(store)
        finally:
            await store.close()

    return asyncio.run(main())


def stage(url: str) -> Stage:
    return ask(url, PostgresStore.stage)


def write(url: str, number: int = 1, **writes: Any) -> None:
    change = RowChange.of(Change(KEY, "w", 0, 1, b"%d" % number), RowWrites(number, ROW.life, **writes))
    assert ask(url, lambda store: store.save([change])) == [True]


def test_nodes_that_start_together_add_the_tables_to_a_store_in_use(url: str) -> None:
    sql(url, RELEASED)

    async def main() -> None:
        stores = [PostgresStore(url) for _ in range(3)]
        with psycopg.connect(url) as released:
            released.execute("INSERT INTO zmqcluster_state VALUES ('k', 'n', 1, 'w', 1, '', NULL)")
            released.execute("SELECT pg_advisory_lock(hashtext('zmqcluster_store'))")
            stages = asyncio.gather(*(store.stage() for store in stores))
            await until(lambda: len(sql(url, WAITING)) == 3, WITHIN_S)
            released.execute("SELECT pg_advisory_unlock_all()")
            assert await stages == [Stage.SHARED] * 3  # while its transaction is open
        for store in stores:
            await store.close()

    asyncio.run(main())
    assert sql(url, "SELECT * FROM zmqcluster_store") == [("first", 1), ("second", 1)]


def test_an_upgrade_sets_the_format_and_keeps_the_identity(url: str) -> None:
    sql(url, f"{RELEASED}; {ROWS_DDL}")
    assert ask(as_shop(url), lambda store: store.change_stage(Stage.NEW, Stage.UPGRADED)) is Stage.SHARED
    assert ask(as_shop(url), lambda store: store.change_stage(Stage.SHARED, Stage.UPGRADED)) is Stage.UPGRADED
    assert sql(url, "SELECT DISTINCT * FROM zmqcluster_store") == [("first", 2)]


def test_empty_tables_are_a_new_store(url: str) -> None:
    sql(url, STATES_DDL + ROWS_DDL)
    assert stage(as_shop(url)) is Stage.UPGRADED
    write(as_shop(url), written=[ROW[3:]], sent=[LETTER])
    write(as_shop(url), 2, deleted=[("log", b"", b"z")], consumed=[LETTER.id])


@pytest.mark.parametrize("lack", ["tables", "rights", "the right to delete"])
def test_a_role_that_cannot_use_the_new_tables_keeps_its_plain_states(url: str, lack: str) -> None:
    sql(url, RELEASED)
    if lack == "rights":
        sql(url, ROWS_DDL.partition("GRANT")[0])
    elif lack == "the right to delete":
        sql(url, f"{ROWS_DDL} REVOKE DELETE ON zmqcluster_mail FROM shop")
    assert stage(as_shop(url)) is Stage.NO_ROWS
    assert ask(as_shop(url), lambda store: store.save([Change(KEY, "w", 0, 1, b"1")])) == [True]
    assert ask(as_shop(url), lambda store: store.load([KEY]))[0].state == b"1"
    sql(url, "UPDATE zmqcluster_store SET format = 2")
    with pytest.raises(ConfigError, match=r"no rights on them.*docs/operation/postgresql\.md"):
        stage(as_shop(url))


def test_an_administrator_who_comes_first_creates_the_tables_for_the_owner_of_the_states(url: str) -> None:
    sql(url, "GRANT CREATE ON SCHEMA public TO shop; CREATE SCHEMA test")  # the first in the administrator's path
    sql(as_shop(url), RELEASED)
    assert stage(url) is stage(as_shop(url)) is Stage.SHARED
    tables = sql(url, "SELECT DISTINCT schemaname, tableowner FROM pg_tables WHERE tablename LIKE 'zmqcluster%'")
    assert tables == [("public", "shop")]


def test_a_store_of_the_release_can_be_read_while_it_is_read_only(url: str) -> None:
    sql(url, RELEASED)
    assert stage(f"{url}&options=-cdefault_transaction_read_only%3Don") is Stage.NO_ROWS


def test_a_backup_has_rows_and_mail_of_the_same_commit_as_the_states(url: str) -> None:
    write(url, written=[ROW[3:]], sent=[LETTER])
    items = read_rows(url)
    assert next(items) is Stage.UPGRADED
    write(url, 2, written=[("log", b"later", b"")], consumed=[LETTER.id])
    state, *others = items
    assert (state[4], others) == (b"1", [ROW, LETTER])
    restore_rows(url, [Stage.UPGRADED, state, *others], may_replace=True)
    restored = list(read_rows(url))
    assert (restored[0], restored[1][4], restored[2:]) == (Stage.UPGRADED, b"1", [ROW, LETTER])


def test_a_restore_deletes_mail_only_if_it_may_replace(url: str) -> None:
    sql(url, RELEASED)
    restore_rows(url, [Stage.NEW, LETTER], may_replace=False)
    with pytest.raises(ConfigError, match="1 undelivered message"):
        restore_rows(url, [Stage.NEW], may_replace=False)
    restore_rows(url, [Stage.NO_ROWS], may_replace=True)
    assert list(read_rows(url)) == [Stage.SHARED]


def test_no_backup_or_restore_leaves_out_rows_that_its_role_cannot_reach(url: str) -> None:
    sql(url, RELEASED)
    assert list(read_rows(as_shop(url))) == [Stage.NO_ROWS]
    restore_rows(as_shop(url), [Stage.SHARED], may_replace=False)
    with pytest.raises(ConfigError, match="lacks the tables for rows and mail"):
        restore_rows(as_shop(url), [Stage.SHARED, ROW], may_replace=False)
    write(url, sent=[LETTER])
    sql(url, "REVOKE ALL ON zmqcluster_mail FROM shop")
    with pytest.raises(ConfigError, match=r"permission denied.*grants"):
        list(read_rows(as_shop(url)))


def test_the_removal_of_a_life_waits_for_a_restore_and_spares_its_rows(url: str) -> None:
    write(url, written=[ROW[3:]])
    backup = list(read_rows(url))

    async def remove_during_a_restore(store: PostgresStore) -> int:
        assert await store.save([Change(KEY, "forget", backup[1][2], 1, None)]) == [True]
        (forgotten,) = await store.load([KEY])
        loop, removals = asyncio.get_running_loop(), []

        def items() -> Iterator[BackupItem]:
            yield from backup
            removal = store.remove_life(KEY, ROW.life, 10, forgotten.revision)
            removals.append(asyncio.run_coroutine_threadsafe(removal, loop))
            asyncio.run(until(lambda: sql(url, WAITING) != [], WITHIN_S))

        await asyncio.to_thread(restore_rows, url, items(), may_replace=True)
        return await asyncio.wrap_future(removals[0])

    assert ask(url, remove_during_a_restore) == 0
    assert list(read_rows(url))[2:] == [ROW]
