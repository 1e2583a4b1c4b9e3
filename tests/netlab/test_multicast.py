"""``Multicast`` between hosts: nodes with one cookie find each other by UDP, and nobody else counts."""

import os
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial

import pytest

from tests.support.cookie import COOKIE
from tests.support.netlab import Host, Lab
from tests.support.netlab.namespaces import enter_host, inside
from tests.support.node_process import ROOT, NodeProcess
from zmqcluster.network.discovery.multicast import DATAGRAM_BYTES_MAX, GROUP, PORT, SILENT_INTERVALS

GROUP_V6 = "ff15::7a6d"
INTERVAL_S = 0.1


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(4, seed=7) as lab:
        for host in lab:
            host.ip(f"addr add {address_v6(host)}/64 dev eth0 nodad")
        yield lab


def address_v6(host: Host) -> str:
    return f"fd77::{host.number}"


class Nodes:
    """Starts a node on each host, which knows the others by multicast alone."""

    def __init__(self, lab: Lab, group: str) -> None:
        self._lab, self._group = lab, group

    def start(self, letter: str, cookie: str = COOKIE) -> NodeProcess:
        host = self._lab[letter]
        address = f"[{address_v6(host)}]" if ":" in self._group else host.address
        node = NodeProcess(
            f"{letter}@{address}:7100",
            self._lab.run_dir,
            cookie=cookie,
            topology=f"Multicast(multicast_addr={self._group!r}, interval_s={INTERVAL_S}, prune_after=1)",
            enter=partial(enter_host, host.namespace, self._lab.run_dir),
        )
        host.nodes.append(node)
        return node


def member(host: Host, group: str) -> socket.socket:
    """Return a socket on ``host`` that hears the group, and sends to it."""
    with inside(host.namespace):
        index = struct.pack("@I", socket.if_nametoindex("eth0"))
        sock = socket.socket(socket.AF_INET6 if ":" in group else socket.AF_INET, socket.SOCK_DGRAM)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(("", PORT))
        if ":" in group:
            membership = socket.inet_pton(socket.AF_INET6, group) + index
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, membership)
        else:
            addresses = socket.inet_aton(group) + socket.inet_aton(host.address)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, addresses)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(host.address))
    sock.settimeout(10)
    return sock


@pytest.mark.parametrize("group", [GROUP, GROUP_V6], ids=["IPv4", "IPv6"])
def test_nodes_of_three_hosts_meet_and_neither_a_stranger_nor_a_replay_counts(group: str, lab: Lab) -> None:
    nodes = Nodes(lab, group)
    a, b = nodes.start("a"), nodes.start("b")
    for node in (a, b):
        node.expect_peers(a, b)
    with member(lab["d"], group) as recorder:
        recorder.sendto(recorder.recv(DATAGRAM_BYTES_MAX), (group, PORT))
    a.await_log("is not a heartbeat of this cluster: a replay")
    stranger = nodes.start("d", "another cookie than theirs")
    a.await_log("is not a heartbeat of this cluster: another cookie than ours")

    lab.drop_multicast()
    time.sleep(2 * SILENT_INTERVALS * INTERVAL_S)  # a and b are no longer found
    lab.heal()
    c = nodes.start("c")
    for node in (a, b, c):
        node.expect_peers(a, b, c)
        assert [event for event in node.events() if event.startswith("down")] == []
    stranger.expect_peers()


def test_broadcast_then_nodes_of_a_network_without_multicast_meet(lab: Lab) -> None:
    lab.drop_multicast()
    a, b = (lab[letter].start_node(topology="Multicast(broadcast=True)") for letter in "ab")
    for node in (a, b):
        node.expect_peers(a, b)


CLIENT = """
import asyncio, socket, zmqcluster as zc
from zmqcluster import Multicast

async def main():
    async with zc.client(cookie={cookie!r}, topologies=[{topologies}]), asyncio.timeout(30):
        while not zc.nodes():
            await asyncio.sleep(0.02)
        print(*zc.nodes())

socket.gethostname = lambda: "localhost"  # on Debian, the name of a host resolves to loopback too
asyncio.run(main())
"""


def found_by_client(lab: Lab, topologies: str) -> str:
    """Run a client without a name on the host b, and return the nodes that it finds."""
    command = [sys.executable, "-c", CLIENT.format(cookie=COOKIE, topologies=topologies)]
    enter = partial(enter_host, lab["b"].namespace, lab.run_dir)
    environment = os.environ | {"ZMQCLUSTER_RUN_DIR": str(lab.run_dir)}
    return subprocess.check_output(command, preexec_fn=enter, env=environment, cwd=ROOT, text=True).strip()


@pytest.mark.parametrize(
    ("options", "has_route"), [("", True), ("", False), ("broadcast=True", False), ("interface='eth0'", False)]
)
def test_client_whose_host_name_is_loopback_finds_another_host(lab: Lab, options: str, has_route: bool) -> None:
    lab["b"].ip("route replace default dev eth0")
    if not has_route:
        lab["b"].ip("route del default")
    topology = f"Multicast({options})"
    node = lab["a"].start_node(topology=topology)
    assert found_by_client(lab, topology) == node.name


def test_client_whose_host_name_is_loopback_finds_a_node_on_loopback(lab: Lab) -> None:
    enter = partial(enter_host, lab["b"].namespace, lab.run_dir)
    node = NodeProcess("b@127.0.0.1:7100", lab.run_dir, cookie=COOKIE, topology="Multicast()", enter=enter)
    lab["b"].nodes.append(node)
    assert found_by_client(lab, "Multicast()") == node.name
