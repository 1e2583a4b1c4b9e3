"""docs/integrations/django.md, followed in a fresh project with real processes."""

import time
from collections.abc import Iterator
from pathlib import Path
from subprocess import CalledProcessError

import pytest

from tests.support.django_apps.django_project import WITHIN_S, Project, tutorial_project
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
from django.contrib.auth.models import User
from django.test import TestCase
from django.utils import timezone
from shop.tasks import welcome

class Tests(TestCase):
    def test_join(self):
        self.assertContains(self.client.get("/status/" + self.client.get("/join/ada").text), "welcomed ada")

    def test_admin_reaches_no_store(self):
        self.client.force_login(User.objects.create_superuser("root"))
        self.assertContains(self.client.get("/admin/zmqcluster/task/"), "NodeMixin")

    async def test_later(self):
        result = await welcome.using(run_after=timezone.now() + timedelta(days=1)).aenqueue(1)
        await result.arefresh()
        self.assertEqual(result.status, "READY")
"""
WORKER_TESTS = """
import asyncio
from django.contrib.auth.models import User
from django.db import connection
from django.test import TestCase, TransactionTestCase
from django.utils import timezone, translation
import zmqcluster as zc
from shop.nightly import clear_sessions, schedules
from shop.tasks import recruit, travel, welcome
from shop.workers import cluster, teams
from zmqcluster.django.operations import list_tasks
from zmqcluster.testing import NodeMixin

class Tree(zc.Supervisor):
    children = [teams]

of_program = zc.Background(Tree, store="tasks.db", name="shop@127.0.0.1")

class WithNode(NodeMixin, TestCase):
    def setUp(self):
        self.user = User.objects.create(username="ada")

    def test_task_of_a_view_runs_at_once_and_calls_a_worker(self):
        of_handler, of_task = recruit.enqueue("bob").return_value
        self.assertEqual(welcome.get_result(of_task).return_value, "welcomed bob")
        cluster.run(asyncio.sleep, 1)
        self.assertEqual(welcome.get_result(of_handler).return_value, "welcomed bob")

    async def test_async(self):
        result_id = await cluster.arun(teams["red"].add, self.user.pk)
        await cluster.arun(asyncio.sleep, 1)
        self.assertEqual((await welcome.aget_result(result_id)).return_value, "welcomed ada")

    def test_nightly_task_runs_once_a_night(self):
        zc.Background(type("Nightly", (zc.Supervisor,), {"children": [schedules]})).start()
        cluster.run(asyncio.sleep, 120)
        (task,) = cluster.run(list_tasks, clear_sessions.get_backend().parsed_options.workers).tasks
        self.assertEqual((task.function, task.status), ("shop.nightly.clear_sessions", "SUCCESSFUL"))

    def test_first_has_an_empty_store(self):
        self.assertEqual(cluster.run(teams["red"].join, "eve"), 1)

    test_second_has_an_empty_store = test_first_has_an_empty_store

    def test_task_of_a_handler_uses_workers_and_tasks(self):
        zc.Background(Tree).start()
        result_id = cluster.run(teams["red"].hire, "bob")
        cluster.run(asyncio.sleep, 2)
        found = [welcome.get_result(each).return_value for each in recruit.get_result(result_id).return_value]
        self.assertEqual(found, ["welcomed bob"] * 2)

class WithoutNode(TransactionTestCase):
    def test_client_is_refused(self):
        with self.assertRaisesRegex(zc.UsageError, "NodeMixin"):
            teams["red"].join.enqueue.using(connection)("eve")
        with self.assertRaisesRegex(zc.UsageError, "NodeMixin"):
            cluster.run(teams["red"].join, "eve")

    def test_background_runs_alone(self):
        with of_program:
            self.assertEqual(of_program.run(teams["red"].join, "eve"), 1)
            self.assertEqual(of_program.run(zc.nodes), [])

    def test_own_arguments_apply(self):
        for count in (1, 2):
            with zc.Background(Tree, store="own.db") as own:
                self.assertEqual(own.run(teams["red"].join, "eve"), count)

    def test_task_has_its_own_language_and_time_zone(self):
        with translation.override("fr"), timezone.override("Europe/Paris"):
            self.assertEqual(travel.enqueue().return_value, ["en-us", "UTC"])
            self.assertEqual(translation.get_language(), "fr")
"""
TRAVEL = """
@task
def travel():
    from django.utils import timezone, translation
    found = [translation.get_language(), timezone.get_current_timezone_name()]
    translation.activate("de")
    return found
"""
MORE_HANDLERS = """
    @zc.call
    def join(self, name: str) -> int:
        self.members.append(len(name))
        return len(self.members)

    @zc.call
    def hire(self, name: str) -> str:
        from shop.tasks import recruit
        return recruit.enqueue(name).id

teams ="""
BASE_CLASS = """
from django.test import SimpleTestCase
import zmqcluster as zc
from shop.workers import teams

class Tree(zc.Supervisor):
    children = [teams]

class WithOwnStore(SimpleTestCase):
    def setUp(self):
        self.node = self.enterContext(zc.Background(Tree, store="of_base.db"))
"""
SUBCLASS = """
from shop.workers import teams
from tests.base import WithOwnStore

class Restart(WithOwnStore):
    def test_state_survives(self):
        self.node.run(teams["red"].join, "eve")
        self.node.stop()
        self.assertEqual(self.node.run(teams["red"].join, "bob"), 2)
"""
EARLY_START = """
from django.test.utils import setup_test_environment
from django.db import connection
import zmqcluster as zc
from shop.workers import cluster, teams

cluster.start()
setup_test_environment()
try:
    {}
except zc.UsageError as error:
    print(error)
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


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    with tutorial_project(tmp_path) as project:
        yield project


@pytest.mark.parametrize("server", ["runserver", "gunicorn", "uvicorn"])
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


@pytest.mark.parametrize(
    "flags",
    [pytest.param(["cluster"], marks=pytest.mark.always), ["teams"], ["cluster", "--processes", "2", "--reload"]],
)
def test_task_calls_a_worker_and_both_enqueue(project: Project, flags: list[str]) -> None:
    project.append("settings.py", 'TASKS["default"]["OPTIONS"] = {"CLIENT": "shop.workers.cluster"}')
    project.append("tasks.py", MORE_TASKS)
    project.manage("migrate")
    project.start("manage.py", "runnode", "--app", f"shop.workers:{flags[0]}", *flags[1:])
    said = project.shell("print([outcome(each) for each in outcome(recruit.enqueue('bob').id)])")
    assert said == "['welcomed bob', 'welcomed bob']"


def test_second_node_without_a_name_is_told_to_take_one(project: Project, capfd: pytest.CaptureFixture[str]) -> None:
    project.start("manage.py", "runnode", "--skip-checks")
    said = ""
    deadline_s = time.monotonic() + WITHIN_S
    while "listens at" not in said:
        assert time.monotonic() < deadline_s, said
        time.sleep(0.05)
        said += "".join(capfd.readouterr())
    with pytest.raises(CalledProcessError):
        project.manage("runnode", "--skip-checks")
    assert "runnode second@127.0.0.1" in capfd.readouterr().err


def test_tests_of_the_project_reach_no_store(project: Project) -> None:
    project.append("tests.py", TESTS)
    assert "Found 3 test(s)" in project.manage("test", "shop.tests")
    assert not (project.folder / "tasks.db").exists()


def test_workers_and_their_tasks_are_tested_without_the_store(project: Project) -> None:
    """It also runs the test of the page."""
    workers = project.folder / "shop/workers.py"
    workers.write_text(workers.read_text().replace("\nteams =", MORE_HANDLERS))
    nightly = project.folder / "shop/nightly.py"
    nightly.write_text(nightly.read_text().replace("2026, 1, 1, 3", "1970, 1, 1, 0, 1"))  # virtual time begins in 1970
    (project.folder / "zmqcluster.toml").write_text('store = "tasks.db"')
    project.append("settings.py", 'TASKS["default"]["OPTIONS"] = {"CLIENT": "shop.workers.cluster"}')
    project.append("tasks.py", MORE_TASKS + TRAVEL)
    project.append("tests.py", WORKER_TESTS)
    package = project.folder / "tests"
    package.mkdir()
    for name, text in {"__init__.py": "", "base.py": BASE_CLASS, "test_restart.py": SUBCLASS}.items():
        (package / name).write_text(text)
    assert "Found 12 test(s)" in project.manage("test")
    assert not (project.folder / "tasks.db").exists()


@pytest.mark.parametrize("use", ["cluster.run(zc.nodes)", "teams['red'].add.enqueue.using(connection)(1)"])
def test_client_that_an_import_has_started_does_not_serve_tests(project: Project, use: str) -> None:
    assert "would join the real cluster" in project.shell(EARLY_START.format(use))


@pytest.mark.parametrize("store", ["same database", "sqlite", "other database"])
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
