"""A connection that PostgreSQL has ended while it was idle is replaced, without failing the next transaction."""

import asyncio
from contextlib import closing

import pytest

from tests.support.postgres_server import as_superuser, new_database, sql
from zmqcluster.stores.postgres import connection
from zmqcluster.stores.postgres.client import PostgresClient
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.queues.store import QueueStore

BACKEND = "SELECT pg_backend_pid()"


@pytest.fixture(autouse=True)
def every_pause_is_long(monkeypatch):
    monkeypatch.setattr(connection, "UNCHECKED_S", 0.0)


async def check_replacement(url, backend_pid):
    first = await backend_pid()
    assert await backend_pid() == first
    sql(as_superuser(url), f"SELECT pg_terminate_backend({first})")
    while sql(url, f"SELECT 1 FROM pg_stat_activity WHERE pid = {first}"):
        await asyncio.sleep(0.01)
    second = await backend_pid()
    assert second != first
    assert await backend_pid() == second


def test_connection_of_workers_is_replaced():
    url = new_database()

    async def run():
        with closing(PostgresClient(PostgresUrl(url))) as client:

            async def backend_pid():
                return (await client.transact(Statement(BACKEND)))[0][0][0]

            await check_replacement(url, backend_pid)

    asyncio.run(run())


def test_connection_of_stored_queues_is_replaced():
    url = new_database()

    async def run():
        store = QueueStore(PostgresStore(url))
        await store.open()

        async def backend_pid():
            return (await store.synced.write((BACKEND, {})))[0][0][0]

        try:
            await check_replacement(url, backend_pid)
        finally:
            await store.close()

    asyncio.run(run())
