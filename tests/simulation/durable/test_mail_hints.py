"""Hints between nodes: a letter does not wait for the periodic scan, which is switched off here."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.mail import enqueuer
from zmqcluster.durable.workers import due_scan, waker
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key
from zmqcluster.testing import Simulation

pytestmark = both_layouts

KIND = "test trays"
KEYS = [f"k{number}" for number in range(12)]
handled: list[tuple[str, int]] = []


class Tray(zc.GenServer, durable=KIND):
    numbers: tuple[int, ...] = ()

    @zc.cast
    async def put(self, number: int, takes_s: float = 0.0) -> None:
        await asyncio.sleep(takes_s)
        self.numbers += (number,)
        handled.append((zc.own_key(), number))

    @zc.cast
    async def leave(self) -> zc.Stop:
        await asyncio.sleep(0.1)
        return zc.Stop()


trays = zc.Workers(Tray)


async def member() -> None:
    await zc.Supervisor.start_link([trays])
    await zc.forever()


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Simulation]:
    """The nodes a, b and c run the workers, and d does not."""
    monkeypatch.setattr(due_scan, "SCAN_S", 1e6)
    monkeypatch.setattr(waker, "STALE_S", 1e6)
    handled.clear()
    with Simulation(1, 4, store=MemoryStore(delay_s=0.002)) as simulation:
        for name in simulation.names:
            simulation.start(name, zc.forever if name == "d" else member)
        simulation.run_ms(1_000)
        yield simulation


def enqueue(cluster: Simulation, name: str, number: int, takes_s: float = 0.0) -> None:
    cluster.run_on(name, lambda: asyncio.gather(*(trays[key].put.enqueue(number, takes_s) for key in KEYS)))


def store_of(cluster: Simulation) -> MemoryStore:
    assert isinstance(cluster.store, MemoryStore)
    return cluster.store


def wait_until_handled(cluster: Simulation, within_ms: float) -> None:
    cluster.eventually(lambda: not store_of(cluster).mail_table.letters(), within_ms, step_ms=10)


@pytest.mark.parametrize("sender", ["a", "d"])
def test_hints_start_workers_and_reach_those_that_run(cluster: Simulation, sender: str) -> None:
    for number in range(2):
        enqueue(cluster, sender, number)
        wait_until_handled(cluster, 200)
    assert sorted(handled) == [(key, number) for key in sorted(KEYS) for number in range(2)]


def test_a_node_without_workers_finds_another_peer_for_its_hints(cluster: Simulation) -> None:
    for number, name in enumerate("ab"):
        enqueue(cluster, "d", number)
        wait_until_handled(cluster, 200)
        cluster.stop(name)
        cluster.run_ms(500)
    enqueue(cluster, "d", 2)
    wait_until_handled(cluster, 200)


def test_a_hint_follows_a_worker_that_exits_before_it_reads_its_inbox(cluster: Simulation) -> None:
    cluster.run_on("a", lambda: [trays[key].leave() for key in KEYS])
    cluster.run_ms(50)
    enqueue(cluster, "a", 1)
    assert not handled
    wait_until_handled(cluster, 300)


@pytest.mark.parametrize("end", [Simulation.crash, Simulation.stop])
def test_letters_are_handled_soon_after_the_node_of_their_worker_ends(cluster: Simulation, end: Any) -> None:
    for number in range(3):
        enqueue(cluster, "a", number, takes_s=0.1)
    end(cluster, "b")
    wait_until_handled(cluster, 3_000)
    assert set(handled) == {(key, number) for key in KEYS for number in range(3)}


def test_one_node_wakes_each_inbox_whose_hint_is_lost(cluster: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    hinted: list[str] = []
    monkeypatch.setattr(waker.Waker, "hint", lambda _, name, due_ms=0: hinted.append(name))
    enqueue(cluster, "d", 1)
    cluster.run_ms(100)
    hinted.clear()
    cluster.crash("d")
    cluster.run_ms(1_000)
    assert sorted(hinted) == sorted(KEYS)


def test_a_node_that_starts_finds_the_letters(cluster: Simulation) -> None:
    for name in "abc":
        cluster.stop(name)
    enqueue(cluster, "d", 1)
    cluster.restart("a")
    wait_until_handled(cluster, 1_000)


def test_the_row_of_a_node_is_deleted_at_its_shutdown_or_when_it_has_expired(cluster: Simulation) -> None:
    store = store_of(cluster)

    def rows() -> list[Key]:
        return [key for key, (_, saved) in store.rows.items() if key.kind == enqueuer.KIND and saved.state]

    enqueue(cluster, "d", 1)
    (killed,) = rows()
    cluster.crash("d")
    enqueue(cluster, "a", 2)
    assert len(rows()) == 2
    cluster.stop("a")
    assert rows() == [killed]
    store.alarms[killed] -= enqueuer.EXPIRY_MS
    enqueue(cluster, "b", 3)
    assert len(rows()) == 1 and killed not in rows()
