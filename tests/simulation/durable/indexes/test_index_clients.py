"""``find`` and ``count`` on a client that has no store, or the wrong one."""

from functools import partial

import pytest

import zmqcluster as zc
from zmqcluster.durable.indexes import index
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing.simulation import Simulation


class Order(zc.GenServer, durable="orders that clients find"):
    customer: str = ""
    by_customer = zc.Index("customer")

    @zc.call
    def place(self, customer):
        self.customer = customer


orders = zc.Workers(Order)


class Host(zc.Supervisor):
    children = (orders,)


async def found():
    return [hit async for hit in Order.by_customer.find("ada")], await Order.by_customer.count("ada")


@pytest.fixture
def web():
    with Simulation(0, 2, clients=["x"]) as simulation:
        simulation.start("x")
        simulation.start("a", Host)
        simulation.start("b", Host)
        simulation.run_ms(2_000)
        simulation.run_on("a", lambda: orders["1"].place("ada"))
        simulation.run_ms(20_000)
        yield simulation


@pytest.mark.parametrize("hosts", ["ab", "ba"])
def test_a_client_without_a_store_asks_any_host_that_is_left(web, hosts):
    web.node("x").store = None
    for host in hosts:
        assert web.run_on("x", found) == ([("1", {"customer": "ada"})], 1)
        web.crash(host)
    with pytest.raises(zc.IndexNotReady, match="no connected node hosts"):
        web.run_on("x", found)


async def page_after(cursor=None):
    hits = Order.by_customer.find("ada", limit=1, after=cursor)
    return [key async for key, _ in hits], hits.cursor


def test_a_client_without_a_store_shares_its_cursors_with_the_hosts(web):
    web.node("x").store = None
    for key in "23":
        web.run_on("a", partial(orders[key].place, "ada"))
    _, first = web.run_on("a", page_after)
    keys, second = web.run_on("x", partial(page_after, first))
    assert (keys, web.run_on("b", partial(page_after, second))) == (["2"], (["3"], None))
    assert web.run_on("x", page_after) == (["1"], first)


def test_a_client_pages_through_hosts_that_send_no_secret(web, monkeypatch):
    web.node("x").store = None
    web.run_on("a", lambda: orders["2"].place("ada"))
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(index, "with_secret", lambda catalog, _: catalog)
        _, cursor = web.run_on("x", page_after)
        assert web.run_on("x", partial(page_after, cursor)) == (["2"], None)
    assert web.run_on("x", partial(page_after, cursor)) == (["2"], None)


def test_the_first_query_of_a_wrong_store_is_an_error_and_not_empty(web):
    class Other(MemoryStore):
        async def identity(self):
            return "another"

    web.node("x").store = Other()
    with pytest.raises(zc.ConfigError, match="uses another store"):
        web.run_on("x", Order.by_customer.count)
