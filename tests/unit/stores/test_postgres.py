"""PostgreSQL on bad days: which errors end a start, and which ones pass, such as those of a full disk."""

import asyncio
import random
from contextlib import closing
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

import psycopg
import pytest

from tests.support.postgres_server import Server, new_database, sql, with_store_path
from zmqcluster.errors import ConfigError
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.store import Change, Key, RevisionsWentBack

KEY = Key("donors", "aisha")
WRONG_PASSWORD = b'SFATAL\0C28P01\0Mpassword authentication failed for user "app"\0\0'
STARTING = b"SFATAL\0C57P03\0Mthe database system is starting up\0\0"
DISK_IS_FULL = """
CREATE FUNCTION raise_disk_full() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'could not extend file "base/5/1": No space left on device' USING ERRCODE = 'disk_full';
END $$;
CREATE TRIGGER full_disk BEFORE INSERT ON zmqcluster_state EXECUTE FUNCTION raise_disk_full();
"""


async def identity(url: str) -> str:
    store = PostgresStore(url)
    try:
        return await store.identity()
    finally:
        await store.close()


def test_a_database_or_user_that_does_not_exist_is_named_at_the_start() -> None:
    url = new_database()
    with pytest.raises(ConfigError, match=r'refuses this node: .*database "lost" does not exist'):
        asyncio.run(identity(f"postgresql://test@/lost?{url.partition('?')[2]}"))
    with pytest.raises(ConfigError, match=r'role "nobody" does not exist'):
        asyncio.run(identity(url.replace("test@", "nobody@")))


@pytest.mark.parametrize(("answer", "error"), [(WRONG_PASSWORD, ConfigError), (STARTING, OSError)])
def test_a_wrong_password_ends_the_start_and_a_server_that_starts_is_waited_for(
    answer: bytes, error: type[Exception], tmp_path: Path
) -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1_000)
        writer.write(b"E" + (len(answer) + 4).to_bytes(4, "big") + answer)
        writer.close()

    async def main() -> None:
        async with await asyncio.start_unix_server(refuse, tmp_path / ".s.PGSQL.5432"):
            with pytest.raises(error, match=r"password authentication|starting up"):
                await identity(f"postgresql://app:secret@/shop?host={tmp_path}&gssencmode=disable")

    asyncio.run(main())


def test_batches_are_larger_for_a_distant_server_whose_latency_is_probed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def counts_at(store: PostgresStore, latency_s: float, commits_count: int) -> list[int]:
        clock = SimpleNamespace(monotonic=count(0.0, latency_s).__next__)
        monkeypatch.setattr("zmqcluster.stores.postgres.store.time", clock)
        counts = []
        for _ in range(commits_count):
            assert await store.save([Change(KEY, "writer", 0, 1, b"state")]) == [True]
            counts.append(store.batch_count)
        return counts

    async def main() -> None:
        store = PostgresStore(new_database())
        assert await counts_at(store, 1 / 16, 5) == [1_000, 1_000, 1_000, 10, 1_000]
        assert await counts_at(store, 1 / 256, 1) == [390]
        assert await counts_at(store, 1 / 1024, 2) == await counts_at(store, 1 / 16, 2) == [250, 250]
        await store.close()  # as after a failure
        assert await counts_at(store, 1 / 16, 1) == [1_000]
        await store.close()

    asyncio.run(main())


def test_a_database_that_is_gone_after_the_start_is_waited_for() -> None:
    url = new_database()
    name = url.partition("@/")[2].partition("?")[0]

    async def main() -> None:
        store = PostgresStore(url)
        await store.identity()
        await store.close()
        with psycopg.connect(url.replace(f"/{name}?", "/postgres?"), autocommit=True) as connection:
            connection.execute(f"DROP DATABASE {name}".encode())
        with pytest.raises(OSError, match="does not exist"):
            await store.identity()

    asyncio.run(main())


def test_a_name_that_is_too_long_for_the_index_is_refused_and_not_tried_again() -> None:
    async def main() -> None:
        store = PostgresStore(new_database())
        long = random.Random(1).randbytes(2_000).hex()
        with pytest.raises(ConfigError, match="2,600 bytes"):
            await store.save([Change(Key("donors", long), "w", 0, 1, b"state")])
        assert await store.save([Change(Key("donors", long[:2_600]), "w", 0, 1, b"state")]) == [True]
        await store.close()

    asyncio.run(main())


@pytest.fixture(scope="module")
def url() -> str:
    return new_database()


def test_a_database_that_becomes_read_only_delays_changes_and_can_be_read(url: str) -> None:
    name = url.partition("@/")[2].partition("?")[0]

    def set_read_only(value: str) -> None:
        with psycopg.connect(with_store_path(url), autocommit=True) as connection:
            connection.execute("SET default_transaction_read_only = off")
            connection.execute(f"ALTER DATABASE {name} SET default_transaction_read_only = {value}".encode())

    async def main() -> None:
        store = PostgresStore(url)
        assert await store.save([Change(KEY, "a", 0, 1, b"1")]) == [True]
        await store.close()  # the setting is for new connections
        set_read_only("on")
        for _ in range(2):
            assert (await store.load([KEY]))[0].state == b"1"
            with pytest.raises(OSError, match="read-only transaction: is it a standby"):
                await store.save([Change(KEY, "a", 0, 1, b"2")])
        set_read_only("off")
        assert await store.save([Change(KEY, "a", 0, 1, b"2")]) == [True]
        assert (await store.load([KEY]))[0].state == b"2"
        await store.close()

    asyncio.run(main())


def test_a_table_that_was_dropped_is_created_again_only_when_the_loss_is_accepted(url: str) -> None:
    change = [Change(Key("donors", "dropped"), "a", 0, 1, b"1")]

    async def main() -> None:
        store = PostgresStore(url)
        await store.save(change)
        with psycopg.connect(with_store_path(url), autocommit=True) as connection:
            connection.execute("DROP TABLE zmqcluster_state")
        with pytest.raises(OSError, match="does not exist"):
            await store.save(change)
        with pytest.raises(ConfigError, match="has been dropped"):
            await store.save(change)
        with psycopg.connect(with_store_path(url), autocommit=True) as connection:
            connection.execute("DROP FUNCTION zmqcluster_index_rows CASCADE")
        with pytest.raises(RevisionsWentBack, match="is gone"):
            await store.save(change)
        assert await store.save(change) == [True]
        await store.close()

    asyncio.run(main())


@pytest.mark.parametrize("request_name", ["save", "check"])
def test_a_restored_row_is_noticed_once_and_nothing_is_written_over_it(url: str, request_name: str) -> None:
    change = Change(Key("restored", request_name), "a", 0, 1, b"1")
    other = Change(Key("restored", f"{request_name} other"), "a", 0, 1, b"1")

    async def main() -> None:
        store = PostgresStore(url)
        assert await store.save([change]) == await store.save([change]) == [True]
        sql(url, f"UPDATE zmqcluster_state SET revision = revision - 1, state = '0' WHERE name = '{request_name}'")
        with pytest.raises(RevisionsWentBack, match="has revision"):
            await getattr(store, request_name)([other, change])
        assert [saved.state for saved in await store.load([change.key, other.key])] == [b"0", None]
        assert await store.save([other]) == [True]
        await store.close()

    asyncio.run(main())


def test_crash_loses_no_acknowledged_change_despite_asynchronous_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zmqcluster.stores.postgres.connection.UNCHECKED_S", 0.0)  # however quick the restart is
    options = "-c synchronous_commit=off -c wal_writer_delay=10s -c fsync=off"  # the kernel does not crash

    async def main(server: Server) -> None:
        store = PostgresStore(server.url)
        for number in range(20):
            assert await store.save([Change(KEY, "a", 0, 1, b"%d" % number)]) == [True]
        server.crash()
        server.start(options)
        assert (await store.load([KEY]))[0].state == b"19"
        await store.close()

    with closing(Server()) as server:
        server.start(options)
        asyncio.run(main(server))


def test_a_request_that_was_given_up_and_arrives_late_replaces_no_later_state(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, key, late = PostgresStore(url), Key("donors", "late"), []

    async def save(state: bytes) -> None:
        assert await store.save([Change(key, "a", 0, 1, state)]) == [True]

    async def give_up(*request: Any) -> NoReturn:
        late.append(request)
        raise TimeoutError

    async def main() -> None:
        await save(b"0")
        with monkeypatch.context() as slow, pytest.raises(TimeoutError):
            slow.setattr(store, "_fetch", give_up)
            await save(b"1")
        await save(b"1")
        await save(b"2")
        await store._fetch(*late[0])
        assert (await store.load([key]))[0].state == b"2"
        await store.close()

    asyncio.run(main())


def test_a_full_disk_delays_changes_until_there_is_room(url: str) -> None:
    async def main() -> None:
        store, key = PostgresStore(url), Key("donors", "omar")
        assert await store.save([Change(key, "a", 0, 1, b"1")]) == [True]
        with psycopg.connect(with_store_path(url), autocommit=True) as connection:
            connection.execute(DISK_IS_FULL)
            with pytest.raises(OSError, match="No space left on device"):
                await store.save([Change(key, "a", 0, 1, b"2")])
            assert (await store.load([key]))[0].state == b"1"
            connection.execute("DROP TRIGGER full_disk ON zmqcluster_state")
        assert await store.save([Change(key, "a", 0, 1, b"2")]) == [True]
        await store.close()

    asyncio.run(main())
