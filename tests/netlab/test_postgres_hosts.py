"""The host of PostgreSQL vanishes under an open connection: its packets are dropped, and nobody closes anything."""

import asyncio
from contextlib import closing

import pytest

from tests.support.netlab import Lab
from tests.support.netlab.namespaces import inside
from tests.support.postgres_server import Server, sql
from zmqcluster.stores.postgres import client as postgres_client
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.store import Change, Key

CHANGE = Change(Key("donors", "aisha"), "a", 0, 1, b"1")
CLIENTS = "SELECT host(client_addr) FROM pg_stat_activity WHERE application_name = 'zmqcluster'"


def test_a_host_that_vanishes_is_left_for_the_next_one_and_blocks_no_cancellation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(postgres_client, "ANSWER_S_MAX", 100.0)  # so the kernel has to notice it

    async def main(lab: Lab, server: Server) -> None:
        url = f"host={lab['b'].address},{server.folder} user=test dbname=postgres"  # two ways to one server
        store, cancelled = PostgresStore(url), PostgresStore(url)
        for each in (store, cancelled):
            await each.identity()
        while sql(server.url, CLIENTS) != [(lab["a"].address,)] * 2:  # on a busy machine the second way may win
            for each in (store, cancelled):
                await each.close()
                await each.identity()
        lab["b"].unplug()
        saving, loading = asyncio.create_task(store.save([CHANGE])), asyncio.create_task(cancelled.load([CHANGE.key]))
        await asyncio.sleep(0)
        loading.cancel()
        await asyncio.sleep(0)
        assert loading.cancelled()
        with pytest.raises(OSError, match=r"timed out|No route to host"):
            await saving
        assert await store.save([CHANGE]) == [True]
        await store.close()

    with Lab(2) as lab, closing(Server()) as server:
        (server.folder / "data" / "pg_hba.conf").write_text("local all all trust\nhost all all samenet trust\n")
        with inside(lab["b"].namespace):
            server.start(f"-c listen_addresses={lab['b'].address} -c fsync=off")
        with inside(lab["a"].namespace):
            asyncio.run(main(lab, server))
