"""The connection of stored queues to PostgreSQL: its parameters, its errors, and a client that goes silent."""

import asyncio
from contextlib import ExitStack, closing

import psycopg
import pytest

from tests.support.bus.queue_scripts import await_value
from tests.support.postgres_server import WITHIN_S, Server, new_database, pgbouncer, sql
from tests.support.running import until
from tests.support.stores.counting_proxy import counting_proxy
from tests.support.stores.stalling_proxy import StallingProxy
from zmqcluster.errors import ConfigError
from zmqcluster.stores.postgres import queue_connection
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.stores.queues.database import MAINTENANCE, NotCommitted, TextList
from zmqcluster.stores.queues.definitions import create_queue, read_scope
from zmqcluster.stores.queues.records import NewMessage, QueueDefinition
from zmqcluster.stores.queues.store import QueueStore

TEXTS = ["", "'; SELECT 1; --", "\\'", '"{a,b}"\\', "NULL", ":name $1 %(name)b %s", "é\n€😀"]
BINARIES = [b"", b"\0'\\", bytes(range(256))]
SETTINGS = "SELECT current_setting('synchronous_commit'), current_setting('transaction_isolation')"


def new_store():
    url = new_database()
    asyncio.run(QueueStore(PostgresStore(url)).open())
    return url


def with_database(url, test, *, is_synced=True):
    async def run():
        database = PostgresStore(url).queue_database(is_synced=is_synced)
        try:
            return await test(database)
        finally:
            await database.close()

    return asyncio.run(run())


@pytest.fixture(scope="module", params=["direct", "pooled"])
def unusual_url(request):
    """Its settings change the meaning of literals and results."""
    url = new_store()
    [(name,)] = sql(url, "SELECT current_database()")
    unusual = {"standard_conforming_strings": "off", "bytea_output": "escape", "synchronous_commit": "off"}
    for setting, value in (unusual | {"default_transaction_isolation": "serializable"}).items():
        sql(url, f"ALTER DATABASE {name} SET {setting} = {value}")
    with ExitStack() as stack:
        yield url if request.param == "direct" else stack.enter_context(pgbouncer(url))


@pytest.mark.parametrize("form", ["literal", "two trips", "short", "long"])
def test_parameters_arrive_unchanged(unusual_url, form):
    name = "holder" if form == "literal" else "value"
    padding = [("SELECT length(:padding)", {"padding": bytes(100_000)})] if form == "long" else []

    async def test(database):
        async def rows_of(statement, value):
            run = database.write if form == "two trips" else database.read
            return (await run((statement.format(name, type(value).__name__), {name: value}), *padding))[0]

        for value in [*TEXTS, *BINARIES, 0, -(2**63), 2**63 - 1]:
            assert await rows_of("SELECT :{} AS {}_value, 7 % 4", value) == [(value, 3)]
        for values in (TextList(TEXTS), TextList(), [-1, 2**62], []):
            assert await rows_of("SELECT unnest(:{}) AS {}_item", values) == [(each,) for each in values]
        with pytest.raises(ConfigError, match="NUL"):
            await rows_of("SELECT :{}", "a\0b")

    with_database(unusual_url, test)


@pytest.mark.parametrize(("is_synced", "expected"), [(True, "on"), (False, "off")])
def test_settings_of_the_database_do_not_apply(unusual_url, is_synced, expected):
    rows = with_database(unusual_url, lambda database: database.write((SETTINGS, {})), is_synced=is_synced)
    assert rows == [[(expected, "read committed")]]


def test_nothing_stays_in_the_session_of_a_pooler():
    left = "SELECT current_setting('enable_seqscan'), (SELECT count(*) FROM pg_prepared_statements)"
    with pgbouncer(new_store()) as url:
        with_database(url, lambda database: database.write(("SELECT :text", {"text": "secret"})), is_synced=False)
        assert sql(url, "SELECT current_setting('zmqcluster.value_1')") == [("",)]
        assert sql(url, f"{left}, current_setting('synchronous_commit')") == [("on", 0, "on")]


@pytest.mark.parametrize(
    ("failing", "error"),
    [("SELECT 1 / 0", ConfigError), ("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(60)", NotCommitted)],
)
def test_failed_statement_undoes_the_earlier_ones(unusual_url, failing, error):
    async def test(database):
        with pytest.raises(error):
            await database.write(("UPDATE zmqcluster_store SET id = :id", {"id": "changed"}), (failing, {}))
        assert await database.read(("SELECT 1 FROM zmqcluster_store WHERE id = 'changed'", {})) == [[]]

    with_database(unusual_url, test)


def test_lost_connection_leaves_the_outcome_open_and_is_replaced():
    async def test(database):
        with pytest.raises(OSError, match="terminat") as raised:
            await database.write(("SELECT pg_terminate_backend(pg_backend_pid())", {}))
        assert not isinstance(raised.value, NotCommitted)
        assert await database.read(("SELECT 1", {})) == [[(1,)]]

    with_database(new_store(), test)


def batch(prefix, count, size_bytes):
    messages = [NewMessage(f"{prefix}{n}", "t", 0, "", bytes(size_bytes)) for n in range(count)]
    return MessageBatch("s", "p", 0, messages, {"t": []})


class FreezingLibpq:
    """Calls ``on_freeze`` after each call of libpq that may write, which is wherever a process can be frozen."""

    def __init__(self, libpq, on_freeze):
        self._libpq = libpq
        self._on_freeze = on_freeze

    def __getattr__(self, name):
        found = getattr(self._libpq, name)
        if not name.startswith(("send_", "flush", "pipeline_sync")):
            return found
        return lambda *arguments: (found(*arguments), self._on_freeze())[0]


@pytest.mark.parametrize("is_pooled", [False, True], ids=["direct", "pgbouncer"])
def test_frozen_producer_holds_no_lock(is_pooled):
    """The sizes move the end of libpq's buffer of 8 KiB through the statements that follow the values."""
    url = new_store()
    waiting_with_locks = """SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE datname = current_database() AND wait_event = 'ClientRead' AND locktype = 'advisory'"""
    busy = """SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'zmqcluster'
        AND wait_event IS DISTINCT FROM 'ClientRead'"""
    freezes = []

    def locks_at_rest():
        while observer.execute(busy).rowcount:
            pass
        return observer.execute(waiting_with_locks).fetchone()[0]

    def on_freeze():
        """A pooler forwards a write in parts, so the server may hold a lock until the last part has arrived."""
        await_value(locks_at_rest, 0)
        freezes.append(True)

    async def test(database):
        await database.run(batch("first", 1, 1))
        requests = database._connection._requests
        requests._pq = FreezingLibpq(requests._pq, on_freeze)
        sizes = [*range(5_000, 8_400, 100), 16_200, 500_000]
        for count, size_bytes in [*[(1, each) for each in sizes], (3, 1), (500, 100)]:
            assert len((await database.run(batch(f"{size_bytes}-", count, size_bytes))).new) == count

    with ExitStack() as stack:
        observer = stack.enter_context(psycopg.connect(url, autocommit=True))
        with_database(stack.enter_context(pgbouncer(url)) if is_pooled else url, test)
    assert freezes


@pytest.mark.parametrize("count", [1, 3])
def test_producer_that_is_silent_within_its_values_does_not_block_a_new_queue(count):
    url = new_store()

    async def test(frozen):
        await frozen.run(batch("first", count, 1))
        proxy.stall(lambda data, _: 1 if bytes(1_000) in data else None)
        late = asyncio.create_task(frozen.run(batch("late", count, 100_000)))
        await until(lambda: not proxy.stalls_left, WITHIN_S)
        queue = QueueDefinition("s", "q", ("t",), False)
        await asyncio.to_thread(with_database, url, lambda other: create_queue(other, queue, 0))
        proxy.heal()
        assert await late is None
        assert (await read_scope(frozen, "s"))[1] == {"q": queue}

    with closing(StallingProxy(url)) as proxy:
        with_database(proxy.url, test)


@pytest.mark.parametrize("missing_bytes", [1, 5, 40])
def test_client_that_is_silent_at_the_end_of_a_write_with_values_holds_no_lock(missing_bytes):
    url = new_store()

    async def test(frozen):
        change = (MAINTENANCE, ("SELECT :id", {"id": "value"}))
        await frozen.write(*change)
        proxy.stall(lambda data, is_request: len(data) - missing_bytes if is_request and b"COMMIT" in data else None)
        late = asyncio.create_task(frozen.write(*change))
        await until(lambda: not proxy.stalls_left, WITHIN_S)
        await asyncio.to_thread(with_database, url, lambda other: other.write(MAINTENANCE))
        proxy.heal()
        assert (await late)[-1] == [("value",)]

    with closing(StallingProxy(url)) as proxy:
        with_database(proxy.url, test)


@pytest.mark.parametrize(("count", "size_bytes"), [(1, 10), (1, 200_000), (1_000, 100)])
def test_append_takes_one_round_trip(count, size_bytes):
    async def test(database):
        await database.run(batch("first", count, size_bytes))
        proxy.take()
        await database.run(batch("second", count, size_bytes))
        [request] = proxy.take()
        assert b"COMMIT" in request

    with counting_proxy(new_store()) as proxy:
        with_database(proxy.url, test)


def test_late_answer_is_awaited_until_another_server_is_the_primary(monkeypatch):
    monkeypatch.setattr(queue_connection, "LATE_S", 0.01)

    async def test(database):
        assert await database.read(("SELECT 1 FROM pg_sleep(0.2)", {})) == [[(1,)]]
        proxy.stall(lambda *_: 0, count=1_000)
        with pytest.raises(OSError, match="another server has become the primary"):
            await database.write(("SELECT 1", {}))
        assert await database.read(("SHOW unix_socket_directories", {})) == [[(str(second.folder),)]]

    with closing(Server()) as first, closing(Server()) as second:
        for server in (first, second):
            server.start("-c fsync=off")
            asyncio.run(QueueStore(PostgresStore(server.url)).open())
        with closing(StallingProxy(first.url)) as proxy:
            with_database(f"{proxy.url},{second.folder}", test)


def test_server_is_asked_to_detect_a_lost_client():
    """The settings have no effect on the Unix socket of the tests, which hides their values too."""
    changed = "SELECT name FROM pg_settings WHERE name ~ '^tcp_' AND source = 'session' ORDER BY name"
    expected = [
        ("tcp_keepalives_count",),
        ("tcp_keepalives_idle",),
        ("tcp_keepalives_interval",),
        ("tcp_user_timeout",),
    ]
    url = new_store()

    async def of_durable_workers():
        store = PostgresStore(url)
        try:
            return await store._fetch(Statement(changed))
        finally:
            await store.close()

    assert with_database(url, lambda database: database.read((changed, {}))) == [expected]
    assert asyncio.run(of_durable_workers()) == expected
