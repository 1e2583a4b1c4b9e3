"""Django tasks in transactions, in a process of their own. URLS has two empty databases. No node runs the tasks."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import django
import pytest
from django.conf import settings
from django.db import DataError, IntegrityError, OperationalError, connection, connections, transaction
from django.tasks import signals, task
from django.tasks.exceptions import TaskResultDoesNotExist
from django.test import override_settings
from psycopg import IsolationLevel
from psycopg.conninfo import conninfo_to_dict

from tests.support.postgres_server import sql

URL, OTHER_URL = os.environ["URLS"].split()
MODULE = "tests.support.django_apps.signups.django_task_cases"
COUNT = "SELECT count(*) FROM zmqcluster.zmqcluster_mail"


def database(url: str, **options: object) -> dict[str, object]:
    found = conninfo_to_dict(url)
    place = {"NAME": found["dbname"], "HOST": found["host"], "USER": found["user"]}
    return {"ENGINE": "django.db.backends.postgresql", "OPTIONS": options, **place}


def tasks(store: object) -> dict[str, object]:
    return {"default": {"BACKEND": "zmqcluster.django.TaskBackend", "OPTIONS": {"STORE": store}}}


DEFAULT = database(URL, isolation_level=IsolationLevel.REPEATABLE_READ)
SQLITE = {"ENGINE": "django.db.backends.sqlite3"}  # the fixture `alias` names its file
settings.configure(DATABASES={"default": DEFAULT, "other": database(OTHER_URL), "sqlite": SQLITE}, TASKS=tasks(URL))
django.setup()


@task
def greet() -> None:
    pass


@pytest.fixture(autouse=True)
def store_for_tests(monkeypatch):
    """A node refuses a store that only the settings name, because it may be the program's real one."""
    monkeypatch.setenv("ZMQCLUSTER_STORE", URL)


@pytest.fixture(autouse=True)
def new_connections():
    yield
    connections.close_all()


@pytest.fixture(scope="module", params=["store in the database", "store in another database", "only SQLite"])
def alias(request, tmp_path_factory):
    """The alias of a database with the table ``notes``."""
    folder = tmp_path_factory.mktemp("sqlite")
    SQLITE["NAME"] = folder / "site.db"
    alias = {"store in the database": "default", "store in another database": "other"}.get(request.param, "sqlite")
    with connections[alias].cursor() as cursor:
        cursor.execute("CREATE TABLE notes (number int)")
    with override_settings(TASKS=tasks(folder / "tasks.db" if alias == "sqlite" else URL)):
        yield alias


def execute(alias: str, statement: str = "INSERT INTO notes VALUES (1)") -> None:
    with connections[alias].cursor() as cursor:
        cursor.execute(statement)


def is_found(result) -> bool:
    try:
        result.refresh()
    except TaskResultDoesNotExist:
        return False
    return True


def is_stored(result) -> bool:
    """Ask in another thread, which does not see the transactions of this one."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(is_found, result).result()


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


def test_a_script_that_ends_without_a_write_or_a_commit_stores_its_task():
    script = f"import {MODULE} as cases; cases.transaction.set_autocommit(False); cases.greet.enqueue()"
    subprocess.run([sys.executable, "-c", script], check=True, timeout=60)
    assert take_count() == 1


def test_a_task_waits_for_each_transaction_that_was_open():
    transaction.set_autocommit(False, "other")
    with transaction.atomic():
        result = greet.enqueue()
    assert not is_stored(result)
    transaction.commit("other")
    assert is_stored(result)


def test_a_manual_transaction_that_begins_later_does_not_drop_the_task():
    with transaction.atomic("other"):
        result = greet.enqueue()
        transaction.set_autocommit(False)
    transaction.rollback()
    assert is_stored(result)


@pytest.mark.parametrize("has_autocommit", [True, False])
def test_savepoint_rollback_drops_only_later_tasks(alias, has_autocommit):
    database = connections[alias]
    database.set_autocommit(has_autocommit)
    with transaction.atomic(alias):
        before_all = database.savepoint()
        results = [greet.enqueue()]
        database.savepoint_rollback(before_all)
        results.append(greet.enqueue())
        savepoint = database.savepoint()
        results.append(greet.enqueue())
        database.savepoint_rollback(savepoint)
        results.append(greet.enqueue())
        assert list(map(is_found, results)) == [False, True, False, True]
    database.commit()
    assert list(map(is_stored, results)) == [False, True, False, True]
    assert "commit" not in vars(database)


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
@pytest.mark.parametrize("is_setting", [False, True])
def test_without_autocommit_a_task_follows_the_writes(monkeypatch, alias, is_setting, block):
    if is_setting:
        monkeypatch.setitem(connections[alias].settings_dict, "AUTOCOMMIT", False)
    else:
        transaction.set_autocommit(False, alias)
    for end in (transaction.rollback, transaction.commit) * 2:
        execute(alias)
        with block(alias):
            result = greet.enqueue()
        assert is_found(result) and not is_stored(result)
        end(alias)
        assert is_found(result) == is_stored(result) == (end is transaction.commit)


@pytest.mark.parametrize("reads", [False, True])
def test_a_task_after_the_last_commit_is_stored_at_once(alias, reads):
    transaction.set_autocommit(False, alias)
    execute(alias)
    transaction.commit(alias)
    if reads:
        execute(alias, "SELECT * FROM notes")
    assert is_stored(greet.enqueue())


def test_with_the_setting_a_view_that_only_reads_needs_no_commit(monkeypatch, alias):
    monkeypatch.setitem(connections[alias].settings_dict, "AUTOCOMMIT", False)
    execute(alias, "SELECT * FROM notes")
    assert is_stored(greet.enqueue())


@pytest.mark.parametrize("end", ["rollback", "commit", "close", "set_autocommit"])
def test_only_a_rollback_drops_a_task_without_writes(alias, end, caplog):
    transaction.set_autocommit(False, alias)
    result = greet.enqueue()
    getattr(connections[alias], end)(*[True] if end == "set_autocommit" else [])
    assert is_stored(result) == (end != "rollback")
    assert ("drops 1 task(s)" in caplog.text) == (end == "rollback")


def test_a_task_is_dropped_with_writes_that_are_never_committed(alias, caplog):
    transaction.set_autocommit(False, alias)
    execute(alias)
    result = greet.enqueue()
    connections[alias].close()
    assert not is_stored(result)
    assert "never committed" in caplog.text


def test_a_commit_in_plain_sql_loses_no_task(alias):
    transaction.set_autocommit(False, alias)
    execute(alias)
    result = greet.enqueue()
    execute(alias, "COMMIT")
    connections[alias].close()
    assert is_stored(result)


def test_without_autocommit_the_signal_is_sent_once_and_at_once(alias):
    announced = []

    def receive(task_result, **_):
        announced.append(task_result.id)

    signals.task_enqueued.connect(receive)  # weakly
    transaction.set_autocommit(False, alias)
    execute(alias)
    result = greet.enqueue()
    assert announced == [result.id]
    transaction.commit(alias)
    assert announced == [result.id]


def test_a_rollback_after_a_commit_in_plain_sql_reports_the_task(alias, caplog):
    transaction.set_autocommit(False, alias)
    execute(alias)
    result = greet.enqueue()
    execute(alias, "COMMIT")
    execute(alias)
    transaction.rollback(alias)
    assert is_stored(result) or "drops 1 task(s)" in caplog.text


@pytest.mark.parametrize("end", ["commit", "close"])
def test_a_failed_commit_drops_the_task(end, caplog):
    transaction.set_autocommit(False, "other")
    execute("other", "CREATE TABLE pairs (number int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
    execute("other", "INSERT INTO pairs VALUES (1), (1)")
    result = greet.enqueue()
    with pytest.raises(IntegrityError):
        transaction.commit("other")
    getattr(connections["other"], end)()
    assert not is_stored(result)
    assert "has failed, which drops" in caplog.text


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_a_commit_that_postgres_turns_into_a_rollback_drops_the_task(block, caplog):
    connections["other"].set_autocommit(block is transaction.atomic)
    with block("other"):
        result = greet.enqueue()
        with pytest.raises(DataError):
            execute("other", "SELECT 1 / 0")
    transaction.commit("other")
    assert not is_stored(result)
    assert "has failed, which drops" in caplog.text


def test_a_lost_connection_drops_the_task_and_the_wrappers():
    with pytest.raises(OperationalError), transaction.atomic("other"):
        result = greet.enqueue()
        execute("other", "SELECT pg_terminate_backend(pg_backend_pid())")
    assert not is_found(result)
    assert "commit" not in vars(connections["other"])
