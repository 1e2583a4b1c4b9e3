"""Duplex sessions of a client and a node on sockets, in each security mode."""

import asyncio
import os
import select
import socket
from typing import Any

import pytest

from tests.support.cookie import COOKIE
from tests.support.loops import eventually, on_loop
from tests.support.nodes.socket_cluster import SocketCluster, Traffic
from tests.support.nodes.socket_cluster import cluster as cluster
from zmqcluster.network.protocol.session.handshake import Hello
from zmqcluster.network.transport.security.mutual_auth import Identity
from zmqcluster.network.transport.zeromq import transport
from zmqcluster.network.wire.control_messages import encode_control
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import receive, send

pytestmark = pytest.mark.cluster


async def pair(cluster: SocketCluster, **options: Any) -> tuple[Node, Node]:
    options = {"cookie": COOKIE, **options}
    return await cluster.start("c", is_client=True, **options), await cluster.start("a", **options)


@pytest.mark.parametrize("encryption", ["curve", "listen_curve", "listen_none", "none"])
@on_loop
async def test_short_and_long_messages_go_both_ways(cluster: SocketCluster, encryption: str) -> None:
    client, node = await pair(cluster, encryption=encryption)
    assert await client.connect(node.name)
    await eventually(node.nodes)
    assert client.links and client.links.is_duplex(node.name)
    traffic = Traffic(client, node), Traffic(node, client)
    long, echoed = os.urandom(10_000_000), asyncio.Future[bool]()  # more than a window

    async def echo() -> None:
        send(("asker", client.name), await receive())

    async def ask() -> None:
        send(("echo", node.name), long)
        echoed.set_result(await receive() == long)

    node.scheduler.spawn(echo(), name="echo")
    client.scheduler.spawn(ask(), name="asker")
    assert await echoed
    for each in traffic:
        await each.end()
    await cluster.stop("a")
    assert cluster.events["c"] == ["up a", "down a left"]


@pytest.mark.parametrize("change", [{"name": "x@127.0.0.1:9"}, {"incarnation": 5}])
@on_loop
async def test_welcome_must_name_the_authenticated_node(
    cluster: SocketCluster, monkeypatch: pytest.MonkeyPatch, change: dict[str, Any]
) -> None:
    client = await cluster.start("c", is_client=True, cookie=COOKIE, encryption="none")
    monkeypatch.setattr(transport, "Identity", lambda *own: Identity(*own)._replace(**change))
    node = await cluster.start("a", cookie=COOKIE, encryption="none")
    assert not await client.connect(node.name)
    assert "answers in its place" in str(client.last_problem(node.name))
    assert cluster.events == {"a": [], "c": []}


@pytest.mark.parametrize("routing_id", [b"\x021 c", b"\x031 c"])
@on_loop
async def test_routing_id_does_not_replace_authentication(cluster: SocketCluster, routing_id: bytes) -> None:
    """A dialler chooses its routing id, which may resemble the source of a duplex dial or of a tunnel."""
    client, node = await pair(cluster, encryption="none")
    assert client.links and node.links
    node.links.on_control(routing_id, encode_control(Hello(client.links.own, node.name, 1, 1)))
    assert node.links.peers.get(client.name) is None


@on_loop
async def test_blocked_client_does_not_reconnect_to_the_next_process(cluster: SocketCluster) -> None:
    """Without encryption, the frames of that process would count as those of the authenticated node."""
    client, node = await pair(cluster, encryption="none")
    assert await client.connect(node.name) and node.transport
    await node.transport.close()
    with socket.create_server(("127.0.0.1", node.name.port)) as successor:
        assert select.select([successor], [], [], 0.4)[0] == []  # libzmq would redial within 0.2 s
