"""How stored queues open, name and close their store."""

import asyncio
import shlex

import pytest

import zmqcluster as zc
from tests.support.node_process import free_name
from tests.support.postgres_server import WITHIN_S, new_database, sql
from tests.support.running import until
from tests.support.stores.either_store import execute, remove_stored_queues
from zmqcluster.__main__ import main as command
from zmqcluster.bus.stored_queues.node_queues import NODE_QUEUES
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.stores.queues.records import NewMessage
from zmqcluster.stores.queues.store import QueueStore
from zmqcluster.stores.sqlite.queue_database import FileQueueDatabase


async def enqueue():
    async with zc.AsyncBus("docs") as bus:
        await bus.enqueue("t", 1)


def advised_arguments(text):
    return shlex.split(text.split("`")[1])[3:]


def test_first_enqueue_migrates_a_store_of_format_1(tmp_path):
    store = str(tmp_path / "docs.db")
    zc.run(enqueue, store=store)
    remove_stored_queues(store)
    execute(store, "UPDATE zmqcluster_store SET migrations = NULL, format = 1")
    zc.run(enqueue, store=store)
    assert execute(store, "SELECT format FROM zmqcluster_store") == [(2,)]
    assert execute(store, "SELECT count(*) FROM zmqcluster_messages") == [(1,)]


@pytest.mark.parametrize("topics", ["tttt", "tutu"], ids=["similar", "mixed"])
def test_row_that_sqlite_refuses_undoes_its_whole_batch(tmp_path, topics):
    store = tmp_path / "docs.db"
    zc.run(enqueue, store=str(store))
    execute(str(store), "CREATE UNIQUE INDEX of_an_administrator ON zmqcluster_messages (value)")
    messages = [NewMessage(str(number), topic, 0, "", b"v%d" % (number % 3)) for number, topic in enumerate(topics)]

    async def main():
        database = FileQueueDatabase(store, is_synced=True)
        try:
            with pytest.raises(zc.ConfigError, match="UNIQUE constraint failed"):
                await database.run(MessageBatch("docs", "publisher", 0, messages, {"t": [], "u": []}))
        finally:
            await database.close()

    asyncio.run(main())
    assert execute(str(store), "SELECT count(*) FROM zmqcluster_messages") == [(1,)]


def test_command_in_the_log_lists_the_failed_and_the_running_messages(tmp_path, caplog, capsys):
    store = str(tmp_path / "my docs.db")

    async def main():
        async with zc.AsyncBus("docs") as bus:
            await bus.consume("t", lambda message: 1 / 0, queue="q", retries=0)
            await bus.enqueue("t", 1, id="bad")
            await until(lambda: "was its last" in caplog.text, WITHIN_S)
        async with zc.AsyncBus("docs") as bus:
            await bus.enqueue("t", 1, id="hanging")

    zc.run(main, store=store)
    execute(store, "UPDATE zmqcluster_tasks SET state = 'running', holder = 'ocr@host 1 1' WHERE state = 'waiting'")
    assert command(advised_arguments(caplog.text)) == 0
    printed = capsys.readouterr().out
    assert "bad  failed" in printed and "the oldest first:\n  hanging  t  on ocr@host\n" in printed


def test_close_ends_the_retries_of_consume(tmp_path):
    async def main():
        async with zc.AsyncBus("docs") as bus:
            tasks = asyncio.all_tasks()
            consuming = asyncio.create_task(bus.consume("t", print, queue="q"))
            await until(lambda: NODE_QUEUES in zc.node().scheduler.node_local, WITHIN_S)
        with pytest.raises(zc.UsageError, match="closed"):
            await consuming
        await until(lambda: asyncio.all_tasks() <= tasks, WITHIN_S / 4)

    zc.run(main, name=free_name("app"), store=f"postgresql:///docs?host={tmp_path}")


def test_transaction_that_connects_during_the_close_leaves_no_connection():
    url = new_database()
    sessions = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'closing'"

    async def main():
        store = QueueStore(PostgresStore(f"{url}&application_name=closing"))
        await store.open()
        await asyncio.gather(store.synced.read(("SELECT 1", {})), store.close())
        await until(lambda: not sql(url, sessions), WITHIN_S)

    asyncio.run(main())
