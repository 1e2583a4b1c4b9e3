"""The driver of the sessions logs refusals, and keeps no record of a refused peer."""

import logging
from typing import Any

import pytest

from tests.support.nodes.memory_cluster import A, B, MemoryCluster
from tests.support.nodes.memory_cluster import cluster as cluster
from tests.support.nodes.memory_cluster import pair as pair
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.memory.dial import MemoryDial
from zmqcluster.runtime.connections.session_driver import DYING_MS
from zmqcluster.runtime.node import Node

REFUSALS: dict[str, tuple[dict[str, Any], str]] = {
    "another cookie": ({"cookie": b"other"}, "cookie"),
    "another cluster": ({"cluster": "other"}, "this is cluster 'zmqcluster', not 'other'"),
}


@pytest.mark.parametrize("case", REFUSALS)
def test_refused_connect_then_both_nodes_log_it_and_no_event(
    case: str, cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    options, problem = REFUSALS[case]
    stranger, node = cluster.node(A, **options), cluster.node(B)
    watched = [cluster.inbox(each) for each in (stranger, node)]
    for each, (pid, _) in zip((stranger, node), watched, strict=True):
        each.monitor_nodes(pid)
    with caplog.at_level(logging.WARNING, "zmqcluster.node"):
        for _ in range(3):
            assert cluster.run(stranger.connect(B)) is False
    assert [inbox for _, inbox in watched] == [[], []]
    assert stranger.nodes() == node.nodes() == []
    assert {record.args[0] for record in caplog.records if record.args} >= {A, B}
    assert problem in caplog.text and A in caplog.text


def test_repeated_refusals_then_one_log_line_a_minute_on_each_node(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    stranger, _ = cluster.node(A, cluster="other"), cluster.node(B)
    with caplog.at_level(logging.WARNING, "zmqcluster.node"):
        for _ in range(5):
            cluster.run(stranger.connect(B))
    assert len(caplog.records) == 2
    with caplog.at_level(logging.WARNING, "zmqcluster.node"):
        cluster.loop.run_ms(60_000)
        cluster.run(stranger.connect(B))
    assert len(caplog.records) == 4


def test_unreachable_peer_is_a_warning_after_10_s_and_once_a_minute(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """At first it may be starting, as all nodes of a cluster at once."""
    node = cluster.node(A)
    with caplog.at_level(logging.INFO, "zmqcluster.node"):
        for _ in range(200):
            cluster.run(node.connect(B))
            cluster.loop.run_ms(500)
    told = [record for record in caplog.records if "cannot connect" in record.getMessage()]
    assert {record.getMessage() for record in told} == {f"{A} cannot connect to {B}: nobody listens there"}
    assert [record.levelname for record in told] == ["INFO", "WARNING", "WARNING"]


def test_refused_peer_then_no_record_of_it(cluster: MemoryCluster) -> None:
    stranger, node = cluster.node(A, cluster="other"), cluster.node(B)
    cluster.run(stranger.connect(B))
    assert node.links and stranger.links
    assert len(node.links.peers) == len(stranger.links.peers) == 0


def test_endpoint_of_a_node_with_another_name_then_refused(cluster: MemoryCluster) -> None:
    node, _ = cluster.node(A), cluster.node(B)
    assert cluster.run(node.connect("z@10.0.0.2:7100")) is False


def test_malformed_control_frames_then_one_log_line_with_the_peer(
    pair: tuple[Node, Node], caplog: pytest.LogCaptureFixture
) -> None:
    connections = pair[0].links
    assert connections
    source = connections.peers.get_or_add(B).source
    for frame in (b"\x06nonsense", b"\x06more of it"):
        connections.on_control(source, frame)
    (line,) = [record.getMessage() for record in caplog.records if "malformed" in record.getMessage()]
    assert line.startswith(f"{A} got a malformed control frame from {B}: ")


def test_failed_handshake_right_after_a_session_then_no_cookie_hint(
    cluster: MemoryCluster, pair: tuple[Node, Node], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A killed process may still accept a connection. Later, the peer may have restarted with another cookie."""
    monkeypatch.setattr(MemoryDial, "_connect", lambda dial: dial._report(DialEvent.HANDSHAKE_FAILED))
    cluster.network.crash(B)
    cluster.loop.run_ms(100)
    assert cluster.run(pair[0].connect(B)) is False
    assert pair[0].last_problem(B) == "its handshake did not finish"
    assert f"connect to {B}" not in caplog.text
    cluster.loop.run_ms(DYING_MS)
    assert cluster.run(pair[0].connect(B)) is False
    assert f"connect to {B}: its handshake did not finish: it is overloaded or stopped, or has" in caplog.text
