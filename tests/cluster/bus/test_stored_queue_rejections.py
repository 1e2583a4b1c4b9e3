"""Stored queues on PostgreSQL keep working when the database rejects a transaction, or another client holds a lock."""

import asyncio
import queue
import threading
from contextlib import ExitStack

import psycopg
import pytest

import zmqcluster as zc
from tests.support.bus.queue_scripts import await_value
from tests.support.postgres_server import new_database, sql, with_store_path

pytestmark = pytest.mark.cluster

WITHIN_S = 60
TASKS = "SELECT id, state FROM zmqcluster_tasks JOIN zmqcluster_messages USING (number) ORDER BY id"
# As a statement_timeout does to a large batch.
REFUSE_BATCHES = """
CREATE FUNCTION refuse_batches() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF (SELECT count(*) FROM changed) > 3 THEN RAISE EXCEPTION 'too many' USING ERRCODE = '{}'; END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER fetches AFTER UPDATE ON zmqcluster_tasks REFERENCING OLD TABLE AS changed
FOR EACH STATEMENT EXECUTE FUNCTION refuse_batches();
CREATE TRIGGER acknowledgements AFTER DELETE ON zmqcluster_tasks REFERENCING OLD TABLE AS changed
FOR EACH STATEMENT EXECUTE FUNCTION refuse_batches()
"""
CANCEL_ONE = """
CREATE FUNCTION cancel() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    RAISE EXCEPTION 'too slow' USING ERRCODE = '57014';
END $$;
CREATE TRIGGER cancel BEFORE INSERT ON zmqcluster_messages FOR EACH ROW WHEN (NEW.id = 'slow') EXECUTE FUNCTION cancel()
"""


@pytest.fixture(autouse=True)
def own_run_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))


def test_error_that_the_database_cannot_encode_is_stored_with_escapes():
    def check_price(message):
        if not message.value.isdigit():
            raise ValueError(f"not a price: {message.value}")

    url = new_database()
    [(name,)] = sql(url, "SELECT current_database()")
    sql(url, f"CREATE DATABASE {name}_latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
    url = url.replace(name, f"{name}_latin")
    with zc.Bus("prices", store=url) as bus:
        bus.enqueue("t", "12 €", id="bad")
        bus.enqueue("t", "12", id="good")
        bus.consume("t", check_price, queue="q", retries=1)
        await_value(lambda: sql(url, TASKS), [("bad", "failed")])
    [(failed_count, error)] = sql(url, "SELECT failed_count, error FROM zmqcluster_tasks")
    assert failed_count == 2
    assert error.endswith(r"not a price: 12 \u20ac")


@pytest.mark.parametrize("sqlstate", ["57014", "54000"], ids=["timeout", "rejection"])
def test_batch_that_the_database_refuses_is_split(sqlstate):
    url = new_database()
    handled = []

    async def handle(message):
        handled.append((message.value, message.tries))

    with zc.Bus("batches", store=url) as bus:
        bus.consume("t", handle, queue="q").stop()
        sql(url, REFUSE_BATCHES.format(sqlstate))
        for number in range(30):
            bus.enqueue("t", number)
        bus.consume("t", handle, queue="q", concurrency=30)
        await_value(lambda: sql(url, TASKS), [])
    assert sorted(handled) == [(number, 1) for number in range(30)]


def test_message_that_always_times_out_does_not_hold_up_other_callers():
    url = new_database()

    async def main():
        async with zc.AsyncBus("slow", store=url) as bus:
            await bus.enqueue("t", 0)
            sql(url, CANCEL_ONE)
            slow = asyncio.create_task(bus.enqueue("t", 0, id="slow", timeout_s=None))
            others = [bus.enqueue("t", 0, id=name, timeout_s=WITHIN_S) for name in "abc"]
            assert await asyncio.gather(*others) == ["a", "b", "c"]
            assert not slow.done()
            sql(url, "DROP TRIGGER cancel ON zmqcluster_messages")
            assert await slow == "slow"

    asyncio.run(main())


@pytest.mark.parametrize("has_own_thread", [False, True])
def test_refused_message_fails_only_its_own_call_among_concurrent_tasks(has_own_thread):
    async def main():
        async with zc.AsyncBus("docs", store=url) as bus:
            await bus.enqueue("t", 0, id="first")
            sql(url, "ALTER TABLE zmqcluster_messages ADD CHECK (id <> '7')")
            return await asyncio.gather(*(bus.enqueue("t", 0, id=each) for each in ids), return_exceptions=True)

    url = new_database()
    ids = [str(number) for number in range(20)]
    with ExitStack() as stack:
        if has_own_thread:  # the tasks then run on another loop than the node
            stack.enter_context(zc.Bus("docs", store=url)).publish("t", 0)
        results = asyncio.run(main())
    assert isinstance(results.pop(7), zc.ConfigError)
    ids.remove("7")
    assert results == ids
    assert sql(url, "SELECT id FROM zmqcluster_messages ORDER BY number") == [(each,) for each in ["first", *ids]]


def test_locked_task_delays_only_its_own_acknowledgement():
    url = new_database()
    begun = queue.SimpleQueue()
    is_locked = threading.Event()

    def handle(message):
        begun.put(message.id)
        is_locked.wait(WITHIN_S)

    with zc.Bus("locks", store=url) as bus:
        bus.enqueue("t", 1, id="locked")
        bus.consume("t", handle, queue="q")
        assert begun.get(timeout=WITHIN_S) == "locked"
        with psycopg.connect(with_store_path(url)) as silent_client:
            silent_client.execute("SELECT FROM zmqcluster_tasks FOR UPDATE")
            is_locked.set()
            for each in "abc":
                bus.enqueue("t", 1, id=each)
            await_value(lambda: sql(url, TASKS), [("locked", "running")])
        await_value(lambda: sql(url, TASKS), [])
    assert [begun.get() for _ in range(begun.qsize())] == list("abc")


@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_large_and_small_values_arrive_whole_in_several_fetches(database, tmp_path):
    values = {str(number): bytes([number]) * size for number, size in enumerate([10, 3_000_000, 20_000, 0] * 3)}
    handled = queue.SimpleQueue()
    with zc.Bus("large", store=new_database() if database == "postgres" else str(tmp_path / "q.db")) as bus:
        for key, value in values.items():
            bus.enqueue("t", value, {"key": key}, id=key)
        bus.consume("t", handled.put, queue="q", concurrency=20)
        messages = [handled.get(timeout=WITHIN_S) for _ in values]
    assert {each.headers["key"]: each.value for each in messages} == values
