"""Alarms in a cluster: a failing one, and clusters that share a store."""

import asyncio
from collections.abc import Iterator
from typing import ClassVar

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, instance_of
from zmqcluster.stores.store import Key
from zmqcluster.testing import Simulation

pytestmark = both_layouts

KIND = "test subscriptions"
KEYS = [f"{number}" for number in range(10)]
rings: list[tuple[str, zc.Alarm, float]] = []
trees: dict[str, zc.Supervisor] = {}


class Subscription(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 3.0
    is_failing: bool = False

    @zc.call
    def subscribe(self, every_s: float, is_failing: bool = False) -> str:
        self.is_failing = is_failing
        zc.set_alarm("fee", every_s=every_s)
        return zc.node().name

    @zc.call
    def unsubscribe(self) -> None:
        zc.cancel_alarm("fee")

    def handle_info(self, alarm: zc.Alarm) -> None:
        rings.append((zc.own_key(), alarm, zc.now().timestamp()))
        if self.is_failing:
            raise ConnectionError("the payment service is down")


subscriptions = zc.Workers(Subscription)


async def member() -> None:
    trees[zc.node().name] = await zc.Supervisor.start_link([subscriptions])
    await zc.forever()


async def subscribe_all() -> None:
    await asyncio.gather(*(subscriptions[key].subscribe(20.0) for key in KEYS))


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    rings.clear()
    with Simulation(seed=1, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name, member)
        simulation.run_ms(1_000)
        yield simulation


def warnings_of_a_shared_store(caplog: pytest.LogCaptureFixture) -> list[tuple[str, str]]:
    """Return who has named whom."""
    shared = [record.args for record in caplog.records if "another cluster" in record.getMessage()]
    return sorted((own.partition("@")[0], other.partition("@")[0]) for other, _, _, own in shared)


def test_a_failing_alarm_keeps_its_pauses_on_another_node_and_can_be_cancelled(cluster: Simulation) -> None:
    host = cluster.run_on("a", lambda: subscriptions["ada"].subscribe(1.0, True)).partition("@")[0]
    other = "b" if host == "a" else "a"
    cluster.run_ms(8_000)
    cluster.crash(host)
    cluster.run_ms(35_000)
    assert [alarm.attempt for _, alarm, _ in rings] == [1, 2, 3, 4, 5, 6]
    assert rings[4][2] - rings[3][2] >= 8
    cluster.run_on(other, lambda: subscriptions["ada"].unsubscribe())
    cluster.run_ms(60_000)
    assert len(rings) == 6


def test_another_node_sees_the_end_after_a_failed_alarm_as_a_crash(cluster: Simulation) -> None:
    host = cluster.run_on("a", lambda: subscriptions["ada"].subscribe(1.0, True))

    async def reason() -> object:
        zc.monitor(instance_of(cluster, subscriptions, "ada"))
        return (await zc.receive(zc.Down)).reason

    cluster.run_ms(100)
    found = cluster.run_on("b" if host.startswith("a@") else "a", reason)
    assert (type(found), found.kind) == (zc.Crashed, "ConnectionError")


@pytest.mark.parametrize("later_ms", [0, 2_500, 60_000])
def test_two_clusters_that_share_a_store_name_each_other_once(caplog: pytest.LogCaptureFixture, later_ms: int) -> None:
    with Simulation(seed=1, nodes=3) as cluster:
        cluster.cut({"a", "b"}, {"c"})
        cluster.start("a", member)
        cluster.start("b", member)
        cluster.run_ms(1_000)
        cluster.run_on("a", subscribe_all)
        cluster.run_ms(later_ms)
        cluster.start("c", member)
        cluster.run_ms(90_000)
        assert warnings_of_a_shared_store(caplog) == [("a", "c"), ("b", "c"), ("c", "a"), ("c", "b")]
        revision = cluster.store.rows[Key("zc.clusters", KIND)][1].revision
        cluster.run_ms(30_000)
        assert cluster.store.rows[Key("zc.clusters", KIND)][1].revision == revision


@pytest.mark.parametrize("pause_ms", [500, 7_000])
def test_restarts_are_not_taken_for_another_cluster(
    cluster: Simulation, caplog: pytest.LogCaptureFixture, pause_ms: int
) -> None:
    cluster.run_on("a", subscribe_all)
    cluster.run_ms(22_000)
    for name in cluster.names:
        cluster.stop(name)
        cluster.run_ms(pause_ms)
        cluster.restart(name)
        cluster.run_ms(pause_ms)
    for _ in range(3):
        for name in cluster.names:
            cluster.crash(name)
        cluster.run_ms(pause_ms)
        for name in cluster.names:
            cluster.restart(name)
        cluster.run_ms(22_000)
    assert Key("zc.clusters", KIND) in cluster.store.rows
    assert warnings_of_a_shared_store(caplog) == []
