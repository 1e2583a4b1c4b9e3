"""The error of a call to a worker names its cause, also on a client."""

import asyncio
from collections.abc import Iterator

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.running import run
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = [both_layouts, pytest.mark.usefixtures("quiet")]

KEYS = "abcdefgh"


class Tab(zc.GenServer, durable="test tabs with causes"):
    version = 2
    total: int = 0

    @zc.call
    def add(self) -> None:
        self.total += 1

    def code_change(self, old_version: int, extra: object) -> None:
        pass


tabs = zc.Workers(Tab)


class Host(zc.Supervisor):
    children = (tabs,)


class HangingStore(SimulatedStore):
    hangs = False

    async def save(self, changes):
        if self.hangs:
            await asyncio.sleep(60)
        return await super().save(changes)


@pytest.fixture
def store() -> HangingStore:
    return HangingStore()


@pytest.fixture
def cluster(store: HangingStore) -> Iterator[Simulation]:
    """The hosts a and b have run all workers, and x is a client that has no state writer."""
    with Simulation(1, 2, clients=["x"], store=store) as simulation:
        for name in "abx":
            simulation.start(name, Host)
        simulation.run_ms(2_000)
        for key in KEYS:
            simulation.run_on("x", tabs[key].add)
        yield simulation


@pytest.mark.parametrize("key", ["a", "asleep"])
def test_timeout_of_a_client_names_the_unreachable_store(cluster: Simulation, store: HangingStore, key: str) -> None:
    store.away.update("ab")
    with pytest.raises(zc.CallTimeout, match=r"SimulatedStore\(\) .* Reported by [ab]@"):
        cluster.run_on("x", tabs[key].add, within_ms=10_000)


def test_timeout_of_a_client_names_the_silent_store(cluster: Simulation, store: HangingStore) -> None:
    store.hangs = True
    with pytest.raises(zc.CallTimeout, match=r"SimulatedStore\(\) has not answered since"):
        cluster.run_on("x", tabs["a"].add.within(2))


@pytest.mark.parametrize("caller", ["b", "x"])
def test_state_of_a_newer_version_is_named_after_a_failover(cluster: Simulation, caller: str, monkeypatch) -> None:
    monkeypatch.setattr(Tab._durable, "version", 1)
    cluster.crash("a")
    cluster.run_ms(8_000)
    errors = []
    for key in KEYS:
        try:
            cluster.run_on(caller, tabs[key].add)
        except zc.ClusterError as error:
            errors.append(error)
    assert errors and all(isinstance(each, zc.StartFailed) and "StateTooNew" in str(each) for each in errors)


def test_host_without_a_store_does_not_start() -> None:
    with pytest.raises(zc.StartFailed, match=r"need a store .* --store .* ZMQCLUSTER_STORE"):
        run(lambda: zc.Supervisor.start_link([tabs]))
