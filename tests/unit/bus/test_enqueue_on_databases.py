"""``delay_s``, ``enqueue_many`` and dropped messages with a blocking Bus, on each real database."""

import queue
import threading
import time
from contextlib import ExitStack

import pytest

import zmqcluster as zc
from tests.support.postgres_server import WITHIN_S, new_database, pgbouncer
from tests.support.stores.either_store import execute
from zmqcluster.__main__ import main as command
from zmqcluster.bus.stored_queues import group_commit, message_ids, planner
from zmqcluster.bus.stored_queues.group_commit import GroupCommit
from zmqcluster.stores.queues import appending
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.stores.sqlite.lock import LockFile, LockIsHeld

TASKS = """
SELECT id, CASE due_ms WHEN 0 THEN 'now' WHEN time_ms THEN 'delayed' END, expires_ms - time_ms
FROM zmqcluster_tasks JOIN zmqcluster_messages USING (number) ORDER BY queue, number
"""


@pytest.fixture(params=["sqlite", "postgres", "pgbouncer"])
def store(request, tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    with ExitStack() as stack:
        name = str(tmp_path / "docs.db") if request.param == "sqlite" else new_database()
        yield stack.enter_context(pgbouncer(name)) if request.param == "pgbouncer" else name


@pytest.fixture
def bus(store):
    """It has the queue "q", without a consumer."""
    with zc.Bus("docs", store=store) as bus:
        bus.consume("t", print, queue="q").stop()
        yield bus


def test_many_values_arrive_in_order_and_once(bus, store):
    values = [f"it's \\ {number}" for number in range(1_200)]
    assert bus.enqueue_many("t", values[:700], ids=values[:700]) == values[:700]
    assert bus.enqueue_many("t", values + values[-1:], ids=values + values[-1:]) == values + values[-1:]
    assert bus.stored_queue("q").counts().waiting == len(values)
    stored = execute(store, "SELECT id, value FROM zmqcluster_messages ORDER BY number")
    assert stored == [(each, zc.encode(each)) for each in values]


def test_delayed_message_is_not_early(bus):
    times_s = queue.SimpleQueue()
    bus.consume("t", lambda _: times_s.put(time.time()), queue="q")
    for enqueue in (lambda: bus.enqueue("t", 1, delay_s=0.2), lambda: bus.enqueue_many("t", [1, 2], delay_s=0.2)):
        due_s = time.time() + 0.2
        enqueue()
        assert times_s.get(timeout=WITHIN_S) >= due_s


def test_delay_survives_a_backup_also_for_a_later_queue(bus, store, tmp_path):
    bus.enqueue("t", 1, id="one", delay_s=3600, keep_s=60)
    bus.enqueue_many("t", [2, 3], ids=["two", "three"], delay_s=3600, keep_s=60)
    bus.enqueue("t", 4, id="plain", keep_s=60)
    bus.close()
    restored = str(tmp_path / "restored.db")
    assert command(["backup", str(tmp_path / "backup.db"), "--store", store]) == 0
    assert command(["restore", str(tmp_path / "backup.db"), "--store", restored]) == 0
    delayed = [(name, "delayed", 60_000) for name in ("one", "two", "three")]
    assert execute(store, TASKS) == execute(restored, TASKS) == [*delayed, ("plain", "now", 60_000)]
    for name in (store, restored):
        with zc.Bus("docs", store=name) as again:
            again.consume("t", lambda _: None, queue="later").stop()
            assert again.stored_queue("later").counts().delayed == 3


def test_other_value_and_removed_id_are_refused(bus, store):
    queue = bus.stored_queue("q")
    bus.enqueue("t", 0, id="purged")
    assert queue.purge() == 1
    bus.enqueue_many("t", [0, {"a": 1, "b": 2}, bytes(100_000)], ids=["cancelled", "used", "long"])
    assert queue.cancel("cancelled")
    assert bus.enqueue("t", {"b": 2.0, "a": 1}, id="used") == "used"
    assert bus.enqueue("other", 1, id="cancelled") == "cancelled"
    for message_id, text in [("used", "another value"), ("cancelled", "was cancelled"), ("purged", "purged")]:
        with pytest.raises(zc.KeyReused, match=text) as raised:
            bus.enqueue("t", 0, id=message_id)
        assert (raised.value.key, raised.value.ids) == (message_id, (message_id,))
    with pytest.raises(zc.KeyReused, match="3 of its 6") as raised:
        bus.enqueue_many("t", [1, 0, bytes(100_000), 2, 0, 3], ids=["new", "used", "long", "new", "purged", "last"])
    assert raised.value.ids == ("used", "new", "purged")
    assert queue.counts().waiting == 4
    assert execute(store, "SELECT value FROM zmqcluster_messages WHERE id = 'new'") == [(zc.encode(1),)]


def test_far_longer_value_is_refused_without_being_read(bus, monkeypatch):
    bus.enqueue("t", bytes(1_000), id="m")
    monkeypatch.setattr(appending, "MESSAGE_BYTES_MAX", 100)
    monkeypatch.setattr(message_ids, "has_equal_value", None)
    with pytest.raises(zc.KeyReused, match="another value"):
        bus.enqueue("t", b"", id="m")


@pytest.mark.parametrize("store", ["postgres"], indirect=True)
def test_id_that_is_freed_before_the_comparison_gets_the_new_message(bus, store, monkeypatch):
    def delete_and_read(*arguments, read=MessageBatch._earlier_on_postgres):
        execute(store, "DELETE FROM zmqcluster_messages")
        return read(*arguments)

    bus.enqueue("other", 1, id="m")
    monkeypatch.setattr(MessageBatch, "_earlier_on_postgres", delete_and_read)
    bus.enqueue("other", 2, id="m")
    assert execute(store, "SELECT value FROM zmqcluster_messages") == [(zc.encode(2),)]


@pytest.mark.parametrize("store", ["postgres"], indirect=True)
def test_read_only_server_is_sent_a_message_only_once(store, monkeypatch):
    with zc.Bus("docs", store=store) as bus:
        bus.enqueue("t", 0)
    [(database,)] = execute(store, "SELECT current_database()")
    execute(store, f"ALTER DATABASE {database} SET default_transaction_read_only = on")
    batches = []
    send = MessageBatch.run_on_postgres
    monkeypatch.setattr(MessageBatch, "run_on_postgres", lambda *each: (batches.append(each), send(*each))[1])
    with zc.Bus("docs", store=store) as bus, pytest.raises(zc.EnqueueError, match=r"not stored.*read-only"):
        bus.enqueue("t", 1, timeout_s=2)
    assert len(batches) == 1


def test_subscriber_of_the_same_program_has_its_copy_when_enqueue_returns(bus):
    with bus.subscribe("t") as subscription:
        for number in range(20):
            bus.enqueue("t", number)
            assert subscription.get(0).value == number


def test_enqueue_commits_while_the_loop_of_the_node_is_blocked(bus):
    is_blocked, may_continue = threading.Event(), threading.Event()
    bus.enqueue("t", 0)
    bus._lifetime.attachment().portal.call_soon(lambda: (is_blocked.set(), may_continue.wait(WITHIN_S)))
    is_blocked.wait()
    try:
        bus.enqueue("t", 1, timeout_s=WITHIN_S / 2)
    finally:
        may_continue.set()
    assert bus.stored_queue("q").counts().waiting == 2


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_consumer_that_is_woken_before_the_commit_gets_the_message(bus, monkeypatch):
    monkeypatch.setattr(planner, "HEARTBEAT_S", 3600)  # so only a wake-up leads to a fetch
    monkeypatch.setattr(group_commit, "INTERVAL_S", 0)
    values = queue.SimpleQueue()
    bus.consume("t", lambda message: values.put(message.value), queue="q")
    bus.enqueue("t", 1)
    assert values.get(timeout=WITHIN_S) == 1
    while bus.stored_queue("q").counts().running:
        time.sleep(0.01)
    has_met_lock = threading.Event()
    take, write = LockFile.take, GroupCommit.run_on_sqlite

    def watched_take(lock):
        try:
            take(lock)
        except LockIsHeld:
            if threading.current_thread().name.startswith("zmqcluster-handler"):
                has_met_lock.set()
            raise

    def write_and_wait(commit, *arguments):
        has_met_lock.clear()
        appended = write(commit, *arguments)
        assert has_met_lock.wait(WITHIN_S)
        return appended

    monkeypatch.setattr(LockFile, "take", watched_take)
    monkeypatch.setattr(GroupCommit, "run_on_sqlite", write_and_wait)
    bus.enqueue("t", 2)
    assert values.get(timeout=WITHIN_S) == 2
