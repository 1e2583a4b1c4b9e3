"""A primary with a synchronous standby: the store finds the primary, and returns nothing that a failover can undo."""

import asyncio
import os
import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.postgres_server import WITHIN_S, Server, sql
from tests.support.running import until
from zmqcluster.stores.postgres import client as postgres_client
from zmqcluster.stores.postgres import primary as postgres_primary
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.row_store import InboxRange, Letter, RowChange, RowWrites
from zmqcluster.stores.store import Change, Key

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


class Pair(NamedTuple):
    primary: Server
    standby: Server

    async def until_a_commit_waits(self, request: asyncio.Future[object]) -> None:
        await until(lambda: request.done() or sql(self.primary.url, f"SELECT pid {WAITING}") != [], WITHIN_S)
        assert not request.done()


def url_of(*folders: Path) -> str:
    return f"postgresql://test@/postgres?host={','.join(map(str, folders))}"


@contextmanager
def running_pair() -> Iterator[Pair]:
    with closing(Server()) as primary:
        primary.start("-c synchronous_standby_names=* -c client_min_messages=error -c fsync=off")
        with closing(Server(primary)) as standby:
            standby.start("-c fsync=off")
            yield Pair(primary, standby)


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    with running_pair() as running:
        yield running


@contextmanager
def frozen(server: Server, which: str) -> Iterator[None]:
    """Stop the processes of a server that meet a condition on pg_stat_activity."""
    pids = [pid for (pid,) in sql(server.url, f"SELECT pid FROM pg_stat_activity WHERE {which}")]
    assert pids
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def test_the_primary_is_found_behind_a_standby_and_a_silent_host(pair: Pair, tmp_path: Path) -> None:
    writers: list[asyncio.StreamWriter] = []

    async def main() -> None:
        async with await asyncio.start_unix_server(
            lambda _, writer: writers.append(writer), tmp_path / ".s.PGSQL.5432"
        ):
            store = PostgresStore(url_of(tmp_path, pair.standby.folder, pair.primary.folder))
            assert await store.save([Change(Key("donors", "found"), "a", 0, 1, b"1")]) == [True]
            await store.close()
            assert writers
            for writer in writers:
                writer.close()

    asyncio.run(main())


def test_a_standby_is_read_only_if_the_url_allows_it(pair: Pair, tmp_path: Path) -> None:
    async def main() -> None:
        primary, standby = (
            PostgresStore(pair.primary.url),
            PostgresStore(f"{pair.standby.url}&target_session_attrs=any"),
        )
        identity = await primary.identity()
        with pytest.raises(OSError, match=r"is a standby.*target_session_attrs=any"):
            await PostgresStore(pair.standby.url).identity()
        with pytest.raises(OSError, match=r"No such file.*session is read-only"):
            await PostgresStore(url_of(tmp_path, pair.standby.folder)).identity()
        await until(lambda: sql(pair.standby.url, "SELECT to_regclass('zmqcluster_store')") != [(None,)], WITHIN_S)
        assert await standby.identity() == identity
        await primary.close()
        await standby.close()

    asyncio.run(main())


@pytest.mark.parametrize("then", ["retry", "load", "check", "states", "retry with rows", "read_mail"])
@pytest.mark.parametrize("ending", ["cancel", "terminate"])
def test_a_commit_that_the_standby_lacks_is_not_acknowledged(pair: Pair, ending: str, then: str) -> None:
    change = Change(Key(f"{ending} {then}", "aisha"), "a", 0, 1, b"1")
    letter = Letter(change.key, b"1", change.key, 0, b"")
    if then in ("retry with rows", "read_mail"):
        change = RowChange.of(change, RowWrites(1, 1, sent=[letter]))

    async def ask(writer: PostgresStore, reader: PostgresStore) -> object:
        if then == "read_mail":
            return await reader.read_mail([InboxRange(change.key, 0, 5)]) == [([letter], False)]
        if then.startswith("retry"):
            return await writer.save([change]) == [True]
        if then == "load":
            return (await reader.load([change.key]))[0].state == b"1"
        if then == "check":
            return await reader.check([change]) == [True]
        return [saved.state async for _, saved in reader.states(change.key.kind)] == [b"1"]

    async def main() -> None:
        writer, reader = PostgresStore(pair.primary.url), PostgresStore(pair.primary.url)
        assert await writer.identity() == await reader.identity()
        with frozen(pair.standby, "backend_type = 'walreceiver'"):
            saving: asyncio.Task[object] = asyncio.create_task(writer.save([change]))
            await pair.until_a_commit_waits(saving)
            sql(pair.primary.url, f"SELECT pg_{ending}_backend(pid) {WAITING}")
            with pytest.raises(OSError):
                await saving
            assert sql(pair.primary.url, f"SELECT state FROM zmqcluster_state WHERE kind = '{change.key.kind}'")
            asking = asyncio.create_task(ask(writer, reader))
            await pair.until_a_commit_waits(asking)
        assert await asking
        await writer.close()
        await reader.close()

    asyncio.run(main())


def test_a_read_waits_for_a_standby_that_is_named_after_it_has_connected() -> None:
    async def name_standbys(server: Server, names: str) -> None:
        sql(server.url, f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        sql(server.url, "SELECT pg_reload_conf()")
        await until(lambda: sql(server.url, "SHOW synchronous_standby_names") == [(names,)], WITHIN_S)
        sql(server.url, "CHECKPOINT")  # the checkpointer tells the other processes to wait

    async def main(server: Server) -> None:
        store, keys = PostgresStore(server.url), [Key("donors", "aisha")]
        before = await store.load(keys)
        await name_standbys(server, "missing")
        loading = asyncio.create_task(store.load(keys))
        await until(lambda: loading.done() or sql(server.url, f"SELECT pid {WAITING}") != [], WITHIN_S)
        assert not loading.done()
        await name_standbys(server, "")
        assert await loading == before
        await store.close()

    with closing(Server()) as server:
        server.start("-c fsync=off")
        asyncio.run(main(server))


def test_without_its_standby_a_request_is_given_up_uncancelled_and_no_more_pile_up(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    change = [Change(Key("donors", "given up"), "a", 0, 1, b"1")]
    stalled = postgres_primary.IS_STALLED
    monkeypatch.setattr(postgres_primary, "IS_STALLED", stalled._replace(text=stalled.text.replace("5 s", "0 s")))

    async def main() -> None:
        store = PostgresStore(pair.primary.url)
        await store.identity()
        with frozen(pair.standby, "backend_type = 'walreceiver'"):
            with monkeypatch.context() as impatient, pytest.raises(OSError, match="no answer within"):
                impatient.setattr(postgres_client, "ANSWER_S_MAX", 0.1)
                await store.save(change)
            await until(lambda: sql(pair.primary.url, f"SELECT pid {WAITING}") != [], WITHIN_S)
            with pytest.raises(OSError, match="commits wait for a synchronous standby"):
                await store.save(change)
            assert sql(pair.primary.url, f"SELECT count(*) {WAITING}") == [(1,)]
            assert sql(pair.primary.url, "SELECT state FROM zmqcluster_state WHERE name = 'given up'") == []
        await until(lambda: sql(pair.primary.url, f"SELECT pid {WAITING}") == [], WITHIN_S)
        assert await store.save(change) == [True]
        await store.close()

    asyncio.run(main())


def test_a_slow_primary_keeps_its_request(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(postgres_client, "LATE_S", 0.01)
    searches, connect = [], postgres_primary.PrimarySearch.connect
    monkeypatch.setattr(postgres_primary.PrimarySearch, "connect", lambda it: searches.append(it) or connect(it))

    async def main() -> None:
        store = PostgresStore(pair.primary.url.replace("/postgres?", "/template1?"))
        await store.identity()
        with frozen(pair.primary, "datname = 'template1' AND state = 'idle'"):
            saving = asyncio.create_task(store.save([Change(Key("donors", "slow"), "a", 0, 1, b"1")]))
            await until(lambda: len(searches) > 4, WITHIN_S)
        assert await saving == [True]
        await store.close()

    asyncio.run(main())


def test_a_request_to_a_frozen_primary_ends_with_the_promotion_of_the_standby() -> None:
    change = Change(Key("donors", "aisha"), "a", 0, 1, b"1")

    async def main(primary: Server, standby: Server) -> None:
        store = PostgresStore(url_of(primary.folder, standby.folder))
        assert await store.save([change]) == [True]
        postmaster = int((primary.folder / "data" / "postmaster.pid").read_text().split()[0])
        with frozen(primary, "application_name = 'zmqcluster'"):
            os.kill(postmaster, signal.SIGSTOP)
            try:
                standby.promote()
                with pytest.raises(OSError, match="another server has become the primary"):
                    await store.save([change._replace(state=b"2")])
                assert (await store.load([change.key]))[0].state == b"1"
                assert await store.save([change._replace(state=b"2")]) == [True]
            finally:
                os.kill(postmaster, signal.SIGCONT)
        await store.close()

    with running_pair() as own:
        asyncio.run(main(*own))
