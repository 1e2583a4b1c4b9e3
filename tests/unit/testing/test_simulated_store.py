"""Faults of the store, clocks and clients of a simulation."""

from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import SimulatedStore, Simulation

KEY = Key("notes", "one")


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with Simulation(1, 2, clients=["web"], store=SimulatedStore(1)) as simulation:
        for name in simulation.names:
            simulation.start(name)
        yield simulation


def save(state: bytes = b"first") -> Any:
    return zc.node().store.save([Change(KEY, "writer", 0, 1, state)])


@pytest.mark.parametrize("failure", ["kill before", "kill after"])
def test_kill_takes_the_node_of_the_chosen_commit(cluster: Any, failure: str) -> None:
    fault = cluster.store.fail_commit(failure, when=lambda commit: commit.node == "b")
    assert cluster.run_on("a", save) == [True] and fault.commit is None
    cluster.spawn("b", save, b"second")
    cluster.run_ms(100)
    assert cluster.running == ("a", "web") and fault.commit.node == "b"
    assert cluster.store.rows[KEY][1].state == (b"second" if failure == "kill after" else b"first")


def test_commit_with_a_lost_answer_is_applied(cluster: Any) -> None:
    cluster.store.fail_commit("kill before").cancel()
    cluster.store.fail_commit("lost answer")
    with pytest.raises(ConnectionError):
        cluster.run_on("a", save)
    assert KEY in cluster.store.rows


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_late_commit_outlives_its_node_and_overwrites_no_later_one(cluster: Any, is_overtaken: bool) -> None:
    cluster.store.fail_commit("late", delay_s=1.0)
    with pytest.raises(TimeoutError):
        cluster.run_on("a", save)
    assert not cluster.store.rows
    if is_overtaken:
        cluster.run_on("a", lambda: save(b"second"))
    cluster.crash("a")
    cluster.run_ms(1_100)
    assert cluster.store.rows[KEY][1].state == (b"second" if is_overtaken else b"first")


def test_outage_affects_only_its_nodes(cluster: Any) -> None:
    cluster.store.away = {"a"}
    with pytest.raises(ConnectionError):
        cluster.run_on("a", save)
    assert cluster.run_on("b", save) == [True]


def test_error_of_an_observer_fails_the_test(cluster: Any) -> None:
    cluster.store.on_commit.append(lambda commit: 1 / 0)
    cluster.spawn("a", save)
    with pytest.raises(ZeroDivisionError):
        cluster.run_ms(100)


def test_clock_survives_a_restart(cluster: Simulation) -> None:
    cluster.set_clock("b", 30.0)
    for _ in range(2):
        assert (cluster.run_on("b", zc.now) - cluster.run_on("a", zc.now)).total_seconds() == pytest.approx(30)
        cluster.crash("b")
        cluster.restart("b")


def test_node_that_stops_in_the_background_can_be_killed(cluster: Simulation) -> None:
    cluster.run_ms(500)
    assert cluster.node("a").nodes_without_clients() == [cluster.full_name("b")]
    for name in "ab":
        cluster.stop(name, wait=False)
    assert (cluster.running, cluster.responsive) == (cluster.names, ("web",))
    cluster.crash("b")
    cluster.restart("b")
    cluster.run_ms(2_000)
    assert cluster.running == cluster.responsive == ("b", "web")


@pytest.mark.parametrize(
    "mistake",
    [
        lambda cluster: cluster.set_clock("a", -5),
        lambda cluster: cluster.set_clock("a", float("nan")),
        lambda cluster: cluster.store.fail_commit("kill"),
        lambda cluster: cluster.store.fail_commit("late", when="a"),
        lambda cluster: cluster.store.fail_commit("late", delay_s=-1),
        lambda cluster: Simulation(clients="web"),
        lambda cluster: Simulation(clients=["a"]),
    ],
)
def test_wrong_argument_is_refused(cluster: Simulation, mistake: Any) -> None:
    with pytest.raises(zc.ConfigError):
        mistake(cluster)
