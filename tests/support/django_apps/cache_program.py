"""A Django program whose workers and tasks use its caches. ``run`` prints the name of each case that has passed.

Arguments: the URL of PostgreSQL (empty for SQLite), the socket of memcached, the URL of Redis, the host, and the cases.
"""

from __future__ import annotations

import asyncio
import copy
import os
import signal
import sys
import threading
import traceback
import warnings
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import Any
from unittest import mock

import django
import psycopg
import pymemcache
import pytest
import redis
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.core.cache import cache, caches
from django.core.cache.backends.memcached import PyMemcacheCache
from django.core.management import call_command
from django.db import connection
from django.tasks import task
from django.test import override_settings
from django.utils import timezone, translation

import zmqcluster as zc
from tests.support.node_process import free_port
from zmqcluster.django.backend import the_backend
from zmqcluster.integrations.django.integration import NodeContext
from zmqcluster.testing import Simulation

URL, MEMCACHED, REDIS, HOST, *CASES = sys.argv[1:]
BACKENDS = "django.core.cache.backends"
LIMIT = {"timeout": 20}  # for a thread whose answer another has read
DATABASE = {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db"}
if URL:
    PARTS = psycopg.conninfo.conninfo_to_dict(URL)
    DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": PARTS["dbname"], "USER": "test"}
    DATABASE["HOST"] = PARTS["host"]
settings.configure(
    INSTALLED_APPS=["zmqcluster.django"],
    DATABASES={"default": DATABASE},
    CACHES={
        "default": {"BACKEND": f"{BACKENDS}.memcached.PyMemcacheCache", "LOCATION": MEMCACHED, "OPTIONS": LIMIT},
        "redis": {"BACKEND": f"{BACKENDS}.redis.RedisCache", "LOCATION": REDIS},
        "table": {"BACKEND": f"{BACKENDS}.db.DatabaseCache", "LOCATION": "cache"},
    },
    TASKS={"default": {"BACKEND": "zmqcluster.django.TaskBackend", "OPTIONS": {"STORE": "state.db"}}},
    TIME_ZONE="UTC",
)
django.setup()

DEFAULTS = ["en-us", "UTC"]
KEYS = [str(number) for number in range(4)]
functions: list[Callable[[], Any]] = []  # a handler or a job takes the index of one


def travel() -> list[str]:
    """Activate another language and time zone, and return those that were active."""
    found = [translation.get_language(), timezone.get_current_timezone_name()]
    translation.activate("de")
    timezone.activate("Asia/Tokyo")
    return found


async def travel_on_loop() -> list[str]:
    return travel()


@task
def plain_task() -> list[Any]:
    return [cache.get("1"), caches["redis"].get("1"), *travel()]


@task
async def async_task() -> list[Any]:
    assert cache.get("1") == caches["redis"].get("1")  # in the thread of its own loop
    return [await cache.aget("1"), await caches["redis"].aget("1"), *travel()]


class Clerk(zc.GenServer, durable="cache clerks"):
    @zc.call
    async def run(self, index: int) -> Any:
        return await functions[index]()

    @zc.call
    def travel(self) -> list[str]:
        return travel()

    @zc.call
    async def travel_and_start(self, index: int) -> str:
        travel()
        return self.work.start(index)

    @zc.job
    async def work(clerk: Clerk, index: int) -> list[Any]:
        return [await zc.step(name, functions[index]) for name in ("first", "second")]


clerks = zc.Workers(Clerk)


async def in_handler(function: Callable[[], Awaitable[Any]], key: str = "") -> Any:
    functions.append(function)
    return await clerks[key or str(len(functions))].run.within(60)(len(functions) - 1)


async def in_two_steps(function: Callable[[], Any]) -> list[Any]:
    """The handler that starts their job has another language."""
    functions.append(function)
    clerk = clerks[str(len(functions))]
    return await clerk.work.result(await clerk.travel_and_start(len(functions) - 1))


async def in_tasks(task: Any, count: int) -> list[Any]:
    results = [await task.aenqueue() for _ in range(count)]
    for result in results:
        while not result.is_finished:
            await asyncio.sleep(0.01)
            await result.arefresh()
    return [result.errors or result.return_value for result in results]


def memcached_count(name: str) -> int:
    """Return a number of connections, without the one that asks."""
    with closing(pymemcache.Client(MEMCACHED)) as observer:
        return observer.stats()[name.encode()] - 1


async def until_memcached_has_no_client() -> None:
    async with asyncio.timeout(20):
        while memcached_count("curr_connections"):
            await asyncio.sleep(0.01)


async def each_gets_its_own_answers() -> None:
    def read(alias: str, key: str) -> set[str]:
        return {caches[alias].get(key) for _ in range(10)}

    async def read_together(alias: str) -> list[str]:
        await caches[alias].aget("0")  # the tasks inherit a context that has used the cache
        return await asyncio.gather(*(caches[alias].aget(key) for key in KEYS * 3))

    ways = [
        lambda function: in_handler(sync_to_async(function)),
        lambda function: in_handler(sync_to_async(function, thread_sensitive=False)),
        lambda function: in_handler(partial(asyncio.to_thread, function)),
        sync_to_async(lambda function: function()),
    ]
    for alias in caches:
        for way in ways:
            assert await asyncio.gather(*(way(partial(read, alias, key)) for key in KEYS)) == [{key} for key in KEYS]
        assert await in_handler(partial(read_together, alias)) == KEYS * 3
        assert await in_two_steps(partial(read_together, alias)) == [KEYS * 3] * 2
        assert await in_two_steps(partial(caches[alias].get, "1")) == ["1", "1"]
    await until_memcached_has_no_client()


async def locale_stays_in_its_unit() -> None:
    in_executor = partial(asyncio.get_running_loop().run_in_executor, None, travel)
    for way in (travel_on_loop, sync_to_async(travel), partial(asyncio.to_thread, travel), in_executor):
        assert [await in_handler(way, "same") for _ in range(5)] == [DEFAULTS] * 5, way
    assert [await clerks["same"].travel() for _ in range(2)] == [DEFAULTS] * 2
    for step in (travel, travel_on_loop, sync_to_async(travel), lambda: travel_on_loop()):
        assert await in_two_steps(step) == [DEFAULTS] * 2, step

    async def travel_and_wake() -> list[str]:
        travel()
        return await in_handler(travel_on_loop)

    assert await in_handler(travel_and_wake) == DEFAULTS


async def cache_is_what_a_view_has() -> None:
    async def use() -> list[Any]:
        await cache.aset("count", 1)
        found = [await cache.aincr("count"), await cache.aget_or_set("count", 9), await cache.aget_many(["1"])]
        return [*found, await sync_to_async(lambda: "1" in cache)(), isinstance(caches["default"], PyMemcacheCache)]

    async def change_prefix() -> list[Any]:
        cache.key_prefix = "tenant"
        return [cache.key_prefix, await cache.aget("1")]

    def spy() -> list[Any]:
        with mock.patch.object(cache, "get", wraps=cache.get) as get:
            return [cache.get("1"), cache.get_or_set("1", "absent"), get.call_count]

    def change_copy() -> list[Any]:
        other = copy.copy(caches["default"])
        other.key_prefix = "tenant"
        return [other.make_key("1"), cache.make_key("1")]

    def iter_keys(client: Any) -> Any:
        yield client.make_key("*")

    def iterate() -> list[Any]:
        cache.key_prefix = "tenant"
        keys = cache.iter_keys()
        return list(keys)

    with mock.patch.object(PyMemcacheCache, "iter_keys", iter_keys, create=True):
        assert await in_two_steps(iterate) == [["tenant:1:*"]] * 2

    def use_property() -> list[Any]:
        cache.key_prefix = "tenant"
        return [cache.client.make_key("1")]

    with mock.patch.object(PyMemcacheCache, "client", property(lambda backend: backend), create=True):
        assert await in_two_steps(use_property) == [["tenant:1:1"]] * 2
    assert await in_two_steps(spy) == [["1", "1", 2]] * 2
    assert await in_two_steps(change_copy) == [["tenant:1:1", ":1:1"]] * 2
    assert await in_handler(use) == [2, 2, {"1": "1"}, True, True]
    assert await in_handler(change_prefix, "same") == ["tenant", None]
    assert await in_handler(partial(cache.aget, "1"), "same") == "1"


async def tasks_leave_nothing_behind() -> None:
    with redis.Redis.from_url(REDIS) as observer:
        connects_count = observer.info()["total_connections_received"]
        for each in (plain_task, async_task):
            assert await in_tasks(each, 20) == [["1", "1", *DEFAULTS]] * 20
        assert observer.info()["total_connections_received"] - connects_count < 20  # for the threads, not the 40 tasks
    await until_memcached_has_no_client()


async def handler_connects_once_and_closes() -> None:
    async def read_often() -> set[str]:
        return {await cache.aget("1") for _ in range(100)}

    connects_count = memcached_count("total_connections")
    assert await in_handler(read_often) == {"1"}
    assert memcached_count("total_connections") - connects_count < 50  # a busy machine makes it pause
    await until_memcached_has_no_client()


async def forked_child_connects_anew() -> None:
    def fork() -> int:
        cache.get("1")
        with warnings.catch_warnings(action="ignore"):  # of a fork beside threads, and of the sockets that it drops
            if (pid := os.fork()) == 0:
                cache.get("1")
                os._exit(memcached_count("curr_connections"))
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

    assert await asyncio.to_thread(fork) >= 2


async def changed_asgiref_is_reported() -> None:
    async def call() -> str:
        with mock.patch.object(NodeContext, "__bool__", lambda _: True), pytest.raises(zc.ConfigError) as raised:
            await sync_to_async(int)()
        return str(raised.value)

    assert "different in asgiref 3." in await in_handler(call)


async def nested_loop_is_refused() -> None:
    with pytest.raises(RuntimeError, match="would deadlock"):
        await sync_to_async(lambda: asyncio.run(cache.aget("1")))()


async def overridden_settings_apply() -> None:
    def read() -> str | None:
        return cache.get("1")

    with override_settings(CACHES={"default": settings.CACHES["default"] | {"KEY_PREFIX": "other"}}):
        assert await in_two_steps(read) == [None, None]
        assert await in_handler(sync_to_async(read)) is None
    assert await in_handler(sync_to_async(read)) == "1"
    await until_memcached_has_no_client()


async def calls_run_in_the_outer_thread() -> None:
    """There an async TestCase has its transaction."""
    assert await in_handler(sync_to_async(threading.get_ident)) == threading.main_thread().ident


async def run_cases() -> None:
    for case in CASES:
        await globals()[case]()
        print(case)
    await sync_to_async(lambda: connection.close())()


class Cases(zc.GenServer):
    """Runs the cases under ``runnode``, and then stops it."""

    def init(self) -> None:
        self.task = asyncio.create_task(run_cases())
        self.task.add_done_callback(self.stop_node)

    def stop_node(self, task: asyncio.Task[None]) -> None:
        if error := task.exception():
            traceback.print_exception(error)
        os.kill(os.getpid(), signal.SIGTERM)


class Tree(zc.Supervisor):
    children = [clerks]


class TreeWithCases(zc.Supervisor):
    children = [clerks, Cases]


async def main() -> None:
    await zc.Supervisor.start_link([clerks, *the_backend().parsed_options.children])
    await run_cases()


async def in_own_loop() -> None:
    async with zc.running(Tree, store="state.db"):
        await run_cases()


def fill_caches() -> None:
    for each in caches.all():
        each.set_many({key: key for key in KEYS})
    caches.close_all()
    connection.close()


def run() -> None:
    call_command("createcachetable")
    fill_caches()  # so the node starts in a context that has clients, as after Django's system checks
    if HOST == "runnode":
        name = f"cases@127.0.0.1:{free_port()}"
        os.environ["ZMQCLUSTER_THREADS_MAX"] = "3"
        call_command("runnode", name, "--app", f"{__name__}:TreeWithCases")
    elif HOST == "run":
        zc.run(main, store="state.db", threads_max=3)
    elif HOST == "background":
        with translation.override("fr"), zc.Background(Tree, store="state.db") as node:  # as a view
            node.run(run_cases)
    elif HOST == "async_to_sync":
        async_to_sync(in_own_loop)()
    else:
        with Simulation(seed=1, nodes=1) as simulation:
            simulation.start("a", main)
            simulation.run_ms(30_000)
