"""Limits in the headline, on the page of jobs and in the metrics."""

import pytest

import zmqcluster as zc
from tests.support.durable.limited_reports import CHILDREN, GROUP, KEY, printers, start_five
from tests.unit.tools.dashboard.test_open_work import headline
from tests.unit.tools.dashboard.test_workers import ask, view_of
from zmqcluster.testing import Simulation
from zmqcluster.tools.dashboard import sentences
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.metrics import METRICS


@pytest.fixture
def cluster():
    async def main():
        await inspect.serve()
        await zc.Supervisor.start_link(CHILDREN)
        await zc.forever()

    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(20_000)
        simulation.run_on("a", start_five)
        simulation.run_ms(60_000)
        yield simulation


def scrape(cluster, name):
    ours = {each.name.removeprefix("zmqcluster_limit_"): each for each in METRICS if each.labels == ("limit",)}
    ours["backlog"].read(cluster.node(name))
    cluster.run_ms(100)
    return {short: [round(each.value) for each in metric.read(cluster.node(name))] for short, metric in ours.items()}


def test_the_headline_names_a_pause_and_a_long_wait(cluster, monkeypatch):
    limits = [each["limit"] for each in view_of(cluster)["work"] if each["limit"]]
    assert [(each["name"], each["backlog"]) for each in limits] == [("desks", 3), ("printers", 2), ("unused", 0)]
    assert limits[2]["settings"] == "running=7"
    assert headline(cluster) == ["The limit printers is paused:"]
    monkeypatch.setattr(sentences, "LONG_WAIT_S", 50)
    assert headline(cluster)[0] == "The limit desks has a backlog of 3:"
    cluster.run_on("a", lambda: printers.set(running=1))
    cluster.run_ms(10_000)
    assert headline(cluster) == ["All is well:"]


@pytest.mark.parametrize("allows_values", [False, True])
def test_holders_have_their_waits_and_their_groups_only_if_allowed(cluster, allows_values):
    cluster.node("b").inspect_values = allows_values
    holders = ask(cluster, "/jobs")["kinds"][1]["limit"]["items"]
    shown = [(each["key"], each["group"], each["job"]["limits"]) for each in holders]
    assert shown == [(KEY, GROUP * allows_values, ["printers"])] * 2


def test_all_nodes_report_the_same_also_after_a_failover(cluster):
    counts = {"holders": [2, 0, 0], "backlog": [3, 2, 0], "grants_total": [2, 0, 0], "holders_max": [2, 0, 7]}
    assert scrape(cluster, "a") == scrape(cluster, "b") == {**counts, "oldest_wait_seconds": [60, 60, 0]}
    cluster.crash("a")
    cluster.run_ms(30_000)
    assert scrape(cluster, "b") == {**counts, "oldest_wait_seconds": [90, 90, 0]}
