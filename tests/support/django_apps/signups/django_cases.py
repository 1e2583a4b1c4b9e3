"""Tests with Django, whose settings need a process of their own. URLS has the store and another database."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress

import django
import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection, connections, transaction
from django.test import TestCase as DjangoCase
from psycopg.conninfo import conninfo_to_dict

import zmqcluster as zc
from tests.support.django_apps.signups.workers import mailers
from tests.support.loops import eventually
from tests.support.postgres_server import sql

URL, OTHER_URL = os.environ["URLS"].split()


def entry(url: str, **options: object) -> dict[str, object]:
    found = conninfo_to_dict(url)
    place = {"NAME": found["dbname"], "HOST": found["host"], "USER": found["user"]}
    return {"ENGINE": "django.db.backends.postgresql", "OPTIONS": options, **place}


SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
BOUND = entry(URL, server_side_binding=True)
settings.configure(DATABASES={"default": entry(URL), "bound": BOUND, "other": entry(OTHER_URL), "sqlite": SQLITE})
django.setup()


class Tree(zc.Supervisor):
    children = [mailers]


background = zc.Background(Tree, store=URL)
welcome = mailers["ada"].welcome.enqueue


def view(given: object = connection, alias: str = "default") -> None:
    """It commits 1, 2 and 3."""
    with suppress(KeyError), transaction.atomic(alias):
        welcome.using(given)("rolled back")
        raise KeyError
    with transaction.atomic(alias):
        welcome.using(given)(1)
        with suppress(KeyError), transaction.atomic(alias):
            welcome.using(given)("savepoint")
            raise KeyError
        welcome.using(given)(2)
    welcome.using(given)(3)
    connections.close_all()


def test_arguments_are_not_in_the_text_of_the_statement() -> None:
    with transaction.atomic():
        welcome.using(connection)("hunter2")
        [(text,)] = sql(URL, f"SELECT query FROM pg_stat_activity WHERE pid = {connection.connection.info.backend_pid}")
        transaction.set_rollback(True)
    assert "INSERT" in text and "ada" not in text and b"hunter2".hex() not in text


def take_seen() -> list[object]:
    background.run(eventually, lambda: not sql(URL, "SELECT 1 FROM zmqcluster_mail"))
    seen = background.run(mailers["ada"].get)
    background.run(zc.forget, mailers.names.scope, "ada")
    return seen


@pytest.mark.parametrize("alias", ["default", "bound"])
def test_a_view_starts_the_node_and_sends_what_it_commits(alias):
    view(connection if alias == "default" else alias, alias)
    assert take_seen() == [1, 2, 3]


def test_manual_transactions():
    transaction.set_autocommit(False)
    for end in (transaction.rollback, transaction.commit):
        welcome.using(connections["default"])(end.__name__)
        end()
    connection.close()
    assert take_seen() == ["commit"]


@pytest.mark.parametrize("alias", ["other", "sqlite"])
def test_another_database_is_refused_and_stays_usable(alias):
    with transaction.atomic(alias), connections[alias].cursor() as cursor:
        with pytest.raises(zc.ConfigError, match="not to the database"):
            welcome.using(alias)(1)
        cursor.execute("SELECT 1")
    connections.close_all()


def test_mistakes():
    with pytest.raises(zc.UsageError, match="Call it directly"):
        background.run(welcome.using(connection), 1)
    with pytest.raises(zc.ConfigError, match=r"DATABASES: default, bound, other, sqlite$"):
        welcome.using("postgresql://app:secret@db/shop")(1)


def test_a_sync_test_starts_the_workers_of_the_client(node):
    cluster = zc.client(mailers)
    view()
    cluster.run(asyncio.sleep, 1)
    assert cluster.run(mailers["ada"].get) == [1, 2, 3]


def test_a_hook_that_raises_drops_no_message(node):
    cluster = zc.client(mailers)
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        for number in range(3):
            transaction.on_commit(lambda: 1 / 0)
            welcome.using(connection)(number)
            with transaction.atomic():
                welcome.using(connection)("savepoint")
                transaction.set_rollback(True)
    atomics = DjangoCase._enter_atomics()
    transaction.on_commit(lambda: 1 / 0)
    with DjangoCase.captureOnCommitCallbacks(execute=True):
        welcome.using(connection)(3)
    DjangoCase._rollback_atomics(atomics)
    connection.close()
    cluster.run(asyncio.sleep, 1)
    assert cluster.run(mailers["ada"].get) == [0, 1, 2, 3]


async def test_an_async_test(node):
    await zc.client(mailers).arun(mailers["ada"].get)
    await sync_to_async(view)()
    await asyncio.sleep(1)
    assert await mailers["ada"].get() == [1, 2, 3]
