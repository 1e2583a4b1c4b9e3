"""The time of the admin's pages of tasks, with a thousand tasks in the store and with a million.

    python -m benchmarks.tasks.django_admin [STORE] [COUNT]      by default a temporary SQLite file; STORE must be empty

The tasks are of ten functions, and one in seven has failed. A time is the best of ten requests, with the template.
"""

from __future__ import annotations

import asyncio
import re
import sys
import tempfile
import time
from collections.abc import Callable
from html import unescape
from typing import Any

import django
from django.conf import settings

import zmqcluster as zc
from zmqcluster.durable.state.state_format import encode_state
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.row_store import IndexedChange
from zmqcluster.stores.store import Key

FEW_COUNT, MANY_COUNT = 1_000, 1_000_000
BATCH_COUNT = 10_000
FUNCTIONS_COUNT = 10
REQUESTS_COUNT = 10
LIST = "/admin/zmqcluster/task/"
urlpatterns: list[Any] = []


def set_up(store: str) -> Callable[[str], str]:
    """Return a function that gets a page as a superuser."""
    contrib = ("admin", "auth", "contenttypes", "sessions")
    settings.configure(
        SECRET_KEY="benchmark",
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=__name__,
        STATIC_URL="/static/",
        INSTALLED_APPS=[*(f"django.contrib.{name}" for name in contrib), "zmqcluster.django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
        TASKS={"default": {"BACKEND": "zmqcluster.django.TaskBackend", "OPTIONS": {"STORE": store}}},
    )
    django.setup()
    from django.contrib import admin
    from django.contrib.auth.models import User
    from django.core.management import call_command
    from django.test import Client
    from django.urls import path

    urlpatterns.append(path("admin/", admin.site.urls))
    call_command("migrate", verbosity=0)
    client = Client()
    client.force_login(User.objects.create_superuser("root"))
    return lambda address: client.get(address).text


async def build_index(workers: Any) -> None:
    await zc.Supervisor.start_link([workers])
    while "complete" not in str(await zc.node().store.catalogs([workers.names.scope])):
        await asyncio.sleep(0.1)


async def write_tasks(address: str, workers: Any, numbers: range) -> None:
    store: Any = open_store(address)
    for start in range(0, len(numbers), BATCH_COUNT):
        assert all(await store.save(changes_of(workers, numbers[start : start + BATCH_COUNT])))
    await store.close()


def changes_of(workers: Any, numbers: range) -> list[IndexedChange]:
    index = workers.server.by_status.definition
    changes = []
    for number in numbers:
        time_s = 1.8e9 + number
        request = {"path": f"shop.tasks.f{number % FUNCTIONS_COUNT}", "arguments": f"[[{number}],{{}}]"}
        request |= {"queue": "default", "priority": 0, "run_after": None, "enqueued_at": time_s}
        progress = {"status": "SUCCESSFUL" if number % 7 else "FAILED", "finished_at": time_s, "worker_ids": ["a"]}
        state = {"request": request, "progress": progress}
        change = IndexedChange(Key(workers.names.scope, f"{number:032x}"), "benchmark", 0, 1, encode_state(state), None)
        change.entries = {index.name: index.entries_of(state)}
        changes.append(change)
    return changes


def best_times(get: Callable[[str], str], address: str) -> str:
    times_s = []
    cpu_times_s = []
    for _ in range(REQUESTS_COUNT):
        began_s = time.perf_counter()
        began_cpu_s = time.process_time()
        page = get(address)
        cpu_times_s.append(time.process_time() - began_cpu_s)
        times_s.append(time.perf_counter() - began_s)
        assert "shop.tasks.f" in page and "errornote" not in page, page
    return f"{min(times_s) * 1000:.0f} ms ({min(cpu_times_s) * 1000:.0f} of CPU)"


def main(store: str, many_count: int) -> None:
    get = set_up(store)
    from zmqcluster.django.backend import the_backend

    options = the_backend().parsed_options
    zc.run(build_index, options.workers, store=store)
    for first, count in ((0, FEW_COUNT), (FEW_COUNT, many_count)):
        asyncio.run(write_tasks(store, options.workers, range(first, count)))
        (older,) = re.findall(r'href="([^"]+)">Older', get(LIST))
        pages = {
            "all": LIST,
            "older": LIST + unescape(older),
            "failed": f"{LIST}?status=FAILED",
            "one function": f"{LIST}?function=shop.tasks.f3",
            "one task": f"{LIST}{count // 2:032x}/change/",
        }
        times = ", ".join(f"{name} {best_times(get, address)}" for name, address in pages.items())
        print(f"{count:>9,} tasks: {times}", flush=True)
        options.client.stop()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(sys.argv[1] if sys.argv[1:] else f"{folder}/tasks.db", int(sys.argv[2]) if sys.argv[2:] else MANY_COUNT)
