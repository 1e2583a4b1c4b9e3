"""The program of the guide to regions, in three regions that are 80 to 150 ms apart, and the fallback of OnLabels."""

import asyncio
import sys
from functools import partial
from types import ModuleType

import pytest

import zmqcluster as zc
from tests.conformance.test_docs import blocks
from tests.support.readme import manual
from zmqcluster.testing import Simulation
from zmqcluster.testing.simulated_network import SeededFaults

ROUND_TRIPS_MS = {("eu", "us"): 80, ("ap", "us"): 120, ("ap", "eu"): 150}
NODES = ["eu1", "eu2", "us1", "ap1"]
CUSTOMERS = ["eu:ada", "eu:bob", "eu:eve", "us:joe", "ap:kim"]


@pytest.fixture(scope="module")
def guide():
    module = sys.modules["regions_guide"] = ModuleType("regions_guide")
    for block in blocks(manual("operation/scaling.md#regions")):
        exec(block.code.replace("regional-accounts", "tested-regional-accounts"), vars(module))
    yield module
    del sys.modules["regions_guide"]


def latency_ms(_faults, source, target):
    return ROUND_TRIPS_MS.get(tuple(sorted((source[:2], target[:2]))), 1) / 2


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("loss", ["crash", "stop", "cut"])
def test_requests_are_served_at_home_then_elsewhere_then_at_home(guide, seed, loss, monkeypatch):
    monkeypatch.setattr(SeededFaults, "latency_ms", latency_ms)
    shops = {name: guide.Shop(name[:2]) for name in NODES}

    def order_all(total):
        for customer in CUSTOMERS:
            assert cluster.run_on("us1", partial(shops["us1"].order, customer, 1)) == total

    def regions_of_accounts():
        children = cluster.at("us1", shops["us1"].accounts.supervisor.which_children)
        return {key: node[:2] for key, node, state in children if state == "running"}

    def regions_of_pricers(name):
        return {cluster.at(name, lambda: shops[name].pricers.pick("pricers", near="region")).node[:2] for _ in NODES}

    at_home = {customer: customer[:2] for customer in CUSTOMERS}
    with Simulation(seed, NODES, clients=["eu-web"], timing=zc.Timing.wan()) as cluster:
        for name in NODES:
            cluster.start(name, shops[name].serve)
        web = shops["eu-web"] = guide.Shop("eu")
        cluster.start("eu-web", partial(run_children, web.pricers, web.accounts.client_spec()))
        cluster.run_ms(10_000)
        order_all(2)
        assert regions_of_accounts() == at_home
        assert (regions_of_pricers("eu-web"), regions_of_pricers("ap1")) == ({"eu"}, {"ap"})
        began_s = cluster.loop.time()
        assert cluster.run_on("eu-web", partial(web.order, "eu:ada", 0)) == 2
        assert cluster.loop.time() - began_s < 0.02

        lost = ["eu1", "eu2"]
        if loss == "cut":
            cluster.cut(lost, ["us1", "ap1", "eu-web"])
        else:
            for name in lost:
                getattr(cluster, loss)(name)
        cluster.run_ms(20_000)
        order_all(4)
        assert set(regions_of_accounts().values()) == regions_of_pricers("eu-web") == {"us", "ap"}

        if loss == "cut":
            cluster.heal()
        else:
            for name in lost:
                cluster.restart(name)
        cluster.run_ms(30_000)
        assert regions_of_pricers("eu-web") == {"eu"}
        order_all(6)
        assert regions_of_accounts() == at_home


async def run_children(*children):
    await zc.Supervisor.start_link(list(children))
    await zc.forever()


starts = []  # the node of each start


class Slow(zc.GenServer):
    async def init(self, start_s: float) -> None:
        starts.append(zc.node().name.partition("@")[0])
        await asyncio.sleep(start_s)


def supervisor(*labels, **options):
    placement = zc.OnLabels("gpu", among=zc.OnLabels("eu", among=zc.LeastLoaded(), fallback=True))
    return zc.ClusterSupervisor("trainers", distribution=placement, labels=labels, **options)


def test_only_children_that_are_away_move_even_if_they_still_start():
    def children():
        return cluster.at("a", supervisor().which_children)

    starts.clear()
    with Simulation(nodes=4) as cluster:
        cluster.start("a", partial(run_children, supervisor("gpu")))
        cluster.start("b", partial(run_children, supervisor("eu")))
        cluster.run_ms(3_000)
        for number in range(3):
            cluster.spawn("a", partial(supervisor().ensure, str(number), Slow, 4.0, timeout_s=30))
        cluster.run_ms(100)
        assert starts == ["a"] * 3
        cluster.start("c", partial(run_children, supervisor("gpu", "eu")))
        at_home = [(cluster.full_name("c"), "running")] * 3
        cluster.eventually(lambda: [(node, state) for _, node, state in children()] == at_home, 15_000)
        cluster.start("d", partial(run_children, supervisor("gpu", "eu")))
        cluster.run_ms(10_000)
        assert starts == ["a"] * 3 + ["c"] * 3


def test_a_full_home_is_no_reason_to_fall_back():
    with Simulation(nodes=2) as cluster:
        cluster.start("a", partial(run_children, supervisor("gpu")))
        cluster.start("b", partial(run_children, supervisor("gpu", "eu", max_children=0)))
        cluster.run_ms(3_000)
        with pytest.raises(zc.ClusterError):
            cluster.run_on("a", partial(supervisor().ensure, "one", Slow, 0.0))
        assert cluster.children() == {}
