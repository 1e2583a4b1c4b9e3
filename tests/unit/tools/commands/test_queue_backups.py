"""``backup`` and ``restore`` carry the stored queues, without their leases."""

import asyncio
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.postgres_server import WITHIN_S, new_database, new_role, sql
from tests.support.running import until
from tests.support.stores.either_store import execute, remove_stored_queues
from tests.support.stores.queue_exchanges import exchange
from zmqcluster.__main__ import main as command
from zmqcluster.stores.backup import BackupItem
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.postgres import backup as postgres_backup
from zmqcluster.stores.postgres.migration_sql import GRANTS
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.stores.queues.database import QueueDatabase
from zmqcluster.stores.queues.definitions import backfill_step, create_queue, read_scope
from zmqcluster.stores.queues.records import ACKNOWLEDGED, FAILED, NewMessage, QueueDefinition, TaskLease, TaskOutcome
from zmqcluster.stores.queues.store import QueueStore

WORKERS = QueueDefinition("docs", "workers", ("new",), False)
AUDIT = WORKERS._replace(name="audit")
DAY_MS = 86_400_000
MESSAGES = """
SELECT id, scope, topic, publisher, time_ms, expires_ms, status, headers, value FROM zmqcluster_messages ORDER BY number
"""
BLOCKED = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture(params=["sqlite", "postgres"])
def store(request: pytest.FixtureRequest) -> str:
    return "docs.db" if request.param == "sqlite" else new_database()


@asynccontextmanager
async def opened(store: str) -> AsyncIterator[QueueDatabase]:
    queues = QueueStore(open_store(store))
    try:
        await queues.open()
        yield queues.synced
    finally:
        await queues.close()


async def batch_of(database: QueueDatabase, ids: str, size: int = 1) -> MessageBatch:
    version, queues = await read_scope(database, "docs")
    messages = [NewMessage(each, "new", DAY_MS, '{"by": "é"}', b"\0" + each.encode() * size) for each in ids]
    return MessageBatch("docs", "front", version, messages, {"new": [queue.id for queue in queues.values()]})


async def enqueue(store: str, ids: str, size: int = 1) -> None:
    """Store a message for each character of ``ids``."""
    async with opened(store) as database:
        if ids:
            assert await database.run(await batch_of(database, ids, size))


async def fill(store: str) -> TaskLease:
    """Leave z handled, y failed, x running and w waiting, and AUDIT before its backfill. Return the lease of x."""
    async with opened(store) as database:
        await create_queue(database, WORKERS, DAY_MS)
        await database.run(await batch_of(database, "1z2yxw3"))
        await create_queue(database, AUDIT, DAY_MS)
        _, handled, _, failed, running = await exchange(database, WORKERS, "consumer", count=5)
        outcomes = TaskOutcome(handled, ACKNOWLEDGED), TaskOutcome(failed, FAILED, error="no paper")
        await exchange(database, WORKERS, "consumer", *outcomes)
    execute(store, "DELETE FROM zmqcluster_messages WHERE id IN ('1', '2', '3')")  # for gaps in the numbers
    return running


def tasks_of(store: str, queue: QueueDefinition) -> list[Any]:
    tasks = f"zmqcluster_tasks JOIN zmqcluster_messages USING (number) WHERE queue = {queue.id}"
    return execute(store, f"SELECT id, state, failed_count, error, holder FROM {tasks} ORDER BY number")


RESTORED = [("y", "failed", 1, "no paper", ""), ("x", "paused", 0, "", ""), ("w", "waiting", 0, "", "")]


@pytest.mark.always
def test_queues_move_to_postgres_and_back_with_the_usual_grants(capsys: pytest.CaptureFixture[str]) -> None:
    async def continue_on(store: str) -> None:
        await enqueue(store, "v")
        async with opened(store) as database:
            while await backfill_step(database, AUDIT, lambda _: True):
                pass

    asyncio.run(fill("first.db"))
    url = new_database()
    asyncio.run(enqueue(url, ""))
    role, as_app = new_role(url)
    sql(url, GRANTS.format(role))
    assert command(["restore", "first.db", "--store", as_app]) == 0
    assert command(["backup", "monday.db", "--store", as_app]) == 0
    assert command(["restore", "monday.db", "--store", "last.db"]) == 0
    assert capsys.readouterr().out.count("0 states; 2 stored queues; 4 enqueued messages\n") == 3
    for store in (as_app, "monday.db", "last.db"):
        assert execute(store, MESSAGES) == execute("first.db", MESSAGES)
        asyncio.run(continue_on(store))
        assert tasks_of(store, WORKERS) == [*RESTORED, ("v", "waiting", 0, "", "")]
        assert [task[0] for task in tasks_of(store, AUDIT)] == list("zyxwv")


def test_a_restore_voids_leases_and_cached_definitions(store: str) -> None:
    async def main() -> None:
        lease = await fill(store)
        async with opened(store) as database:
            stale = await batch_of(database, "v")
            assert command(["backup", "monday.db", "--store", store]) == 0
            await enqueue(store, "u")
            assert await asyncio.to_thread(command, ["restore", "monday.db", "--store", store, "--replace"]) == 0
            assert await database.run(stale) is None
            await exchange(database, WORKERS, "consumer", TaskOutcome(lease, FAILED, error="too late"))

    asyncio.run(main())
    assert tasks_of(store, WORKERS) == RESTORED
    assert execute(store, "SELECT max(due_ms) FROM zmqcluster_tasks") == [(0,)]


@pytest.mark.parametrize("backups", [["monday.db"], ["monday.db", "empty.db", "monday.db"]], ids=["one", "several"])
@pytest.mark.parametrize("is_fetched_again", [False, True])
def test_a_success_from_before_a_restore_acknowledges_nothing(
    store: str, backups: list[str], is_fetched_again: bool
) -> None:
    """The restore may have undone what that attempt committed."""

    async def main() -> None:
        await enqueue("empty.db", "")
        async with opened(store) as database:
            await create_queue(database, WORKERS, DAY_MS)
            await enqueue(store, "x")
            assert command(["backup", "monday.db", "--store", store]) == 0
            leases = []
            for number, backup in enumerate(backups, 1):
                leases += await exchange(database, WORKERS, "consumer", number=number, count=1)
                assert await asyncio.to_thread(command, ["restore", backup, "--store", store, "--replace"]) == 0
            if is_fetched_again:
                assert await exchange(database, WORKERS, "other", count=1)
            assert leases
            await exchange(database, WORKERS, "consumer", *[TaskOutcome(each, ACKNOWLEDGED) for each in leases])

    asyncio.run(main())
    assert [task[:2] for task in tasks_of(store, WORKERS)] == [("x", "running" if is_fetched_again else "waiting")]


def test_a_first_append_waits_for_a_restore_and_sees_its_queues() -> None:
    """Otherwise its message would be stored without a task."""
    source, target = new_database(), new_database()

    async def main() -> None:
        await fill(source)
        loop = asyncio.get_running_loop()
        appends = []
        async with opened(target) as database:
            batch = await batch_of(database, "v")

            def items() -> Iterator[BackupItem]:
                yield from postgres_backup.read_rows(source)
                appends.append(asyncio.run_coroutine_threadsafe(database.run(batch), loop))
                asyncio.run(until(lambda: appends[0].done() or sql(target, BLOCKED) != [], WITHIN_S))

            await asyncio.to_thread(postgres_backup.restore_rows, target, items(), may_replace=False)
            assert await asyncio.wrap_future(appends[0]) is None

    asyncio.run(main())


def test_messages_are_only_replaced_on_request(store: str, capsys: pytest.CaptureFixture[str]) -> None:
    asyncio.run(enqueue("old.db", ""))
    remove_stored_queues("old.db")
    asyncio.run(enqueue(store, "ab"))
    assert command(["restore", "old.db", "--store", store]) == 2
    refusal = capsys.readouterr().err
    assert "2 message(s) of stored queues" in refusal
    assert "does not merge" in refusal
    assert len(execute(store, MESSAGES)) == 2
    assert command(["restore", "old.db", "--store", store, "--replace"]) == 0
    assert execute(store, MESSAGES) == []


def test_a_deleted_queue_does_not_prevent_a_restore(store: str) -> None:
    async def create() -> None:
        async with opened(store) as database:
            await create_queue(database, AUDIT, DAY_MS)

    asyncio.run(create())
    asyncio.run(enqueue("without.db", "a"))
    assert command(["queues", "--store", store, "--queue", "audit", "--delete"]) == 0
    assert command(["restore", "without.db", "--store", store]) == 0


def test_a_queue_that_the_backup_lacks_is_only_deleted_on_request(
    store: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """As when a member is started on the new store before the move."""

    async def create(name: str, queue: QueueDefinition) -> None:
        async with opened(name) as database:
            await create_queue(database, queue, DAY_MS)

    asyncio.run(create(store, AUDIT))
    asyncio.run(create("same.db", AUDIT))
    asyncio.run(create("changed.db", AUDIT._replace(topics=("old",))))
    asyncio.run(enqueue("without.db", "a"))
    for backup in ("changed.db", "without.db"):
        assert command(["restore", backup, "--store", store]) == 2
        assert "the stored queue 'audit' in 'docs'" in capsys.readouterr().err
        assert execute(store, "SELECT topics FROM zmqcluster_queues") == [('["new"]',)]
        assert execute(store, MESSAGES) == []
    assert command(["restore", "same.db", "--store", store]) == 0
    assert command(["restore", "without.db", "--store", store, "--replace"]) == 0
    assert execute(store, "SELECT topics FROM zmqcluster_queues") == []


def test_missing_tables_never_lose_queues_silently(store: str, capsys: pytest.CaptureFixture[str]) -> None:
    asyncio.run(fill("full.db"))
    asyncio.run(enqueue(store, "a"))
    execute(store, "DROP TABLE zmqcluster_tasks")
    assert command(["backup", "monday.db", "--store", store]) == 2
    assert "zmqcluster_tasks has been dropped" in capsys.readouterr().err
    remove_stored_queues(store)
    assert command(["backup", "monday.db", "--store", store]) == 0
    assert command(["restore", "monday.db", "--store", store]) == 0
    assert command(["restore", "full.db", "--store", store]) == 2
    assert "zmqcluster upgrade" in capsys.readouterr().err
    assert command(["upgrade", "--store", store]) == 0
    assert command(["restore", "full.db", "--store", store]) == 0
    assert tasks_of(store, WORKERS) == RESTORED


def test_large_values_are_not_in_memory_together(monkeypatch: pytest.MonkeyPatch) -> None:
    size = 200_000
    ids = "".join(map(chr, range(40, 120)))
    monkeypatch.setattr(postgres_backup, "PAGE_BYTES", size)
    url = new_database()
    asyncio.run(enqueue("first.db", ids, size))
    assert command(["backup", "copy.db", "--store", "first.db"]) == 0  # which also imports the commands
    tracemalloc.start()
    try:
        assert command(["restore", "copy.db", "--store", url]) == 0
        assert command(["backup", "last.db", "--store", url]) == 0
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < len(ids) * size / 2
    assert execute("last.db", MESSAGES) == execute("first.db", MESSAGES)
