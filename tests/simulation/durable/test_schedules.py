"""The workers in ``start=`` run without a call. No test here calls one before it has checked the outcome."""

import asyncio
import itertools
import math
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.durable.cleanup.forgetting import delete_state
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore, Simulation, check_faults

KIND, KEYS = "test schedules", ["daily", "hourly", "nightly", "weekly"]


class Program:
    """Defines the releases of a class, and records what their workers do."""

    def __init__(self, shards: int | None) -> None:
        self.shards = shards
        self.inits: list[str] = []
        self.rings: list[str] = []
        self.is_broken = False

    def release(self, every_s: float | None = 10, start: Any = KEYS, **options: Any) -> zc.Workers[Any]:
        program = self

        class Report(zc.GenServer, durable=KIND):
            sleep_after_s = 1.0
            times_ms: list[int] = []

            def init(self) -> None:
                program.inits.append(zc.own_key())
                if program.is_broken:
                    raise ValueError("no template")
                if every_s is not None:
                    zc.set_alarm("run", every_s=every_s)

            def handle_info(self, alarm: zc.Alarm) -> None:
                program.rings.append(zc.own_key())
                self.times_ms.append(alarm.at_ms)

            @zc.call
            def end(self) -> zc.Stop:
                return zc.Stop(reply=self.times_ms)

        return zc.Workers(Report, start=start, shards=self.shards, **options)

    def check_schedule(self, cluster: Simulation) -> None:
        """After the time for a scan and a revision check, each key rings once in a period."""
        cluster.run_ms(12_500)
        self.rings.clear()
        cluster.run_ms(10_000)
        assert sorted(self.rings) == KEYS


@pytest.fixture(params=[None, 4], ids=["named", "shards"])
def program(request: pytest.FixtureRequest) -> Program:
    return Program(request.param)


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with Simulation(1, 3, clients=["web"], store=SimulatedStore()) as simulation:
        yield simulation


async def member(child: Any) -> None:
    await zc.Supervisor.start_link([child])
    await zc.forever()


def start(cluster: Simulation, names: Any, child: Any) -> None:
    for name in names:
        cluster.start(name, partial(member, child))
    cluster.run_ms(2_000)


@pytest.mark.parametrize("keys", ["nightly", b"a", None, True, [1], [""], [["a"]], map(str, itertools.count())])
def test_bad_keys_are_refused_at_once(keys: Any) -> None:
    with pytest.raises(zc.ConfigError, match="start"):
        Program(None).release(start=keys)


def test_nodes_that_start_together_or_later_start_each_key_once(program: Program, cluster: Simulation) -> None:
    start(cluster, "ab", workers := program.release(max_awake=1))
    assert sorted(program.inits) == KEYS
    start(cluster, "c", workers)
    program.check_schedule(cluster)
    assert program.shards or sorted(program.inits) == KEYS  # a shard moves to the new node


def test_nodes_that_start_apart_keep_one_schedule(program: Program, cluster: Simulation) -> None:
    cluster.cut({"a"}, {"b", "c"})
    start(cluster, "abc", program.release())
    cluster.run_ms(6_000)
    assert len(program.inits) >= 2 * len(KEYS)
    cluster.heal()
    cluster.run_ms(10_000)
    program.check_schedule(cluster)


def test_start_waits_for_the_store(program: Program, cluster: Simulation) -> None:
    cluster.store.away = {"a", "b"}
    start(cluster, "ab", program.release())
    cluster.run_ms(100_000)
    assert not program.inits
    cluster.store.away = set()
    program.check_schedule(cluster)


@pytest.mark.parametrize("old", [(None, []), (86_400, KEYS)], ids=["adds keys", "changes period"])
def test_deploy_whose_new_node_starts_first(program: Program, cluster: Simulation, old: Any) -> None:
    start(cluster, "ab", program.release(*old))
    start(cluster, "c", program.release())
    for name in "ab":
        cluster.run_ms(10_000)
        cluster.stop(name)
    program.check_schedule(cluster)


@pytest.mark.parametrize("is_told", [True, False], ids=["forget", "in the store"])
def test_deleted_schedule_is_set_again(program: Program, cluster: Simulation, is_told: bool) -> None:
    start(cluster, "ab", program.release(86_400))
    cluster.run_ms(20_000)
    key = Key(KIND, "nightly")
    cluster.run_on("a", lambda: zc.forget(*key) if is_told else delete_state(cluster.store, key))
    cluster.run_ms(11_000)
    assert program.inits[len(KEYS) :] == ["nightly"]
    assert cluster.run_on("a", lambda: cluster.store.load([key]))[0].state is not None


def test_client_starts_nothing(program: Program, cluster: Simulation) -> None:
    start(cluster, "a", program.release(start=[]))
    start(cluster, ["web"], program.release().client_spec())
    cluster.run_ms(12_000)
    assert not program.inits


def test_schedule_in_copies_survives_a_kill(program: Program) -> None:
    with Simulation(1, 3, store="copies") as cluster:
        start(cluster, "abc", program.release())
        program.check_schedule(cluster)
        cluster.crash("a")
        program.check_schedule(cluster)


@pytest.mark.zmqcluster(within_s=math.inf)
async def test_listed_worker_stays_awake_and_returns_after_a_stop(program: Program) -> None:
    await zc.Supervisor.start_link([workers := program.release(None, ["nightly"])])
    await asyncio.sleep(3_600)
    assert program.inits == ["nightly"]
    await workers["nightly"].end()
    await asyncio.sleep(6)
    assert program.inits == ["nightly"] * 2


@pytest.mark.zmqcluster(within_s=math.inf)
@pytest.mark.parametrize("keys", [["nightly"], []], ids=["listed", "due"])
async def test_failing_init_has_a_backoff(program: Program, keys: list[str], caplog: pytest.LogCaptureFixture) -> None:
    await zc.Supervisor.start_link([workers := program.release(start=keys)])
    await workers["nightly"].end()
    program.is_broken = True
    await asyncio.sleep(1_800)
    assert 10 <= len(program.inits) <= 16
    assert "'nightly' does not start" in caplog.text
    program.is_broken = False
    await asyncio.sleep(306)
    assert program.rings


def test_no_occurrence_counts_twice_under_faults(program: Program) -> None:
    workers = program.release(start=["nightly"])

    async def invariant() -> None:
        times_ms = await workers["nightly"].end()
        assert times_ms and times_ms == sorted(set(times_ms))

    check_faults(lambda: asyncio.sleep(35), workers, invariant=invariant, seeds=4)
