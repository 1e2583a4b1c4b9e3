"""Who counts as a node, in the view and in the log, and how a crashed worker is named."""

import logging

import pytest

import zmqcluster as zc
from tests.unit.tools.dashboard.test_workers import view_of
from zmqcluster.testing import Simulation
from zmqcluster.tools.monitoring import inspect


class Room(zc.GenServer, durable="crashing rooms"):
    guests: int = 0

    @zc.cast
    def fail(self):
        raise ValueError("flooded")


rooms = zc.Workers(Room)


@pytest.fixture
def cluster():
    async def main():
        await inspect.serve()
        await zc.Supervisor.start_link([rooms.client_spec() if zc.node().is_client() else rooms])
        await zc.forever()

    with Simulation(seed=1, nodes=["a", "b", "c"], clients=["web", "api"]) as simulation:
        for name in ("a", "b", "c", "web", "api"):
            simulation.start(name, main)
        simulation.run_ms(2_000)
        yield simulation


def said(view):
    return [f"{each['what']} {each['more']}" for each in view["sentences"]]


def test_clients_are_no_nodes_and_the_loss_of_one_is_no_problem(cluster):
    view = view_of(cluster)
    assert [(each["name"], each["seen_by"], each["others"]) for each in view["nodes"]] == [(n, 2, 2) for n in "abc"]
    assert len(view["edges"]) == 3
    assert said(view) == ["All is well: 3 nodes see each other, 0 workers run. 2 clients are connected."]
    cluster.loop.call_later(2, cluster.crash, "web")
    assert said(view_of(cluster)) == ["All is well: 3 nodes see each other, 0 workers run. One client is connected."]


def test_a_worker_that_is_given_up_is_named_once(cluster):
    for _ in range(12):
        cluster.run_on("a", rooms["r"].fail)
        cluster.run_ms(100)
    view = view_of(cluster)
    assert "supervisor.child_failed" in [each["kind"] for each in view["events"]]
    assert "Room r crashed:" in [each["what"] for each in view["sentences"]]


def test_only_the_unplanned_loss_of_a_member_is_a_warning(cluster, caplog):
    caplog.set_level(logging.INFO, "zmqcluster.node")
    cluster.crash("web")
    cluster.stop("b")
    cluster.crash("c")
    cluster.run_ms(10_000)
    records = [each for each in caplog.records if each.getMessage().startswith("a@") and "is down" in each.getMessage()]
    levels = {each.zmqcluster["peer"].partition("@")[0]: each.levelname for each in records}
    assert levels == {"web": "INFO", "b": "INFO", "c": "WARNING"}
