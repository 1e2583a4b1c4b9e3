"""Jobs, alarms and letters of workers in shards resume when their shard starts, and do not wait for the next poll."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import node_of
from zmqcluster.cluster.supervisor.protocol.placement import shard_id
from zmqcluster.durable.jobs.pool import node_jobs
from zmqcluster.durable.workers import due_scan, waker
from zmqcluster.durable.workers.directory import directory_of
from zmqcluster.durable.workers.starter import WorkerStarter
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore, Simulation
from zmqcluster.tools.monitoring.workers import answers

KIND, SHARDS = "test kilns", 32
KEYS = [f"kiln {number}" for number in range(24)]
SOON_MS = 1_000
attempts: dict[str, tuple[int, str]] = {}  # the latest of each worker's job, and its node
rung: list[str] = []
inits: Counter[str] = Counter()


class Kiln(zc.GenServer, durable=KIND):
    loads: int = 0

    def init(self) -> None:
        inits[zc.own_key()] += 1

    @zc.call
    def light(self) -> None:
        self.burn.start()

    @zc.call
    def extinguish(self) -> None:
        self.burn.cancel()

    @zc.job
    async def burn(kiln: Kiln) -> None:
        attempts[zc.current_job().key] = zc.current_job().attempt, zc.node().name
        await zc.forever()

    @zc.call
    def remind(self, after_s: float) -> None:
        zc.set_alarm("done", after_s)

    def handle_info(self, message: Any) -> None:
        rung.append(zc.own_key())

    @zc.cast
    async def load(self, takes_s: float) -> None:
        await asyncio.sleep(takes_s)
        self.loads += 1

    @zc.call
    def read(self) -> int:
        return self.loads


kilns = zc.Workers(Kiln, shards=SHARDS)


async def member(workers: zc.Workers[Kiln] = kilns) -> None:
    await zc.Supervisor.start_link([workers])
    await zc.forever()


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Simulation]:
    """The nodes a and b run, and c does not. No node polls."""
    monkeypatch.setattr(due_scan, "_on_schedule", lambda *_: float("inf"))
    monkeypatch.setattr(due_scan.DueScan, "_next_s", lambda *_: float("inf"))
    monkeypatch.setattr(waker, "STALE_S", 1e6)
    for each in (attempts, rung, inits):
        each.clear()
    with Simulation(1, 3, store=MemoryStore(delay_s=0.002)) as simulation:
        for name in "ab":
            simulation.start(name, member)
        simulation.run_ms(due_scan.SCAN_S * 1000 + 100)
        yield simulation


def call_all(cluster: Simulation, method: str, *arguments: Any) -> list[Any]:
    return cluster.run_on("a", lambda: asyncio.gather(*(getattr(kilns[key], method)(*arguments) for key in KEYS)))


def homes(cluster: Simulation) -> dict[str, str | None]:
    return cluster.at("a", lambda: {key: node_of(kilns, key) for key in KEYS})


def all_jobs_run(cluster: Simulation) -> bool:
    nodes = {key: node for key, (_, node) in attempts.items()}
    return nodes == homes(cluster) and set(nodes.values()) <= set(map(cluster.full_name, cluster.running))


@pytest.mark.parametrize("end", [Simulation.crash, Simulation.stop])
def test_jobs_of_a_lost_node_resume_after_one_query_and_idle_workers_sleep(cluster: Simulation, end, monkeypatch):
    call_all(cluster, "light")
    cluster.run_on("a", lambda: kilns.start_many(f"idle {number}" for number in range(50)))
    cluster.run_ms(200)
    moved = [key for key, home in homes(cluster).items() if home == cluster.full_name("b")]
    queries, due = [], cluster.store.due
    monkeypatch.setattr(cluster.store, "due", lambda *arguments: queries.append(arguments) or due(*arguments))
    inits.clear()
    end(cluster, "b")
    cluster.eventually(partial(all_jobs_run, cluster), SOON_MS)
    assert inits == Counter(moved) and len(moved) > 5
    assert len([kind for kind, _ in queries if kind == KIND]) <= 2


@pytest.mark.parametrize("busy_s", [0.0, 3.0])
def test_jobs_follow_their_shards_to_a_new_node_also_if_their_workers_drain(cluster: Simulation, busy_s: float):
    call_all(cluster, "light")
    cluster.start("c", member)
    loads_count, new = 0, cluster.full_name("c")
    while new not in homes(cluster).values():
        assert loads_count < 20
        cluster.run_on("a", lambda: [kilns[key].load(busy_s) for key in KEYS])
        loads_count += 1
        cluster.loop.run_until(lambda: new in homes(cluster).values(), 3_000, step_ms=50)
    cluster.run_ms(busy_s * 1000 + SOON_MS)
    assert all_jobs_run(cluster)
    assert call_all(cluster, "read") == [loads_count] * len(KEYS)


def test_jobs_resume_when_their_shard_is_killed(cluster: Simulation) -> None:
    cluster.run_on("a", kilns["x"].light)
    cluster.run_ms(200)
    name = cluster.at("a", lambda: shard_id(directory_of(KIND).layout.shard_of("x"), SHARDS))
    cluster.at("a", lambda: zc.exit(kilns.supervisor.where(name), zc.Kill()))
    cluster.eventually(lambda: attempts["x"][0] == 2, SOON_MS)


@pytest.mark.parametrize("shards", [None, 8])
def test_jobs_resume_when_the_layout_has_changed(cluster: Simulation, shards: int | None) -> None:
    call_all(cluster, "light")
    for name in "ab":
        cluster.stop(name)
        cluster.start(name, partial(member, zc.Workers(Kiln, shards=shards)))
        cluster.run_ms(200)
    cluster.eventually(lambda: cluster.at("a", lambda: directory_of(KIND).in_use) == (shards or 0, ()), 60_000)
    cluster.run_ms(SOON_MS)
    assert all_jobs_run(cluster) and len(cluster.pids_by_id(Kiln, lambda kiln: kiln._saved.key)) == len(KEYS)


def test_an_alarm_that_is_due_soon_after_a_failover_rings_on_time(cluster: Simulation) -> None:
    call_all(cluster, "remind", 2.0)
    cluster.crash("b")
    cluster.run_ms(2_100)
    assert sorted(rung) == sorted(KEYS)


def test_letters_that_a_lost_node_has_not_handled_are_found(cluster: Simulation) -> None:
    cluster.run_on("a", lambda: asyncio.gather(*(kilns[key].load.enqueue(0.3) for key in KEYS)))
    cluster.run_ms(100)
    cluster.crash("b")
    cluster.eventually(lambda: not cluster.store.mail_table.letters(), SOON_MS)
    assert call_all(cluster, "read") == [1] * len(KEYS)


def test_only_the_node_of_a_shard_wakes_its_workers(cluster: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.start("c", member)
    cluster.run_ms(SOON_MS)
    call_all(cluster, "light")
    cluster.run_ms(200)
    woken, start = [], WorkerStarter.start

    async def noted_start(starter: WorkerStarter, key: str) -> None:
        woken.append((key, zc.node().name))
        await start(starter, key)

    monkeypatch.setattr(WorkerStarter, "start", noted_start)
    cluster.crash("b")
    cluster.eventually(partial(all_jobs_run, cluster), SOON_MS)
    assert woken and len(set(woken)) == len(woken) and set(woken) <= homes(cluster).items()


def test_shards_that_do_not_run_start_for_their_alarms_jobs_and_letters(cluster: Simulation) -> None:
    cluster.run_on("a", kilns["job"].light)
    cluster.run_on("a", partial(kilns["alarm"].remind, 1.0))
    cluster.run_on("a", partial(kilns["letter"].load.enqueue, 1.0))
    for name in "ab":
        cluster.crash(name)
    for name in "abc":
        cluster.start(name, member)
    cluster.run_ms(due_scan.SCAN_S * 1000 + SOON_MS)
    assert (attempts["job"][0], rung, cluster.store.mail_table.letters()) == (2, ["alarm"], [])


def test_the_command_call_reaches_a_worker_in_a_shard(cluster: Simulation) -> None:
    for name in "ab":
        load = partial(answers._call, Key(KIND, "x"), "load", ("0.0",), {}, True, 5.0)
        cluster.run_on(name, load)
        cluster.run_ms(50)
        read = partial(answers._call, Key(KIND, "x"), "read", (), {}, False, 5.0)
        assert "reply" in cluster.run_on(name, read)
    assert cluster.run_on("a", kilns["x"].read) == 2


@pytest.mark.parametrize("shards", [None, SHARDS])
def test_a_stale_idle_instance_ends_for_the_alarms_and_jobs_of_a_later_one(shards: int | None) -> None:
    attempts.clear()
    rung.clear()
    with Simulation(1, 2, store=SimulatedStore(1)) as cluster:
        for name in "ab":
            cluster.start(name, partial(member, zc.Workers(Kiln, shards=shards)))
        cluster.run_ms(1_000)
        call_all(cluster, "read")
        one, other, third, *_ = [key for key, home in homes(cluster).items() if home == cluster.full_name("a")]
        cluster.run_on("a", kilns[third].light)
        cluster.run_ms(6_000)
        cluster.cut("a", "b")
        cluster.store.away = {"a"}
        cluster.run_ms(15_000)
        cluster.run_on("b", partial(kilns[one].remind, 3.0))
        cluster.run_on("b", kilns[other].light)
        cluster.run_on("b", kilns[third].extinguish)
        cluster.run_ms(100)
        cluster.crash("b")
        cluster.store.away = set()
        cluster.run_ms(3_000 + 2 * due_scan.SCAN_S * 1000)
        assert (rung, attempts[other]) == ([one], (2, cluster.full_name("a")))
        assert cluster.at("a", lambda: node_jobs().running.total()) == 1
