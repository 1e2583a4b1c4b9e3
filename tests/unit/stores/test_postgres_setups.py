"""PostgreSQL as people set it up: encodings, default settings, dumps, roles, poolers, and passwords in URLs."""

import asyncio
import re
import subprocess
import traceback
from pathlib import Path

import psycopg
import pytest

from tests.support.postgres_server import new_database, pgbouncer, postgres_program, sql
from tests.support.running import until
from zmqcluster.__main__ import main as command
from zmqcluster.errors import ConfigError
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.store import Change, Key

PAGE = Path(__file__).parents[3] / "docs/operation/postgresql.md"
KEY = Key("spenden", "jürgen")
COMMIT_SETTING = """
CREATE TABLE public.seen (setting text);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO seen VALUES (current_setting('synchronous_commit'));
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON zmqcluster_state INITIALLY DEFERRED
FOR EACH ROW EXECUTE FUNCTION note();
"""


async def use(url: str) -> str:
    """Call each method of a store as a new node does. Return the identity."""
    store = PostgresStore(url)
    try:
        identity = await store.identity()
        (before,) = await store.load([KEY])
        change = Change(KEY, "wö", before.revision, 1, b"\0\xff", 5)
        assert await store.save([change]) == await store.check([change]) == [True]
        assert [(name, saved.state) async for name, saved in store.states(KEY.kind)] == [(KEY.name, b"\0\xff")]
        assert [name async for name in store.due(KEY.kind, 5)] == [KEY.name]
        assert await store.save([change._replace(state=None)]) == [True]
        return identity
    finally:
        await store.close()


def with_default(setting: str) -> str:
    url = new_database()
    ((name,),) = sql(url, "SELECT current_database()")
    sql(url, f"ALTER DATABASE {name} SET {setting}")
    return url


def schema(url: str) -> str:
    command = [str(postgres_program("pg_dump")), "--schema-only", "--no-privileges", url]
    dump = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    return re.sub(r"(?m)^\\.*", "", dump)  # without the commands for psql


@pytest.mark.parametrize("encoding", ["SQL_ASCII", "LATIN1"])
def test_a_database_with_another_encoding_works(encoding: str) -> None:
    url = new_database(f"ENCODING {encoding} LOCALE 'C' TEMPLATE template0")
    assert asyncio.run(use(url)) == sql(url, "SELECT id FROM zmqcluster_store")[0][0]


@pytest.mark.parametrize(("default", "used"), [("off", "on"), ("local", "on"), ("remote_apply", "remote_apply")])
def test_commits_are_synchronous_whatever_the_default(default: str, used: str) -> None:
    url = with_default(f"synchronous_commit = {default}")
    asyncio.run(use(url))
    sql(url, "DELETE FROM zmqcluster_state;" + COMMIT_SETTING)
    asyncio.run(use(url))
    assert sql(url, "SELECT setting FROM seen") == [(used,)]


def test_tables_from_a_schema_only_dump_get_an_identity_of_their_own() -> None:
    production, staging = new_database(), new_database()
    identity = asyncio.run(use(production))
    sql(staging, schema(production))
    assert asyncio.run(use(staging)) == asyncio.run(use(staging)) != identity


@pytest.mark.parametrize("isolation", ["repeatable read", "serializable"])
def test_four_nodes_that_start_at_once_agree_on_one_identity(isolation: str) -> None:
    url = with_default(f"default_transaction_isolation = '{isolation}'")
    waiting = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"

    async def main() -> None:
        stores = [PostgresStore(url) for _ in range(4)]
        with psycopg.connect(url, autocommit=True) as gate:  # all four begin their transactions before one ends
            gate.execute("SELECT pg_advisory_lock(hashtext('zmqcluster_store'))")
            identities = asyncio.gather(*(store.identity() for store in stores))
            await until(lambda: gate.execute(waiting.encode()).rowcount == 4)
        assert [(each,) for each in set(await identities)] == sql(url, "SELECT id FROM zmqcluster_store")
        for store in stores:
            await store.close()

    asyncio.run(main())


def test_a_second_identity_from_an_older_release_is_ignored() -> None:
    url = new_database()
    identity = asyncio.run(use(url))
    sql(url, "INSERT INTO zmqcluster_store VALUES ('0', 1)")
    assert asyncio.run(use(url)) == identity


def test_a_later_format_is_refused_at_each_request() -> None:
    url = new_database()
    asyncio.run(use(url))
    sql(url, "UPDATE zmqcluster_store SET format = 3")
    store = PostgresStore(url)
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"later release.*format is 3"):
            asyncio.run(store.load([KEY]))


def test_a_role_without_create_works_after_the_sql_that_the_command_prints(capsys) -> None:
    url, automatic = new_database(), new_database()
    sql(url, "CREATE ROLE app LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    as_app = url.replace("test@", "app@")
    with pytest.raises(ConfigError, match=r"cannot be created: permission denied.*upgrade --sql"):
        asyncio.run(use(as_app))
    assert command(["upgrade", "--sql", "--store", as_app]) == 0
    sql(url, capsys.readouterr().out)
    assert asyncio.run(use(as_app)) == sql(url, "SELECT id FROM zmqcluster_store")[0][0]
    asyncio.run(use(automatic))
    assert schema(url) == schema(automatic)


def test_nodes_share_one_server_connection_of_pgbouncer_and_leave_nothing_in_it() -> None:
    url = with_default("synchronous_commit = off")
    with pgbouncer(url) as pooled:
        assert len({asyncio.run(use(pooled)) for _ in range(3)}) == 1
        with pytest.raises(ConfigError, match="invalid byte sequence"):
            asyncio.run(refused_then_used(pooled))
        assert sql(pooled, "SELECT name FROM pg_prepared_statements") == []
        assert sql(pooled, "SHOW synchronous_commit") == [("off",)]


async def refused_then_used(url: str) -> None:
    store = PostgresStore(url)
    try:
        await store.load([Key("donors", "no\0name")])
    finally:
        await use(url)  # needs the only connection of the pool
        await store.close()


def test_a_state_larger_than_the_buffers_of_the_socket_comes_back() -> None:
    async def main() -> None:
        store, state = PostgresStore(new_database()), bytes(range(256)) * 20_000
        assert await store.save([Change(KEY, "a", 0, 1, state)]) == [True]
        assert (await store.load([KEY]))[0].state == state
        await store.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://app:hunter%40hunter@/shop?host={}",
        "postgresql://app@/shop?host={}&password=hunter&sslpassword=hunter",
        "postgresql://app@/shop?host={}&%70assword=hunter",
        "host={} user=app password='hunter hunter'",
        "host={} user=app password=hunter hunter",
        "postgresql://app:hunter%hunter@/shop?host={}",
        "postgresql://app:hunter@hunter@db.invalid/shop",
        "postgresql://app:hunter/hunter@/shop?host={}",
        "postgresql://app:123/hunter@/shop?host={}",
        "postgresql://app:hunter@hunter/hunter@db/shop?host={}",
        "postgresql://app@/shop?host={}&password=hunter&hunter",
        "postgresql://app:hunter@[::1/shop",
    ],
)
def test_no_part_of_a_password_is_shown(text: str, tmp_path: Path) -> None:
    shown = []
    with pytest.raises((ConfigError, OSError)) as caught:
        store = PostgresStore(text.format(tmp_path))  # where no server listens
        shown.append(repr(store))
        asyncio.run(store.identity())
    assert "hunter" not in "".join([*shown, *traceback.format_exception(caught.value)])
