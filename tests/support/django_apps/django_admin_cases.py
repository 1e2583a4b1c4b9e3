"""Cases of tests/unit/test_django_operators.py: the admin's pages in virtual time."""

import asyncio
import html
import io
import re
from datetime import timedelta
from itertools import count

import pytest
from django.apps import apps
from django.core.management import call_command
from django.db import connection
from django.tasks import task
from django.test import Client, override_settings
from django.utils import timezone

import tests.support.django_apps.django_site  # noqa: F401
import zmqcluster as zc
from zmqcluster.django import operations
from zmqcluster.django.admin import PAGE_TASKS, READ_S
from zmqcluster.django.backend import the_backend
from zmqcluster.django.worker import KIND
from zmqcluster.durable.state.state_format import encode_state
from zmqcluster.errors import IndexNotReady
from zmqcluster.stores.row_store import IndexedChange
from zmqcluster.stores.store import Key

LIST = "/admin/zmqcluster/task/"
RETRY_ALL = {"retry": "all", "confirmed": "yes"}
MARKUP = '<img src=x onerror="alert(1)">'
broken = set()
user_numbers = count()


@task
def charge(text):
    if text in broken:
        raise ValueError(text)
    return text


@task(queue_name="mail")
def remind(text):
    raise LookupError(text)


@pytest.fixture(scope="module", autouse=True)
def database():
    call_command("migrate", verbosity=0)
    yield
    connection.connection.close()


@pytest.fixture(autouse=True)
def run(node, monkeypatch):
    """Run a function on the node of the test. The thread of the test is that of the node, and uses the ORM."""
    monkeypatch.setenv("DJANGO_ALLOW_ASYNC_UNSAFE", "1")
    broken.clear()
    return the_backend().parsed_options.client.run


def staff(*permissions, **options):
    user = apps.get_model("auth.User").objects.create(username=f"user {next(user_numbers)}", is_staff=True)
    for name in permissions:
        user.user_permissions.add(apps.get_model("auth.Permission").objects.get(codename=f"{name}_task"))
    client = Client(**options)
    client.force_login(user)
    return client


def listed(client, query=""):
    return re.findall(r'href="/\w+/zmqcluster/task/(\w{32})/change/"', client.get(LIST + query).text)


def statuses(run, *results):
    run(asyncio.sleep, 10)
    return [run(operations.read_task, result.id).status for result in results]


def test_list_is_filtered_and_an_id_leads_to_its_task(run):
    broken.add("bad")
    good, bad, reminder = charge.enqueue("good"), charge.enqueue("bad"), remind.enqueue("x")
    run(asyncio.sleep, 10)
    client = staff("view")
    assert listed(client) == [reminder.id, bad.id, good.id]
    assert listed(client, "?status=FAILED") == [reminder.id, bad.id]
    assert listed(client, "?status=&queue=mail") == [reminder.id]
    assert listed(client, f"?status=FAILED&function={charge.module_path}") == [bad.id]
    assert "ValueError: bad" in client.get(f"{LIST}?id=+{bad.id}", follow=True).text


@pytest.mark.parametrize(
    ("path", "said"),
    [
        ("?status=LOST", "one of READY"),
        ("?after=7", "no cursor"),
        ("?after=99999999999999999999-" + "0" * 32, "No task matches"),
        ("?function=%00%ff" + "x" * 3000, "No task matches"),
        ("?id=%2F", "32 hexadecimal"),
        ("0" * 32 + "/change/", "no task with this id"),
        ("%00/change/", "no task with this id"),
    ],
    ids=range(7),
)
def test_bad_address_is_explained(path, said):
    assert said in staff("view").get(LIST + path).text


def test_texts_of_users_are_escaped(run):
    text = MARKUP + "\udc80\u202eé"
    returned, raised = charge.enqueue(text), remind.enqueue(text=text)
    run(asyncio.sleep, 10)
    client = staff("change")
    for path in ("", f"{returned.id}/change/", f"{raised.id}/change/", f"?function={MARKUP}&queue={MARKUP}"):
        page = client.get(LIST + path).text
        assert "&lt;img" in page
        assert "<img src=x" not in page
        assert "\u202e" not in page


def test_recognized_secrets_are_masked(run):
    returned = charge.enqueue({"user": "ada", "password": "hunter2"})
    raised = remind.enqueue(text="smtp://ada:hunter2@mail")
    run(asyncio.sleep, 10)
    client = staff("view")
    for path in ("", f"{returned.id}/change/", f"{raised.id}/change/"):
        page = client.get(LIST + path).text
        assert "ada" in page and "**********" in page
        assert "hunter2" not in page


def test_looking_and_changing_need_their_permissions_and_a_token(run):
    failed = remind.enqueue("x")
    run(asyncio.sleep, 10)
    form = {"retry": "selected", "id": failed.id}
    for path in (LIST, f"{LIST}{failed.id}/change/"):
        assert "/login/" in Client().get(path).url
        assert staff().get(path).status_code == 403
        assert "Retry" not in staff("view").get(path).text
        assert "Retry" in staff("change").get(path, form, follow=True).text
        assert staff("view").post(path, form).status_code == 403
        assert staff("change", enforce_csrf_checks=True).post(path, form).status_code == 403
    assert staff().get(f"{LIST}{failed.id}/history/").status_code == 403
    assert staff("change").post(LIST, {"retry": "all"}).status_code == 400
    before = run(operations.read_task, failed.id)
    run(asyncio.sleep, 10)
    assert run(operations.read_task, failed.id) == before


def test_selection_and_function_are_retried_and_logged(run):
    broken.update("abc")
    results = [*map(charge.enqueue, "abc"), remind.enqueue("x")]
    assert statuses(run, *results) == ["FAILED"] * 4
    other = run(operations.read_task, results[3].id)
    broken.clear()
    client = staff("change")
    assert "1 task will be retried" in client.post(LIST, {"retry": "selected", "id": results[0].id}, follow=True).text
    assert statuses(run, *results[:3]) == ["SUCCESSFUL", "FAILED", "FAILED"]
    assert "no failed task" in client.post(LIST, {"retry": "selected", "id": results[0].id}, follow=True).text
    assert "2 tasks will" in client.post(f"{LIST}?function={charge.module_path}", RETRY_ALL, follow=True).text
    assert statuses(run, *results[:3]) == ["SUCCESSFUL"] * 3
    assert run(operations.read_task, results[3].id) == other
    assert "Asked to retry it" in client.get(f"{LIST}{results[0].id}/history/").text
    newest_entry = apps.get_model("admin.LogEntry").objects.latest("pk")
    assert client.get(newest_entry.get_admin_url()).url == f"{LIST}?function={charge.module_path}"


def test_one_task_and_those_of_a_function_in_a_queue_are_cancelled(run):
    later = charge.using(run_after=timezone.now() + timedelta(days=1))
    results = [later.enqueue("a"), later.using(queue_name="mail").enqueue("b"), later.enqueue("c")]
    client = staff("change")
    client.post(f"{LIST}{results[0].id}/change/", {"cancel": "selected"})
    assert statuses(run, *results) == ["FAILED", "READY", "READY"]
    address = f"{LIST}?function={charge.module_path}&queue=mail"
    assert "cancel all unfinished tasks" in client.post(address, {"cancel": "all"}).text
    assert statuses(run, *results) == ["FAILED", "READY", "READY"]
    client.post(address, {"cancel": "all", "confirmed": "yes"})
    assert statuses(run, *results) == ["FAILED", "FAILED", "READY"]


def test_held_task_is_shown_with_its_reason(run, monkeypatch):
    result = charge.using(run_after=timezone.now() + timedelta(seconds=5)).enqueue("a")
    monkeypatch.delitem(globals(), "charge")
    run(asyncio.sleep, 30)
    client = staff("view")
    assert "<strong>held" in client.get(LIST).text
    assert "held</strong>: cannot import" in client.get(f"{LIST}{result.id}/change/").text


def test_site_of_the_project_links_only_to_itself(run):
    result = remind.enqueue("x")
    client = staff("change")
    for path in ("", f"?id={result.id}"):
        page = client.get(f"/own/zmqcluster/task/{path}", follow=True).text
        assert result.id in page
        assert 'href="/admin/' not in page


async def write_tasks(numbers):
    index = the_backend().parsed_options.workers.server.by_status.definition
    changes = []
    for number in numbers:
        request = {"path": f"shop.f{number % 3}", "arguments": "[[],{}]", "queue": "default", "priority": 0}
        request |= {"run_after": None, "enqueued_at": float(number)}
        state = {"request": request, "progress": {"status": "SUCCESSFUL", "finished_at": float(number)}}
        changes.append(IndexedChange(Key(KIND, f"{number:032x}"), "test", 0, 1, encode_state(state), None))
        changes[-1].entries = {index.name: index.entries_of(state)}
    assert all(await zc.node().store.save(changes))


def test_page_reads_as_many_rows_whatever_the_number_of_tasks(run, node, monkeypatch):
    rows = []
    read_index = node.store.read_index

    async def counted(wanted):
        catalog, page = await read_index(wanted)
        rows.append(len(page.items))
        return catalog, page

    run(asyncio.sleep, 10)
    monkeypatch.setattr(node.store, "read_index", counted)
    for name in ("count_index", "count_states", "states"):
        monkeypatch.setattr(node.store, name, None)
    client = staff("view")
    costs = []
    for numbers in (range(300), range(300, 3000)):
        run(write_tasks, numbers)
        rows.clear()
        older = html.unescape(re.search(r'href="([^"]+)">Older', client.get(LIST).text)[1])
        assert listed(client, older) == [f"{number:032x}" for number in numbers[::-1][PAGE_TASKS : 2 * PAGE_TASKS]]
        costs.append((len(rows), sum(rows)))
    assert costs[0] == costs[1]
    assert 2 * PAGE_TASKS <= costs[0][1] < 4 * PAGE_TASKS


def test_store_that_does_not_answer_is_reported_within_seconds(run, node, monkeypatch):
    async def silent(*_):
        await asyncio.sleep(60)

    client = staff("change")
    run(asyncio.sleep, 10)
    with monkeypatch.context() as patch:
        for name in ("load", "read_index"):
            patch.setattr(node.store, name, silent)
        began_s = node.scheduler.loop.time()
        for path in (LIST, f"{LIST}{'1' * 32}/change/"):
            assert "unreachable" in client.get(path).text
        assert "Nothing was changed" in client.post(f"{LIST}?function=shop.f", RETRY_ALL, follow=True).text
        assert node.scheduler.loop.time() - began_s < 4 * READ_S + 1


def test_index_that_is_not_ready_is_explained(monkeypatch):
    async def not_ready(*_, **__):
        raise IndexNotReady(KIND, "by_status", "it is being built")

    monkeypatch.setattr(operations, "list_tasks", not_ready)
    assert "you can open a task by its id" in staff("view").get(LIST).text


def test_project_with_another_backend_is_told_so():
    client = staff("view")
    with override_settings(TASKS={"default": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"}}):
        assert "TASKS needs one entry" in client.get(LIST).text


def test_model_needs_no_migration_and_no_table():
    said = io.StringIO()
    for words in (["makemigrations", "--check"], ["migrate", "--check"], ["migrate", "--run-syncdb"]):
        call_command(*words, stdout=said)
    for words in (["dumpdata"], ["dumpdata", "--all"], ["remove_stale_contenttypes", "--no-input"]):
        call_command(*words, stdout=said)
    assert "not yet reflected" not in said.getvalue()
    assert [name for name in connection.introspection.table_names() if "zmqcluster" in name] == []
    assert staff("view", "change")
    call_command("flush", "--no-input")
