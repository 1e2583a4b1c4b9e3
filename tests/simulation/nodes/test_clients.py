"""Clients in a simulated cluster: they call workers, and count for nothing."""

import asyncio
from collections.abc import Iterator
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, only_without_shards
from zmqcluster.durable.workers.send_queue import call_and_send_casts
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing.simulation import Simulation

pytestmark = both_layouts


class Tab(zc.GenServer, durable="tabs of clients"):
    total: int = 0

    @zc.call
    def add(self, amount: int) -> tuple[int, str]:
        self.total += amount
        return self.total, zc.node().name[0]

    @zc.cast
    def tip(self, amount: int) -> None:
        self.total += amount


tabs = zc.Workers(Tab)
quorate = zc.Workers(Tab, supervisor=zc.ClusterSupervisor("tabs of clients", distribution=zc.UniformQuorum(3)))


class Host(zc.Supervisor):
    children = (tabs,)


class QuorateHost(zc.Supervisor):
    children = (quorate,)


async def client() -> None:
    await zc.Supervisor.start_link([tabs.client_spec()])
    await zc.forever()


class WithClients(Simulation):
    """The nodes x and y are clients."""

    def add(self, key: str, amount: int = 1) -> tuple[int, str]:
        return self.run_on("x", partial(tabs[key].add, amount))


@pytest.fixture(params=range(2))
def web(request: pytest.FixtureRequest) -> Iterator[WithClients]:
    with WithClients(request.param, 3, clients=["x", "y"]) as simulation:
        simulation.start("x", client)
        simulation.start("y", client)
        yield simulation


async def tip_in_run(amount: int) -> float:
    """Cast as ``client.run`` does, and return how long that took."""
    time = asyncio.get_running_loop().time
    began_s = time()
    await call_and_send_casts(partial(tabs["ada"].tip, amount), [tabs.names.scope])
    return time() - began_s


@pytest.mark.parametrize("has_other_peer", [False, True])
def test_without_a_host_run_drops_its_own_casts_and_raises(web: WithClients, has_other_peer: bool) -> None:
    if has_other_peer:
        web.start("b")
    web.run_on("x", lambda: tabs["ada"].tip(10))
    with pytest.raises(zc.NoMember, match="no node that runs the workers"):
        web.run_on("x", partial(tip_in_run, 100))
    web.start("a", Host)
    web.run_ms(5_000)
    assert web.add("ada") == (11, "a")


@pytest.mark.parametrize("end", ["stop", "crash"])
def test_run_raises_after_the_last_host_has_gone(web: WithClients, end: str) -> None:
    web.start("a", Host)
    web.add("ada")
    getattr(web, end)("a")
    while web.node("x").nodes_without_clients():
        web.run_ms(10)
    with pytest.raises(zc.NoMember):
        web.run_on("x", partial(tip_in_run, 100))


def test_run_waits_only_until_its_cast_has_left_the_client(web: WithClients) -> None:
    waits_s = []

    async def request() -> None:
        waits_s.append(await tip_in_run(10))

    web.spawn("x", request)
    web.run_ms(1_000)
    web.start("a", Host)
    web.run_ms(3_000)
    assert web.run_on("x", partial(tip_in_run, 100)) == 0
    assert waits_s[0] > 1
    assert web.add("ada") == (111, "a")


def test_without_a_host_calls_fail_and_messages_wait_for_one(web: WithClients) -> None:
    with pytest.raises(zc.NoMember, match="no node that runs the workers 'tabs of clients' is up"):
        web.add("ada")
    web.run_on("x", lambda: tabs["ada"].tip(10))
    web.run_on("x", lambda: tabs["ada"].tip.enqueue(100))
    web.start("b")  # connected, without the workers
    web.start("a", Host)
    web.run_ms(2_000)
    assert web.add("ada") == (111, "a")


def test_workers_run_on_hosts_only_and_fail_over(web: WithClients) -> None:
    web.start("a", Host)
    web.start("b", Host)
    web.run_ms(1_000)
    keys = [str(number) for number in range(20)]
    web.run_on("y", lambda: tabs.start_many(keys))
    assert {web.add(key) for key in keys} == {(1, "a"), (1, "b")}
    assert web.at("a", tabs.supervisor.members) == [web.full_name("a"), web.full_name("b")]
    web.crash("a")
    assert {web.run_on("x", partial(tabs[key].add.once("second"), 1)) for key in keys} == {(2, "b")}


def test_restart_of_the_only_host_loses_no_call(web: WithClients) -> None:
    web.start("a", Host)
    totals: list[int] = []

    async def keep_calling() -> None:
        for _ in range(200):
            totals.append((await tabs["ada"].add(1))[0])
            await asyncio.sleep(0.002)

    web.spawn("x", keep_calling)
    web.eventually(lambda: totals, 5_000, step_ms=1)
    web.stop("a")
    assert len(totals) < 200
    web.restart("a")
    web.eventually(lambda: len(totals) == 200, 20_000)
    assert totals == list(range(1, 201))


def test_clients_give_no_quorum_and_have_not_joined(web: WithClients) -> None:
    web.start("a", QuorateHost)
    web.run_ms(2_000)
    with pytest.raises(zc.NoQuorum, match="1 of 3"):
        web.add("ada")
    with pytest.raises(TimeoutError, match="0 of 1"):
        web.run_on("a", lambda: zc.joined(1, 1.0))
    web.start("b", QuorateHost)
    web.run_ms(2_000)
    assert web.add("ada")[0] == 1


def test_client_with_another_store_cannot_enqueue_and_stops_no_host(web: WithClients) -> None:
    class Other(MemoryStore):
        async def identity(self) -> str:
            return "another"

    web.node("x").store = Other()
    web.start("a", Host)
    web.run_ms(1_000)
    with pytest.raises(zc.ConfigError, match="uses another store"):
        web.run_on("x", lambda: tabs["ada"].tip.enqueue(100))
    assert web.add("ada") == (1, "a")


def test_killed_client_is_not_waited_for_by_a_change_of_cookies(web: WithClients) -> None:
    links = web.start("a", Host).links
    web.add("ada")
    web.crash("x")
    web.run_ms(1_000)
    assert links is not None
    assert links.lost_nodes() == []


@only_without_shards
def test_forget_waits_for_the_casts_of_a_node_that_runs_only_the_registry() -> None:
    async def start(child: object) -> None:
        await zc.Supervisor.start_link([child])
        await zc.forever()

    async def tip_and_forget() -> bool:
        tabs["ada"].tip(10)
        return await zc.forget("tabs of clients", "ada")

    with Simulation(nodes=2) as simulation:
        simulation.start("a", partial(start, tabs))
        simulation.start("b", partial(start, tabs.names))
        simulation.run_ms(2_000)
        simulation.run_on("a", partial(tabs["ada"].add, 1))
        simulation.run_ms(500)
        assert simulation.run_on("b", tip_and_forget)
        simulation.run_ms(8_000)
        assert simulation.run_on("a", partial(tabs["ada"].add, 0)) == (0, "a")
