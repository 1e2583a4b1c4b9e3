"""Connections to peers: opened by connect and by the first message, ended, and established again."""

import asyncio
from typing import Any

import pytest

from tests.support.nodes.memory_cluster import TIMING, A, B, C, MemoryCluster, as_process
from tests.support.nodes.memory_cluster import cluster as cluster
from tests.support.nodes.memory_cluster import pair as pair
from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.static import Static
from zmqcluster.network.protocol.node_events import NodeDown
from zmqcluster.network.protocol.session import nodedown_reasons, session_events
from zmqcluster.network.protocol.session.handshake import Hello, Neighbour, Neighbours, NodeDescription, Ready
from zmqcluster.network.wire.control_messages import encode_control
from zmqcluster.runtime.connections.peer_connections import OFFER_MS, split_neighbours
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import asend, send
from zmqcluster.support.constants import CONTROL_BYTES_MAX

# --- connect


def test_connect_to_a_missing_node_then_false_at_once_and_no_event(cluster: MemoryCluster) -> None:
    node = cluster.node(A)
    pid, inbox = cluster.inbox(node)
    node.monitor_nodes(pid)
    assert cluster.run(node.connect(B)) is False
    assert cluster.loop.now_ms < 100 and inbox == []


def test_connect_without_an_answer_then_false_at_the_timeout(cluster: MemoryCluster) -> None:
    one, _ = cluster.node(A), cluster.node(B)
    cluster.network.stall(B)
    began_ms = cluster.loop.now_ms
    assert cluster.run(one.connect(B, timeout_s=0.5)) is False
    assert cluster.loop.now_ms - began_ms == 500


@pytest.mark.parametrize("name", ["b", "b@", "@h", "b@h:0", 5])
def test_connect_to_a_malformed_name_then_config_error(name: Any, cluster: MemoryCluster) -> None:
    node = cluster.node(A)
    with pytest.raises(ConfigError):
        cluster.run(node.connect(name))


# --- the default port

SHORT = B.removesuffix(":7100")
both_spellings = pytest.mark.parametrize(("actual", "listed"), [(B, SHORT), (SHORT, B)])


@both_spellings
def test_topology_finds_a_node_with_or_without_the_default_port(
    actual: str, listed: str, cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    other = cluster.node(actual, topologies=[Static([listed])])  # it lists itself
    one = cluster.node(A, topologies=[Static([listed])])
    cluster.loop.run_ms(100)
    assert one.nodes() == [actual]
    cluster.loop.run_ms(60_000)
    for node in (one, other):
        assert (node.unreached_nodes(), node.reasons_to_be_alone()) == (set(), [])
    assert caplog.text == ""

    cluster.run(other.stop())
    cluster.node(listed)
    cluster.loop.run_ms(2 * TIMING.retry_ms_max)
    assert one.nodes() == [listed]


@both_spellings
def test_message_to_the_other_spelling_is_refused_with_the_right_name(
    actual: str, listed: str, cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    one, _ = cluster.node(A), cluster.node(actual)
    as_process(one, lambda: send(("inbox", listed), 1))
    cluster.loop.run_ms(100)
    assert f"this is {actual}, not {listed}; only a topology finds" in caplog.text


def test_endpoint_of_another_node_then_the_next_one_is_dialled(cluster: MemoryCluster) -> None:
    one, wanted, other = cluster.node(A), cluster.node(B), cluster.node(C)
    assert cluster.run(one.connect(B, endpoints=(*other.endpoints, *wanted.endpoints)))
    assert one.nodes() == [B]


# --- first use


def test_many_messages_to_a_missing_node_then_few_dials(cluster: MemoryCluster) -> None:
    one = cluster.node(A)
    assert one.links
    for _ in range(100):
        as_process(one, lambda: send(("inbox", B), "hello"))
        cluster.loop.run_ms(1)
    assert next(one.links._attempts) < 6


def test_burst_after_a_disconnect_waits_for_the_next_session(cluster: MemoryCluster, pair: tuple[Node, Node]) -> None:
    one, other = pair
    _, inbox = cluster.inbox(other)

    async def send_much() -> None:
        for number in range(500):
            await asend(("inbox", B), (number, bytes(20_000)))

    one.disconnect(B)
    one.scheduler.spawn(send_much())
    cluster.loop.run_ms(1_000)
    assert [number for number, _ in inbox] == list(range(500))


def test_message_to_a_malformed_name_then_config_error_and_no_record(cluster: MemoryCluster) -> None:
    one = cluster.node(A)
    for name in ("nonsense", "x@y@z", ""):
        with pytest.raises(ConfigError, match="node name"):
            as_process(one, lambda name=name: send(("inbox", name), "hello"))
    assert one.links and len(one.links.peers) == 0


# --- sessions that end


def test_disconnect_then_node_down_on_both_nodes(cluster: MemoryCluster, pair: tuple[Node, Node]) -> None:
    inboxes = [cluster.inbox(node) for node in pair]
    for node, (pid, _) in zip(pair, inboxes, strict=True):
        node.monitor_nodes(pid)
    assert pair[0].disconnect(B) and not pair[0].disconnect(B)
    assert pair[0].nodes() == []
    cluster.loop.run_ms(5)
    assert [inbox for _, inbox in inboxes] == [
        [NodeDown(B, nodedown_reasons.DISCONNECT)],
        [NodeDown(A, nodedown_reasons.CONNECTION_CLOSED)],
    ]
    cluster.joined(*pair)


def test_session_that_only_one_node_has_then_connected_again(cluster: MemoryCluster, pair: tuple[Node, Node]) -> None:
    """One node lost the session and could not tell the other, which still repeats READY."""
    one, other = pair
    assert one.links and other.links
    peer = other.links.peers.get_or_add(A)
    epoch = peer.session.epoch
    *_, down = peer.session.on(session_events.DialLost("broke"), other.links.now_ms())
    assert isinstance(down, session_events.SessionDown)
    other.links._driver._down(
        peer, session_events.SessionDown(nodedown_reasons.PROTOCOL_ERROR)
    )  # for which no LOST goes out
    assert (one.nodes(), other.nodes()) == ([B], [])
    cluster.loop.run_ms(3 * TIMING.verify_ms)
    assert (one.nodes(), other.nodes()) == ([B], [A])
    assert one.links.peers.get_or_add(B).session.epoch != epoch


# --- control frames


def test_ready_of_an_unknown_node_and_malformed_frame_then_ignored(cluster: MemoryCluster) -> None:
    node = cluster.node(A)

    async def ready() -> None:
        assert node.links
        node.links.on_control(b"x", encode_control(Ready(B, 5)))
        node.links.on_control(b"x", b"\x05nonsense")

    cluster.run(ready())
    assert node.links and len(node.links.peers) == 0 and node.counters["control_malformed"] == 1


def test_repeated_hello_then_dialled_back_once_a_second(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A peer that sends HELLO faster than this node dials would fill its memory with unread frames."""
    node = cluster.node(A)
    connections = node.links
    assert connections
    dialled: list[str] = []
    monkeypatch.setattr(connections._transport, "dial", lambda endpoint, *_: dialled.append(endpoint))
    peer = NodeDescription(B, 1, "zmqcluster", endpoints=("tcp://10.0.0.2:7100",))

    async def flood(source: bytes, first: int) -> None:
        for attempt in range(first, first + 100):
            connections.on_control(source, encode_control(Hello(peer, A, attempt, attempt)))

    cluster.run(flood(b"one", 1))
    assert (len(dialled), node.counters["offer_surplus"]) == (1, 99)
    cluster.run(flood(b"another", 101))
    assert len(dialled) == 2
    cluster.loop.run_ms(OFFER_MS)
    cluster.run(flood(b"one", 201))
    assert len(dialled) == 3


# --- leaving


def test_node_that_lists_nobody_is_found_soon_after_a_graceful_restart(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    one, other = cluster.node(A, topologies=[Static([B])]), cluster.node(B)
    cluster.loop.run_ms(100)
    pid, inbox = cluster.inbox(one)
    one.monitor_nodes(pid)
    cluster.run(other.stop())
    cluster.loop.run_ms(TIMING.rejoin_ms // 2)
    assert inbox == [NodeDown(B, nodedown_reasons.LEFT)]
    assert not one.is_wanted(B, other.incarnation) and one.is_wanted(B, other.incarnation + 1)
    cluster.node(B)
    cluster.loop.run_ms(2 * TIMING.retry_ms_max)
    assert one.nodes() == [B]
    assert "cannot connect" not in caplog.text


def test_listed_node_that_does_not_return_after_its_goodbye_is_logged(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.node(A, topologies=[Static([B])])
    other = cluster.node(B)
    cluster.loop.run_ms(100)
    cluster.run(other.stop())
    cluster.loop.run_ms(TIMING.rejoin_ms + 2 * TIMING.retry_ms_max)
    assert f"cannot connect to {B}" in caplog.text


def test_stop_then_earlier_messages_arrive(cluster: MemoryCluster, pair: tuple[Node, Node]) -> None:
    one, other = pair
    _, inbox = cluster.inbox(other)

    async def leave() -> None:
        for number in range(100):
            send(("inbox", B), number)
        await one.stop()

    as_process(one, lambda: cluster.run(leave()))
    cluster.loop.run_ms(5)
    assert inbox == list(range(100)) and other.nodes() == []


def test_stop_without_an_answer_then_it_waits_for_goodbye_ms_at_most(
    cluster: MemoryCluster, pair: tuple[Node, Node]
) -> None:
    cluster.network.stall(B)
    began_ms = cluster.loop.now_ms
    cluster.run(pair[0].stop())
    assert cluster.loop.now_ms - began_ms <= TIMING.goodbye_ms + 200


def test_stop_while_connect_resolves_a_name_then_connect_returns_false(cluster: MemoryCluster) -> None:
    node = cluster.node(A)
    assert node.links

    async def silent_name_server(_: object) -> tuple[str, ...]:
        await asyncio.sleep(3_600)
        return ()

    async def stop_meanwhile() -> bool:
        asked = asyncio.ensure_future(node.connect(B))
        await asyncio.sleep(0.1)
        await node.stop()
        return await asked

    node.links._resolve = silent_name_server
    assert cluster.run(stop_meanwhile()) is False
    assert cluster.loop.now_ms < 1_000


def test_message_and_connect_after_stop_then_no_connection(cluster: MemoryCluster, pair: tuple[Node, Node]) -> None:
    one, _ = pair
    cluster.run(one.stop())
    assert one.scheduler.hooks.connect(B) is None
    assert cluster.run(one.connect(B)) is False


# --- neighbours

EPOCH = 2**64 - 1


def neighbour(number: int, endpoints: tuple[str, ...] | None = None) -> Neighbour:
    name = f"node-{number}@10.1.{number // 250}.{number % 250}:7100"
    return Neighbour(
        name, 2**63 + number, endpoints or (f"ipc:///run/user/1000/zmqcluster/{number:024x}.ipc", f"tcp://{name}")
    )


def test_split_neighbours_then_each_part_fits_a_control_frame_and_none_is_lost() -> None:
    many = [neighbour(number) for number in range(1_000)]
    parts = list(split_neighbours(many))
    assert [each for part in parts for each in part] == many
    assert all(len(encode_control(Neighbours(EPOCH, part))) <= CONTROL_BYTES_MAX for part in parts)
    assert len(parts) < 16


def test_split_neighbours_with_one_that_is_too_long_then_it_is_left_out() -> None:
    assert list(split_neighbours([])) == []
    long = neighbour(1, ("tcp://" + "x" * CONTROL_BYTES_MAX,))
    assert list(split_neighbours([long, neighbour(2)])) == [(neighbour(2),)]
