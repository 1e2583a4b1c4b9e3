"""PostgreSQL as it is hosted: roles without superuser, timeouts, locks, triggers, row security and proxies."""

import asyncio
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.postgres_server import (
    WITHIN_S,
    as_superuser,
    new_hosted_database,
    new_role,
    postgres_program,
    sql,
    with_store_path,
)
from tests.support.running import run_real, until
from tests.support.stores.released_schema import STATES_DDL
from zmqcluster.__main__ import main as command
from zmqcluster.durable.commit import store_requests
from zmqcluster.stores.postgres import backup, batch, client, connection
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.row_store import InboxRange, Letter, RowChange, RowWrites
from zmqcluster.stores.store import Change, Key, RevisionsWentBack

KEY = Key("donors", "aisha")
TABLES = [f"zmqcluster_{name}" for name in ("state", "store", "rows", "mail", "stage", "queues", "messages", "tasks")]
TRIGGER = """
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {}; RETURN NEW; END $$;
CREATE TRIGGER audit BEFORE UPDATE ON zmqcluster_state FOR EACH ROW WHEN (NEW.name = 'bad') EXECUTE FUNCTION audit()
"""
DEFERRED = TRIGGER.replace("TRIGGER audit BEFORE", "CONSTRAINT TRIGGER audit AFTER").replace(
    "FOR EACH", "INITIALLY DEFERRED FOR EACH"
)
SLEEP = "PERFORM pg_sleep(600)"


class Purse(zc.GenServer, durable="test hosted purses"):
    total: int = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.cast
    def tip(self, amount: int) -> None:
        self.total += amount


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """A store with a state, a row and a letter."""
    monkeypatch.chdir(tmp_path)
    url = new_hosted_database()
    writes = RowWrites(1, 1, written=[("log", b"k", b"v")], sent=[Letter(KEY, b"1", KEY, None, b"")])
    assert ask(url, "save", [RowChange.of(Change(KEY, "w", 0, 1, zc.encode({"total": 1})), writes)]) == [True]
    return url


def ask(url: str, method: str, *arguments: object):
    async def main():
        store = PostgresStore(url)
        try:
            return await getattr(store, method)(*arguments)
        finally:
            await store.close()

    return asyncio.run(main())


# --- one request and the others


@both_layouts
@pytest.mark.parametrize(
    ("setup", "cause"),
    [
        (TRIGGER.format(SLEEP), "statement timeout"),
        (DEFERRED.format(SLEEP), "statement timeout"),
        (TRIGGER.format(SLEEP) + "; ALTER ROLE CURRENT_USER SET statement_timeout = 400", "statement timeout"),
        (TRIGGER.format("PERFORM pg_terminate_backend(pg_backend_pid())"), "terminating connection"),
        (TRIGGER.format("RAISE 'no replica identity' USING ERRCODE = '55000'"), "no replica identity"),
    ],
    ids=["slow trigger", "slow deferred trigger", "statement_timeout", "connection ends", "class 55"],
)
def test_a_commit_that_cannot_succeed_fails_alone(url, setup, cause, monkeypatch) -> None:
    monkeypatch.setattr(batch, "WORK_S", 600.0 if "ALTER ROLE" in setup else 0.4)
    monkeypatch.setattr(store_requests, "LATE_S", 0.1)
    monkeypatch.setattr(store_requests, "GRACE_S", 0.2)
    sql(url, setup)

    async def main() -> None:
        purses, names = zc.Workers(Purse), ["a", "bad", "c"]
        await zc.Supervisor.start_link([purses])
        assert await asyncio.gather(*(purses[name].add.within(WITHIN_S)(1) for name in names)) == [1, 1, 1]
        calls = [purses[name].add.within(WITHIN_S)(1) for name in names]
        a, bad, c = await asyncio.gather(*calls, return_exceptions=True)
        assert (a, c) == (2, 2) and cause in str(bad)
        assert isinstance(bad, zc.ClusterError) and not isinstance(bad, zc.CallTimeout | zc.NotSaved)
        sql(url, "DROP TRIGGER IF EXISTS audit ON zmqcluster_state")
        assert await purses["bad"].add.within(WITHIN_S)(10) == 11

    run_real(main, store=url)


@both_layouts
def test_a_locked_row_delays_only_its_worker_and_loses_no_cast(url, monkeypatch) -> None:
    monkeypatch.setattr("zmqcluster.stores.postgres.store.LOCK_MS", 100)
    monkeypatch.setattr(store_requests, "LATE_S", 0.1)
    monkeypatch.setattr(store_requests, "GRACE_S", 0.2)

    async def main() -> None:
        purses = zc.Workers(Purse)
        await zc.Supervisor.start_link([purses])
        await purses["bad"].add.within(WITHIN_S)(1)
        with psycopg.connect(with_store_path(url)) as user:
            user.execute("SELECT FROM zmqcluster_state WHERE name = 'bad' FOR UPDATE")
            for number in range(1, 11):
                purses["bad"].tip(1)
                assert await purses["other"].add.within(WITHIN_S)(1) == number
        assert await purses["bad"].add.within(WITHIN_S)(0) == 11

    run_real(main, store=url)


@pytest.mark.parametrize("table", ["state", "rows"])
def test_a_locked_table_is_an_outage_whatever_the_timeout(url: str, table: str) -> None:
    sql(url, "ALTER ROLE CURRENT_USER SET statement_timeout = 400")
    change = RowChange.of(Change(KEY, "w", 0, 1, b"2"), RowWrites(2, 1, written=[("log", b"k", b"w")]))
    with psycopg.connect(with_store_path(url)) as user:
        user.execute(f"LOCK zmqcluster_{table} IN SHARE MODE".encode())
        with pytest.raises(OSError, match=f"process {user.info.backend_pid} locks zmqcluster_{table}") as caught:
            ask(url, "save", [change])
    assert not isinstance(caught.value, TimeoutError)


def test_the_time_for_a_commit_grows_with_its_size(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch, "WORK_S", 0.3)
    monkeypatch.setattr(client, "ANSWER_S_MAX", 0.5)
    sql(url, TRIGGER.format("PERFORM pg_sleep(0.7)"))
    change = Change(Key("donors", "bad"), "w", 0, 1, bytes(4_000_000))
    assert ask(url, "save", [change]) == ask(url, "save", [change]) == [True]
    with pytest.raises(TimeoutError, match="statement timeout"):
        ask(url, "save", [change._replace(state=b"", writer="x", loaded=ask(url, "load", [change.key])[0].revision)])


def test_an_answer_may_take_long_while_it_keeps_arriving(url: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(client, "ANSWER_S_MAX", 1.0)
    state, given = bytes(30 * 2**14), conninfo_to_dict(url)
    assert ask(
        url,
        "save",
        [Change(KEY, "w", 0, 1, state)],
    ) == [True]
    links = []

    async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with closing(target):
            while data := await source.read(2**14):
                target.write(data)
                await asyncio.sleep(0.05 * len(data) / 2**14)  # the speed of the link

    async def link(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        links.append(asyncio.current_task())
        answers, requests = await asyncio.open_unix_connection(f"{given['host']}/.s.PGSQL.5432")
        await asyncio.gather(copy(reader, requests), copy(answers, writer), return_exceptions=True)

    async def main() -> None:
        async with await asyncio.start_unix_server(link, tmp_path / ".s.PGSQL.5432"):
            store = PostgresStore(url.replace(str(given["host"]), str(tmp_path)))
            assert (await store.load([KEY]))[0].state == state
            await store.close()
            await until(lambda: all(each.done() for each in links), WITHIN_S)

    asyncio.run(main())


def test_an_answer_that_no_socket_announces_is_read(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """As an older libpq does with the end of a TLS record, this one shows what it has read only at a later call."""

    class Buffering:
        def __init__(self, real) -> None:
            vars(self).update(real=real, is_hidden=False)

        def __getattr__(self, name: str):
            return getattr(self.real, name)

        def consume_input(self) -> None:
            was_busy = self.real.is_busy()
            self.real.consume_input()
            self.is_hidden = was_busy and not self.real.is_busy()

        def is_busy(self) -> bool:
            return self.is_hidden or self.real.is_busy()

    async def main() -> None:
        store = PostgresStore(url)
        await store.identity()
        opened = store._client._connection
        assert isinstance(opened, connection.Connection)
        monkeypatch.setattr(opened, "pq", Buffering(opened.pq))
        assert (await asyncio.wait_for(store.load([KEY]), WITHIN_S))[0].state is not None
        await store.close()

    monkeypatch.setattr(client, "ANSWER_S_MAX", 600.0)
    asyncio.run(main())


# --- row security


def secured(url: str, policies: str, tables: list[str] = TABLES, rights: str = "ALL") -> str:
    """Enable row security, and return the URL for a role that it applies to."""
    role, roles_url = new_role(as_superuser(url))
    sql(url, f"GRANT {rights} ON ALL TABLES IN SCHEMA zmqcluster TO {role}")
    for table in tables:
        sql(url, f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; {policies.format(table=table, role=role)}")
    return roles_url


OPEN = "CREATE POLICY open ON {table} TO {role} USING (true)"
HIDING = {
    "no policy": "",
    "some rows": "CREATE POLICY some_rows ON {table} USING (kind <> 'donors')",
    "another role": "CREATE POLICY other ON {table} TO CURRENT_USER USING (true)",
    "restrictive": OPEN + "; CREATE POLICY few ON {table} AS RESTRICTIVE USING (kind <> 'donors')",
}


@pytest.mark.parametrize("policies", HIDING.values(), ids=HIDING)
def test_hidden_states_never_look_like_missing_ones(url: str, policies: str, capsys) -> None:
    assert command(["backup", "whole.db", "--store", url]) == 0
    hidden = secured(url, policies, ["zmqcluster_state"])
    with pytest.raises(zc.ConfigError, match="Rows may be hidden from this role"):
        ask(hidden, "load", [KEY])
    for arguments in (["backup", "part.db"], ["states", "donors", "--all"], ["restore", "whole.db", "--replace"]):
        assert command([*arguments, "--store", hidden]) != 0
        assert "Rows may be hidden from this role" in capsys.readouterr().err
    assert not Path("part.db").exists()


@pytest.mark.parametrize("table", ["zmqcluster_rows", "zmqcluster_mail"])
def test_a_backup_fails_if_rows_or_mail_are_hidden(url: str, table: str) -> None:
    assert command(["backup", "part.db", "--store", secured(url, "", [table], "SELECT")]) != 0
    assert not Path("part.db").exists()


def test_policies_that_show_all_rows_work_until_one_is_narrowed(url: str, capsys) -> None:
    as_app = secured(url, OPEN)
    reader = secured(url, "CREATE POLICY reads ON {table} FOR SELECT TO {role} USING (true)", rights="SELECT")
    assert command(["backup", "whole.db", "--store", reader]) == 0
    assert "1 state: 1 donors; 1 row; 1 message" in capsys.readouterr().out
    assert command(["restore", "whole.db", "--replace", "--store", as_app]) == 0

    async def main() -> None:
        store = PostgresStore(as_app)
        (saved,) = await store.load([KEY])
        assert saved.state and await store.save([Change(KEY, "x", saved.revision, 1, b"2")]) == [True]
        sql(url, "ALTER POLICY open ON zmqcluster_state USING (name <> 'aisha')")
        with pytest.raises(zc.ConfigError, match="Rows may be hidden"):
            await store.load([KEY])
        await store.close()

    asyncio.run(main())


# --- backups


@pytest.mark.parametrize(
    "timeout",
    ["statement_timeout", "idle_in_transaction_session_timeout", "idle_session_timeout", "transaction_timeout"],
)
def test_backup_and_restore_outlast_the_timeouts_of_their_role(url: str, timeout: str) -> None:
    if not sql(url, f"SELECT 1 FROM pg_settings WHERE name = '{timeout}'"):
        pytest.skip("this PostgreSQL is too old for a timeout: set PG_BIN")

    def slowly(items) -> Iterator:
        for number, item in enumerate(items):
            time.sleep(0.6 if number == 1 else 0)  # a slow disk
            yield item

    sql(url, f"ALTER ROLE CURRENT_USER SET {timeout} = 500")
    items = list(slowly(backup.read_rows(url)))
    backup.restore_rows(url, slowly(items), may_replace=True)
    assert len(items) == len(list(backup.read_rows(url))) == 4


def test_a_backup_fails_without_the_table_of_the_rows(url: str, capsys) -> None:
    sql(url, "ALTER TABLE zmqcluster_rows RENAME TO elsewhere")
    assert command(["backup", "part.db", "--store", url]) != 0
    assert "would be incomplete" in capsys.readouterr().err


def test_no_table_is_rewritten_under_a_backup(url: str) -> None:
    with closing(backup.read_rows(url)) as items:
        next(items)
        with pytest.raises(psycopg.errors.LockNotAvailable):
            sql(url, "SET lock_timeout = 10; ALTER TABLE zmqcluster_mail ADD noted float DEFAULT random()")
        assert len(list(items)) == 3


def run_program(name: str, *arguments: str) -> None:
    subprocess.run([str(postgres_program(name)), *arguments], check=True)


def pg_restore(url: str) -> None:
    run_program("pg_restore", "--clean", "--if-exists", "--single-transaction", f"--dbname={url}", "monday.dump")


@pytest.mark.parametrize("has_mail", [True, False])
def test_mail_that_an_old_dump_leaves_behind_is_not_delivered(has_mail, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    url, inbox = new_hosted_database(), [InboxRange(KEY, 0, 5)]
    sql(url, STATES_DDL.replace("shop", "CURRENT_USER") + "INSERT INTO zmqcluster_store VALUES ('id', 1)")
    run_program("pg_dump", "--format=custom", "--file=monday.dump", url)
    plain = Change(KEY, "w", 0, 1, b"1")
    sending = RowChange.of(plain, RowWrites(1, 1, sent=[Letter(KEY, b"1", KEY, 0, b"credit")]))

    async def main() -> None:
        busy, idle, starting = stores = [PostgresStore(url) for _ in range(3)]
        await busy.migrate()
        assert await busy.stage() == await idle.stage()
        assert await busy.save([sending if has_mail else plain]) == [True]
        pg_restore(url)
        with pytest.raises(RevisionsWentBack):
            await busy.check([plain])
        if has_mail:
            for request in (busy.load([KEY]), idle.read_mail(inbox), starting.migrate()):
                with pytest.raises(zc.ConfigError, match="messages that were sent later") as caught:
                    await request
            with pytest.raises(zc.ConfigError, match="messages that were sent later"):
                list(backup.read_rows(url))
            sql(url, str(caught.value).rpartition("with: ")[2])
        assert await busy.read_mail(inbox) == [([], False)]
        assert await busy.save([sending]) == [True]
        assert len((await idle.read_mail(inbox))[0].items) == 1
        for store in stores:
            await store.close()

    asyncio.run(main())


def test_without_standbys_a_role_needs_no_right_to_write_to_the_log(url: str) -> None:
    for (function,) in sql(url, "SELECT oid::regprocedure FROM pg_proc WHERE proname = 'pg_logical_emit_message'"):
        sql(as_superuser(url), f"REVOKE EXECUTE ON FUNCTION {function} FROM PUBLIC")
    assert ask(url, "load", [KEY])[0].state is not None


def test_a_dump_with_mail_is_restored_whatever_its_format(url: str) -> None:
    sql(url, "UPDATE zmqcluster_store SET format = 1; DELETE FROM zmqcluster_stage")
    run_program("pg_dump", "--format=custom", "--file=monday.dump", url)
    ask(url, "migrate")
    ask(url, "stage")
    pg_restore(url)
    assert ask(url, "stage") and len(list(backup.read_rows(url))) == 4
