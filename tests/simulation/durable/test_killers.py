"""Jobs and alarms that kill their nodes are given up or shown, and the work beside them finishes."""

import asyncio
import itertools
import random
from collections import Counter
from contextlib import aclosing, contextmanager
from functools import partial
from types import SimpleNamespace

import pytest

import zmqcluster as zc
from tests.simulation.durable.test_agenda import running
from zmqcluster.durable.jobs import pool
from zmqcluster.durable.jobs.record import RELEASES_MAX, Job
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.runtime.overload import overload_counts
from zmqcluster.stores.store import Key
from zmqcluster.tools.dashboard.watch import ClusterWatch
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.shown_values import ShownValues
from zmqcluster.tools.monitoring.workers.saved_worker import saved_worker
from zmqcluster.tools.monitoring.workers.surveys import Survey

HOUR_S = 3_600
DOOMED = []  # the nodes that have run out of memory
BEGUN = Counter()
ENDED = {}
REPAIRED = []
slots = zc.Limit("killer-slots", running=1)
turns = zc.Limit("killer-turns", running=1, running_per_group=1, ordered=True)
pair = zc.Limit("killer-pair", running=2)


async def work(seconds, kills):
    BEGUN[zc.own_key()] += 1
    await asyncio.sleep(seconds)
    if kills and not REPAIRED:
        DOOMED.append(zc.node().name[0])
        await zc.forever()


async def render(seconds, kills_after_s):
    await work(kills_after_s, True)
    await asyncio.sleep(seconds - kills_after_s)


async def note_begun(key):
    BEGUN[key] += 1


async def kill_soon(pid):
    await asyncio.sleep(0.1)
    zc.exit(pid, zc.Kill())


class Report(zc.GenServer, durable="killer reports"):
    @zc.job
    async def build(report, seconds, kills=False, where="step"):
        await zc.step("prepare", asyncio.sleep, 0)
        if where == "body":
            await work(seconds, kills)
        else:
            await zc.step("work", work, seconds, kills, limit=slots if where == "limit" else None)
        ENDED[zc.own_key()] = "done"

    @zc.job
    async def build_with_progress(report, seconds, kills, is_limited):
        async def show_progress():
            for number in itertools.count():
                await zc.step(f"show {number}", asyncio.sleep, 0)
                await zc.sleep(f"pause {number}", 2)

        showing = asyncio.create_task(show_progress())
        await zc.step("work", work, seconds, kills, limit=slots if is_limited else None)
        showing.cancel()
        ENDED[zc.own_key()] = "done"

    @zc.job
    async def build_parts(report, parts_count):
        places = asyncio.Semaphore(2)

        async def build_part(number):
            async with places:
                await zc.step(f"part {number}", asyncio.sleep, 1 + number % 2)

        await asyncio.gather(*map(build_part, range(parts_count)))
        ENDED[zc.own_key()] = "done"

    @zc.job
    async def render(report, seconds, kills_after_s):
        await zc.step("render", render, seconds, kills_after_s)
        ENDED[zc.own_key()] = "done"

    @zc.job(limit=pair)
    async def publish(report, seconds):
        await zc.step("upload", work, seconds, False, limit=turns)
        ENDED[zc.own_key()] = "done"

    @zc.job
    async def publish_beside(report, seconds):
        uploading = zc.step("upload", note_begun, zc.own_key(), limit=turns)
        await asyncio.gather(uploading, zc.step("other", asyncio.sleep, seconds))

    @zc.call
    def remind(self):
        zc.set_alarm("digest", 1)

    @zc.call
    def die(self):
        zc.spawn(kill_soon, zc.self())

    async def handle_info(self, alarm):
        await work(0, True)

    def handle_job_ended(self, job):
        ENDED[zc.own_key()] = job


@contextmanager
def cluster_of_reports(nodes=1, shards=None):
    for each in (DOOMED, BEGUN, ENDED, REPAIRED):
        each.clear()
    reports = zc.Workers(Report, shards=shards)
    with running(reports, slots, turns, pair, nodes=nodes) as cluster:
        yield cluster, reports


def shorten_count(monkeypatch, attempts):
    """Give jobs up after fewer losses than a program can ask for, to save time."""
    monkeypatch.setattr(Report, "max_delivery_attempts", attempts)
    monkeypatch.setattr(pool, "LOSSES_MIN", 5)


def restart(cluster, name):
    cluster.crash(name)
    cluster.restart(name)


def restart_doomed_until(cluster, is_done, within_s):
    """Act as the kernel and a process manager. Return the number of kills."""
    kills_count = 0
    deadline_s = cluster.loop.time() + within_s
    while not is_done():
        assert cluster.loop.time() < deadline_s, (kills_count, ENDED)
        cluster.run_ms(1_000)
        for name in sorted(set(DOOMED)):
            restart(cluster, name)
            kills_count += 1
        DOOMED.clear()
    return kills_count


def crash_loop(cluster, every_s, kills_count):
    for _ in range(kills_count):
        cluster.run_ms(every_s * 1000)
        restart(cluster, "a")


async def headline():
    await inspect.serve()
    async with aclosing(ClusterWatch(zc.node()).views(5)) as views:
        first = [view async for view in views][-1].sentences[0]
    return f"{first.what} {first.more}"


def start(cluster, reports, keys, *arguments):
    return cluster.run_on("a", lambda: asyncio.gather(*(reports[key].build.start(*arguments) for key in keys)))


@pytest.mark.parametrize(
    ("nodes", "shards", "killers_count", "after_s", "where", "attempts"),
    [(1, None, 3, 0, "body", 10), (2, 4, 1, 0, "step", 4), (1, 4, 1, 320, "step", 5)],
)
def test_killers_fail_and_their_neighbours_finish(nodes, shards, killers_count, after_s, where, attempts, monkeypatch):
    shorten_count(monkeypatch, attempts)
    killers = [f"killer {number}" for number in range(killers_count)]
    neighbours = [f"neighbour {number}" for number in range(4)]
    with cluster_of_reports(nodes, shards) as (cluster, reports):
        start(cluster, reports, neighbours, 600)
        start(cluster, reports, killers, after_s, True, where)
        kills_count = restart_doomed_until(cluster, lambda: len(ENDED) == len(killers + neighbours), 5 * HOUR_S)
    assert [ENDED[key] for key in neighbours] == ["done"] * len(neighbours)
    assert {(ENDED[key].status, ENDED[key].error_type) for key in killers} == {("failed", "Interrupted")}
    assert kills_count <= (attempts + 3) * killers_count


def test_a_killer_frees_its_permit_names_the_cause_and_continues_after_a_retry(caplog):
    with cluster_of_reports() as (cluster, reports):
        (job_id,) = start(cluster, reports, ["killer"], 0, True, "limit")
        cluster.run_ms(500)
        start(cluster, reports, ["next"], 1, False, "limit")
        kills_count = restart_doomed_until(cluster, lambda: ENDED, 60)
        assert ENDED == {"next": "done"}
        assert kills_count + restart_doomed_until(cluster, lambda: len(ENDED) == 2, HOUR_S) == 12
        assert "lost with its worker or node 12 times" in ENDED["killer"].error
        assert f"'killer': the job build ({job_id}) has failed" in caplog.text
        assert cluster.run_on("a", headline, 30_000) == (
            "One job has failed in killer reports. The job build of 'killer' was lost with its node 12 times."
        )
        REPAIRED.append(True)
        cluster.run_on("a", lambda: reports["killer"].build.retry(job_id))
        cluster.eventually(lambda: ENDED["killer"] == "done", 5_000)


@pytest.mark.parametrize("is_limited", [False, True])
def test_a_killer_is_given_up_although_its_other_steps_keep_finishing(is_limited, monkeypatch):
    shorten_count(monkeypatch, 4)
    with cluster_of_reports() as (cluster, reports):
        cluster.run_on("a", lambda: reports["killer"].build_with_progress.start(5, True, is_limited))
        cluster.run_on("a", lambda: reports["neighbour"].build_with_progress.start(30, False, False))
        restart_doomed_until(cluster, lambda: len(ENDED) == 2 or BEGUN["killer"] > 6, HOUR_S)
    assert BEGUN["killer"] == 6
    assert (ENDED["killer"].error_type, ENDED["neighbour"]) == ("Interrupted", "done")


def test_overlapping_steps_that_all_finish_end_the_count(caplog):
    with cluster_of_reports() as (cluster, reports):
        cluster.run_on("a", lambda: reports["x"].build_parts.start(60))
        for _ in range(4):
            cluster.run_ms(9_000)
            restart(cluster, "a")
        restart_doomed_until(cluster, lambda: ENDED, 60)
    assert ENDED == {"x": "done"} and "was lost" not in caplog.text


def test_an_ordered_step_keeps_its_turn_through_repeated_losses():
    with cluster_of_reports() as (cluster, reports):
        cluster.run_on("a", lambda: reports["first"].publish.start(60))
        cluster.run_ms(500)
        cluster.run_on("a", lambda: reports["second"].publish.start(1))
        for attempt in range(1, 6):
            cluster.eventually(lambda attempt=attempt: BEGUN["first"] == attempt, 30_000)
            restart(cluster, "a")
        cluster.run_ms(5_000)
        assert cluster.run_on("a", turns.status).holders == 0
        restart_doomed_until(cluster, lambda: len(ENDED) == 2, 120)
    assert list(ENDED) == ["first", "second"]


def test_an_ordered_step_keeps_its_place_in_the_backlog_through_repeated_losses():
    with cluster_of_reports() as (cluster, reports):
        cluster.run_on("a", partial(turns.set, running=0))
        cluster.run_on("a", lambda: reports["first"].publish_beside.start(600))
        cluster.run_ms(500)
        cluster.run_on("a", lambda: reports["second"].publish.start(1))
        for _ in range(5):
            cluster.run_ms(12_000)
            restart(cluster, "a")
        cluster.run_ms(2_000)
        cluster.run_on("a", turns.reset)
        restart_doomed_until(cluster, lambda: "second" in ENDED, 120)
    assert list(BEGUN) == ["first", "second"]


def test_a_long_step_outlasts_a_machine_that_is_lost_every_hour(monkeypatch):
    shorten_count(monkeypatch, 3)
    with cluster_of_reports() as (cluster, reports):
        start(cluster, reports, ["long"], 1.1 * HOUR_S)
        for _ in range(6):
            cluster.run_ms(HOUR_S * 1000)
            restart(cluster, "a")
        restart_doomed_until(cluster, lambda: ENDED, 2 * HOUR_S)
    assert ENDED == {"long": "done"}


@pytest.mark.parametrize(("attempts", "every_s", "kills_count"), [(10, 60, 40), (1, 20, 10), (1, 700, 6)])
def test_a_job_outlasts_kills_that_have_another_cause(attempts, every_s, kills_count, monkeypatch):
    shorten_count(monkeypatch, attempts)
    with cluster_of_reports() as (cluster, reports):
        start(cluster, reports, ["long"], 1.5 * every_s)
        for _ in range(kills_count):
            cluster.run_ms(every_s * 1000)
            restart(cluster, "a")
        restart_doomed_until(cluster, lambda: ENDED, 2 * HOUR_S)
    assert ENDED == {"long": "done"}


@pytest.mark.parametrize(("step_s", "every_s", "kills_count"), [(60, 40, 45), (60, 10, 30), (600, 400, 10)])
def test_after_a_crash_loop_the_backlog_takes_at_most_twice_its_time(step_s, every_s, kills_count):
    keys = [str(number) for number in range(12)]
    with cluster_of_reports(shards=4) as (cluster, reports):
        start(cluster, reports, keys, step_s)
        crash_loop(cluster, every_s, kills_count)
        restart_doomed_until(cluster, lambda: len(ENDED) == len(keys), 2 * step_s)
    assert set(ENDED.values()) == {"done"}


def deploy(monkeypatch, digests):
    """Let the nodes that start from now on have these releases, in turn."""
    releases = itertools.cycle(digests)
    monkeypatch.setattr(pool, "running_release", lambda: SimpleNamespace(digest=next(releases)))


def roll_back(cluster, monkeypatch):
    REPAIRED.append(True)
    deploy(monkeypatch, ["good"])
    restart(cluster, "a")


def irregular_crash_loop(cluster, longest_s, seed):
    lives = random.Random(seed)
    for _ in range(30):
        crash_loop(cluster, lives.randint(3, longest_s), 1)


@pytest.mark.parametrize(("step_s", "jobs_count", "seed"), [(30, 40, 1), (60, 12, 2), (60, 1, 3), (300, 12, 4)])
def test_a_rollback_ends_the_pauses_of_an_irregular_crash_loop(step_s, jobs_count, seed, monkeypatch):
    with cluster_of_reports(shards=4) as (cluster, reports):
        start(cluster, reports, map(str, range(jobs_count)), step_s)
        irregular_crash_loop(cluster, step_s, seed)
        roll_back(cluster, monkeypatch)
        restart_doomed_until(cluster, lambda: len(ENDED) == jobs_count, 2 * step_s)
    assert set(ENDED.values()) == {"done"}


@pytest.mark.parametrize(
    ("step_s", "kills_after_s", "jobs_count", "bad_s"),
    [(30, 0, 1, 1_000), (60, 1, 12, 1_800), (60, 60, 30, 1_800), (300, 100, 4, 3_000)],
)
def test_a_rollback_clears_jobs_that_all_were_killers(step_s, kills_after_s, jobs_count, bad_s, monkeypatch):
    with cluster_of_reports(shards=4) as (cluster, reports):
        for number in range(jobs_count):
            cluster.run_on("a", partial(reports[str(number)].render.start, step_s, kills_after_s))
        rollback_s = cluster.loop.time() + bad_s
        restart_doomed_until(cluster, lambda: cluster.loop.time() > rollback_s, 2 * bad_s)
        roll_back(cluster, monkeypatch)
        restart_doomed_until(cluster, lambda: len(ENDED) == jobs_count, 2 * step_s)
    assert set(ENDED.values()) == {"done"}


def test_a_rollback_keeps_the_order_of_steps(monkeypatch):
    keys = list("cba")
    with cluster_of_reports() as (cluster, reports):
        for key in keys:
            cluster.run_on("a", partial(reports[key].publish.start, 60))
            cluster.run_ms(500)
        irregular_crash_loop(cluster, 55, seed=2)
        roll_back(cluster, monkeypatch)
        restart_doomed_until(cluster, lambda: len(ENDED) == len(keys), 2 * 60 * len(keys))
    assert list(ENDED.items()) == [(key, "done") for key in keys]


@pytest.mark.parametrize("releases_count", [2, 100])
def test_a_killer_is_given_up_although_the_release_keeps_changing(releases_count, monkeypatch):
    deploy(monkeypatch, map(str, range(releases_count)))
    with cluster_of_reports() as (cluster, reports):
        start(cluster, reports, ["killer"], 0, True)
        kills_count = restart_doomed_until(cluster, lambda: ENDED, HOUR_S)
    assert ENDED["killer"].error_type == "Interrupted"
    assert kills_count <= 12 + min(releases_count, RELEASES_MAX)


def test_after_a_crash_loop_ordered_steps_drain_in_their_order():
    keys = list("fedcba")
    with cluster_of_reports() as (cluster, reports):
        for key in keys:
            cluster.run_on("a", partial(reports[key].publish.start, 60))
            cluster.run_ms(500)
        crash_loop(cluster, 40, 40)
        restart_doomed_until(cluster, lambda: len(ENDED) == len(keys), 2 * 60 * len(keys))
    assert list(ENDED.items()) == [(key, "done") for key in keys]


def test_the_headline_shows_suspects_and_a_later_kill_gives_none_up():
    with cluster_of_reports() as (cluster, reports):
        start(cluster, reports, ["x", "y"], 60)
        crash_loop(cluster, 40, 45)
        cluster.run_ms(5_000)
        assert cluster.run_on("a", headline, 30_000) == (
            "2 jobs are suspected of killing nodes in killer reports. "
            "The job build of 'y' was lost with its node 5 times."
        )
        BEGUN.clear()
        restart_doomed_until(cluster, lambda: BEGUN, HOUR_S)
        crash_loop(cluster, 10, 1)
        restart_doomed_until(cluster, lambda: len(ENDED) == 2, 300)
    assert ENDED == {"x": "done", "y": "done"}


def test_the_headline_names_a_killer_behind_other_failed_jobs(monkeypatch):
    shorten_count(monkeypatch, 3)
    with cluster_of_reports(shards=4) as (cluster, reports):
        for number in range(25):
            cluster.run_on("a", partial(reports[str(number)].build.start, "no number", False, "body"))
        start(cluster, reports, ["killer"], 1, True)
        restart_doomed_until(cluster, lambda: "killer" in ENDED, HOUR_S)
        assert cluster.run_on("a", headline, 30_000) == (
            "26 jobs have failed in killer reports. The job build of 'killer' was lost with its node 5 times."
        )


def test_a_survey_finds_a_suspect_behind_other_interrupted_jobs():
    async def survey_of_reports():
        survey = Survey("killer reports", current_writer().clock.unix_ms())
        await survey.read(current_writer().store)
        return survey

    with cluster_of_reports(shards=4) as (cluster, reports):
        start(cluster, reports, ["suspect"], 600)
        crash_loop(cluster, 20, 6)
        start(cluster, reports, map(str, range(210)), 600)
        cluster.stop("a")
        cluster.run_ms(60_000)
        cluster.start("a", zc.forever)
        survey = cluster.run_on("a", survey_of_reports)
    assert (survey.counts["suspected"], survey.killers["suspected"].key) == (1, "suspect")


def test_repaired_killers_make_room_for_each_other(monkeypatch):
    shorten_count(monkeypatch, 3)  # after three losses they run alone
    keys = [str(number) for number in range(9)]
    with cluster_of_reports(shards=4) as (cluster, reports):
        start(cluster, reports, keys, 100, True)
        crash_loop(cluster, 20, 3)
        REPAIRED.append(True)
        restart_doomed_until(cluster, lambda: ENDED, HOUR_S)
        restart_doomed_until(cluster, lambda: len(ENDED) == len(keys), 200)
    assert set(ENDED.values()) == {"done"}


def test_a_long_step_outlasts_an_alarm_that_kills_its_node(monkeypatch):
    shorten_count(monkeypatch, 1)
    with cluster_of_reports() as (cluster, reports):
        start(cluster, reports, ["x"], 400)
        cluster.run_on("a", reports["x"].remind)
        repaired_s = cluster.loop.time() + 1_000
        restart_doomed_until(cluster, lambda: cluster.loop.time() > repaired_s, HOUR_S)
        REPAIRED.append(True)
        restart_doomed_until(cluster, lambda: ENDED, HOUR_S)
    assert ENDED == {"x": "done"}


def test_the_loss_of_a_peer_ends_the_calm_and_its_graceful_stop_does_not():
    with cluster_of_reports(nodes=3) as (cluster, _):
        cluster.run_ms(30_000)
        cluster.stop("c")
        cluster.run_ms(5_000)
        assert cluster.run_on("a", lambda: current_writer().calm_ms()) >= 35_000
        restart(cluster, "b")
        cluster.run_ms(10_000)
        assert cluster.run_on("a", lambda: current_writer().calm_ms()) <= 10_000


def test_a_job_still_gets_attempts_while_its_nodes_are_never_calm(monkeypatch):
    shorten_count(monkeypatch, 1)
    with cluster_of_reports() as (cluster, reports):
        start(cluster, reports, ["x"], 60)
        for every_s in [20] * 6 + [240] * 12:
            cluster.run_ms(every_s * 1000)
            restart(cluster, "a")
    assert ENDED == {"x": "done"}


def test_a_job_that_is_lost_while_its_node_lives_does_not_fail(monkeypatch):
    shorten_count(monkeypatch, 1)
    with cluster_of_reports() as (cluster, reports):
        cluster.run_ms(HOUR_S * 1000)
        start(cluster, reports, ["x"], 300)
        for _ in range(6):
            cluster.run_ms(60_000)
            cluster.run_on("a", reports["x"].die)
        restart_doomed_until(cluster, lambda: ENDED, HOUR_S)
    assert ENDED == {"x": "done"} and BEGUN["x"] == 7


def test_after_failovers_in_a_row_all_jobs_resume_together(monkeypatch):
    monkeypatch.setattr(Report, "max_delivery_attempts", 1)
    keys = [str(number) for number in range(300)]
    with cluster_of_reports(shards=4) as (cluster, reports):
        start(cluster, reports, keys, 600)
        for attempt in (1, 2, 3, 4):
            cluster.eventually(lambda attempt=attempt: BEGUN.total() == attempt * len(keys), 10_000, step_ms=500)
            if attempt < 4:
                restart(cluster, "a")


def test_the_losses_that_an_older_release_has_counted_give_no_job_up():
    job = Job("id", ["build", "running", 40, 0, 0, 39, ""])
    job.lose(1_000)
    assert (job.losses, job.repeated_losses.lived_ms) == (3, 1_000)


def test_an_alarm_that_kills_its_node_is_counted_and_shown():
    with cluster_of_reports() as (cluster, reports):
        cluster.run_on("a", reports["x"].remind)
        reported = ("alarm_lost", "killer reports", 1)
        restart_doomed_until(cluster, lambda: reported in overload_counts(cluster.node("a").scheduler), 120)
        values = ShownValues(Report, is_allowed=True)
        shown = cluster.run_on("a", partial(saved_worker, Key("killer reports", "x"), values))
    assert [(alarm["name"], alarm["losses"]) for alarm in shown["alarms"]] == [("digest", 4)]
