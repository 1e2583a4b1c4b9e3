"""A node: its life from start to stop, and its arguments."""

from typing import Any

import pytest

from tests.support.nodes.memory_cluster import A, B, C, MemoryCluster, as_process
from tests.support.nodes.memory_cluster import cluster as cluster
from tests.support.nodes.memory_cluster import pair as pair
from zmqcluster.errors import AlreadyRunning, ConfigError, EncodeError, NameInUse, UsageError
from zmqcluster.network.discovery.static import Static
from zmqcluster.network.protocol.node_events import NodeUp
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import receive, register, send, whereis


def test_start_with_a_name_in_use_then_name_in_use_and_the_first_node_stays(cluster: MemoryCluster) -> None:
    first = cluster.node(A)
    with pytest.raises(NameInUse):
        cluster.node(A)
    assert cluster.run(first.connect(A))


def test_joined_then_returns_at_the_last_node_or_raises_at_the_timeout(cluster: MemoryCluster) -> None:
    node = cluster.node(A, topologies=[Static([A, B, C])])
    watchers = list(node._subscriptions.callbacks)
    with pytest.raises(TimeoutError, match="0 of 2 nodes joined within"):
        cluster.run(node.joined(2, timeout_s=0.5))
    cluster.node(B)
    cluster.node(C)
    cluster.run(node.joined(2, timeout_s=6))
    assert node.nodes() == [B, C] and node._subscriptions.callbacks == watchers


def test_node_without_a_name_then_no_transport_but_processes(cluster: MemoryCluster) -> None:
    node = Node()
    cluster.nodes.append(node)
    cluster.run(node.start())
    _, inbox = cluster.inbox(node)
    as_process(node, lambda: send("inbox", "hello"))
    as_process(node, lambda: send(("inbox", B), "lost"))
    cluster.loop.run_ms(1)
    assert inbox == ["hello"] and node._transport is None and node.nodes() == []
    assert not node.disconnect(B)
    with pytest.raises(UsageError, match="has a name"):
        cluster.run(node.connect(B))
    with pytest.raises(TimeoutError, match="without a name"):
        cluster.run(node.joined(1, timeout_s=600.0))


def test_topologies_without_a_name_then_config_error() -> None:
    with pytest.raises(ConfigError, match="name"):
        Node(topologies=[Static([B])])


def test_scheduler_before_start_and_second_start_then_error(cluster: MemoryCluster) -> None:
    with pytest.raises(UsageError, match="not started"):
        Node().scheduler  # noqa: B018
    node = cluster.node(A)
    assert node.scheduler.owner is node
    with pytest.raises(AlreadyRunning):
        cluster.run(node.start())


def test_later_start_then_greater_incarnation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("time.time_ns", lambda: 1_000_000_000)
    first = Node().incarnation
    monkeypatch.setattr("time.time_ns", lambda: 1_001_000_000)
    assert 1_000 << 8 <= first < 1_001 << 8 <= Node().incarnation < 2**64


def test_equal_seeds_then_other_incarnations_draw_other_numbers() -> None:
    draws = {Node(None, seed=1, incarnation=incarnation).random.random() for incarnation in (1, 1, 2)}
    assert len(draws) == 2


def test_hidden_node_then_it_can_send_but_others_do_not_list_it_and_get_no_node_up(cluster: MemoryCluster) -> None:
    a, b, hidden = cluster.node(A), cluster.node(B), cluster.node(C, hidden=True)
    inbox, received = cluster.inbox(a)
    a.monitor_nodes(inbox)
    assert cluster.run(hidden.connect(A))
    hidden.scheduler.spawn(say_hello(("inbox", A)))
    cluster.loop.run_ms(50)
    assert received == ["hello"]
    assert (a.nodes(), hidden.nodes()) == ([], [A])
    cluster.joined(a, b)
    cluster.run(hidden.stop())
    cluster.loop.run_ms(50)
    assert received == ["hello", NodeUp(B)] and a.nodes() == [B]


async def say_hello(dest: Any) -> None:
    send(dest, "hello")


def test_services_then_they_run_only_on_a_node_with_a_name(cluster: MemoryCluster) -> None:
    async def service() -> None:
        register("service")
        await receive()

    a = cluster.node(A, services=[service])
    alone = Node(services=[service])
    cluster.nodes.append(alone)
    cluster.run(alone.start())
    cluster.loop.run_ms(10)
    assert a.scheduler.context.copy().run(whereis, "service") is not None
    assert alone.scheduler.context.copy().run(whereis, "service") is None


def test_copy_messages_then_receivers_get_a_copy_and_unsendable_messages_raise(cluster: MemoryCluster) -> None:
    a = cluster.node(A, copy_messages=True)
    inbox, received = cluster.inbox(a)
    amounts = [1]
    a.scheduler.deliver(inbox, amounts)
    amounts.append(2)
    cluster.loop.run_ms(1)
    assert received == [[1]]
    with pytest.raises(EncodeError):
        a.scheduler.deliver(inbox, object())
