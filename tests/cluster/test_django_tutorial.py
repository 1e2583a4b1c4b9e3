"""docs/start/django.md, followed in a fresh project with real processes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.django_project import Project, tutorial_project
from tests.support.postgres_server import new_database

pytestmark = pytest.mark.cluster

MORE_TASKS = """
@task
async def recruit(name):
    from shop.workers import cluster, teams
    user = await User.objects.acreate(username=name)
    return [await cluster.arun(teams["red"].add, user.pk), (await welcome.aenqueue(user.pk)).id]
"""
TESTS = """
from datetime import timedelta
from django.test import TestCase
from django.utils import timezone
from shop.tasks import welcome

class Tests(TestCase):
    def test_join(self):
        self.assertContains(self.client.get("/status/" + self.client.get("/join/ada").text), "welcomed ada")

    async def test_later(self):
        result = await welcome.using(run_after=timezone.now() + timedelta(days=1)).aenqueue(1)
        await result.arefresh()
        self.assertEqual(result.status, "READY")
"""
TRANSACTIONS = """
import os
from django.db import transaction

with transaction.atomic():
    transaction.on_commit(lambda: os._exit(0))
    kept = welcome.enqueue(User.objects.create(username="ada").pk)
    with transaction.atomic():
        dropped = welcome.enqueue(0)
        dropped.refresh()
        transaction.set_rollback(True)
    print(kept.id, dropped.id, flush=True)
    if {is_joined}:
        transaction.get_connection().run_and_clear_commit_hooks = lambda: os._exit(0)
"""


def soak(*values: object) -> list[object]:
    return [pytest.param(each, marks=pytest.mark.soak) for each in values]


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    with tutorial_project(tmp_path) as project:
        yield project


@pytest.mark.parametrize("server", ["runserver", *soak("gunicorn", "uvicorn")])
def test_task_waits_for_a_node_and_survives_its_kill(project: Project, server: str) -> None:
    project.manage("migrate")
    project.serve(server)
    project.gate.touch()
    result_id = project.get("/join/ada")
    assert project.get(f"/status/{result_id}") == "READY"
    node = project.start("manage.py", "runnode")
    project.await_page(f"/status/{result_id}", "RUNNING")
    node.kill()
    node.wait()
    project.gate.unlink()
    node = project.start("manage.py", "runnode")
    project.await_page(f"/status/{result_id}", "welcomed ada")
    node.terminate()
    assert node.wait() == 0


FORKING_TASK = """
import multiprocessing, os, sys

@task
def fork_twice():
    with multiprocessing.get_context("fork").Pool(1) as pool:
        length = pool.apply(len, ["abc"])
    if not (pid := os.fork()):
        sys.exit(4)
    return [length, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])]
"""


def test_task_forks_as_a_script_does(project: Project) -> None:
    project.append("tasks.py", FORKING_TASK)
    node = project.start("manage.py", "runnode")
    assert project.shell("print([outcome(fork_twice.enqueue().id) for _ in range(2)])") == "[[3, 4], [3, 4]]"
    assert node.poll() is None


@pytest.mark.parametrize("flags", [[], *soak(["--processes", "2", "--reload"])])
def test_task_calls_a_worker_and_both_enqueue(project: Project, flags: list[str]) -> None:
    project.append("settings.py", 'TASKS["default"]["OPTIONS"] = {"CLIENT": "shop.workers.cluster"}')
    project.append("tasks.py", MORE_TASKS)
    project.manage("migrate")
    project.start("manage.py", "runnode", "--app", "shop.workers:teams", *flags)
    said = project.shell("print([outcome(each) for each in outcome(recruit.enqueue('bob').id)])")
    assert said == "['welcomed bob', 'welcomed bob']"


def test_tests_of_the_project_reach_no_store(project: Project) -> None:
    project.append("tests.py", TESTS)
    assert "Found 2 test(s)" in project.manage("test")
    assert not (project.folder / "tasks.db").exists()


@pytest.mark.parametrize("store", ["same database", *soak("sqlite", "other database")])
def test_task_is_stored_only_with_its_transaction(project: Project, store: str) -> None:
    """The process dies in the user's first hook; in the store's own database, right after the commit."""
    url = new_database()
    name, host = url.rpartition("@/")[2].split("?host=")
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "HOST": host, "USER": "test"}
    address = url if store == "same database" else "tasks.db" if store == "sqlite" else new_database()
    project.append("settings.py", f"DATABASES['default'] = {database}")
    project.append("settings.py", f"TASKS['default']['OPTIONS']['STORE'] = {address!r}")
    project.manage("migrate", "auth")
    kept, dropped = project.shell(TRANSACTIONS.format(is_joined=address == url)).split()
    project.start("manage.py", "runnode")
    assert project.shell(f"print(outcome({kept!r}), outcome({dropped!r}))") == "welcomed ada unknown"
