"""What a SQLite store does and says while somebody else holds its lock."""

import asyncio
import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import zmqcluster as zc
from zmqcluster.__main__ import main as command
from zmqcluster.stores.queues.database import NotCommitted
from zmqcluster.stores.sqlite import SqliteStore, lock
from zmqcluster.support.system import files

CHANGE = ("UPDATE zmqcluster_store SET id = id", {})
WRITER = """
import pathlib, sqlite3, sys
from zmqcluster.stores.sqlite.file import SqliteFile
if sys.argv[2] == "ours":
    transaction = SqliteFile(pathlib.Path(sys.argv[1])).transaction()
    transaction.__enter__()
else:
    (connection := sqlite3.connect(sys.argv[1])).execute("BEGIN IMMEDIATE")
print(flush=True)
sys.stdin.read()
"""
on_linux = pytest.mark.skipif(not files.LOCKS.exists(), reason="only Linux tells who holds a lock")


@pytest.fixture
def path(tmp_path, monkeypatch):
    async def fill():
        async with zc.AsyncBus("docs") as bus:
            await bus.consume("t", print, queue="workers")

    zc.run(fill, store=tmp_path / "s.db")
    monkeypatch.setattr(lock, "LOCK_S_MAX", 0.01)
    return tmp_path / "s.db"


@pytest.fixture
def writer(path, request):
    arguments = [sys.executable, "-c", WRITER, path, getattr(request, "param", "ours")]
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield process


def error_of_a_write(path):
    async def write():
        database = SqliteStore(path).queue_database(is_synced=True)
        try:
            with pytest.raises(NotCommitted) as raised:
                await database.write(CHANGE)
            return str(raised.value)
        finally:
            await database.close()

    return asyncio.run(write())


@on_linux
@pytest.mark.parametrize("writer", ["ours", "foreign"], indirect=True)
def test_error_names_the_process_that_is_writing(path, writer):
    assert error_of_a_write(path).startswith(f"process {writer.pid} (")


def test_error_gives_a_hint_where_the_process_is_unknown(path, writer, monkeypatch):
    monkeypatch.setattr(files, "LOCKS", path.with_name("missing"))
    assert f"`lsof {path}-lock`" in error_of_a_write(path)


def test_command_lists_the_queues_beside_a_stopped_writer(path, writer, capsys):
    assert command(["queues", "--store", str(path)]) == 0
    assert "workers" in capsys.readouterr().out


def test_file_that_was_opened_beside_a_writer_commits_after_it(path, writer):
    async def main():
        database = SqliteStore(path).queue_database(is_synced=True)
        await database.read(("SELECT 1", {}))
        writer.kill()
        writer.wait()
        await database.write(("UPDATE zmqcluster_store SET id = 'new'", {}))
        await database.close()

    asyncio.run(main())
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("SELECT id FROM zmqcluster_store").fetchall() == [("new",)]


def test_enqueue_in_the_callers_own_transaction_says_so(path, monkeypatch):
    monkeypatch.setattr("zmqcluster.bus.stored_queues.appender.SHORT_LOCK_S", 0.01)

    async def main():
        async with zc.AsyncBus("docs") as bus:
            await bus.enqueue("t", 0)
            with closing(sqlite3.connect(path)) as own:
                own.execute("BEGIN IMMEDIATE")
                text = "not answered"
                while "not answered" in text:  # a busy machine may take longer than timeout_s to meet the lock
                    with pytest.raises(zc.EnqueueError, match="was not stored") as raised:
                        await bus.enqueue("t", 1, timeout_s=0.1)
                    text = str(raised.value)
            await bus.enqueue("t", 2)
        return text

    text = zc.run(main, store=path)
    assert "commit that transaction first" in text
    assert "another process" not in text
    assert f"process {os.getpid()}" not in text
