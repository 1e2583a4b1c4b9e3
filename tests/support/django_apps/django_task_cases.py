"""Cases of tests/unit/test_django_tasks.py. Importing this file sets Django up."""

import asyncio
import json
import sys
import threading
from datetime import timedelta
from itertools import product
from types import SimpleNamespace

import django
import pytest
from django.conf import settings
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connections
from django.tasks import signals, task
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.test import override_settings
from django.test.utils import setup_test_environment, teardown_test_environment
from django.utils import timezone

import zmqcluster as zc
from zmqcluster.__main__ import main
from zmqcluster.core import encode
from zmqcluster.django import execution, operations
from zmqcluster.django.backend import the_backend
from zmqcluster.django.options import Options
from zmqcluster.durable.indexes.job_search import JobFilter
from zmqcluster.runtime.lazy_nodes import BACKGROUNDS
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing import SimulatedStore, Simulation
from zmqcluster.tools.commands.workers.jobs import JobRepairs, JobSelection
from zmqcluster.tools.monitoring.shown_values import ShownValues
from zmqcluster.tools.monitoring.workers.saved_limit import UnaskedBacklog
from zmqcluster.tools.monitoring.workers.saved_worker import shown_letter

OPTIONS = {"STORE": "unused.db", "LIMITS": {"mail": {"running": 1}}, "KEEP_RESULTS_S": 100}
ENTRY = {"BACKEND": "zmqcluster.django.TaskBackend", "QUEUES": ["default", "mail"], "OPTIONS": OPTIONS}
settings.configure(INSTALLED_APPS=["zmqcluster.django"], TASKS={"default": ENTRY})
django.setup()
runs = []


@task
def echo(value):
    runs.append(value)
    return value


@task(takes_context=True)
def attempt(context):
    runs.append(context.attempt)
    return [context.task_result.id, context.attempt]


@task
def fail(how):
    if how == "raise":
        raise ValueError("\udc80" * 2_000_000)
    return sys.exit(1) if how == "exit" else object() if how == "object" else "x" * 1_000_000


@task
def relay(value):
    return echo.enqueue(value).id


def unmarked(value):
    runs.append(value)


class Signup(zc.GenServer, durable="signups with tasks"):
    count: int = 0

    @zc.call
    def join(self, count: int) -> float:
        echo.enqueue(count)
        return 1 / count

    @zc.call
    def pass_on(self, value: int) -> str:
        return relay.enqueue(value).id

    @zc.job
    async def confirm(signup: Signup) -> None:
        async def enqueue() -> None:
            await echo.aenqueue("of a step")

        await zc.step("enqueue", enqueue)


class Tree(zc.Supervisor):
    children = list(the_backend().parsed_options.children)


WORKERS = Tree.children[-1]


@pytest.fixture(autouse=True)
def no_runs():
    runs.clear()


async def after(delay_s, result):
    await asyncio.sleep(delay_s)
    await result.arefresh()
    return result


async def test_result_is_known_from_its_enqueue_until_it_expires(node):
    value = {"big": 2**80, "text": "\0\udc80"}
    result = await echo.aenqueue(value=value)
    assert (await after(200, result)).status == "READY"
    await Tree.start_link()
    assert (await after(50, result)).return_value == value
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert result.worker_ids == [zc.node().name]
    with pytest.raises(TaskResultDoesNotExist):
        await after(200, result)


async def test_paused_queue_resumes_by_priority_and_delays_no_other(node):
    await Tree.start_link()
    mail = zc.Limit("django.tasks.mail")
    assert (await mail.status()).settings["running"] == 1
    await mail.set(running=0)
    for priority in (0, -100, 100, 5):
        await echo.using(queue_name="mail", priority=priority).aenqueue(priority)
    await echo.aenqueue("other")
    await after(200, await echo.using(queue_name="mail").aenqueue("last of 0"))
    await mail.reset()
    await asyncio.sleep(10)
    assert runs == ["other", 100, 5, 0, "last of 0", -100]


@pytest.mark.parametrize(("options", "running"), [({}, 1), ({"transaction_mode": "IMMEDIATE"}, 10)])
async def test_tasks_take_turns_where_sqlite_would_fail_them(node, monkeypatch, options, running):
    monkeypatch.setitem(connections.settings, "default", {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": options})
    await zc.Supervisor.start_link(Options("default", ["default"], {}).children)
    assert (await zc.Limit("django.tasks.default").status()).settings["running"] == running


def test_project_without_a_database_still_dumps_nothing(capsys):
    call_command("dumpdata")
    assert capsys.readouterr().out.strip() == "[]"


async def test_task_waits_for_run_after(node):
    await Tree.start_link()
    when = timezone.now() + timedelta(seconds=300)
    result = await echo.using(run_after=when).aenqueue(1)
    assert (await after(250, result)).status == "READY"
    assert (await echo.aget_result(result.id)).task.run_after == when
    assert (await after(60, result)).return_value == 1


@pytest.mark.parametrize(
    ("how", "kind"), [("raise", ValueError), ("exit", SystemExit), ("object", zc.EncodeError), ("big", zc.EncodeError)]
)
async def test_failure_is_kept_and_logged(node, caplog, how, kind):
    await Tree.start_link()
    result = await after(5, await fail.aenqueue(how))
    assert (result.status, result.attempts, result.errors[0].exception_class) == ("FAILED", 1, kind)
    assert "Traceback" in result.errors[0].traceback
    assert [each.exc_info[0] for each in caplog.records if each.name == "django.tasks" and each.exc_info] == [kind]


async def test_signals_are_sent_and_their_receivers_may_raise(node):
    def receive(task_result, **_):
        runs.append(task_result.status)
        raise RuntimeError

    await Tree.start_link()
    all_signals = signals.task_enqueued, signals.task_started, signals.task_finished
    for signal in all_signals:
        signal.connect(receive)
    result = await after(5, await echo.aenqueue(1))
    for signal in all_signals:
        signal.disconnect(receive)
    assert (runs, result.return_value) == (["READY", "RUNNING", 1, "SUCCESSFUL"], 1)


@pytest.mark.parametrize("lack", ["function", "decorator", "parameter", "queue"])
async def test_task_is_held_until_a_release_can_run_it(node, monkeypatch, lack):
    result = await echo.using(queue_name="mail").aenqueue(1)
    default, mail, workers = Tree.children
    if lack == "function":
        monkeypatch.delitem(globals(), "echo")
    elif lack != "queue":
        monkeypatch.setitem(globals(), "echo", unmarked if lack == "decorator" else attempt)
    await zc.Supervisor.start_link([default, workers] if lack == "queue" else Tree.children)
    await asyncio.sleep(110)
    assert ([key async for key, _ in workers.jobs(status="held")], runs) == ([result.id], [])
    monkeypatch.undo()
    if lack == "queue":
        await zc.Supervisor.start_link([mail])
    assert ((await after(90, result)).return_value, result.attempts) == (1, 1)


async def test_cancelled_task_has_failed(node):
    await zc.Supervisor.start_link([workers := Tree.children[-1]])
    result = await after(1, await echo.aenqueue(1))
    await workers[result.id].run.cancel()
    assert (await after(5, result)).errors[0].exception_class is zc.JobCancelled


async def test_the_command_jobs_finds_and_cancels_a_task_that_is_a_letter(node):
    def selection(key=None, **wanted):
        options = SimpleNamespace(kind="django.tasks", key=key, id=None, repair="cancel", timeout=0, value=None, json=0)
        return JobSelection(store, JobFilter(**wanted), options, wall_clock().unix_ms()), options

    store = zc.node().store
    now, later = await echo.aenqueue("now"), await echo.using(run_after=timezone.now() + timedelta(days=1)).aenqueue(2)
    backlog = UnaskedBacklog(wall_clock().unix_ms())
    await backlog.read(store)
    assert backlog.starts == {"django.tasks.default": 1}
    delayed, options = selection(status="delayed", methods=(echo.module_path,))
    assert await JobRepairs(store, options).run(delayed) == 0
    assert (await after(0, later)).status == "FAILED"
    await Tree.start_link()
    assert (await after(10, later)).errors[0].exception_class is zc.JobCancelled
    ended = [job for each in (now, later) async for job in selection(each.id)[0].ended()]
    assert [(job.info.name, job.info.status, job.result) for job in ended] == [
        (echo.module_path, "done", encode("now")), (echo.module_path, "cancelled", None),
    ]


async def test_handler_that_crashes_enqueues_nothing(node):
    await zc.Supervisor.start_link([Tree, signups := zc.Workers(Signup)])
    with pytest.raises(zc.ServerExited):
        await signups["ada"].join(0)
    await signups["ada"].join(1)
    await asyncio.sleep(10)
    assert runs == [1]


@pytest.mark.parametrize("fixture", ["node", "cluster"])
def test_node_of_a_test_runs_the_tasks_of_handlers(request, fixture):
    request.getfixturevalue(fixture)
    client = zc.client(signups := zc.Workers(Signup))
    request.addfinalizer(lambda: BACKGROUNDS.discard(client))  # the system check would find it later
    result_ids = [client.run(signups[key].pass_on, value) for value, key in enumerate("ab")]
    client.run(asyncio.sleep, 5)
    assert [echo.get_result(relay.get_result(each).return_value).return_value for each in result_ids] == [0, 1]


async def test_node_of_a_test_runs_the_tasks_of_concurrent_handlers(node):
    await zc.Supervisor.start_link([signups := zc.Workers(Signup)])
    await asyncio.gather(*(signups[str(count)].join(count) for count in (1, 2, 3)))
    await asyncio.sleep(1)
    assert sorted(runs) == [1, 2, 3]


async def test_task_of_a_handler_on_another_node_runs(cluster):
    cluster.spawn("b", zc.Supervisor, [signups := zc.Workers(Signup)])
    cluster.run_ms(1_000)
    cluster.run_on("b", lambda: signups["ada"].join(1))
    await asyncio.sleep(10)
    assert runs == [1]


async def test_node_of_a_test_runs_the_tasks_of_steps(node):
    await zc.Supervisor.start_link([signups := zc.Workers(Signup)])
    await signups["ada"].confirm.start()
    await asyncio.sleep(1)
    assert runs == ["of a step"]


async def test_task_of_an_async_test_runs_at_once_in_the_environment_of_django(node):
    setup_test_environment()
    try:
        assert (await echo.aenqueue(1)).return_value == 1
    finally:
        teardown_test_environment()


async def test_what_no_node_could_run_is_refused(node):
    for arguments, text in [((), "do not fit"), ((object(),), "only JSON"), (("x" * 1_000_000,), "the limit")]:
        with pytest.raises(TypeError, match=text):
            await echo.aenqueue(*arguments)
    with pytest.raises(InvalidTask, match="define it with @task"):
        await task(unmarked).aenqueue(1)
    with pytest.raises(zc.UsageError, match="await aenqueue"):
        echo.enqueue(1)
    for result_id in ("0" * 32, "\0", "", None):
        with pytest.raises(TaskResultDoesNotExist):
            await echo.aget_result(result_id)


@pytest.mark.parametrize("failure", ["kill before", "kill after"])
@pytest.mark.parametrize("number", range(3))
def test_task_ends_after_a_fault_at_each_commit(failure, number):
    with Simulation(seed=number, nodes=3, store=SimulatedStore(seed=number)) as cluster:
        for name in "ab":
            cluster.start(name, Tree)
        cluster.start("c")
        cluster.run_ms(1_000)
        commits = iter(range(100))
        fault = cluster.store.fail_commit(
            failure,
            when=lambda it: any(each.key.kind == "django.tasks" for each in it.changes) and next(commits) == number,
        )
        result = cluster.run_on("c", attempt.aenqueue)
        cluster.run_on("c", lambda: after(20, result), within_ms=30_000)
        assert fault.commit is not None
        assert result.return_value == [result.id, result.attempts]
        assert runs in ([1], [2], [1, 2])


def test_a_task_that_kills_its_node_fails_with_the_cause():
    with Simulation(seed=1, nodes=1, store=SimulatedStore()) as cluster:
        cluster.start("a", Tree)
        cluster.run_ms(1_000)
        result = cluster.run_on("a", attempt.aenqueue)
        for number in range(1, 13):
            cluster.store.fail_commit("kill before", when=lambda _, number=number: number in runs)
            cluster.eventually(lambda: not cluster.running, 1_200_000, step_ms=1_000)
            cluster.restart("a")
        cluster.run_on("a", lambda: after(20, result), within_ms=30_000)
    assert result.status == "FAILED" and len(runs) == 12
    assert "lost with its worker or node 12 times" in result.errors[0].traceback


def test_task_of_a_committed_transaction_outlasts_an_outage_of_the_store(caplog):
    with Simulation(seed=1, nodes=2, store=SimulatedStore()) as cluster:
        cluster.start("a", Tree)
        cluster.start("b")
        cluster.run_ms(1_000)
        cluster.store.away.add("b")
        for number in range(3):
            cluster.run_on("b", the_backend()._submission(echo, [number], {})._commit_in_background, within_ms=6_000)
        assert caplog.text.count("still waits for the store") == 3
        cluster.store.away.clear()
        cluster.run_ms(20_000)
        assert sorted(runs) == [0, 1, 2]


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"QUEUES": []}, "must list them"),
        ({"QUEUES": ["mail", "a b"]}, "a b"),
        ({"QUEUES": ["default"]}, "not in QUEUES"),
        ({"OPTIONS": {}}, "need SQLite or PostgreSQL"),
        ({"OPTIONS": {"STORE": "copies"}}, "need SQLite or PostgreSQL"),
        ({"OPTIONS": {"store": "a.db"}}, "no option 'store'"),
        ({"OPTIONS": {"LIMITS": {"mail": 3}}}, "is a dict"),
        ({"OPTIONS": {"LIMITS": {"mail": {"retries": -1}}}}, "limit of 'mail', retries= is an int"),
        ({"OPTIONS": {"LIMITS": {"mail": {"timeout_s": 0}}}}, "would fail each task"),
        ({"OPTIONS": {"KEEP_RESULTS_S": timedelta(1)}}, "number of seconds"),
        ({"OPTIONS": {"CLIENT": "sys.nothing"}}, "cannot import CLIENT"),
        ({"OPTIONS": {"CLIENT": "sys.path"}}, "path of a zc.client"),
        ({"OPTIONS": {"CLIENT": "sys.path", "STORE": "a.db"}}, "remove STORE"),
    ],
)
def test_system_check_names_a_bad_entry(change, text):
    with override_settings(TASKS={"default": ENTRY | change}):
        [error] = run_checks()
    assert text in error.msg


def test_system_check_finds_a_second_entry_or_client():
    assert run_checks() == []
    with override_settings(TASKS={"default": ENTRY, "other": ENTRY}):
        assert "needs one entry" in run_checks()[0].msg
    with zc.client():
        assert "a client or a Background of its own" in run_checks()[0].msg


# --- the operations of the admin's page


async def all_pages(**wanted):
    """Return the ids of the matching tasks, which are read two at a time."""
    ids, cursor = [], ""
    while cursor is not None:
        tasks, cursor, _ = await operations.list_tasks(WORKERS, after=cursor, limit=2, **wanted)
        ids += [each.id for each in tasks]
    return ids


async def test_tasks_are_listed_newest_first_by_any_filter(node):
    await Tree.start_link()
    await zc.Limit("django.tasks.mail").set(running=0)
    later = echo.using(run_after=timezone.now() + timedelta(days=1))
    sorts = [(echo, "SUCCESSFUL"), (fail, "FAILED"), (later, "READY"), (fail.using(queue_name="mail"), "READY")]
    made = []
    for each, status in sorts * 3:
        result = await after(0.5, await each.aenqueue("exit"))
        made.insert(0, (result.id, (status, each.queue_name, each.module_path)))
    for wanted in product((None, *operations.STATUSES), (None, "default", "mail"), (None, fail.module_path, "no.such")):
        expected = [key for key, has in made if all(one in (None, own) for one, own in zip(wanted, has, strict=True))]
        assert await all_pages(**dict(zip(("status", "queue", "function"), wanted, strict=True))) == expected
    failed = await operations.read_task(made[2][0])
    assert (failed.arguments, failed.errors[0][0]) == ('[["exit"],{}]', "builtins.SystemExit")
    assert await operations.read_task("\0") is None
    with pytest.raises(zc.UsageError, match="no cursor"):
        await operations.list_tasks(WORKERS, after="1")


async def test_tasks_of_one_function_are_cancelled_and_retried_wherever_they_wait(node):
    letter = await echo.aenqueue("letter")
    assert await operations.cancel_task(WORKERS, letter.id)
    assert (await after(0, letter)).errors[0].exception_class is zc.JobCancelled  # no node has run
    await Tree.start_link()
    mail = zc.Limit("django.tasks.mail")
    await mail.set(running=0)
    queued = await echo.using(queue_name="mail").aenqueue("queued")
    delayed = await echo.using(run_after=timezone.now() + timedelta(seconds=20)).aenqueue("delayed")
    await after(1, await attempt.using(queue_name="mail").aenqueue())
    assert await operations.cancel_all(WORKERS, echo.module_path) == 2
    await after(1, queued)
    await mail.reset()
    await asyncio.sleep(30)
    assert (runs, await all_pages(status="FAILED")) == ([1], [delayed.id, queued.id, letter.id])
    assert not await operations.cancel_task(WORKERS, letter.id)
    assert await operations.retry_all(WORKERS, echo.module_path) == 0  # somebody has meant them not to run
    for each in (letter, queued, delayed):
        assert await operations.retry_task(WORKERS, each.id)
    await operations.retry_task(WORKERS, letter.id)  # a second click has no effect
    assert ((await after(30, letter)).status, letter.errors) == ("SUCCESSFUL", [])
    assert sorted(runs[1:]) == ["delayed", "letter", "queued"]
    assert not await operations.retry_task(WORKERS, letter.id)


async def test_cancelled_task_that_is_retried_still_waits_for_its_time(node):
    result = await echo.using(run_after=timezone.now() + timedelta(seconds=500)).aenqueue("later")
    assert await operations.cancel_task(WORKERS, result.id)
    assert (await after(1, result)).status == "FAILED"
    assert await operations.retry_task(WORKERS, result.id)
    assert await operations.retry_task(WORKERS, result.id)
    await Tree.start_link()
    assert ((await after(10, result)).status, await all_pages(status="READY")) == ("READY", [result.id])
    assert await operations.cancel_all(WORKERS, echo.module_path) == 1
    assert (await after(10, result)).errors[0].exception_class is zc.JobCancelled
    assert await operations.retry_task(WORKERS, result.id)
    assert ((await after(400, result)).status, runs) == ("READY", [])  # longer than results are kept
    assert ((await after(110, result)).status, runs) == ("SUCCESSFUL", ["later"])


async def test_dashboard_names_a_task_that_is_a_letter_and_offers_to_cancel_it(node):
    result = await echo.aenqueue(1)
    [letter] = [each async for each in zc.node().store.letters("django.tasks")]
    shown = await shown_letter(letter, ShownValues(WORKERS.server, is_allowed=False))
    [[label, command]] = shown["commands"]
    assert (shown["job"]["name"], label) == (echo.module_path, "cancel")
    assert command.endswith(f"jobs django.tasks {result.id} --id {shown['job']['id']} --cancel")


# --- failed tasks, retries and time limits


def queue_with(**settings):
    """Return the children of a project whose queue "default" has these settings. The last is its Workers."""
    return Options("default", ["default"], OPTIONS | {"LIMITS": {"default": settings}}).children


@task(takes_context=True)
def flaky(context, failures_count):
    runs.append(len(context.task_result.errors))
    if len(runs) <= failures_count:
        raise ValueError(f"try {len(runs)}")


@task
def idle():
    pass


@pytest.fixture
def sent():
    """The signals of tasks, each with the status and the number of attempts that it has had."""
    found = []

    def receive(signal, task_result, **_):
        if task_result.task.func is not idle.func:
            found.append((signal is signals.task_started, task_result.status, task_result.attempts))

    for signal in (signals.task_started, signals.task_finished):
        signal.connect(receive)
    yield found
    for signal in (signals.task_started, signals.task_finished):
        signal.disconnect(receive)


async def test_failed_task_is_a_failed_job_under_its_name_until_it_is_retried_or_expires(node, caplog):
    await Tree.start_link()
    results = [await after(1, await each) for each in (flaky.aenqueue(1), fail.aenqueue("exit"))]
    [(key, job)] = [each async for each in WORKERS.jobs(status="failed", method=flaky.module_path)]
    assert (key, job.name, job.error_type, job.error) == (results[0].id, flaky.module_path, "ValueError", "try 1")
    assert len([each async for each in WORKERS.jobs(method="run")]) == 2
    assert f"the task {flaky.module_path} ({key}) has failed" in caplog.text
    await WORKERS[key].run.retry(job.id)
    retried = await after(1, results[0])
    assert (retried.status, retried.attempts, retried.errors, runs) == ("SUCCESSFUL", 1, [], [0, 0])
    assert (await after(90, results[1])).status == "FAILED"
    with pytest.raises(TaskResultDoesNotExist):
        await after(20, results[1])
    assert ([each async for each in WORKERS.jobs()], await all_pages()) == ([], [])


@pytest.mark.parametrize(("failures_count", "status"), [(2, "SUCCESSFUL"), (3, "FAILED")])
async def test_queue_retries_and_keeps_the_error_of_each_try(node, sent, failures_count, status):
    await zc.Supervisor.start_link(queue_with(running=1, retries=2))
    result = await after(1, await flaky.aenqueue(failures_count))
    assert (result.status, result.attempts, len(result.errors)) == ("READY", 2, 2)
    assert (await after(0.1, await idle.aenqueue())).is_finished  # the slot is free meanwhile
    assert ((await after(5, result)).status, result.attempts, runs) == (status, 3, [0, 1, 2])
    assert [error.traceback[-6:-1] for error in result.errors] == ["try 1", "try 2", "try 3"][:failures_count]
    assert sent == [(True, "RUNNING", 1), (True, "RUNNING", 2), (True, "RUNNING", 3), (False, status, 3)]


@task
def announce():
    """Enqueue another value in each run, and fail in the first two."""
    runs.append(None)
    with zc.Bus("tasks") as bus:
        bus.enqueue("runs", len(runs), id="the same")
    if len(runs) <= 2:
        raise ValueError


def test_task_that_runs_again_may_enqueue_another_value_under_its_id(tmp_path):
    async def finished(result, status):
        async with asyncio.timeout(30):
            while result.status != status:
                await after(0.01, result)
        return [error.exception_class for error in result.errors]

    async def serve():
        result = await announce.aenqueue()
        assert await finished(result, "FAILED") == [ValueError, ValueError]
        assert await operations.retry_task(children[-1], result.id)
        assert await finished(result, "SUCCESSFUL") == []

    children = queue_with(running=1, retries=1)
    background = zc.Background(children, store=str(tmp_path / "tasks.db"))
    try:
        background.run(serve)
    finally:
        background.stop()
        BACKGROUNDS.discard(background)  # the system check would find it later


def test_retry_that_is_not_due_is_not_counted_when_its_node_restarts():
    with Simulation(seed=1, nodes=1, store=SimulatedStore()) as cluster:
        cluster.start("a", type("Retrying", (zc.Supervisor,), {"children": queue_with(retries=5)}))
        result = cluster.run_on("a", lambda: flaky.aenqueue(5))
        cluster.eventually(lambda: len(runs) == 5, 30_000, step_ms=500)
        cluster.run_ms(500)
        cluster.crash("a")
        cluster.restart("a")
        cluster.run_on("a", lambda: after(8, result), within_ms=10_000)
        assert (result.status, result.attempts) == ("READY", 5)
        cluster.run_on("a", lambda: after(40, result), within_ms=50_000)
    assert (result.status, result.attempts, runs) == ("SUCCESSFUL", 6, [0, 1, 2, 3, 4, 5])


released = threading.Event()


@task
def hang():
    released.wait()
    return "too late"


class Ledger(zc.GenServer, durable="ledgers of tasks"):
    entries: list[int] = []

    @zc.call
    def book(self, cents: int) -> list[int]:
        self.entries.append(cents)
        return self.entries


ledgers = zc.Workers(Ledger)
open_payments = []
clusters = []


def on_booked():
    if open_payments.pop(0) == 10:
        raise ConnectionError


@task
def book_open_payment():
    try:
        clusters[-1].run(ledgers["a"].book, open_payments[0])
    except Exception:
        runs.append("compensated")
    on_booked()


@task
async def book_open_payment_on_loop():
    try:
        await clusters[-1].arun(ledgers["a"].book, open_payments[0])
    except Exception:
        runs.append("compensated")
    on_booked()


@pytest.mark.parametrize("book", [book_open_payment, book_open_payment_on_loop], ids=["plain", "async"])
@pytest.mark.parametrize(("decision", "entries"), [("accept", [10]), ("retry", [10, 25])])
def test_task_that_reuses_a_key_is_held_and_sees_no_exception(sent, book, decision, entries):
    async def serve():
        result = await book.aenqueue()
        async with asyncio.timeout(30):
            while not (info := await operations.read_task(result.id)).held_because:
                await asyncio.sleep(0.01)
            assert info.held_because.endswith("book(25)")
            assert await getattr(WORKERS[result.id].run, decision)(info.job.id)
            while not result.is_finished:
                await after(0.01, result)
        assert await ledgers["a"].book(0) == [*entries, 0]

    open_payments[:] = [10, 25]
    clusters.append(zc.Background([ledgers, *queue_with(running=1, retries=1)], store=MemoryStore()))
    try:
        clusters[-1].run(serve)
    finally:
        clusters[-1].stop()
        BACKGROUNDS.discard(clusters.pop())  # the system check would find it later
    assert not runs and [status for is_start, status, _ in sent if not is_start] == ["SUCCESSFUL"]


@task
async def hang_on_loop():
    try:
        await asyncio.Event().wait()
    finally:
        runs.append("cancelled")


def test_tasks_past_their_time_free_the_queue_and_leave_few_threads(monkeypatch, sent):
    async def until(condition):
        async with asyncio.timeout(30):
            while not await condition():
                await asyncio.sleep(0.01)

    async def ended(result):
        async def has_ended():
            return (await after(0, result)).is_finished

        await until(has_ended)
        return [error.exception_class for error in result.errors]

    async def serve():
        *_, workers = children = queue_with(running=1, timeout_s=0.3)
        await zc.Supervisor.start_link(children)

        async def held():
            return [job.problem async for _, job in workers.jobs(status="held")]

        async def is_cancelled():
            return runs

        assert await ended(await hang_on_loop.aenqueue()) == [TimeoutError]
        await until(is_cancelled)
        late = [await hang.aenqueue() for _ in range(2)]
        assert [await ended(each) for each in late] == [[TimeoutError]] * 2
        third = await hang.aenqueue()
        await until(held)
        assert "2 threads of this node still run" in (await held())[0]
        assert await ended(await echo.aenqueue(1)) == []
        released.set()
        assert (await ended(third), third.attempts) == ([], 1)
        assert [await ended(each) for each in late] == [[TimeoutError]] * 2

    released.clear()
    monkeypatch.setattr(execution, "ABANDONED_MAX", 2)
    try:
        zc.run(serve, store=MemoryStore())
    finally:
        released.set()
    assert [status for is_start, status, _ in sent if not is_start] == ["FAILED"] * 3 + ["SUCCESSFUL"] * 2


@task
def slow_mail(is_sent):
    runs.append("begun")
    released.wait(30)
    runs.append("ended")
    assert is_sent or len(runs) > 2
    return "sent"


@pytest.mark.parametrize(("is_sent", "tries_count"), [(True, 1), (False, 2)])
def test_retry_is_held_until_the_late_thread_has_ended(is_sent, tries_count):
    async def serve():
        await zc.Supervisor.start_link(queue_with(running=1, retries=3, timeout_s=0.3))
        result = await slow_mail.aenqueue(is_sent)
        async with asyncio.timeout(30):
            while "still runs" not in (await operations.read_task(result.id)).held_because:
                await asyncio.sleep(0.01)
            released.set()
            while not result.is_finished:
                await after(0.01, result)
        assert (result.return_value, result.attempts, len(result.errors)) == ("sent", tries_count, 1)

    released.clear()
    try:
        zc.run(serve, store=MemoryStore())
    finally:
        released.set()
    assert runs == ["begun", "ended"] * tries_count


@task
def slow_then_failing():
    runs.append("begun")
    released.wait(30)
    assert len(runs) != 2
    return len(runs)


def test_late_success_of_a_cancelled_run_is_not_the_result_of_the_next():
    async def serve():
        children = queue_with(running=1, retries=3, timeout_s=0.3)
        (workers,) = [each for each in children if isinstance(each, zc.Workers)]
        await zc.Supervisor.start_link(children)
        result = await slow_then_failing.aenqueue()
        async with asyncio.timeout(30):
            while not (await operations.read_task(result.id)).held_because:
                await asyncio.sleep(0.01)
            await operations.cancel_task(workers, result.id)
            while not result.is_finished:
                await after(0.01, result)
            released.set()
            while execution.why_no_thread(slow_then_failing.module_path, result.id):
                await asyncio.sleep(0.01)
            await operations.retry_task(workers, result.id)
            while result.status != "SUCCESSFUL":
                await after(0.01, result)
        assert result.return_value == 3

    released.clear()
    try:
        zc.run(serve, store=MemoryStore())
    finally:
        released.set()


# --- the cost of a task


@pytest.mark.parametrize("age_s", [0, 60])
def test_task_takes_three_commits_of_its_worker(age_s):
    with Simulation(seed=1, nodes=1, store=SimulatedStore()) as cluster:
        kinds = []
        cluster.store.on_commit.append(lambda commit: kinds.extend(each.key.kind for each in commit.changes))
        cluster.start("a")
        result = cluster.run_on("a", lambda: echo.aenqueue(1))
        cluster.run_ms(age_s * 1000)
        cluster.spawn("a", Tree)
        cluster.run_on("a", lambda: after(10, result), within_ms=20_000)
    assert (result.return_value, kinds.count("django.tasks")) == (1, 3)


class DistantStore(MemoryStore):
    """Like PostgreSQL, it answers concurrent reads together, and does not report its commits."""

    shares_round_trips = True
    next_commit = None


def test_lone_task_starts_after_few_serial_requests():
    """Each request takes the same time, so the time of the task counts them. The least has met no periodic scan."""
    request_s = 0.1

    async def count_requests():
        loop = asyncio.get_running_loop()
        runs.clear()
        began_s = loop.time()
        await echo.aenqueue(1)
        while not runs:
            await asyncio.sleep(request_s / 10)
        count = round((loop.time() - began_s) / request_s)
        await asyncio.sleep(2.3)
        return count

    with Simulation(seed=1, nodes=1, store=DistantStore(request_s)) as cluster:
        cluster.start("a", Tree)
        cluster.run_on("a", lambda: WORKERS.start_many(map(str, range(500))))  # the start of a shard causes a scan
        cluster.run_ms(20_000)
        counts = [cluster.run_on("a", count_requests, within_ms=10_000) for _ in range(5)]
    # The enqueue, the load with the letter, the request for a permit, the limit, the grant, and a read of the inbox.
    assert min(counts) == 6


# --- the command ``jobs``


def test_command_finds_cancels_and_retries_the_tasks_of_one_function(tmp_path, capsys):
    store = str(tmp_path / "tasks.db")

    def jobs(*arguments):
        main(["jobs", "django.tasks", *arguments, "--json", "--store", store])
        return [json.loads(line) for line in capsys.readouterr().out.splitlines()]

    def listed(*arguments):
        return sorted((job["name"], job["status"]) for job in jobs(*arguments))

    async def enqueue():
        later = echo.using(run_after=timezone.now() + timedelta(days=1))
        return [await each for each in (flaky.aenqueue(1), fail.aenqueue("exit"), echo.aenqueue(1), later.aenqueue(2))]

    async def serve(condition):
        await Tree.start_link()
        async with asyncio.timeout(30):
            while not condition([(await after(0.01, each)).status for each in results]):
                pass

    results = zc.run(enqueue, store=store)
    assert listed("--method", echo.module_path) == [(echo.module_path, "delayed"), (echo.module_path, "pending")]
    jobs("--method", echo.module_path, "--cancel", "--all")
    zc.run(serve, lambda statuses: statuses == ["FAILED"] * 4, store=store)
    assert listed("--status", "failed") == [(fail.module_path, "failed"), (flaky.module_path, "failed")]
    jobs("--method", flaky.module_path, "--retry", "--timeout", "0")
    zc.run(serve, lambda statuses: statuses == ["SUCCESSFUL"] + ["FAILED"] * 3, store=store)
    assert (listed(results[0].id), runs) == ([(flaky.module_path, "done")], [0, 0])
    assert results[3].errors[0].exception_class is zc.JobCancelled


# --- the end of a node


@task
def fail_when_released():
    runs.append("began")
    released.wait()
    raise ValueError("while its node stops")


def test_task_that_fails_while_its_node_stops_is_not_run_again():
    async def begin():
        await Tree.start_link()
        result = await fail_when_released.aenqueue()
        async with asyncio.timeout(30):
            while not runs:
                await asyncio.sleep(0.01)
        release_when_stopping()
        return result

    def release_when_stopping():
        if is_stopping():
            released.set()
        else:
            asyncio.get_running_loop().call_later(0.01, release_when_stopping)

    released.clear()
    store = MemoryStore()
    result = zc.run(after, 0, zc.run(begin, store=store), store=store)
    assert (result.status, result.errors[0].exception_class) == ("FAILED", ValueError)
