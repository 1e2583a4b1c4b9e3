"""Durable workers with their state in the memory of the nodes: no acknowledged change is lost with one node."""

import asyncio
from collections.abc import Iterator

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.stores.copies.store import NAME, CopiesStore
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing import Simulation

pytestmark = both_layouts

KEYS = [f"d{number:02}" for number in range(40)]
SEEDS = range(3)
COPIED_MS = 2_000  # after a loss: it is noticed, and each state has two copies again


class Donor(zc.GenServer, durable="test copies"):
    total: int = 0

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return self.total


donors = zc.Workers(Donor)


async def main() -> None:
    await zc.Supervisor.start_link([donors])
    await zc.forever()


class Givers:
    """Calls from the node ``a``, which is never lost. What was acknowledged must never be lost."""

    def __init__(self) -> None:
        self.told = dict.fromkeys(KEYS, 0)
        self.tried = dict.fromkeys(KEYS, 0)

    async def give(self, key: str) -> None:
        self.tried[key] += 1
        try:
            total = await donors[key].give(1)
        except zc.ClusterError:  # it may have been counted
            await asyncio.sleep(0.01)
            return
        self.told[key] += 1
        assert self.told[key] <= total <= self.tried[key]

    async def give_for_ever(self) -> None:
        async def keep_giving(key: str) -> None:
            while True:
                await self.give(key)
                await asyncio.sleep(0.05)

        await asyncio.gather(*map(keep_giving, KEYS))

    async def check(self) -> None:
        for key in KEYS:
            assert self.told[key] <= await donors[key].give(0) <= self.tried[key]


async def total() -> int:
    return await donors["aisha"].give(0)


async def give() -> int:
    return await donors["aisha"].give(1)


def is_connected(simulation: Simulation) -> bool:
    return all(len(peers) == len(simulation.running) - 1 for peers in simulation.peers().values())


def copies_on(simulation: Simulation, name: str) -> int:
    store = simulation.node(name).store
    assert isinstance(store, CopiesStore)
    return len(store._core.table.rows)


@pytest.fixture(params=SEEDS)
def cluster(request: pytest.FixtureRequest, quiet: None) -> Iterator[Simulation]:
    with Simulation(request.param, 4, store="copies") as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.eventually(lambda: is_connected(simulation), 5_000)
        yield simulation


def test_nodes_crash_one_after_the_other_then_every_acknowledged_change_is_there(cluster: Simulation) -> None:
    givers = Givers()
    cluster.spawn("a", givers.give_for_ever)
    for name in ("b", "c", "b"):
        cluster.run_ms(cluster.chance.randint(100, 1_000))
        cluster.crash(name)
        cluster.run_ms(COPIED_MS)
        if name != "c":
            cluster.restart(name)
    cluster.run_ms(COPIED_MS)
    cluster.run_on("a", givers.check)
    assert sum(givers.told.values()) > 10 * len(KEYS)


def test_rolling_restart_without_a_pause_then_every_acknowledged_change_is_there(cluster: Simulation) -> None:
    givers = Givers()
    cluster.spawn("a", givers.give_for_ever)
    cluster.run_ms(500)
    for name in ("b", "c", "d"):
        cluster.stop(name)
        cluster.restart(name)
    cluster.run_ms(COPIED_MS)
    cluster.run_on("a", givers.check)
    assert sum(givers.told.values()) > 10 * len(KEYS)


def test_after_a_partition_the_later_writer_keeps_its_history_on_all_nodes(cluster: Simulation) -> None:
    for _ in range(5):
        cluster.run_on("a", give)
    cluster.cut("ab", "cd")
    cluster.run_ms(COPIED_MS)
    assert [cluster.run_on("a", give) for _ in range(3)] == [6, 7, 8]
    assert cluster.run_on("d", give) == 6  # the later one
    cluster.heal()
    cluster.run_ms(8_000)  # one of the two workers has ended, and copies are checked every 5 s
    assert [cluster.run_on(name, total) for name in cluster.names] == [6] * 4
    assert cluster.run_on("b", give) == 7


def test_lone_node_replicates_to_joining_nodes_without_workers(quiet: None) -> None:
    with Simulation(1, 3, store="copies") as simulation:
        simulation.start("a", main)
        simulation.run_ms(100)
        assert simulation.run_on("a", give) == 1
        for name in "bc":
            simulation.start(name, zc.forever)
            simulation.eventually(lambda: is_connected(simulation), 5_000)
        simulation.run_ms(COPIED_MS)
        assert sum(copies_on(simulation, name) for name in "abc") == 2
        simulation.crash("a")
        simulation.run_ms(COPIED_MS)
        assert [copies_on(simulation, name) for name in "bc"] == [1, 1]
        simulation.spawn("b", main)
        simulation.run_ms(1_000)
        assert simulation.run_on("b", total) == 1


def test_node_without_this_store_gets_no_copies_and_no_message_about_them(quiet: None) -> None:
    with Simulation(1, 3, store="copies") as simulation:
        received: list[object] = []

        async def listen() -> None:
            zc.register(NAME)
            received.append(await zc.receive())

        simulation.start("a", main)
        simulation.store = None  # type: ignore[assignment]
        simulation.start("b", listen)
        simulation.store = "copies"
        simulation.start("c", main)
        simulation.eventually(lambda: is_connected(simulation), 5_000)
        for _ in range(10):
            simulation.run_on("a", give)
        simulation.run_ms(COPIED_MS)
        assert [copies_on(simulation, name) for name in "ac"] == [1, 1] and received == []


def test_node_with_another_store_then_both_notice_it(quiet: None) -> None:
    with Simulation(1, 2, store="copies") as simulation:
        simulation.start("a")
        simulation.store = MemoryStore()
        simulation.start("b")
        simulation.eventually(lambda: is_connected(simulation), 5_000)

        async def start() -> None:
            await Donor.start(name=repr(zc.self()))

        simulation.run_on("a", start)
        for name in "ba":
            with pytest.raises(zc.StartFailed, match="uses another store"):
                simulation.run_on(name, start)


@pytest.mark.parametrize("count", [2, 3, 5])
@pytest.mark.parametrize("cut_ms", [0, 1000])
def test_a_starting_node_waits_for_the_states_of_the_cluster(count: int, cut_ms: int, caplog) -> None:
    async def give_all() -> list[int]:
        return await asyncio.gather(*[donors[key].give(1) for key in KEYS[:10]])

    async def give_at_once() -> None:
        await zc.Supervisor.start_link([donors])
        totals.extend(await give_all())
        await zc.forever()

    totals: list[int] = []
    with Simulation(nodes=count, store="copies") as simulation:
        *others, late = simulation.names
        for name in others:
            simulation.start(name, main)
        simulation.run_ms(500)
        assert simulation.run_on("a", give_all) == [1] * 10  # a lone first node answers within the call's timeout
        simulation.cut({late}, set(others))
        simulation.start(late, give_at_once)
        simulation.run_ms(cut_ms)
        simulation.heal()
        simulation.run_ms(6_000)
        assert totals == [2] * 10
        assert caplog.text.count("and works alone") == (len(others) == 1)
        assert simulation.run_on("a", give_all) == [3] * 10
