"""A forked child keeps no lock and no connection of a store, so these end with a parent that is killed."""

import asyncio
import os
import socket
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.postgres_server import WITHIN_S, new_database, sql
from tests.support.running import until
from tests.support.runtime.forked_child import fork_after_next_call, forked_child
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.primary import PrimarySearch
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.sqlite.lock import LockFile

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")

SESSIONS = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'parent'"


def test_lock_of_sqlite_ends_with_the_parent(tmp_path: Path) -> None:
    with closing(LockFile(tmp_path / "lock")) as held, closing(LockFile(tmp_path / "lock")) as wanted:
        held.take()
        with forked_child():
            with pytest.raises(BlockingIOError):
                wanted.take()
            held.close()  # without a release, as by a kill
            wanted.take()


def test_lock_of_sqlite_ends_with_a_parent_that_forked_while_opening_it(tmp_path: Path) -> None:
    with closing(LockFile(tmp_path / "lock")) as wanted, fork_after_next_call(Path, "open") as await_child:
        with closing(LockFile(tmp_path / "lock")) as held:
            await_child()
            held.take()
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
