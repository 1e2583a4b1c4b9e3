"""A node without peers on SQLite answers reads from memory, and misses no change of another program."""

import asyncio
import mmap
import os
import sqlite3
import struct
import subprocess
import sys
from contextlib import closing
from functools import wraps

import pytest

import zmqcluster as zc
from zmqcluster.core import CommitWatch
from zmqcluster.stores.sqlite import pin
from zmqcluster.stores.sqlite.store import SqliteStore
from zmqcluster.stores.store import Change, Key
from zmqcluster.support.system.files import HAS_LASTING_LOCKS

KEY = Key("watched accounts", "ada")
SET_BALANCE = "UPDATE zmqcluster_state SET state = ?, revision = revision + 1, writer = 'other' WHERE name = 'ada'"
EXECUTE = """import sqlite3, sys
sqlite3.connect(sys.argv[1], autocommit=True).execute(sys.argv[2], [sys.stdin.buffer.read()])"""
TRY_LOCK = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'r+b'), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 120)"

needs_lasting_locks = pytest.mark.skipif(not HAS_LASTING_LOCKS, reason="each read asks the store on this system")


class Account(zc.GenServer, durable=KEY.kind):
    balance: int = 0

    @zc.call
    def deposit(self, amount: int) -> None:
        self.balance += amount

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.balance


class CountingStore(SqliteStore):
    checks_count = 0

    async def check(self, changes):
        self.checks_count += 1
        return await super().check(changes)


@pytest.fixture(params=[None, 4], ids=["plain", "shards"])
def accounts(request):
    return zc.Workers(Account, shards=request.param)


@pytest.fixture
def store(tmp_path):
    return CountingStore(tmp_path / "state.db")


def on_lone_node(test):
    """Run the test on a real node, on which the account has 50, and has been read."""

    @wraps(test)
    def run(accounts, store, **fixtures):
        async def main():
            await zc.Supervisor.start_link([accounts])
            await accounts["ada"].deposit(50)
            await read_until_quiet(accounts, store)
            await test(accounts, store, **fixtures)

        zc.run(main, store=store)

    return run


async def read_until_quiet(accounts, store):
    for _ in range(3):
        await accounts["ada"].read()
    store.checks_count = 0


async def set_balance(store, balance):
    (saved,) = await store.load([KEY])
    assert await store.save([Change(KEY, "other", saved.revision, 1, zc.encode({"balance": balance}))]) == [True]


async def set_balance_elsewhere(path, balance):
    other = SqliteStore(path)
    await set_balance(other, balance)
    await other.close()


@needs_lasting_locks
@on_lone_node
async def test_the_nodes_own_changes_cause_no_checks(accounts, store):
    for number in range(1, 21):
        await accounts["bob"].deposit(1)
        assert (await accounts["ada"].read(), await accounts["bob"].read()) == (50, number)
    assert store.checks_count < 10  # the periodic check and idle checkpoints may cause a few


@needs_lasting_locks
@on_lone_node
async def test_the_programs_own_stored_queues_cause_no_checks(accounts, store):
    queues = store.queue_database(is_synced=False)
    await queues.write(("CREATE TABLE numbers (number)", {}))
    await read_until_quiet(accounts, store)
    for number in range(20):
        commit = asyncio.ensure_future(queues.write(("INSERT INTO numbers VALUES (:number)", {"number": number})))
        while not commit.done():
            assert await accounts["ada"].read() == 50
            await asyncio.sleep(0)
    assert store.checks_count < 10
    await set_balance_elsewhere(store.path, 100)
    await queues.write(("INSERT INTO numbers VALUES (0)", {}))
    assert await accounts["ada"].read() == 100, "the queue's commit has hidden the one before it"
    await queues.close()


@pytest.mark.parametrize("writer", ["another store", "the node's store", "plain SQL"])
@on_lone_node
async def test_a_read_shows_each_change_that_no_server_of_the_node_has_made(accounts, store, writer):
    for balance in (100, 150):
        if writer == "plain SQL":
            with closing(sqlite3.connect(store.path)) as database, database:
                database.execute(SET_BALANCE, (zc.encode({"balance": balance}),))
        elif writer == "another store":
            await set_balance_elsewhere(store.path, balance)
        else:
            await set_balance(store, balance)
        await accounts["bob"].deposit(1)
        await accounts["bob"].read()  # takes the news, which counts for the other workers too
        assert await accounts["ada"].read() == balance
        await read_until_quiet(accounts, store)


@on_lone_node
async def test_a_read_shows_the_change_of_a_second_instance_on_the_node(accounts, store):
    twin = await Account.start(name="ada")
    await twin.deposit(1)
    assert await accounts["ada"].read() == 51


@on_lone_node
async def test_a_read_shows_a_change_after_a_fork(accounts, store):
    with pytest.warns(DeprecationWarning, match="multi-threaded"):
        if not (child := os.fork()):
            os._exit(0)
    os.waitpid(child, 0)
    await set_balance_elsewhere(store.path, 100)  # as the only connection, it deletes the index that was mapped
    assert await accounts["ada"].read() == 100


@on_lone_node
async def test_a_read_shows_a_change_in_a_log_that_has_replaced_the_open_one(accounts, store):
    with closing(sqlite3.connect(store.path)) as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    await read_until_quiet(accounts, store)
    for suffix in ("-wal", "-shm"):
        pin.beside(store.path, suffix).unlink()
    command = [sys.executable, "-Sc", EXECUTE, store.path, SET_BALANCE]
    subprocess.run(command, input=zc.encode({"balance": 100}), check=True)
    assert await accounts["ada"].read() == 100


@needs_lasting_locks
def test_the_watch_releases_no_lock_of_sqlite(store):
    async def main():
        watch = CommitWatch()
        store.show_commits(watch, lambda: False)
        await store.check([])
        with closing(sqlite3.connect(store.path)) as database:
            database.execute("BEGIN IMMEDIATE")
            watch.detach()
            command = [sys.executable, "-Sc", TRY_LOCK, pin.beside(store.path, "-shm")]
            assert b"BlockingIOError" in subprocess.run(command, capture_output=True).stderr
        await store.close()

    asyncio.run(main())


def test_without_lasting_locks_each_read_asks_the_store(accounts, store, monkeypatch):
    @on_lone_node
    async def read_ten_times(accounts, store):
        for _ in range(10):
            await accounts["ada"].read()
        assert store.checks_count >= 10

    monkeypatch.setattr(pin, "HAS_LASTING_LOCKS", False)
    read_ten_times(accounts, store)


def test_only_one_commit_counts_as_the_programs_own():
    header, watch = mmap.mmap(-1, 48), CommitWatch()

    def commit(number, checksum):
        struct.pack_into("=8xI12xQ", header, 0, number, checksum)

    assert watch.take_news(), "a watch that is not attached knows nothing"
    commit(2**32 - 1, 1)
    watch.attach(header, lambda: True)
    assert [watch.take_news(), watch.take_news()] == [True, False]
    watch.begin_commit()
    commit(0, 2)
    assert not watch.take_news()
    watch.end_commit()
    assert not watch.take_news()
    watch.begin_commit()
    commit(2, 3)
    watch.end_commit()
    assert [watch.take_news(), watch.take_news()] == [True, False]
    commit(2, 4)  # after a recovery, the numbers have begun again
    assert watch.take_news()
