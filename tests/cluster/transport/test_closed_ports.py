"""Clients and commands listen on no TCP or UDP port, and still reach all members."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.bus.chat_site import chat_site
from tests.support.cookie import COOKIE
from tests.support.loops import eventually, on_loop
from tests.support.node_process import free_name, free_port
from tests.support.nodes.socket_cluster import SocketCluster
from tests.support.nodes.socket_cluster import cluster as cluster
from tests.support.platforms import needs_proc
from tests.support.releases import NEW, OLD, needs_release
from tests.support.transport.open_ports import open_ports
from zmqcluster.network.protocol.session.handshake import RELAYED

pytestmark = [pytest.mark.cluster, needs_proc]


@pytest.mark.parametrize("others", [pytest.param(NEW, id="this"), pytest.param(OLD, id="last", marks=needs_release)])
@pytest.mark.parametrize("over_ipc", [True, False], ids=["ipc", "tcp"])
def test_client_and_command_have_no_port(others: str, over_ipc: bool) -> None:
    """``others`` is the release of the node, and of a second client."""
    node, users = free_name("a"), ["ada", "bob"]
    with chat_site([node], over_ipc=over_ipc) as site:
        for name, python in ((node, others), ("ada", NEW), ("bob", others)):
            site.start(name, [python])
        site.wait_for_mesh(users)
        for user in users:
            site.expect(user, "room", users)
            site.ask(user, f"say {user}")
        for user in users:
            site.expect(user, "heard", users)
        command = site.spawn("dashboard", [NEW], "tests.support.web.dashboard_reader", node)
        assert command.stdout and any("2 clients are connected" in line for line in command.stdout)
        assert open_ports(site.processes["ada"].pid) == open_ports(command.pid) == []
        assert [protocol for protocol, _ in open_ports(site.processes[node].pid)] == ["tcp", "tcp", "udp"]


def test_client_accepts_listen_and_ignores_it() -> None:
    async def main() -> None:
        before = open_ports(os.getpid())
        nodes = zc.Static([free_name("a")])
        async with zc.client(cookie=COOKIE, listen=f"127.0.0.1:{free_port()}", topologies=[nodes]):
            assert open_ports(os.getpid()) == before

    asyncio.run(main())


@on_loop
async def test_client_whose_sockets_were_removed_connects_over_tcp(cluster: SocketCluster) -> None:
    """Over ipc the node would have to dial back."""
    node = await cluster.start("a", over_ipc=True, cookie=COOKIE)
    client = await cluster.start("c", over_ipc=True, is_client=True, cookie=COOKIE)
    client.transport._opened().listening[0].listener.keep = lambda _: None  # as when it has done that too often
    (endpoint,) = client.endpoints
    Path(endpoint.removeprefix("ipc://")).unlink()
    assert await client.connect(node.name)
    assert client.links and client.links.is_duplex(node.name)


@on_loop
async def test_failed_dial_to_a_client_does_not_count_once_there_is_a_tunnel(cluster: SocketCluster) -> None:
    """A topology such as etcd names a client of another host with its ipc path only. A script must wait for it."""
    node = await cluster.start("a", cookie=COOKIE)
    script, other = [await cluster.start(letter, is_client=True, cookie=COOKIE) for letter in "cd"]
    assert not await script.connect(other.name, endpoints=other.endpoints)
    links, meshed = script.links, []
    assert links and links.relay.tunnels
    dial = links.relay.tunnels.dial

    def note_and_dial(*arguments):
        meshed.append(links.is_meshed())
        return dial(*arguments)

    links.relay.tunnels.dial = note_and_dial
    assert await other.connect(node.name) and await script.connect(node.name)
    await eventually(lambda: other.name in script.nodes())
    assert meshed[0] is False  # a second dial follows if the other client's Hello arrives first
    assert RELAYED in links.up[other.name].endpoints
