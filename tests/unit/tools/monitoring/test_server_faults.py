"""The findings, the dashboard and the metrics agree on servers that crash or are down."""

import re
from collections.abc import Iterator

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation
from zmqcluster.tools.dashboard.cluster_history import ClusterHistory
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.prometheus import exposition
from zmqcluster.tools.monitoring.traffic.collect import add_server_faults, collect, measure, store_at
from zmqcluster.tools.monitoring.traffic.findings import findings

bus = zc.AsyncBus("greenhouse")
servers = zc.ClusterSupervisor("servers")
LINE = r"at \S*test_server_faults.py:\d+ in "


class Climate(zc.GenServer):
    async def init(self):
        await bus.on("sensor.*", self.observe)
        await bus.serve("climate", self.report)

    @zc.cast
    def observe(self, message):
        raise KeyError(message.value)

    @zc.call
    def report(self):
        raise ZeroDivisionError


class Pump(zc.GenServer):
    has_power = True

    def init(self):
        if not Pump.has_power:
            raise OSError("private")

    @zc.cast
    def jam(self):
        raise ValueError("private")


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=2) as simulation:
        yield simulation


def start(cluster, *children):
    async def main():
        await inspect.serve()
        await zc.Supervisor.start_link(list(children), max_restarts=100)
        await zc.forever()

    for name in "ab":
        cluster.start(name, main)
    cluster.run_ms(5_000)


def found(cluster):
    """Return the findings about servers, and check that the dashboard has the same problems."""
    seeds = [cluster.full_name("b")]
    history = ClusterHistory("default")

    async def poll():
        snapshot = await collect(seeds)
        add_server_faults(snapshot, {name: await store_at(name, 3.0) for name in snapshot.reports})
        history.add_traffic(snapshot)

    cluster.run_on("b", poll)
    summary = cluster.run_on("b", lambda: measure(seeds, 0.01))
    about_servers = [each for each in findings(summary) if each.kind in ("server_down", "crashing_server")]
    shown = [each.what for each in history.bus.view().problems if "server" in each.what.lower()]
    assert shown == [f"{each.kind.replace('_', ' ').capitalize()}:" for each in about_servers if each.is_problem]
    marked = [each.name for each in history.bus.view().flows if each.troubled]
    assert marked == [each.name for each in about_servers if each.is_problem and each.name == "sensor.annex"]
    assert not any("private" in each.text for each in about_servers)
    return about_servers


def metric(cluster, series):
    """Return the values of the nodes that have the series."""

    async def scrape():
        return exposition(zc.node(), "")[1].decode()

    pages = [cluster.run_on(name, scrape) for name in "ab"]
    return [float(value) for page in pages for value in re.findall(rf"^{re.escape(series)} (\S+)", page, re.MULTILINE)]


def repeat(cluster, count, action):
    for _ in range(count):
        cluster.run_on("a", action)
        cluster.run_ms(100)


async def jam():
    (await servers.ensure("pump", Pump)).jam()


def test_server_that_bad_messages_keep_crashing(cluster):
    start(cluster, bus, servers, zc.Singleton(servers, "climate", Climate))
    assert found(cluster) == []
    repeat(cluster, 2, lambda: bus.publish("sensor.annex", "private"))
    [note] = found(cluster)
    assert not note.is_problem and "has crashed" in note.text

    repeat(cluster, 18, lambda: bus.publish("sensor.annex", "private"))
    [problem] = found(cluster)
    assert (problem.kind, problem.is_problem, problem.name) == ("crashing_server", True, "sensor.annex")
    assert re.search(rf"Climate keeps crashing on .: 20 times .* KeyError {LINE}observe.*'sensor.annex'", problem.text)
    assert metric(cluster, 'zmqcluster_server_recent_crashes{server="Climate"}') == [20]

    cluster.run_ms(300_000)
    assert found(cluster) == []
    assert metric(cluster, 'zmqcluster_server_recent_crashes{server="Climate"}') == [0]


def test_crashes_by_requests_are_summed_over_the_nodes(cluster):
    async def ask():
        with pytest.raises(zc.RemoteError):
            await bus.request("climate")

    start(cluster, bus, Climate)
    repeat(cluster, 10, ask)
    [problem] = found(cluster)
    assert re.search(rf"on a and b: 10 times .* ZeroDivisionError {LINE}report, on a request.*raises=", problem.text)


def test_singleton_is_down_until_its_retry_in_a_program_without_a_bus(cluster):
    start(cluster, servers, zc.Singleton(servers, "pump", Pump))
    assert metric(cluster, 'zmqcluster_children_down{scope="servers"}') == [0, 0]
    repeat(cluster, 4, jam)
    [problem] = found(cluster)
    assert re.search(rf"'pump' of 'servers' is down, because .* restart limit.* ValueError {LINE}jam", problem.text)
    assert metric(cluster, 'zmqcluster_children_down{scope="servers"}') == [1, 1]

    cluster.run_ms(5_000)
    assert [each.kind for each in found(cluster)] == ["crashing_server"]
    assert metric(cluster, 'zmqcluster_children_down{scope="servers"}') == [0, 0]


def test_singleton_that_no_node_can_start(cluster, monkeypatch):
    start(cluster, servers, zc.Singleton(servers, "pump", Pump))
    monkeypatch.setattr(Pump, "has_power", False)
    repeat(cluster, 1, jam)
    for _ in range(5):
        cluster.run_ms(17_000)
        [problem] = found(cluster)
        assert re.search(rf"is down, because no node can start it.* OSError {LINE}init", problem.text)
        assert metric(cluster, 'zmqcluster_children_down{scope="servers"}') == [1, 1]


def test_singleton_whose_first_start_keeps_failing(cluster, monkeypatch):
    monkeypatch.setattr(Pump, "has_power", False)
    start(cluster, servers, zc.Singleton(servers, "pump", Pump))
    [problem] = found(cluster)
    assert problem.is_problem and re.search(rf"Pump keeps crashing .* OSError {LINE}init", problem.text)
