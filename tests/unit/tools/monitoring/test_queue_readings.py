"""Stored queues in ``topics``, the dashboard and Prometheus."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.node_process import free_name
from tests.support.postgres_server import new_database
from tests.support.runtime.thread_stress import HAS_GIL
from zmqcluster.__main__ import main as run_command
from zmqcluster.core import STATE_WRITER
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.queues import summary
from zmqcluster.testing import Simulation
from zmqcluster.tools.commands.topics import Tables
from zmqcluster.tools.dashboard.cluster_history import ClusterHistory
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring import queue_readings as readings
from zmqcluster.tools.monitoring.prometheus import exposition
from zmqcluster.tools.monitoring.queue_readings import may_have_queues, queue_readings
from zmqcluster.tools.monitoring.traffic.collect import add_queues, collect, measure, store_at
from zmqcluster.tools.monitoring.traffic.findings import findings
from zmqcluster.tools.monitoring.traffic.rows import Summary


async def refuse(message: zc.Message[str]) -> None:
    raise ValueError(f"cannot read\n{message.value}")


async def work() -> None:
    await inspect.serve()
    async with zc.AsyncBus("docs") as bus:
        await bus.consume("new.*", refuse, queue="workers", retries=0, ordered=True)
        await zc.forever()


async def enqueue() -> None:
    await inspect.serve()
    async with zc.AsyncBus("docs") as bus:
        for topic in ("new.pdf", "new.pdf", "new.pdf", "old"):
            await bus.enqueue(topic, "private")
        await bus.enqueue("new.pdf", "private", delay_s=86_400)
        await zc.forever()


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=2, store=MemoryStore()) as simulation:
        simulation.start("a", work)
        simulation.start("b", enqueue)
        simulation.run_ms(8_000)
        yield simulation


def measured(cluster: Simulation) -> Summary:
    return cluster.run_on("b", lambda: measure([cluster.full_name("b")]))


def problems(cluster: Simulation) -> dict[str, str]:
    return {each.kind: each.text for each in findings(measured(cluster)) if each.is_problem}


def test_delayed_messages_are_counted(cluster: Simulation) -> None:
    assert [(each.queue.waiting, each.delayed) for each in measured(cluster).stored_queues.rows] == [(2, 1)]


def test_findings_outlast_the_members_and_show_no_value(cluster: Simulation) -> None:
    assert list(problems(cluster)) == ["failed_messages", "unmatched_messages"]
    cluster.crash("a")
    cluster.run_ms(30_000)
    found = problems(cluster)
    assert "1 message (ValueError). It is ordered" in found["failed_messages"]
    assert "It has 2 messages" in found["no_member"]
    assert "1 message, such as 'old' in 'docs'" in found["unmatched_messages"]


def test_a_topic_that_a_stored_queue_matches_is_heard(cluster: Simulation) -> None:
    traffic = measured(cluster)
    assert [each.name for each in findings(traffic) if each.kind == "no_subscriber"] == ["old"]
    assert any(line.endswith("workers (stored queue)") for line in Tables(traffic).lines())


def test_a_scope_is_spared_the_unmatched_messages_of_others(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def is_reported(scope: str, total: int) -> bool:
        shown = replace(traffic, stored_queues=replace(traffic.stored_queues, unmatched=total))
        monkeypatch.setattr("zmqcluster.tools.commands.topics._check_up", lambda _: (shown, findings(shown)))
        assert run_command(["topics", scope]) == 0
        return "no stored queue has matched" in capsys.readouterr().out

    traffic = measured(cluster)
    traffic.scopes["shop"] = []
    assert is_reported("docs", 1)
    assert not is_reported("shop", 1)
    assert is_reported("shop", summary.SAMPLE_ROWS + 1)  # some may be its own


def test_prometheus_shares_the_cached_count_and_an_outage_is_reported(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(_: object) -> None:
        raise OSError("the disk is gone")

    def scraped() -> str:
        return exposition(cluster.node("a"), "")[1].decode()

    measured(cluster)
    monkeypatch.setattr(summary, "all_queues", fail)
    assert 'zmqcluster_queue_messages{queue="workers",scope="docs",status="waiting"} 2.0' in scraped()
    assert 'zmqcluster_queue_members{queue="workers",scope="docs"} 1.0' in scraped()
    assert "zmqcluster_queue_unmatched_messages 1.0" in scraped()
    assert "uncounted_queues" not in problems(cluster)
    cluster.run_ms(10_000)
    assert "the disk is gone" in problems(cluster)["uncounted_queues"]
    assert {each.kind for each in findings(measured(cluster))} == {"uncounted_queues"}
    cluster.run_ms(1_000)
    assert "zmqcluster_queue_messages{" not in scraped() and "count_late_seconds 0.0" not in scraped()


@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_a_bus_that_has_not_enqueued_yet_counts_too(database: str, tmp_path: Path) -> None:
    async def main() -> None:
        async with zc.AsyncBus("docs") as bus:
            await bus.enqueue("old", 1)
        assert not may_have_queues(zc.node())
        async with zc.AsyncBus("docs"):
            assert may_have_queues(zc.node())
            report = await queue_readings(zc.node()).report(60.0)
            assert report.counts is not None and report.counts.unmatched == 1

    zc.run(main, name=free_name("app"), store=new_database() if database == "postgres" else tmp_path / "docs.db")


@pytest.mark.parametrize(("enqueued_count", "reported"), [(1, ["new.txt"]), (101, [])])
def test_publish_to_a_stored_queue_is_reported_where_it_is_certain(
    cluster: Simulation, enqueued_count: int, reported: list[str]
) -> None:
    async def send() -> None:
        async with zc.AsyncBus("docs") as bus:
            await bus.publish("new.txt", 1)
            await asyncio.gather(*(bus.enqueue(f"new.{number}", 1) for number in range(enqueued_count)))

    cluster.run_on("b", send)
    found = findings(measured(cluster))
    assert [each.name for each in found if each.kind == "bypassed_queue" and each.is_problem] == reported


def test_dashboard_reports_a_publish_to_a_stored_queue(cluster: Simulation) -> None:
    history = ClusterHistory("default")

    async def publish_and_poll() -> None:
        async with zc.AsyncBus("docs") as bus:
            await bus.publish("new.txt", 1)
        snapshot = await collect([cluster.full_name("b")])
        await add_queues(snapshot, {name: await store_at(name, 3.0) for name in snapshot.reports}, 3.0)
        history.add_traffic(snapshot)

    cluster.run_on("b", publish_and_poll)
    [text] = [each.more for each in history.bus.view().problems if each.what == "Bypassed queue:"]
    assert "'new.txt'" in text


def test_function_that_hangs_is_reported_with_its_line(cluster: Simulation) -> None:
    async def wait(message: zc.Message[int]) -> None:
        await asyncio.sleep(message.value)

    async def hang() -> None:
        async with zc.AsyncBus("docs") as bus:
            await bus.consume("wait", wait, queue="waiters", concurrency=2)
            for seconds in (999, 1):
                await bus.enqueue("wait", seconds)
            await zc.forever()

    async def start() -> None:
        zc.spawn(hang)

    cluster.run_on("b", start)
    cluster.run_ms(61_000)
    text = problems(cluster)["hung_handler"]
    assert "'waiters'" in text
    assert ("test_queue_readings.py" in text) == HAS_GIL  # without the GIL, the stack of a coroutine is not read


def test_watching_a_bus_starts_no_state_writer_and_creates_no_store(tmp_path: Path) -> None:
    async def main() -> None:
        async with zc.AsyncBus("docs"):
            exposition(zc.node(), "")
            assert not (await store_at(zc.node().name, 60.0))["surveys_any"]
            await queue_readings(zc.node()).report(60.0)
            assert STATE_WRITER not in zc.node().scheduler.node_local

    zc.run(main, name=free_name("app"), store=tmp_path / "docs.db")
    assert not list(tmp_path.glob("docs.db*"))


def test_consumer_that_fails_everything_is_a_finding(cluster: Simulation) -> None:
    async def fail_a_backlog() -> None:
        async with zc.AsyncBus("docs") as bus:
            await bus.consume("scans", refuse, queue="scanners")
            for _ in range(20):
                await bus.enqueue("scans", "private")
            await zc.forever()

    assert "failing_consumer" not in problems(cluster)
    cluster.spawn("a", fail_a_backlog)
    cluster.run_ms(1_000)
    assert "fails every message of the stored queue 'scanners'" in problems(cluster)["failing_consumer"]


def test_dashboard_draws_the_work_of_a_consumer(cluster: Simulation) -> None:
    history = ClusterHistory("default")

    async def work_off_a_backlog() -> None:
        async with zc.AsyncBus("docs") as bus:
            await bus.consume("scans", lambda _: asyncio.sleep(0.5), queue="scanners", concurrency=2)
            await asyncio.gather(*[bus.enqueue("scans", 1) for _ in range(100)])
            await zc.forever()

    async def poll() -> None:
        snapshot = await collect([cluster.full_name("b")])
        await add_queues(snapshot, {name: await store_at(name, 3.0) for name in snapshot.reports}, 3.0)
        history.add_traffic(snapshot)

    cluster.spawn("a", work_off_a_backlog)
    for _ in range(2):
        cluster.run_ms(5_000)
        cluster.run_on("b", poll)
    [flow] = [each for each in history.bus.view().flows if each.name == "scans"]
    assert flow.receivers == {cluster.full_name("a"): pytest.approx(4, abs=0.5)}
    assert flow.running == 2


def test_a_delayed_message_is_a_backlog_only_from_its_due_time() -> None:
    async def schedule() -> None:
        await inspect.serve()
        async with zc.AsyncBus("docs") as bus:
            await (await bus.consume("new.*", refuse, queue="workers")).stop()
            await bus.enqueue("new.pdf", "private", delay_s=600)
            await zc.forever()

    with Simulation(seed=1, nodes=2, store=MemoryStore()) as cluster:
        cluster.start("b", schedule)
        cluster.run_ms(570_000)
        assert "It has 1 message with a delay" in problems(cluster)["no_member"]
        cluster.run_ms(60_000)
        assert "It has 1 message, and the oldest has waited for 0m 3" in problems(cluster)["no_member"]


def test_a_program_that_ends_while_it_counts_is_no_problem(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def end_instead(*_: object) -> None:
        await zc.stop(inspect.NAME, zc.Shutdown("node stopped"))

    monkeypatch.setattr(inspect, "_reply_about_queues", end_instead)
    assert "uncounted_queues" not in problems(cluster)


def test_a_consumer_that_is_slow_to_count_is_not_missing(cluster: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    reply = inspect._reply_about_queues

    async def reply_except_on_a(*arguments: Any) -> None:
        if zc.node().name != cluster.full_name("a"):
            await reply(*arguments)

    monkeypatch.setattr(inspect, "_reply_about_queues", reply_except_on_a)
    assert set(problems(cluster)) == {"failed_messages", "unmatched_messages", "uncounted_queues"}


def test_programs_that_use_no_queue_count_only_if_nobody_else_does(monkeypatch: pytest.MonkeyPatch) -> None:
    async def idle() -> None:
        await inspect.serve()
        async with zc.AsyncBus("docs"):
            await zc.forever()

    def counting() -> set[str]:
        names.clear()
        simulation.run_ms(20_000)
        measured(simulation)
        return set(names)

    async def count(store: Any, **options: Any) -> Any:
        names.append(zc.node().name.partition("@")[0])
        return await real_count(store, **options)

    names: list[str] = []
    real_count = readings._count
    monkeypatch.setattr(readings, "_count", count)
    monkeypatch.setattr(readings, "may_have_queues", lambda node: True)  # as with a SQL store
    hosts = [["a", "b", "c"], ["d", "e"]]
    with Simulation(seed=1, nodes=list("abcde"), hosts=hosts, store=MemoryStore()) as simulation:
        for name in "abcde":
            simulation.start(name, work if name == "c" else idle)
        assert counting() == {"c", "d"}
        simulation.crash("c")
        assert counting() == {"a", "d"}
