"""A program that many scripts have passed pays as much for its work as one that few have."""

import zmqcluster as zc
from tests.simulation.bus.bus_costs import counting_lines
from tests.support.bus.broadcast_world import list_only_nodes
from tests.support.bus.bus_world import BusWorld
from zmqcluster.testing import Simulation

PASSED_COUNT = 20
COUNTED = ("zmqcluster.runtime", "zmqcluster.network.protocol", "zmqcluster.bus", "zmqcluster.cluster")


def test_cost_of_a_script_does_not_grow_with_the_earlier_ones(monkeypatch):
    list_only_nodes(monkeypatch)
    scripts = [f"script{number}" for number in range(PASSED_COUNT + 2)]
    with Simulation(1, ["b"], clients=scripts, timing=zc.Timing.lan()) as cluster:
        world = BusWorld(cluster)
        world.start("b")
        world.subscribe()

        def run_script():
            name = scripts.pop()
            world.start(name)
            world.publish(0, name=name, every_ms=50)
            cluster.stop(name)

        def cost_of_script():
            world.meet(40)
            with counting_lines(COUNTED) as lines:
                run_script()
                world.run("b", world.subscribe().subscription.__aexit__, None, None, None)
                cluster.at("b", cluster.node("b").links.awaited_nodes)  # as in each close
                world.meet(2)
            return lines

        first = cost_of_script()
        for _ in range(PASSED_COUNT):
            run_script()
        grown = cost_of_script() - first

    assert {name: lines for name, lines in grown.items() if lines >= PASSED_COUNT} == {}
