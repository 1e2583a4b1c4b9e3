"""Failure detection with real TCP: which nodes are declared down after a fault, why, and whether they are up again.

``silence_s`` is the silence after which a node is down. ``python -m benchmarks.links.slow_network`` has the times.
"""

import time

import pytest

from tests.support.netlab import LabCluster
from tests.support.node_process import WITHIN_S


def test_cut_of_one_node_then_down_after_the_silence_and_up_after_the_heal(quick: LabCluster) -> None:
    quick.lab.cut("a", "bcd")
    quick.await_views({"a": "", "b": "cd", "c": "bd", "d": "bc"})
    assert quick.events("b") == ["down a silence"]
    quick.lab.heal()
    quick.await_mesh()


def test_cut_into_two_halves_then_each_half_stays_connected(quick: LabCluster) -> None:
    quick.lab.split("ab", "cd")
    quick.await_views({"a": "b", "b": "a", "c": "d", "d": "c"})
    assert [len(quick.events(name)) for name in "abcd"] == [2, 2, 2, 2]


def test_one_way_cut_then_both_ends_have_nodedown(quick: LabCluster) -> None:
    """The data of b arrives at a, but the acknowledgements of a do not arrive at b."""
    quick.lab.cut("a", "b", one_way=True)
    views = {"a": "cd", "b": "cd", "c": "abd", "d": "abc"}
    quick.await_views(views)
    time.sleep(2 * quick.silence_s)
    assert quick.views() == views
    assert [len(quick.events(name)) for name in "abcd"] == [1, 1, 0, 0]


def test_cut_between_two_nodes_then_only_these_two_have_nodedown(quick: LabCluster) -> None:
    """b and d reach all nodes."""
    quick.lab.cut("a", "c")
    views = {"a": "bd", "b": "acd", "c": "bd", "d": "abc"}
    quick.await_views(views)
    time.sleep(2 * quick.silence_s)
    assert quick.views() == views
    assert quick.events("b") == quick.events("d") == []


def test_cuts_that_leave_a_ring_then_each_node_sees_its_two_neighbours(quick: LabCluster) -> None:
    quick.lab.cut("a", "c")
    quick.lab.cut("b", "d")
    quick.await_views({"a": "bd", "b": "ac", "c": "bd", "d": "ac"})
    assert [len(quick.events(name)) for name in "abcd"] == [1, 1, 1, 1]


def test_process_stopped_then_down_after_the_silence_and_up_when_it_continues(quick: LabCluster) -> None:
    """The kernel of d still acknowledges data and accepts connections."""
    quick.lab["d"].freeze()
    quick.await_views({"a": "bc", "b": "ac", "c": "ab"})
    assert [quick.events(name) for name in "abc"] == [["down d silence"]] * 3
    quick.lab["d"].thaw()
    quick.await_mesh()


def test_cable_unplugged_then_down_after_the_silence(quick: LabCluster) -> None:
    """The peers receive neither FIN nor RST."""
    quick.lab["c"].unplug()
    quick.await_views({"a": "bd", "b": "ad", "d": "ab"})
    assert [quick.events(name) for name in "abd"] == [["down c silence"]] * 3


def test_host_changes_its_address_then_down_until_it_has_the_old_one_again(quick: LabCluster) -> None:
    """The name of a node contains its address."""
    quick.lab["b"].move("10.77.0.99")
    try:
        quick.await_views({"a": "cd", "b": "", "c": "ad", "d": "ac"})
    finally:
        quick.lab["b"].move("10.77.0.2")
    quick.await_mesh()


def test_connections_reset_then_down_and_up_at_once(quick: LabCluster) -> None:
    assert quick.lab.reset("a", "b") >= 2
    deadline_s = time.monotonic() + WITHIN_S
    while not (quick.events("a") and quick.events("b")) or quick.views() != quick.mesh:
        assert time.monotonic() < deadline_s, (quick.events("a"), quick.events("b"), quick.views())
        time.sleep(0.01)
    for name, peer in (("a", "b"), ("b", "a")):
        assert quick.events(name)[:2] == [f"down {peer} connection_closed", f"up {peer}"]
    assert quick.events("c") == quick.events("d") == []


def test_loss_of_30_percent_then_no_nodedown(quick: LabCluster) -> None:
    lose_for(quick, 4.0)


@pytest.mark.soak
def test_loss_of_30_percent_for_a_minute_then_no_nodedown(lan: LabCluster) -> None:
    lose_for(lan, 60.0)


def lose_for(cluster: LabCluster, seconds: float) -> None:
    cluster.lab.lose(0.3)
    time.sleep(seconds)
    assert {name: cluster.events(name) for name in cluster.nodes} == {name: [] for name in cluster.nodes}
    assert sum(lost for *_, lost in cluster.lab.command("counts")) > 10 * seconds


def test_flapping_cable_then_no_nodedown(quick: LabCluster) -> None:
    """It is unplugged for a fifth of the silence, and plugged in for a fifth, repeatedly."""
    for _ in range(6):
        quick.lab.cut("a", "bcd")
        time.sleep(quick.silence_s / 5)
        quick.lab.heal()
        time.sleep(quick.silence_s / 5)
    time.sleep(quick.silence_s / 2)
    assert {name: quick.events(name) for name in quick.nodes} == {name: [] for name in quick.nodes}


def test_blocked_loop_in_a_lossy_network_then_stalled_without_nodedown(lan: LabCluster) -> None:
    """If several heartbeats in a row are lost the peer is suspect for a moment, then stalled again, and never down.

    This needs ``Timing.lan``: TCP may take 0.9 s to deliver a heartbeat that is lost three times, which is too long for
    ``Timing.local``.
    """
    lan.lab.lose(0.05)
    lan["a"].ask(f"hold {3 * lan.silence_s}")
    time.sleep(lan.silence_s / 2)
    assert_soon(lan, "stalled")
    assert_soon(lan, "up")
    assert [lan.events(peer) for peer in "abcd"] == [[], [], [], []]


def assert_soon(cluster: LabCluster, state: str) -> None:
    """b, c and d each report this state of a at some time."""
    name, others = cluster.lab["a"].node_name, set("bcd")
    deadline_s = time.monotonic() + WITHIN_S
    while others and time.monotonic() < deadline_s:
        others -= {peer for peer in others if cluster[peer].ask(f"state {name}") == state}
        time.sleep(cluster.silence_s / 20)
    assert not others
