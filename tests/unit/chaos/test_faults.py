"""Faults of a chaos run: repeatable by their seed, and never more than a cluster must survive."""

from itertools import islice
from random import Random

from zmqcluster.chaos.campaign import CUT, DRAIN, FLOOD, FREEZE, KILL, faults
from zmqcluster.tools.commands import chaos

NODES = ["a", "b", "c", "d", "e"]
KINDS = [KILL, FREEZE, CUT, DRAIN]


def test_seed_repeats_the_faults() -> None:
    first, again = (list(islice(faults(Random(7), NODES, KINDS), 50)) for _ in range(2))
    assert first == again != list(islice(faults(Random(8), NODES, KINDS), 50))


def test_one_node_is_killed_at_a_time_and_a_cut_leaves_a_majority() -> None:
    drawn = list(islice(faults(Random(1), NODES, KINDS), 300))
    assert {fault.what for fault in drawn} == set(KINDS)
    assert {len(fault.nodes) for fault in drawn if fault.what != CUT} == {1}
    assert {len(fault.nodes) for fault in drawn if fault.what == CUT} == {1, 2}


def test_seed_gives_the_faults_that_it_gave_in_earlier_releases() -> None:
    drawn = [str(fault) for fault in islice(faults(Random(1), NODES[:3], chaos.KINDS), 3)]
    assert drawn == ["freeze a for 2.0 s", "cut b for 1.6 s", "drain a for 2.6 s"]


def test_flood_is_long_enough_to_overload_one_node() -> None:
    drawn = list(islice(faults(Random(1), NODES, [FLOOD]), 100))
    assert all(len(fault.nodes) == 1 and fault.seconds >= 1.0 for fault in drawn)
