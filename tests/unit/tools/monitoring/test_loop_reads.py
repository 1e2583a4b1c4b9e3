"""On a free-threaded Python, a scrape reads the traffic on the node's loop. These tests take that way on any Python."""

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.node_process import free_name
from zmqcluster.core import current_scheduler
from zmqcluster.tools.monitoring.metrics import METRICS, Sample
from zmqcluster.tools.monitoring.traffic import series
from zmqcluster.tools.monitoring.traffic.series import read_safely


@pytest.fixture
def background(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[zc.Background]:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))
    monkeypatch.setattr(series, "IS_FREE_THREADED", True)
    monkeypatch.setattr(series, "ANSWER_S_MAX", 60)
    with zc.Background(name=free_name("scraped"), cookie="of this test alone") as background:
        yield background


def node_of(background: zc.Background) -> zc.Node:
    return background.run(lambda: current_scheduler().owner)


def test_read_runs_on_the_loop_whoever_asks(background: zc.Background) -> None:
    node, loop_thread = node_of(background), background.run(threading.get_ident)
    assert read_safely(node, threading.get_ident) == loop_thread
    assert background.run(read_safely, node, threading.get_ident) == loop_thread
    with pytest.raises(ZeroDivisionError):
        read_safely(node, lambda: 1 / 0)


def test_scrape_from_another_thread_has_the_traffic(background: zc.Background) -> None:
    async def scrape_beside_a_bus() -> list[Sample]:
        node = current_scheduler().owner
        async with zc.AsyncBus("lab") as bus, bus.subscribe("readings") as readings:
            await bus.publish("readings", 1)
            await anext(readings)
            return await asyncio.to_thread(lambda: [sample for metric in METRICS for sample in metric.read(node)])

    assert Sample(("lab", "published"), 1) in background.run(scrape_beside_a_bus)


def test_each_metric_of_the_traffic_is_read_on_the_loop(background: zc.Background, monkeypatch) -> None:
    node, reading_threads = node_of(background), set()

    def note_thread(node: zc.Node, rows_max: int) -> list[object]:
        reading_threads.add(threading.get_ident())
        return []

    monkeypatch.setattr(series, "scopes_of", note_thread)
    for metric in METRICS:
        list(metric.read(node))
    assert reading_threads == {background.run(threading.get_ident)}


def test_blocked_loop_is_asked_once_and_again_when_it_runs(background: zc.Background, monkeypatch) -> None:
    node, may_resume, reads = node_of(background), threading.Event(), []
    node.scheduler.loop.call_soon_threadsafe(may_resume.wait)
    try:
        with monkeypatch.context() as impatient:
            impatient.setattr(series, "ANSWER_S_MAX", 0.01)
            assert read_safely(node, lambda: reads.append("first")) is None
        assert read_safely(node, lambda: reads.append("second")) is None
    finally:
        may_resume.set()
    assert background.run(reads.copy) == ["first"]
    assert read_safely(node, lambda: "third") == "third"
