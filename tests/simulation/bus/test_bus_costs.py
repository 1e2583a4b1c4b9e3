"""A program with many subscriptions, requests or streams pays as much for each as a program with few."""

import pytest

from tests.simulation.bus.bus_costs import KINDS, LOG, PEER_EVENTS, costs_among, read
from tests.support.bus.bus_world import pair as pair
from tests.support.bus.bus_world import world as world

FEW = 20
MANY = 80
NOISE_LINES = 25  # of one function. A loop over all things would add MANY - FEW or more

# The lines that each thing may add to the start and the end of a peer, on all nodes together. The peer is sent each
# topic and each member of a queue, and each subscription is asked whether it has heard that peer.
PEER_LINES_MAX = {"subscriptions": 90, "room": 20, "past": 90, "handlers": 90, "members": 600}


@pytest.mark.always
@pytest.mark.parametrize("kind", KINDS)
def test_cost_and_log_do_not_grow_with_the_count(kind):
    few = costs_among(kind, FEW)
    many = costs_among(kind, MANY)

    assert many.pop(LOG) == few.pop(LOG)
    for event in many:
        grown = {name: lines for name, lines in (many[event] - few[event]).items() if lines > NOISE_LINES}
        lines_max = PEER_LINES_MAX.get(kind, 0) * (MANY - FEW) if event in PEER_EVENTS else 0
        assert sum(grown.values()) <= lines_max, (event, grown)


def test_log_counts_the_gaps_that_it_leaves_out(pair, caplog):
    bus = pair.buses["b"]
    for _ in range(FEW):
        pair.cluster.spawn("b", read, bus.subscribe("t"))
    pair.meet(1)
    pair.publish(1, every_ms=100)
    pair.cluster.crash("a")
    pair.meet(65)

    assert caplog.text.count("has lagged") == 3
    assert f"{FEW - 3} more gaps of subscriptions were not logged" in caplog.text
