"""A forked child keeps no lock and no connection of a store, so these end with a parent that is killed."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.support.postgres_server import WITHIN_S, new_database, sql
from tests.support.running import until
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.primary import PrimarySearch
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.sqlite.lock import LockFile

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")

SESSIONS = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'parent'"


@contextmanager
def forked_child() -> Iterator[None]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        if not (pid := os.fork()):
            try:
                theirs.send(b"!")
                signal.pause()
            finally:
                os._exit(0)
        try:
            ours.recv(1)
            yield
        finally:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)


def test_lock_of_sqlite_ends_with_the_parent(tmp_path: Path) -> None:
    with closing(LockFile(tmp_path / "lock")) as held, closing(LockFile(tmp_path / "lock")) as wanted:
        held.take()
        with forked_child():
            with pytest.raises(BlockingIOError):
                wanted.take()
            held.close()  # without a release, as by a kill
            wanted.take()


def test_connection_to_postgres_ends_with_the_parent() -> None:
    url = new_database()

    async def check() -> None:
        search = PrimarySearch(PostgresUrl(f"{url}&application_name=parent"))
        with closing(await search.connect()) as connection, forked_child(), socket.socket() as unconnected:
            assert await connection.fetch(Statement(SESSIONS))
            os.dup2(unconnected.fileno(), connection.fileno())  # without a goodbye, as by a kill
            await until(lambda: not sql(url, SESSIONS), WITHIN_S)

    asyncio.run(check())
