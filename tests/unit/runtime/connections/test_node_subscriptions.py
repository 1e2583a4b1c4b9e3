"""Subscriptions to NodeUp and NodeDown."""

from tests.support.nodes.memory_cluster import A, B, MemoryCluster
from tests.support.nodes.memory_cluster import cluster as cluster
from tests.support.nodes.memory_cluster import pair as pair
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.node import Node


def test_event_then_nodes_agrees_with_it(cluster: MemoryCluster) -> None:
    one, other = cluster.node(A), cluster.node(B)
    seen: list[tuple[type, list[str]]] = []
    one.watch(lambda event: seen.append((type(event), one.nodes())))
    cluster.joined(one, other)
    one.disconnect(B)
    assert seen == [(NodeUp, [B]), (NodeDown, [])]


def test_subscriber_that_has_ended_then_removed(cluster: MemoryCluster, pair: tuple[Node, Node]) -> None:
    one, _ = pair

    async def dies() -> None:
        pass

    one.monitor_nodes(one.scheduler.spawn(dies()))
    cluster.loop.run_ms(1)
    one.disconnect(B)
    assert one._subscriptions.processes == []
