"""``enqueue.using`` with SQLAlchemy and psycopg. The scan wakes nobody here, so each letter needs its hint."""

import asyncio
import functools
from contextlib import closing, suppress
from urllib.parse import quote

import psycopg
import pytest
import sqlalchemy
from psycopg.rows import dict_row
from sqlalchemy import Insert, NullPool, create_engine, exc, text
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

import zmqcluster as zc
from tests.support.django_apps.signups.workers import KIND, mailers
from tests.support.loops import eventually
from tests.support.postgres_server import Server, new_database, new_role, pgbouncer, sql, with_store_path
from zmqcluster.durable.mail.transactional import send as node_lookup
from zmqcluster.durable.mail.transactional import send as pending_letter
from zmqcluster.durable.state.state_writer import awake_servers
from zmqcluster.durable.workers import waker
from zmqcluster.durable.workers.waker import Waker
from zmqcluster.stores.open_store import open_store

ada = mailers["ada"]
welcome = ada.welcome.enqueue
shared_database = functools.cache(new_database)
empty_database = functools.cache(new_database)
SYNC_DRIVERS = ["psycopg", "psycopg2", "pg8000"]


class Model(DeclarativeBase):
    pass


class Refused(Model):
    __tablename__ = "missing"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture(autouse=True)
def no_scan(monkeypatch):
    monkeypatch.setattr(Waker, "_on_inboxes", lambda *_: None)
    monkeypatch.setattr(pending_letter, "POLL_PAUSES_S", pending_letter.POLL_PAUSES_S * 5)  # for a slow machine


@pytest.fixture
def url():
    yield shared_database()
    sql(shared_database(), "DELETE FROM zmqcluster_state; DELETE FROM zmqcluster_mail; DELETE FROM zmqcluster_rows")


def run(store, body):
    async def main():
        await zc.Supervisor.start_link([mailers])
        await body()

    zc.run(main, store=store)


def on_node(test):
    return functools.wraps(test)(lambda **given: run(given["url"], functools.partial(test, **given)))


def engine_of(url, driver="psycopg", create=create_engine):
    if driver == "pg8000":  # it takes the socket, not its folder
        url = url.replace("?host=", "?unix_sock=") + "/.s.PGSQL.5432"
    return create(url.replace("://", f"+{driver}://"), poolclass=NullPool)


async def expect(seen, mailer=ada):
    async with asyncio.timeout(10):
        while len(await mailer.get()) < len(seen):
            await asyncio.sleep(0.005)
    assert await mailer.get() == seen


def send(url, value=1, method=welcome):
    with psycopg.connect(url) as connection:
        method.using(connection)(value)


SYNC = {
    "psycopg": lambda url: psycopg.connect(url, row_factory=dict_row, cursor_factory=psycopg.ClientCursor),
    "Connection": lambda url: engine_of(url).connect(),
    "Session": lambda url: Session(engine_of(url)),
    "Session psycopg2": lambda url: Session(engine_of(url, "psycopg2")),
    "Session pg8000": lambda url: Session(engine_of(url, "pg8000")),
    "scoped": lambda url: scoped_session(sessionmaker(engine_of(url))),
}


@pytest.mark.parametrize("is_in_thread", [False, True])
@pytest.mark.parametrize("kind", SYNC)
@on_node
@pytest.mark.always
async def test_sync_connections_send_what_they_commit(url, kind, is_in_thread):
    def view():
        with closing(SYNC[kind](url)) as connection:
            welcome.using(connection)("rolled back")
            connection.rollback()
            welcome.using(connection)(1)
            ada.remind.enqueue.using(connection)(user=2)
            assert not sql(url, "SELECT 1 FROM zmqcluster_mail")
            connection.commit()

    await asyncio.get_running_loop().run_in_executor(None, view) if is_in_thread else view()
    await expect([1, 2])


@pytest.mark.parametrize("kind", ["psycopg", "Connection asyncpg", "Session asyncpg", "scoped psycopg"])
@on_node
@pytest.mark.always
async def test_async_connections_send_what_they_commit(url, kind):
    engine = engine_of(url, kind.split()[-1], create_async_engine)
    if kind.startswith(("Session", "scoped")):
        sessions = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
        connection = sessions if kind.startswith("scoped") else sessions()
    else:
        connection = await (psycopg.AsyncConnection.connect(url) if kind == "psycopg" else engine.connect())
    with pytest.raises(zc.UsageError, match="not awaited"):
        welcome.using(connection)("forgotten")
    for end in (connection.rollback, connection.commit):
        await welcome.using(connection)(end.__name__)
        await end()
    await connection.close()
    await expect(["commit"])


@on_node
async def test_a_changed_private_name_of_sqlalchemy_is_reported(url):
    with Session(engine_of(url, "psycopg", create_engine)) as session:
        del session._flushing
        with pytest.raises(zc.ConfigError, match=rf"Session\._flushing, .* SQLAlchemy {sqlalchemy.__version__}"):
            welcome.using(session)(1)
        session._flushing = False
    await expect([])


@on_node
async def test_a_session_does_not_commit_without_a_kept_coroutine(url):
    async with AsyncSession(engine_of(url, "asyncpg", create_async_engine)) as session:
        with pytest.raises(zc.UsageError, match="nothing is committed"):
            async with session.begin():
                await welcome.using(session)(1)
                _job_id = ada.confirm.start.enqueue.using(session)("ada")
        async with session.begin():
            await welcome.using(session)(2)
    await expect([2])


@on_node
async def test_job_commands_delays_and_idempotency_keys(url):
    with psycopg.connect(url) as connection, connection.pipeline():
        welcome.after(3_600).using(connection)("in an hour")
        welcome.once("key").using(connection)("once")
        welcome.using(connection).once("key")("once")
        ada.confirm.start.enqueue.using(connection)("ada")
        ada.confirm.signal.enqueue.using(connection).after(0.05)("click", 7)
    await expect(["once", ["ada", 7]])
    assert sql(url, "SELECT round(due_ms / 6e4 - extract(epoch FROM now()) / 60) FROM zmqcluster_mail") == [(60,)]


@on_node
async def test_a_long_transaction_holds_up_nothing_and_is_not_skipped(url):
    with Session(engine_of(url)) as slow, slow.begin():
        welcome.using(slow)("slow")
        send(url, "quick")
        await expect(["quick"])
        await zc.forget(KIND, "ada", mail=True)
    await expect(["slow"])


@on_node
async def test_a_rollback_starts_no_worker(url, monkeypatch):
    monkeypatch.setattr(pending_letter, "POLL_PAUSES_S", (0, 0))
    for connect in SYNC.values():
        with closing(connect(url)) as connection:
            mailers["bob"].welcome.enqueue.using(connection)(1)
    with Session(engine_of(url).execution_options(isolation_level="AUTOCOMMIT")) as session:
        welcome.using(session)("autocommit")
    await expect(["autocommit"])
    assert awake_servers(KIND).find("bob") is None


@on_node
async def test_with_autocommit_the_pending_rows_go_first(url):
    with Session(engine_of(url).execution_options(isolation_level="AUTOCOMMIT"), autoflush=False) as session:
        session.add(Refused(id=1))
        with pytest.raises(exc.ProgrammingError):
            welcome.using(session)(1)
    assert not sql(url, "SELECT 1 FROM zmqcluster_mail")


@on_node
async def test_a_send_after_the_last_commit_is_logged(url, caplog):
    async with AsyncSession(engine_of(url, "asyncpg", create_async_engine)) as session:
        for end in (session.rollback, session.commit):
            await welcome.using(session)(1)
            await end()
        await welcome.using(session)(2)
        session.add(Refused(id=1))
        with pytest.raises(exc.ProgrammingError):
            await session.commit()
        await session.close()
        assert "has sent nothing" not in caplog.text
        await welcome.using(session)(3)
    assert "welcome.enqueue.using(...)(...) has sent nothing" in caplog.text


def test_another_schema_and_role_and_a_long_key():
    url, schema, mailer = new_database(), '"Zc:a%s"', mailers["'%s :name é" * 100]
    role, roles_url = new_role(url)
    sql(url, f"CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO {role}")

    async def body():
        with pytest.raises(zc.ConfigError, match="needs INSERT"):
            send(roles_url)
        for right, table in (("INSERT", "mail"), ("SELECT", "store")):
            sql(url, f"GRANT {right} ON {schema}.zmqcluster_{table} TO {role}")
        send(roles_url, 1, mailer.welcome.enqueue)
        for driver in SYNC_DRIVERS:
            with engine_of(roles_url, driver).begin() as connection:
                mailer.welcome.enqueue.using(connection)(driver)
        await expect([1, *SYNC_DRIVERS], mailer)

    run(f"{url}&options={quote(f'-csearch_path={schema}')}", body)


@on_node
async def test_another_database_a_copy_and_another_store_are_refused(url):
    other = new_database()
    async with AsyncSession(engine_of(other, "asyncpg", create_async_engine)) as session:
        with pytest.raises(zc.ConfigError, match="not to the database"):
            await welcome.using(session)(1)
    await open_store(other).locate_mail()
    sql(other, f"UPDATE zmqcluster_store SET id = '{sql(url, 'SELECT id FROM zmqcluster_store')[0][0]}'")
    with pytest.raises(zc.ConfigError, match="not to the database"):
        send(other)
    with (
        pytest.raises(zc.ConfigError, match="not to the database"),
        psycopg.connect(with_store_path(url)) as connection,
    ):
        connection.execute("UPDATE zmqcluster_store SET id = 'another'")
        welcome.using(connection)(1)
    assert not sql(other, "SELECT 1 FROM zmqcluster_mail")


@pytest.mark.parametrize("isolation", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_transaction_may_be_older_than_the_store(isolation):
    url = new_database()

    async def body():
        welcome.using(session)(1)
        session.commit()
        await expect([1])

    with Session(engine_of(url).execution_options(isolation_level=isolation)) as session:
        session.execute(text("SELECT 1"))
        run(url, body)


@on_node
async def test_empty_tables_in_a_database_of_the_same_name_on_another_server_are_refused(url):
    [(name,)] = sql(url, "SELECT current_database()")
    with closing(Server()) as server:
        server.start("-c fsync=off")
        sql(server.url, f"CREATE DATABASE {name}")
        copy = f"postgresql://test@/{name}?host={server.folder}"
        await open_store(copy).locate_mail()
        sql(copy, "DELETE FROM zmqcluster_store")
        with pytest.raises(zc.ConfigError, match="not to the database"):
            send(copy)


def test_behind_a_pooler_with_one_connection(url):
    def view(number, timeout_s):
        with psycopg.connect(pooled) as connection, connection.transaction():
            welcome.within(timeout_s).using(connection)(number)

    async def body():
        with pytest.raises(zc.CallTimeout):  # the first one needs a second connection
            await asyncio.to_thread(view, "first", 0.2)
        await eventually(lambda: pending_letter.current_outbox(waker.NodeWakers())._table)
        for number in range(7):
            await asyncio.to_thread(view, number, 5)
        await expect(list(range(7)))

    with pgbouncer(url) as pooled:
        run(pooled, body)


@pytest.mark.parametrize("driver", SYNC_DRIVERS)
@on_node
async def test_each_driver_names_another_database(url, driver):
    engine = engine_of(empty_database(), driver)
    with Session(engine) as session, pytest.raises(zc.ConfigError, match="not to the database"):
        welcome.using(session)(1)


@pytest.mark.parametrize("driver", SYNC_DRIVERS)
@on_node
async def test_errors_of_the_database_are_kept_and_show_no_arguments(url, driver):
    with Session(engine_of(url, driver)) as session, pytest.raises(exc.DatabaseError, match="read-only") as raised:
        session.execute(text("SET TRANSACTION READ ONLY"))
        welcome.using(session)("hunter2")
    assert "hunter2" not in str(raised.value)


class Printer(zc.GenServer, durable="transactional printers"):
    @zc.job
    async def render(printer, page):
        pass


@on_node
async def test_arguments_that_no_job_could_take_are_refused(url):
    start = zc.Workers(Printer)["a"].render.start.enqueue
    with Session(engine_of(url)) as session, pytest.raises(zc.EncodeError, match="arguments of the job render"):
        start.using(session)(bytes(2 << 20))


@on_node
async def test_a_full_inbox_is_refused(url, monkeypatch):
    monkeypatch.setattr(waker, "INBOX_MAX", 2)
    monkeypatch.setattr(pending_letter, "POLLED_MAX", 0)
    with pytest.raises(zc.InboxFull):
        await eventually(lambda: send(url))


@pytest.mark.parametrize("is_in_thread", [False, True])
def test_an_unreachable_store_is_an_error(tmp_path, is_in_thread):
    view = functools.partial(send, shared_database(), 1, welcome.within(0.05))

    async def main():
        with pytest.raises(zc.CallTimeout, match="has sent nothing") if is_in_thread else pytest.raises(OSError):
            await asyncio.to_thread(view) if is_in_thread else view()

    zc.run(main, store=f"postgresql:///nothing?host={tmp_path}")


# --- Sessions with several binds

IS_WRITE = {
    "flush": lambda session, clause: session._flushing,  # as in SQLAlchemy's manual
    "statement": lambda session, clause: isinstance(clause, Insert),
}


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("sign", IS_WRITE)
@on_node
async def test_a_session_that_routes_reads_sends_on_its_writer(url, sign, is_async):
    writer = engine_of(url, "asyncpg", create_async_engine).sync_engine if is_async else engine_of(url)
    reader = writer.execution_options(isolation_level="AUTOCOMMIT")

    class Routing(Session):
        def get_bind(self, mapper=None, clause=None, **_):
            return writer if IS_WRITE[sign](self, clause) else reader

    if is_async:
        async with AsyncSession(sync_session_class=Routing) as session:
            for end in (session.rollback, session.commit):
                await welcome.using(session)(end.__name__)
                await end()
    else:
        with Routing() as session:
            for end in (session.rollback, session.commit):
                welcome.using(session)(end.__name__)
                end()
    assert session.get_bind() is reader
    await expect(["commit"])


@on_node
async def test_a_session_with_several_binds_sends_on_its_default_or_the_chosen_one(url):
    ours, other = engine_of(url), engine_of(empty_database())
    with Session(ours, binds={Refused: other}) as session, session.begin():
        welcome.using(session)(1)
    with Session(other, binds={Refused: ours}) as session, session.begin():
        welcome.using(session.connection(bind_arguments={"mapper": Refused}))(2)
    await expect([1, 2])


@on_node
async def test_a_session_without_a_bind_for_the_message_is_refused(url):
    engine = engine_of(url)
    choosers = dict.fromkeys(["shard_chooser", "identity_chooser", "execute_chooser"], lambda *_, **__: "one")
    for session in (Session(binds={Refused: engine}), ShardedSession(shards={"one": engine}, **choosers)):
        with session, pytest.raises(zc.ConfigError, match="has no bind"):
            welcome.using(session)(1)


@pytest.mark.skipif(not hasattr(Session(), "binds"), reason="a Session shows its binds from SQLAlchemy 2.1 on")
@on_node
async def test_autocommit_beside_a_bind_with_a_transaction_is_refused(url):
    engine = engine_of(url)
    autocommit = engine.execution_options(isolation_level="AUTOCOMMIT")
    with Session(autocommit, binds={Refused: engine}) as session, pytest.raises(zc.ConfigError, match="would not undo"):
        welcome.using(session)(1)
    with Session(autocommit, binds={Refused: autocommit}) as session:
        welcome.using(session)(2)
    await expect([2])


# --- other stores


def with_savepoints(address="sqlite://"):
    """It commits 1, 2 and 3."""
    with Session(create_engine(address, poolclass=NullPool)) as session:
        with suppress(KeyError), session.begin():
            with session.begin_nested():
                welcome.using(session)("released, then rolled back")
            raise KeyError
        session.execute(text("CREATE TABLE users (id int)"))
        session.execute(text("INSERT INTO users VALUES (1)"))
        welcome.using(session)(1)
        with suppress(KeyError), session.begin_nested():
            with session.begin_nested():
                welcome.using(session)("savepoint")
            raise KeyError
        with session.begin_nested():
            welcome.using(session)(2)
        session.begin_nested()
        welcome.using(session)(3)
        session.commit()
        welcome.using(session)("closed")


def test_sqlite_sends_after_the_commit_and_says_so_once(tmp_path, caplog):
    async def body():
        await asyncio.to_thread(with_savepoints, f"sqlite:///{tmp_path}/shop.db")
        await expect([1, 2, 3])

    run(tmp_path / "state.db", body)
    assert caplog.text.count("sends after the commit") == 1


def test_aiosqlite_sends_after_the_commit(tmp_path):
    async def body():
        engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/shop.db", poolclass=NullPool)
        async with AsyncSession(engine) as session:
            for end in (session.rollback, session.commit):
                async with session.begin_nested():
                    await welcome.using(session)(end.__name__)
                await end()
        await expect(["commit"])

    run(tmp_path / "state.db", body)


def in_a_connection_that_rolls_back(new_session=Session):
    with create_engine("sqlite://", poolclass=NullPool).connect() as connection:
        connection.begin()
        with new_session(connection) as session, session.begin():
            welcome.using(session)(1)


class RoutedToConnection(Session):
    def __init__(self, connection):
        super().__init__()
        self.routed_to = connection

    def get_bind(self, mapper=None, clause=None):
        return self.routed_to


@pytest.mark.parametrize("new_session", [Session, RoutedToConnection])
def test_sqlite_refuses_a_session_whose_commit_is_not_final(tmp_path, new_session):
    with pytest.raises(zc.ConfigError, match="bound to an Engine"):
        zc.run(lambda: in_a_connection_that_rolls_back(new_session), store=tmp_path / "state.db")


async def test_a_test_may_roll_back_to_clean_up(node):
    await zc.Supervisor.start_link([mailers])
    in_a_connection_that_rolls_back()
    await expect([1])


async def test_the_node_of_a_test_has_virtual_delays(node):
    await zc.Supervisor.start_link([mailers])
    with_savepoints()
    with Session(create_engine("sqlite://", poolclass=NullPool)) as session, session.begin():
        welcome.after(30).using(session)(4)
    for seen in ([1, 2, 3], [1, 2, 3, 4]):
        await asyncio.sleep(20)
        assert await ada.get() == seen


async def test_mistakes_send_nothing(node, monkeypatch):
    await zc.Supervisor.start_link([mailers])
    engine = create_engine("sqlite://", poolclass=NullPool)
    with Session(engine) as session, session.begin():
        with pytest.raises(zc.UsageError, match="remove the await"):
            await welcome.using(session)(1)
        with pytest.raises(zc.UsageError, match="until it is called"):
            welcome.using(session)
        with pytest.raises(zc.UsageError, match="too many"):
            welcome.using(session)(1, 2)
        with pytest.raises(zc.EncodeError):
            welcome.using(session)(object())
        with pytest.raises(zc.ConfigError, match=r"of type sqlalchemy\..*Engine"):
            welcome.using(engine)(1)
        with pytest.raises(zc.ConfigError, match="does not report its commit"):
            welcome.using(session.connection())(1)
    await asyncio.sleep(1)
    assert await ada.get() == []


def test_without_a_node_or_a_store_the_error_says_what_to_write(monkeypatch):
    async def main():
        with_savepoints()

    monkeypatch.setattr(node_lookup, "LAZY_NODES", [])
    with pytest.raises(zc.UsageError, match=r"zc\.client"):
        with_savepoints()
    with pytest.raises(zc.ConfigError, match="ZMQCLUSTER_STORE"):
        zc.run(main)
