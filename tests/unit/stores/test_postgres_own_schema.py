"""Which schema a new store gets, and that no program creates a second store beside an existing one."""

import asyncio
import re
import subprocess
from contextlib import nullcontext
from pathlib import Path

import psycopg
import pytest

import zmqcluster as zc
from tests.support.postgres_server import (
    WITHIN_S,
    as_superuser,
    new_database,
    new_hosted_database,
    new_role,
    pgbouncer,
    sql,
)
from tests.support.releases import OLD, PYTHON_0_9, needs_0_9, needs_release
from tests.support.running import until
from tests.unit.stores.test_postgres_alembic import replace_state
from tests.unit.stores.test_postgres_migrations import LAST, program, psql
from tests.unit.stores.test_postgres_stages import WAITING, ask
from zmqcluster.__main__ import main as command
from zmqcluster.stores.postgres.store import PostgresStore

RULES = Path(__file__).parents[3] / "docs/reference/operation-rules.md"
LOCK = "SELECT pg_advisory_lock(hashtext('zmqcluster_store'))"
ENQUEUE = """
import sys, zmqcluster as zc
with zc.Bus("shop", store=sys.argv[1]) as bus:
    bus.enqueue("orders", "tea", id="old")
"""


def schemas(url):
    """Return the schemas that contain tables of a store."""
    query = "SELECT DISTINCT schemaname::text FROM pg_tables WHERE tablename ~ '^zmqcluster' ORDER BY 1"
    return [name for (name,) in sql(as_superuser(url), query)]


def with_path(url, path):
    return f"{url}&options=-csearch_path%3D{path}"


def new_role_without_schemas(url):
    role, roles_url = new_role(url)
    sql(url, f"GRANT CREATE ON SCHEMA public TO {role}")
    return role, roles_url


def enqueue(url):
    with zc.Bus("shop", store=url) as bus:
        bus.enqueue("orders", "tea", id="new")


def old_program(url, folder, python=PYTHON_0_9):
    return subprocess.Popen([python, "-c", ENQUEUE, url], cwd=folder, stderr=subprocess.PIPE, text=True)


def errors_of(process):
    return process.communicate(timeout=4 * WITHIN_S)[1]


@pytest.mark.parametrize(
    ("setup", "expected"),
    [
        ("SELECT", "zmqcluster"),
        ("ALTER ROLE {role} SET search_path = '$user', public, extensions", "zmqcluster"),
        ("ALTER DATABASE {database} SET search_path = public", "zmqcluster"),
        ("DROP SCHEMA public", "zmqcluster"),
        ("ALTER ROLE {role} SET search_path = public", "public"),
        ("CREATE SCHEMA actors; ALTER ROLE {role} SET search_path = actors, public", "actors"),
        ("CREATE SCHEMA {role}", "{role}"),
    ],
)
def test_new_store_gets_its_own_schema_unless_another_is_selected(setup, expected):
    url = new_hosted_database()
    [(role, database)] = sql(url, "SELECT current_user, current_database()")
    psql(url, setup.format(role=role, database=database))
    assert [replace_state(url), replace_state(url)] == [None, b"500"]
    assert schemas(url) == [expected.format(role=role)]


@pytest.mark.parametrize("has_schema", [False, True])
def test_role_that_may_not_create_a_schema_uses_public_or_the_one_it_is_given(has_schema):
    url = new_database()
    role, roles_url = new_role_without_schemas(url)
    if has_schema:
        sql(url, f"CREATE SCHEMA zmqcluster AUTHORIZATION {role}")
    assert [replace_state(roles_url), replace_state(url)] == [None, b"500"]
    assert schemas(url) == ["zmqcluster" if has_schema else "public"]


def test_role_with_the_name_of_the_schema_hides_no_tables():
    shared, empty = new_database(), new_database()
    sql(shared, "CREATE ROLE zmqcluster LOGIN SUPERUSER")
    shared, empty = (url.replace("//test@", "//zmqcluster@") for url in (shared, empty))
    sql(shared, "CREATE TABLE orders (id int)")
    with pytest.raises(zc.ConfigError, match="the role is named zmqcluster"):
        enqueue(shared)
    sql(shared, "CREATE SCHEMA actors")  # as the error advises
    assert replace_state(with_path(shared, "actors")) is None
    assert (schemas(shared), sql(shared, "SELECT current_schema()::text")) == (["actors"], [("public",)])

    assert replace_state(empty) is None
    sql(empty, "CREATE TABLE public.orders (id int)")
    assert (replace_state(empty), schemas(empty)) == (b"500", ["zmqcluster"])


@pytest.mark.parametrize("path", ["public", "zmqcluster", "public,zmqcluster", "actors,public"])
def test_every_path_with_public_or_the_own_schema_finds_the_store(path):
    url = new_database()
    sql(url, "CREATE SCHEMA actors")
    assert [replace_state(url), replace_state(with_path(url, path))] == [None, b"500"]
    assert schemas(url) == ["zmqcluster"]


def test_store_in_public_stays_in_use_beside_one_in_the_own_schema():
    url = new_database()
    identities = [ask(with_path(url, path), PostgresStore.identity) for path in ("public", "zmqcluster")]
    assert identities[1] != identities[0] == ask(url, PostgresStore.identity)


@pytest.mark.parametrize("schema", ["zmqcluster", "public"])
def test_role_that_cannot_see_the_store_creates_no_other(schema):
    url = new_database()
    replace_state(with_path(url, schema))
    role, roles_url = new_role_without_schemas(url)
    [(database,)] = sql(url, "SELECT current_database()")
    sql(url, f"GRANT CREATE ON DATABASE {database} TO {role}; REVOKE USAGE ON SCHEMA {schema} FROM PUBLIC")
    with pytest.raises(zc.ConfigError, match=f"in the schema {schema}, which this role may not use"):
        replace_state(roles_url)
    assert schemas(url) == [schema]


def test_dump_of_public_alone_is_not_taken_for_an_empty_database():
    url, copy = new_database(), new_database()
    replace_state(url)
    psql(copy, subprocess.check_output([program("pg_dump"), "--exclude-schema=zmqcluster", url], text=True))
    with pytest.raises(zc.ConfigError, match="left out of a dump") as refusal:
        replace_state(copy)
    sql(copy, re.findall("'(DROP .*)'", str(refusal.value))[0])
    assert replace_state(copy) is None


@pytest.mark.parametrize("is_pooled", [False, True], ids=["direct", "pgbouncer"])
def test_nodes_that_start_at_once_create_one_store(is_pooled):
    url = new_database()

    async def main(through):
        stores = [PostgresStore(through) for _ in range(5)]
        with psycopg.connect(url, autocommit=True) as gate:
            gate.execute(LOCK)
            identities = asyncio.gather(*(store.identity() for store in stores))
            await until(lambda: len(sql(url, WAITING)) == len(stores), WITHIN_S)
        assert len(set(await identities)) == 1
        for store in stores:
            await store.close()

    with pgbouncer(url, pool_size=5) if is_pooled else nullcontext(url) as through:
        asyncio.run(main(through))
    assert schemas(url) == ["zmqcluster"]


def test_commands_find_the_store_through_a_pooler_and_leave_its_path(tmp_path):
    backup, restored = str(tmp_path / "backup.db"), new_database()
    with pgbouncer(new_database()) as url:
        replace_state(url)
        enqueue(url)
        for words in (["states", "accounts"], ["mail"], ["queues"], ["upgrade", "--check"], ["backup", backup]):
            assert command([*words, "--store", url]) == 0
        assert sql(url, "SHOW search_path") == [('"$user", public',)]
    with pgbouncer(restored) as url:
        assert command(["restore", backup, "--store", url]) == 0
        assert replace_state(url) == b"500"
    assert sql(restored, "SELECT id FROM zmqcluster.zmqcluster_messages") == [("new",)]


def test_index_is_built_in_the_own_schema():
    url = new_database()
    replace_state(url)
    sql(url, "DROP INDEX zmqcluster_entries; UPDATE zmqcluster_store SET migrations = 5")
    assert ask(url, PostgresStore.migrate) == (LAST, LAST)
    assert ask(url, PostgresStore.has_indexes)


@pytest.mark.parametrize("schema", ["zmqcluster", "public"])
def test_script_of_upgrade_creates_the_schema_if_its_role_may(schema, capsys):
    url = new_database()
    _, nodes_url = new_role(url)
    owners_url = url if schema == "zmqcluster" else new_role_without_schemas(url)[1]
    assert command(["upgrade", "--sql", "--store", nodes_url]) == 0
    assert sql(url, "SELECT to_regnamespace('zmqcluster')") == [(None,)]
    script = capsys.readouterr().out
    for _ in range(2):
        psql(owners_url, script)
    assert replace_state(nodes_url) is None
    enqueue(nodes_url)
    assert schemas(url) == [schema]


def test_store_moves_out_of_public_as_the_manual_says(tmp_path):
    url, backup = new_database(), str(tmp_path / "backup.db")
    replace_state(with_path(url, "public"))
    assert command(["backup", backup, "--store", url]) == 0
    psql(url, re.findall("```text\n(DROP FUNCTION public.*?)```", RULES.read_text("utf-8"), re.DOTALL)[0])
    assert command(["restore", backup, "--store", url]) == 0
    assert (replace_state(url), schemas(url)) == (b"500", ["zmqcluster"])


@needs_release
def test_store_of_the_last_release_is_shared(tmp_path):
    url = new_database()
    assert errors_of(old_program(url, tmp_path, OLD)) == ""
    enqueue(url)
    assert errors_of(old_program(url, tmp_path, OLD)) == ""
    assert sql(url, "SELECT id FROM zmqcluster.zmqcluster_messages ORDER BY number") == [("old",), ("new",)]
    assert schemas(url) == ["zmqcluster"]


@needs_0_9
def test_store_of_0_9_stays_in_public(tmp_path):
    url = new_database()
    assert errors_of(old_program(url, tmp_path)) == ""
    enqueue(url)
    assert errors_of(old_program(url, tmp_path)) == ""
    assert sql(url, "SELECT id FROM public.zmqcluster_messages ORDER BY number") == [("old",), ("new",)]
    assert schemas(url) == ["public"]


@needs_0_9
def test_0_9_refuses_a_new_store_until_it_gets_the_path(tmp_path):
    url = new_database()
    enqueue(url)
    assert "its format is 999" in errors_of(old_program(url, tmp_path))
    assert errors_of(old_program(with_path(url, "zmqcluster"), tmp_path)) == ""
    assert sql(url, "SELECT id FROM zmqcluster.zmqcluster_messages ORDER BY number") == [("new",), ("old",)]
    assert schemas(url) == ["zmqcluster"]


@needs_0_9
@pytest.mark.parametrize("first", ["old", "new"])
def test_0_9_and_this_release_that_start_at_once_create_one_store(first, tmp_path):
    url = new_database()
    starts = {
        "old": lambda: asyncio.to_thread(lambda: errors_of(old_program(url, tmp_path))),
        "new": lambda: asyncio.to_thread(replace_state, url),
    }

    async def main():
        tasks = {}
        with psycopg.connect(url, autocommit=True) as gate:
            gate.execute(LOCK)
            for release in sorted(starts, key=lambda each: each != first):
                tasks[release] = asyncio.create_task(starts[release]())
                await until(lambda: len(sql(url, WAITING)) == len(tasks), WITHIN_S)
        assert await tasks["new"] is None
        assert ("ConfigError" in await tasks["old"]) == (first == "new")

    asyncio.run(main())
    assert schemas(url) == ["public" if first == "old" else "zmqcluster"]
