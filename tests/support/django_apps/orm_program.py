"""A Django program whose workers use the ORM.

    python -m tests.support.django_apps.orm_program URL SETTINGS HOST CASE...

Django is set up once in a process, so one run has many cases. It prints the name of each that has passed.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import django
import psycopg
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.conf import settings
from django.db import connection, models, transaction

import zmqcluster as zc
from zmqcluster.testing import Simulation

URL, SETTINGS, HOST, *CASES = sys.argv[1:]
PARTS = psycopg.conninfo.conninfo_to_dict(URL)
DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": PARTS["dbname"], "USER": "test", "HOST": PARTS["host"]}
settings.configure(DATABASES={"default": DATABASE | json.loads(SETTINGS)})
django.setup()

THREADS_MAX = 3
OTHERS = "FROM pg_stat_activity WHERE datname = current_database() AND usename = 'test' AND pid <> pg_backend_pid()"
admin = psycopg.connect(URL, autocommit=True)
functions: list[Callable[[], Any]] = []  # a job takes the index of one
wide = zc.Limit("wide", running=50)


class Item(models.Model):
    id = models.IntegerField(primary_key=True)

    class Meta:
        app_label, db_table = "shop", "item"


class Clerk(zc.GenServer, durable="orm clerks"):
    @zc.call
    async def run(self, index: int) -> Any:
        return await functions[index]()

    @zc.call
    def count(self) -> int:
        return Item.objects.count()

    @zc.job
    async def work(clerk: Clerk, index: int, is_limited: bool) -> Any:
        return await zc.step("only", functions[index], limit=wide if is_limited else None)


clerks = zc.Workers(Clerk)


class Tree(zc.Supervisor):
    children = [wide, clerks]


async def in_handler(function: Callable[[], Any], key: str = "") -> Any:
    functions.append(function)
    return await clerks[key or str(len(functions))].run.within(60)(len(functions) - 1)


async def in_step(function: Callable[[], Any], is_limited: bool = False) -> Any:
    functions.append(function)
    work = clerks[str(len(functions))].work
    return await work.result(await work.start(len(functions) - 1, is_limited))


async def everywhere() -> list[Any]:
    """Count the items in each way that a program may."""
    count, acount = Item.objects.count, Item.objects.all().acount
    ways = [
        in_handler(acount),
        in_handler(lambda: asyncio.to_thread(count)),
        in_handler(sync_to_async(count, thread_sensitive=False)),
        in_step(acount),
        in_step(count),
        in_step(count, is_limited=True),
        in_step(lambda: async_to_sync(acount)()),
        in_step(lambda: asyncio.run(acount())),
    ]
    return [(await asyncio.gather(way, return_exceptions=True))[0] for way in ways]


def query(text: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(text)
        return cursor.fetchone()[0]


def sessions(condition: str = "true") -> int:
    return admin.execute(f"SELECT count(*) {OTHERS} AND {condition}").fetchall()[0][0]


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(20):
        while not condition():
            await asyncio.sleep(0.01)


async def after_a_failover() -> list[Any]:
    assert await everywhere() == [10] * 8
    admin.execute(f"SELECT pg_terminate_backend(pid, 10000) {OTHERS}")
    return await everywhere()


async def no_call_fails_after_a_failover() -> None:
    assert await after_a_failover() == [10] * 8


async def one_call_fails_after_a_failover() -> None:
    first, *others = await after_a_failover()
    assert isinstance(first, zc.ServerExited) and others == [10] * 7


async def nothing_stays_connected() -> None:
    await everywhere()
    await until(lambda: sessions() == 0)


async def pool_gets_all_back() -> None:
    await everywhere()
    await until(lambda: (stats := connection.pool.get_stats())["pool_available"] == stats["pool_size"])


async def connection_serves_until_its_age() -> None:
    def backend() -> int:
        return query("SELECT pg_backend_pid()")

    def age() -> None:
        connection.close_at = time.monotonic()

    first = await in_step(backend)
    assert await in_handler(sync_to_async(backend)) == first
    await in_step(age)
    assert await in_step(backend) != first


async def handler_has_one_thread_and_few_connects() -> None:
    @sync_to_async
    def place() -> tuple[int, int]:
        return threading.get_ident(), query("SELECT pg_backend_pid()")

    async def places() -> list[tuple[int, int]]:
        return [await place() for _ in range(30)]

    threads, backends = zip(*await in_handler(places, "same"), strict=True)
    assert len(set(threads)) == 1 and len(set(backends)) < 30
    under_load = await asyncio.gather(*(in_handler(places) for _ in range(20)))
    assert len({backend for each in under_load for _, backend in each}) < 100  # of 600 calls


async def slow_query_stalls_no_other() -> None:
    admin.execute("SELECT pg_advisory_lock(1)")
    slow = asyncio.create_task(in_step(sync_to_async(lambda: query("SELECT pg_advisory_xact_lock(1)"))))
    await until(lambda: sessions("wait_event = 'advisory'") == 1)
    assert await asyncio.gather(*(in_handler(Item.objects.acount) for _ in range(80))) == [10] * 80
    assert sessions() <= 4 * THREADS_MAX
    admin.execute("SELECT pg_advisory_unlock(1)")
    await slow


async def idle_threads_keep_no_connections() -> None:
    together = threading.Barrier(20, timeout=20)
    await asyncio.gather(*(in_step(lambda: Item.objects.count() + together.wait(), True) for _ in range(20)))
    await until(lambda: sessions() <= 2 * THREADS_MAX)


async def iterator_keeps_its_connection() -> None:
    async def read_slowly() -> int:
        return len([await asyncio.sleep(0.01) async for _ in Item.objects.aiterator(chunk_size=4)])

    async def read_in_threads() -> int:
        items = Item.objects.iterator(chunk_size=4)
        return len([await asyncio.to_thread(next, items) for _ in range(10)] + await asyncio.to_thread(list, items))

    async def read_one() -> None:
        async for _ in Item.objects.aiterator(chunk_size=4):
            break

    assert await asyncio.gather(*(in_handler(read_slowly) for _ in range(8))) == [10] * 8
    assert await in_handler(read_in_threads) == 10
    await in_handler(read_one)


async def atomic_block_spans_calls() -> None:
    async def add_and_roll_back() -> list[int]:
        await sync_to_async((block := transaction.atomic()).__enter__)()
        await asyncio.create_task(Item.objects.acreate(id=11))
        await asyncio.sleep(0.05)  # longer than a connection is held without a reason
        counts = [await in_handler(Item.objects.acount), await Item.objects.acount()]
        await sync_to_async(block.__exit__)(ValueError, ValueError(), None)
        return [*counts, await Item.objects.acount()]

    assert await in_handler(add_and_roll_back) == [10, 11, 10]


async def abandoned_transaction_is_rolled_back() -> None:
    def begin() -> None:
        transaction.atomic().__enter__()
        Item.objects.create(id=11)  # waits for the transaction before it

    async def crash() -> None:
        await sync_to_async(begin)()
        raise ValueError

    await in_handler(sync_to_async(begin))
    await asyncio.gather(in_handler(crash), return_exceptions=True)
    await in_step(begin)
    await until(lambda: sessions("state = 'idle in transaction'") == 0)
    assert await everywhere() == [10] * 8


async def plain_handler_is_told_the_fix() -> None:
    (error,) = await asyncio.gather(clerks["plain"].count(), return_exceptions=True)
    assert "Make it an async def" in str(error), error


async def virtual_time_allows_queries() -> None:
    assert await in_handler(Item.objects.acount) == await in_step(Item.objects.count) == 10


async def sqlite_has_one_writer() -> None:
    await in_handler(sync_to_async(lambda: connection.cursor().execute("CREATE TABLE item (id int)").close()))
    await asyncio.gather(*(in_handler(partial(upsert, number)) for number in range(20)))
    assert await in_handler(Item.objects.acount) == 20
    await in_handler(sync_to_async(lambda: connection.connection.close()))


async def upsert(number: int) -> None:
    await Item.objects.aupdate_or_create(id=number)


async def sync_view_under_asgi(node: zc.Background) -> int:
    async with ThreadSensitiveContext():
        return await sync_to_async(node.run)(lambda: asyncio.wait_for(Item.objects.acount(), 20))


async def run_cases() -> None:
    for case in CASES:
        await globals()[case]()
        print(case)


async def main() -> None:
    await Tree.start_link()
    await run_cases()


async def in_own_loop() -> None:
    async with zc.running(Tree, **options):
        await run_cases()


options: dict[str, Any] = {"store": os.environ["ZMQCLUSTER_RUN_DIR"] + "/state.db", "threads_max": THREADS_MAX}
with admin:
    admin.execute("CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item SELECT generate_series(1, 10)")
    if HOST == "run":
        zc.run(main, **options)
    elif HOST == "running":
        asyncio.run(in_own_loop())
    elif HOST == "simulation":
        with Simulation(seed=1, nodes=1) as simulation:
            simulation.start("a", main)
            simulation.run_ms(30_000)
        connection.close()
    else:
        with transaction.atomic(), zc.Background(Tree, **options) as node:  # as a view with ATOMIC_REQUESTS
            node.run(run_cases)
            assert Item.objects.count() == asyncio.run(sync_view_under_asgi(node)) == 10
        connection.close()
    if connection.vendor == "postgresql":
        connection.close_pool()
    asyncio.run(until(lambda: sessions() == 0))
