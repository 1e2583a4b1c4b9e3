"""Jobs and mail in the headline, on their page and in the metrics."""

import asyncio
import json
import shlex
from unittest.mock import AsyncMock

import pytest

import zmqcluster as zc
from tests.support.durable.checkouts import ERROR, KIND, PLANS, checkouts, start, world
from tests.unit.tools.dashboard.test_workers import ask, view_of
from zmqcluster.__main__ import main
from zmqcluster.durable.mail.letter import new_body, new_letter
from zmqcluster.durable.once.once import SKIPPED_CALLS
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import Simulation
from zmqcluster.tools.commands import chosen_store
from zmqcluster.tools.dashboard.watch import OpenWork
from zmqcluster.tools.monitoring import inspect, top
from zmqcluster.tools.monitoring.metrics import METRICS
from zmqcluster.tools.monitoring.workers import surveys
from zmqcluster.tools.monitoring.workers.repair_commands import job_commands


@pytest.fixture
def cluster():
    async def program():
        await inspect.serve()
        await zc.Supervisor.start_link([checkouts])
        await zc.forever()

    world.reset()
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name, program)
        simulation.run_ms(20_000)
        yield simulation


def fill(cluster):
    cluster.run_on("a", lambda: start(*PLANS, "failed", "napping"))
    cluster.run_on("a", checkouts["mail"].cancel_and_raise.enqueue)
    cluster.run_ms(90_000)
    world.subject = "reworded"
    cluster.run_ms(15_000)


def headline(cluster):
    return [each["what"] for each in view_of(cluster)["sentences"]]


def scrape(cluster):
    names = ("zmqcluster_jobs", "zmqcluster_parked_letters")
    found = {labels[-1]: n for each in METRICS if each.name in names for labels, n in each.read(cluster.node("b"))}
    cluster.run_ms(5_000)
    return found


@pytest.mark.parametrize("has_index", [True, False])
def test_the_headline_names_what_needs_a_person(cluster, monkeypatch, has_index):
    if not has_index:
        not_ready = zc.IndexNotReady("kind", "jobs", "a test")
        monkeypatch.setattr(surveys.JobIndex, "check", AsyncMock(side_effect=not_ready))
    cluster.run_on("a", lambda: start("suspended"))
    assert headline(cluster) == ["All is well:"]
    fill(cluster)
    expected = ["2 jobs have failed", "One job is held", "One message is parked", "One job is retrying a step"]
    assert headline(cluster)[:4] == expected


def test_the_headline_names_a_call_that_an_earlier_release_has_skipped(cluster):
    report = new_letter(Key("books", "a"), 1, [0, 0], Key(SKIPPED_CALLS, "once"), new_body("add", (2,), {}), 0)
    cluster.store.mail_table.write(report.to, (), [report._replace(due_ms=None)])
    cluster.run_ms(20_000)
    assert headline(cluster) == ["One call was skipped:"]


def test_a_failure_outdates_a_count_that_has_found_nothing(cluster, monkeypatch):
    monkeypatch.setattr(surveys, "PAUSE_S_MIN", 50)
    assert headline(cluster) == ["All is well:"]
    cluster.run_on("a", lambda: start("failed"))
    cluster.run_ms(100)
    assert headline(cluster) == ["One job has failed"]


@pytest.mark.parametrize("fault", ["raises", "hangs"])
def test_all_is_not_well_while_the_jobs_cannot_be_counted(cluster, monkeypatch, fault):
    async def read(*_):
        await asyncio.sleep(3_600 if fault == "hangs" else 0)
        raise OSError

    assert headline(cluster) == ["All is well:"]
    monkeypatch.setattr(surveys.Survey, "read", read)
    cluster.run_ms(60_000)
    assert headline(cluster) == [f"The jobs and mail of {KIND} are unknown:"]
    [late] = [each for each in METRICS if each.name == "zmqcluster_work_count_late_seconds"]
    assert next(iter(late.read(cluster.node("a")))).value > 4  # since the page was opened


async def test_the_kinds_of_an_old_or_silent_node_are_unknown(node):
    work = OpenWork()
    for answer in ({"kinds": [{"kind": KIND}]}, {}):
        work.add({"old@host": answer})
        assert [bool(row.problem) for row in await work.rows(1)] == [True]


@pytest.mark.parametrize("allows_values", [False, True])
def test_pages_have_the_first_jobs_and_error_texts_only_if_allowed(cluster, monkeypatch, allows_values):
    monkeypatch.setattr(surveys, "SHOWN_MAX", 1)
    cluster.node("b").inspect_values = allows_values
    fill(cluster)
    groups = ask(cluster, "/jobs")["kinds"][0]["groups"]
    [job] = groups["failed"]["items"]
    assert (groups["failed"]["count"], job["step"], job["tries"]) == (2, "charge", 1)
    assert groups["suspended"]["items"][0]["signals"] == ["approval"]
    failed, retrying = (ask(cluster, "/worker", kind=KIND, key=key)["saved"] for key in ("failed", "retrying"))
    workers = [failed["failed_jobs"][0], retrying["jobs"][0]]
    assert [each["status"] for each in workers] == ["failed", "retrying"]
    for shown in (groups["failed"], groups["retrying"], groups["parked"], *workers):
        assert (ERROR in json.dumps(shown)) == allows_values and "Error" in json.dumps(shown)


def test_gauges_are_counted_only_for_scrapes_and_survive_a_restart(cluster):
    cluster.run_on("a", lambda: start("failed", "failed"))
    for _ in range(2):
        cluster.run_ms(30_000)
        assert scrape(cluster) == {}
        assert scrape(cluster) == {"failed": 2, "held": 0, "retrying": 0, "suspended": 0, KIND: 0}
        cluster.crash("b")
        cluster.restart("b")


def test_the_work_of_a_kind_that_nobody_hosts_is_in_the_headline_the_list_the_metrics_and_top(cluster, monkeypatch):
    async def enqueue():
        await checkouts["now"].pay.start.enqueue("done")
        await checkouts["later"].pay.start.enqueue.after(3_600)("done")

    async def top_lines():
        work = await top._open_work(zc.node().name, await inspect.ask_about_workers(zc.node().name, ("store",), 1))
        return [line for each in work for line in top._work_line(each)]

    def stored_letters():
        cluster.run_ms(1_000)
        [metric] = [each for each in METRICS if each.name == "zmqcluster_stored_letters"]
        return {status: count for (_, status), count in metric.read(cluster.node("b"))}

    for name in cluster.names:
        cluster.crash(name)
    for name in cluster.names:
        cluster.start(name, inspect.serve)
    cluster.run_on("a", enqueue)
    assert headline(cluster) == [f"No node runs {KIND}:"]
    cluster.run_ms(60_000)
    assert headline(cluster) == [f"No node runs {KIND}:", "One job or message is overdue to start"]
    [kind] = ask(cluster, "/jobs")["kinds"]
    shown = {status: [each["key"] for each in group["items"]] for status, group in kind["groups"].items()}
    assert (kind["is_hosted"], shown) == (False, {"overdue mail": ["now"], "delayed mail": ["later"]})
    assert [stored_letters() for _ in range(3)][-1] == {"held": 0, "overdue": 1, "queued": 0, "delayed": 1}
    expected = f"  work of {KIND} (not run on this node): overdue messages 1, delayed messages 1"
    assert cluster.run_on("a", top_lines) == [expected]

    [[_, cancel]] = kind["groups"]["overdue mail"]["items"][0]["commands"]
    monkeypatch.setattr(chosen_store, "open_store", lambda _: cluster.store)
    assert main([*shlex.split(cancel)[3:], "--store", "simulated"]) == 0
    cluster.run_ms(2_000)
    assert headline(cluster) == ["All is well:"]


def test_an_entry_that_release_0_2_has_left_raises_no_alert(cluster):
    async def overwrite():
        store, key = zc.node().store, Key(KIND, "failed")
        await store.save([Change(key, "0.2", (await store.load([key]))[0].revision, 1, b"\x80")])

    cluster.run_on("a", lambda: start("failed"))
    cluster.run_on("a", overwrite)
    scrape(cluster)
    assert scrape(cluster)["failed"] == 0


@pytest.mark.parametrize(("key", "is_named"), [("o'neil $HOME; *", True), ("--force", False), ("two\nlines", False)])
def test_keys_and_signals_stay_text_in_commands(key, is_named):
    job = zc.JobInfo("12ab", "pay", "suspended", 1, 0, signals=("-it's ok",))
    words = shlex.split(job_commands(Key(KIND, key), job)[0][1])
    assert words[3:] == ["jobs", KIND, *[key] * is_named, "--id", "12ab", "--send=-it's ok", "--value=JSON"]


@pytest.mark.parametrize(
    ("problem", "labels"),
    [("it has no job 'pay'", ["accept", "cancel"]), ("KeyReused: its step", ["accept", "retry", "cancel"])],
)
def test_only_a_job_that_is_held_for_a_reused_key_offers_a_retry(problem, labels):
    job = zc.JobInfo("12ab", "pay", "waiting", 1, 0, problem=problem)
    assert [label for label, _ in job_commands(Key(KIND, "a"), job)] == labels
