"""Gossip reaches the subscribers of a topic on other nodes, and only from connected nodes."""

import pytest

from tests.support.nodes.memory_cluster import A, MemoryCluster
from tests.support.nodes.memory_cluster import cluster as cluster
from tests.support.nodes.memory_cluster import pair as pair
from zmqcluster.core import encode
from zmqcluster.errors import EncodeError
from zmqcluster.network.protocol.node_events import Gossip
from zmqcluster.network.wire.frames import HEARTBEAT_TRAILER, delta_frame, heartbeat_prefix
from zmqcluster.runtime.node import Node


def test_publish_then_received_by_subscribers_of_the_topic_on_other_nodes(
    cluster: MemoryCluster, pair: tuple[Node, Node]
) -> None:
    one, other = pair
    here, there = cluster.inbox(one), cluster.inbox(other)
    for node, (pid, _) in zip(pair, (here, there), strict=True):
        node.subscribe("news", pid)
        node.subscribe("news", pid)
    one.publish("news", {"n": (1, 2)})
    one.publish("other", 5)
    cluster.loop.run_ms(5)
    assert (here[1], there[1]) == ([], [Gossip(A, "news", {"n": (1, 2)})])


def test_publish_an_unsendable_message_then_encode_error(pair: tuple[Node, Node]) -> None:
    with pytest.raises(EncodeError):
        pair[0].publish("news", object())


def test_gossip_of_an_unknown_incarnation_then_dropped_and_counted(
    cluster: MemoryCluster, pair: tuple[Node, Node]
) -> None:
    one, other = pair
    pid, inbox = cluster.inbox(other)
    other.subscribe("news", pid)
    assert other._network
    other._network.on_gossip(delta_frame(one.name, 77, "news", encode(1)))
    cluster.loop.run_ms(5)
    assert inbox == [] and other.counters["gossip_foreign"] == 1
    other._network.on_gossip(b"\x63nonsense")
    assert other.counters["gossip_malformed"] == 1


def test_heartbeat_of_an_earlier_incarnation_then_dropped_and_counted(pair: tuple[Node, Node]) -> None:
    one, other = pair
    assert other._network
    for incarnation, foreign_count in ((one.incarnation, 0), (one.incarnation - 1, 1)):
        other._network.on_gossip(heartbeat_prefix(one.name, incarnation) + HEARTBEAT_TRAILER.pack(1_000, 0))
        assert other.counters["gossip_foreign"] == foreign_count


def test_subscriber_that_has_ended_then_removed(cluster: MemoryCluster, pair: tuple[Node, Node]) -> None:
    one, other = pair

    async def dies() -> None:
        pass

    other.subscribe("news", other.scheduler.spawn(dies()))
    cluster.loop.run_ms(1)
    one.publish("news", 1)
    cluster.loop.run_ms(5)
    assert other.gossip and other.gossip._subscribers == {}
