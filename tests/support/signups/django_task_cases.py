"""Django tasks in transactions, in a process of their own. URLS has two empty databases. No node runs the tasks."""

from __future__ import annotations

import os
from importlib import import_module

import django
import pytest
from django.conf import settings
from django.db import connection, connections, transaction
from django.test import override_settings
from psycopg import IsolationLevel
from psycopg.conninfo import conninfo_to_dict

from tests.support.django_project import FRAMEWORK
from tests.support.postgres_server import sql

URL, OTHER_URL = os.environ["URLS"].split()
COUNT = "SELECT count(*) FROM zmqcluster_mail"


def database(url: str, **options: object) -> dict[str, object]:
    found = conninfo_to_dict(url)
    place = {"NAME": found["dbname"], "HOST": found["host"], "USER": found["user"]}
    return {"ENGINE": "django.db.backends.postgresql", "OPTIONS": options, **place}


def tasks(store: object) -> dict[str, object]:
    return {"default": {"BACKEND": "zmqcluster.django.TaskBackend", "OPTIONS": {"STORE": store}}}


DEFAULT = database(URL, isolation_level=IsolationLevel.REPEATABLE_READ)
settings.configure(DATABASES={"default": DEFAULT, "other": database(OTHER_URL)}, TASKS=tasks(URL))
django.setup()


@import_module(FRAMEWORK).task
def greet() -> None:
    pass


@pytest.fixture(autouse=True)
def new_client_and_connections():
    with override_settings(TASKS=tasks(URL)):
        yield
        connections.close_all()


def take_count() -> int:
    """Return the number of stored tasks, and delete them."""
    return len(sql(URL, "DELETE FROM zmqcluster_mail RETURNING 1"))


def test_the_first_task_joins_a_transaction_that_is_older_than_the_store():
    assert sql(URL, "SELECT to_regclass('zmqcluster_mail')") == [(None,)]
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT 1")
        greet.enqueue()
        assert cursor.execute(COUNT).fetchone() == (1,)
        assert take_count() == 0
    assert take_count() == 1


def test_savepoint_rollback_drops_a_task():
    with transaction.atomic():
        greet.enqueue()
        savepoint = connection.savepoint()
        greet.enqueue()
        transaction.savepoint_rollback(savepoint)
    assert take_count() == 1
