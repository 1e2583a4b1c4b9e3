"""A rolling deploy changes or removes the Singletons that the nodes list."""

import asyncio
from functools import partial

import pytest

import zmqcluster as zc
from tests.simulation.supervisor.scenario import TIMING
from zmqcluster.testing import Simulation

servers = zc.ClusterSupervisor("servers")


class Rates(zc.GenServer):
    def init(self, key):
        self.settings = key

    @zc.call
    def describe(self):
        return self.settings


class RegionalRates(Rates):
    def init(self, key, region):
        self.settings = f"{key} {region}"


class SlowStart(zc.GenServer):
    async def init(self):
        await asyncio.sleep(4)


async def run(*children):
    await zc.Supervisor.start_link(list(children))
    await zc.forever()


@pytest.fixture
def cluster():
    with Simulation(1, 2, timing=TIMING) as simulation:
        for name in simulation.names:
            simulation.start(name, partial(run, servers, zc.Singleton(servers, "rates", Rates, "old-key")))
        simulation.run_ms(3_000)
        yield simulation


def deploy(cluster, *children, names="ab", end="stop", supervisor=servers):
    for name in names:
        getattr(cluster, end)(name)
        cluster.start(name, partial(run, supervisor, *children))
        cluster.run_ms(2_000)


def settings(cluster):
    cluster.run_ms(35_000)
    return cluster.run_on("a", lambda: Rates.at(servers.where("rates")).describe())


def warnings(caplog):
    return [text for text in caplog.messages if "singleton" in text]


@pytest.mark.parametrize("end", ["stop", "crash"])
@pytest.mark.parametrize("before", [[], [SlowStart]], ids=["listed at once", "listed after it has arrived"])
def test_deploy_changes_the_class_and_the_arguments(cluster, caplog, before, end):
    deploy(cluster, *before, zc.Singleton(servers, "rates", RegionalRates, "new-key", "eu"), end=end)
    assert settings(cluster) == "new-key eu"
    assert warnings(caplog) == []


def test_singleton_that_cannot_start_from_its_record_starts_once_it_is_listed(cluster, monkeypatch):
    monkeypatch.setattr(Rates, "init", RegionalRates.init)
    deploy(cluster, SlowStart, zc.Singleton(servers, "rates", Rates, "new-key", "eu"))
    assert settings(cluster) == "new-key eu"


def test_unchanged_listing_does_not_restart_the_singleton(cluster):
    deploy(cluster, SlowStart, zc.Singleton(servers, "rates", Rates, "old-key"), names="a")
    cluster.stop("b")
    cluster.run_ms(100)
    before = cluster.run_on("a", partial(servers.where, "rates"))
    cluster.run_ms(10_000)
    assert before is not None and cluster.run_on("a", partial(servers.where, "rates")) == before


def test_removed_singleton_keeps_its_latest_arguments_and_is_reported_once(cluster, caplog):
    deploy(cluster, zc.Singleton(servers, "rates", Rates, "new-key"))
    cluster.run_on("a", partial(servers.ensure, "ordinary child", Rates, "key"))
    deploy(cluster)
    assert settings(cluster) == "new-key"
    (warning,) = warnings(caplog)
    assert "ClusterSupervisor('servers').terminate('rates')" in warning and "new-key" not in warning


@pytest.mark.parametrize(("key", "warnings_count"), [("old-key", 0), ("new-key", 1)])
def test_host_without_a_listing_warns_only_if_the_arguments_are_outdated(cluster, caplog, key, warnings_count):
    deploy(cluster, names="a")
    caller = zc.ClusterSupervisor("servers", hosts=False)
    deploy(cluster, zc.Singleton(caller, "rates", Rates, key), names="b", supervisor=caller)
    assert settings(cluster) == "old-key"
    assert len(warnings(caplog)) == warnings_count


def rotate_key(cluster, node):
    cluster.run_on(node, partial(servers.terminate, "rates"))
    cluster.run_on(node, partial(servers.ensure, "rates", Rates, "rotated-key"))


def settings_after_failover(cluster):
    host = cluster.run_on("a", partial(servers.where, "rates")).node.partition("@")[0]
    other = "b" if host == "a" else "a"
    cluster.crash(host)
    cluster.run_ms(35_000)
    return other, cluster.run_on(other, lambda: Rates.at(servers.where("rates")).describe())


@pytest.mark.parametrize("node", "ab")
def test_ensure_after_terminate_changes_the_arguments(cluster, caplog, node):
    rotate_key(cluster, node)
    assert settings(cluster) == "rotated-key"
    assert settings_after_failover(cluster)[1] == "rotated-key"
    assert warnings(caplog) == []


def test_deploy_replaces_the_arguments_of_such_an_ensure(cluster):
    rotate_key(cluster, "a")
    deploy(cluster, zc.Singleton(servers, "rates", Rates, "new-key"))
    assert settings(cluster) == "new-key"


@pytest.mark.parametrize("caller", "ab")
def test_nodes_that_list_different_arguments_each_use_their_own(cluster, caller):
    singletons = {name: zc.Singleton(servers, "rates", Rates, name) for name in "ab"}
    for name, singleton in singletons.items():
        deploy(cluster, singleton, names=name)
    cluster.run_on(caller, partial(servers.terminate, "rates"))
    cluster.run_on(caller, singletons[caller].ensure)
    cluster.run_ms(35_000)
    host, key = settings_after_failover(cluster)
    assert key == host
