"""Races of stored queues on PostgreSQL: one transaction has run its statements, and commits after another has begun.

A deferred trigger holds the commits of the connection ``late`` until the test releases a lock.
"""

import asyncio
from functools import wraps

import psycopg
import pytest

from tests.support.postgres_server import WITHIN_S, new_database, sql, with_store_path
from tests.support.running import until
from tests.support.stores.queue_exchanges import exchange
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.stores.queues.database import NotCommitted
from zmqcluster.stores.queues.definitions import backfill_step, create_queue, read_scope
from zmqcluster.stores.queues.records import ACKNOWLEDGED, PAUSED, Heartbeat, NewMessage, QueueDefinition, TaskOutcome
from zmqcluster.stores.queues.repairs import drop_failed
from zmqcluster.stores.queues.retention import delete_step
from zmqcluster.stores.queues.store import QueueStore

PLAIN = QueueDefinition("s", "plain", ("t",), False)
ORDERED = QueueDefinition("s", "ordered", ("t",), True)
TABLES = ("zmqcluster_queues", "zmqcluster_messages", "zmqcluster_tasks")
HOLD = """
CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0 AS $$ BEGIN
    IF current_setting('application_name') = 'late' THEN PERFORM pg_advisory_xact_lock_shared(1); END IF;
    RETURN NULL;
END $$
"""
TRIGGER = """
CREATE CONSTRAINT TRIGGER hold AFTER INSERT OR UPDATE OR DELETE ON {}
INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hold()
"""
BLOCKED = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"

either_is_late = pytest.mark.parametrize("is_swapped", [False, True])


@pytest.fixture(scope="module")
def url():
    url = new_database()
    asyncio.run(QueueStore(PostgresStore(url)).open())
    sql(url, ";".join([HOLD, *map(TRIGGER.format, TABLES)]))
    return url


class Race:
    def __init__(self, url, control):
        self.control = control
        self.late = PostgresStore(f"{url}&application_name=late").queue_database(is_synced=True)
        self.other = PostgresStore(url).queue_database(is_synced=True)

    def column(self, query):
        return [each for (each,) in self.control.execute(query)]

    async def run(self, first, second, is_swapped=False):
        """Each takes a connection. The first commits when the second has ended or waits. Return both results."""
        if is_swapped:
            return (await self.run(second, first))[::-1]
        self.control.execute("SELECT pg_advisory_lock(1)")
        held = asyncio.create_task(first(self.late))
        await until(lambda: self.column(BLOCKED), WITHIN_S)
        passing = asyncio.create_task(second(self.other))
        await until(lambda: passing.done() or len(self.column(BLOCKED)) == 2, WITHIN_S)
        self.control.execute("SELECT pg_advisory_unlock(1)")
        return await asyncio.gather(held, passing)

    async def prepare(self, *steps):
        return await in_turn(*steps)(self.other)

    def stored(self):
        """Return the ids of the messages, and those of the tasks."""
        tasks = "SELECT id FROM zmqcluster_tasks LEFT JOIN zmqcluster_messages USING (number) ORDER BY id"
        return self.column("SELECT id FROM zmqcluster_messages ORDER BY id"), self.column(tasks)


@pytest.fixture
def race(url):
    with psycopg.connect(with_store_path(url), autocommit=True) as control:
        control.execute(";".join(f"DELETE FROM {table}" for table in TABLES))
        yield Race(url, control)


def on_real_loop(test):
    async def run(race, **arguments):
        try:
            await test(race, **arguments)
        finally:
            await race.late.close()
            await race.other.close()

    return wraps(test)(lambda **arguments: asyncio.run(run(**arguments)))


# --- the steps, each of which takes a connection


def in_turn(*steps):
    async def run(database):
        return [await step(database) for step in steps][-1]

    return run


def append(*ids):
    """They expire at once."""

    async def step(database):
        messages = [NewMessage(each, "t", 0, "", b"v") for each in ids]
        appended = None
        while appended is None:
            version, queues = await read_scope(database, "s")
            matching = {"t": [each.id for each in queues.values()]}
            appended = await database.run(MessageBatch("s", "publisher", version, messages, matching))
        return appended.new

    return step


def create(queue):
    async def step(database):
        try:
            return await create_queue(database, queue, 10**9)
        except NotCommitted:  # it waits only a second for its lock
            return await step(database)

    return step


def backfill(queue):
    async def step(database):
        while await backfill_step(database, queue, lambda _: True):
            pass

    return step


def turn(queue, holder, *outcomes, **options):
    async def step(database):
        try:
            return await exchange(database, queue, holder, *outcomes, **options)
        except NotCommitted:  # it waits only briefly for the lock of an ordered queue
            return await step(database)

    return step


def take(queue, holder="x"):
    return turn(queue, holder, count=1)


def finish(queue, lease, count=0):
    return turn(queue, lease.holder, TaskOutcome(lease, ACKNOWLEDGED), number=2, count=count)


# --- appends


@pytest.mark.parametrize("queue", [PLAIN, ORDERED], ids=["plain", "ordered"])
@on_real_loop
async def test_late_commit_is_taken_after_a_higher_number(race, queue):
    await race.prepare(create(queue))
    _, [first] = await race.run(append("late"), in_turn(append("early"), take(queue)))
    [second] = await race.prepare(finish(queue, first, count=1))
    assert (first.id, second.id) == ("early", "late")
    assert second.number < first.number


@on_real_loop
async def test_late_commit_does_not_pass_a_pause_of_an_ordered_queue(race):
    await race.prepare(create(ORDERED))
    _, [lease] = await race.run(append("late"), in_turn(append("early"), take(ORDERED)))
    assert await race.prepare(take(ORDERED, "y")) == []
    assert await race.prepare(turn(ORDERED, "x", TaskOutcome(lease, PAUSED, 60_000), number=2, count=1)) == []


@on_real_loop
async def test_retry_beside_its_own_late_commit_stores_once(race):
    await race.prepare(create(PLAIN))
    assert await race.run(append("m"), append("m")) == [[("m", "t")], []]
    assert race.stored() == (["m"], ["m"])


@either_is_late
@on_real_loop
async def test_new_queue_gets_a_concurrent_message_once(race, is_swapped):
    await race.run(append("m"), in_turn(create(PLAIN), backfill(PLAIN)), is_swapped)
    assert race.stored() == (["m"], ["m"])


# --- queues and turns


@on_real_loop
async def test_two_members_create_and_backfill_one_queue(race):
    await race.prepare(append("m"))
    assert await race.run(create(PLAIN), create(PLAIN._replace(is_ordered=True))) == [PLAIN, PLAIN]
    await race.run(backfill(PLAIN), backfill(PLAIN))
    assert race.stored() == (["m"], ["m"])


@pytest.mark.parametrize(("queue", "ids"), [(PLAIN, ["1", "2"]), (ORDERED, ["1"])], ids=["plain", "ordered"])
@on_real_loop
async def test_take_passes_an_uncommitted_one_unless_ordered(race, queue, ids):
    await race.prepare(create(queue), append("1", "2"))
    first, second = await race.run(take(queue, "x"), take(queue, "y"))
    assert [each.id for each in first + second] == ids


@on_real_loop
async def test_late_renewal_keeps_the_lease(race):
    [lease] = await race.prepare(create(PLAIN), append("m"), take(PLAIN))
    end = turn(PLAIN, "y", TaskOutcome(lease, PAUSED, last_heartbeat=1))
    await race.run(turn(PLAIN, "x", number=2, heartbeat=Heartbeat([lease.number], [lease.number])), end)
    assert race.column("SELECT state FROM zmqcluster_tasks") == ["running"]


@either_is_late
@on_real_loop
async def test_late_acknowledgement_beside_a_fetch_completes_the_message(race, is_swapped):
    [lease] = await race.prepare(create(PLAIN), append("m"), take(PLAIN))
    await race.prepare(turn(PLAIN, "y", TaskOutcome(lease, PAUSED, last_heartbeat=1)))
    take_over = turn(PLAIN, "y", number=2, count=1, source="retry")
    _, taken = await race.run(finish(PLAIN, lease), take_over, is_swapped)
    assert [each.holder for each in taken] == (["y"] if is_swapped else [])
    await race.prepare(finish(PLAIN, lease))  # as its consumer does, if the task was locked
    assert race.stored() == (["m"], [])


# --- deletion


@either_is_late
@on_real_loop
async def test_deletion_beside_a_backfill_leaves_no_task_without_its_message(race, is_swapped):
    [lease] = await race.prepare(create(PLAIN), append("m"), take(PLAIN))
    await race.prepare(finish(PLAIN, lease), create(ORDERED))
    await race.run(backfill(ORDERED), delete_step, is_swapped)
    assert race.stored() == (([], []) if is_swapped else (["m"], ["m"]))


@either_is_late
@pytest.mark.parametrize("count", [0, 1], ids=["alone", "with a fetch"])
@on_real_loop
async def test_message_that_expires_as_it_is_finished_is_deleted(race, is_swapped, count):
    [lease] = await race.prepare(create(PLAIN), append("m"), take(PLAIN))
    await race.run(finish(PLAIN, lease, count), delete_step, is_swapped)
    if is_swapped:  # the task was locked, so its consumer sends the acknowledgement again
        await race.prepare(finish(PLAIN, lease, count))
    await race.prepare(delete_step)
    assert race.stored() == ([], [])


@on_real_loop
async def test_expired_message_is_deleted_although_the_clock_of_its_consumer_is_late(race, monkeypatch):
    monkeypatch.setattr("zmqcluster.stores.queues.exchange_postgres._has_expired", lambda _: False)
    [lease] = await race.prepare(create(PLAIN), append("m"), delete_step, take(PLAIN))
    await race.prepare(finish(PLAIN, lease, count=1), delete_step)
    assert race.stored() == ([], [])


@on_real_loop
async def test_expired_message_that_two_queues_finish_together_is_deleted(race):
    [first] = await race.prepare(create(PLAIN), create(ORDERED), append("m"), delete_step, take(PLAIN))
    [second] = await race.prepare(take(ORDERED))
    await race.run(finish(PLAIN, first), in_turn(finish(ORDERED, second), delete_step))
    await race.prepare(delete_step)
    assert race.stored() == ([], [])


@on_real_loop
async def test_id_that_is_enqueued_during_its_deletion_is_new(race):
    [lease] = await race.prepare(create(PLAIN), append("m"), take(PLAIN))
    await race.prepare(finish(PLAIN, lease))
    await race.run(delete_step, append("m"))
    assert race.stored() == (["m"], ["m"])


@either_is_late
@on_real_loop
async def test_paused_task_is_either_taken_or_dropped(race, is_swapped):
    await race.prepare(create(PLAIN), append("m"))
    numbers = race.column("UPDATE zmqcluster_tasks SET state = 'paused' RETURNING number")
    fetched, dropped = await race.run(
        turn(PLAIN, "x", count=1, source="retry"),
        lambda database: drop_failed(database, PLAIN, numbers, fails_paused=True),
        is_swapped,
    )
    assert (len(fetched), len(dropped)) == ((0, 1) if is_swapped else (1, 0))
    assert race.stored() == ((["m", "m"], []) if is_swapped else (["m"], ["m"]))  # a drop leaves a tombstone
