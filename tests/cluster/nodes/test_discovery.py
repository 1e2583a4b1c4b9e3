"""Nodes in processes of their own find each other, and stay connected when what finds them fails."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cookie import COOKIE
from tests.support.discovery.discovery_partners import PARTNERS, PartnerFactory
from tests.support.discovery.name_server import NameServer, needs_dnsmasq, resolver_at
from tests.support.node_process import NodeProcess, free_name, free_port
from tests.support.platforms import needs_loopback_network
from zmqcluster.network.discovery.dns import DNS, DNSSRV, KubernetesDNSSRV

pytestmark = pytest.mark.cluster


class Nodes:
    """Starts nodes that use one topology."""

    def __init__(self, run_dir: Path, stack: ExitStack) -> None:
        self._run_dir = run_dir
        self._stack = stack

    def start(self, name: str, topology: str, cookie: str = COOKIE) -> NodeProcess:
        return self._stack.enter_context(NodeProcess(name, self._run_dir, topology=topology, cookie=cookie))


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with ExitStack() as stack:
        yield Nodes(tmp_path, stack)


def expect_mesh(*processes: NodeProcess) -> None:
    for process in processes:
        process.expect_peers(*processes)


def test_multicast_then_three_nodes_meet_and_a_stranger_does_not(nodes: Nodes) -> None:
    topology = f"Multicast(port={free_port()})"
    first, second = (nodes.start(free_name(letter), topology, COOKIE) for letter in "ab")
    expect_mesh(first, second)
    stranger = nodes.start(free_name("x"), topology, "another cookie than theirs")
    expect_mesh(first, second, nodes.start(free_name("c"), topology, COOKIE))
    stranger.expect_peers()


@needs_loopback_network
@pytest.mark.parametrize("partner_in", PARTNERS)
@pytest.mark.always
def test_partner_fails_then_nobody_is_disconnected_and_a_later_node_is_found(
    partner_in: PartnerFactory, tmp_path: Path, nodes: Nodes
) -> None:
    """``Multicast`` has the same test between hosts, in tests/netlab."""
    with partner_in(tmp_path) as partner:
        first, second = (nodes.start(name, partner.topology) for name in partner.names[:2])
        expect_mesh(first, second)
        partner.fail()
        for node in (first, second):
            node.await_log(partner.problem)
        partner.restore()
        third = nodes.start(partner.names[2], partner.topology if partner.announces else "")
        expect_mesh(first, second, third)
        assert [event for node in (first, second, third) for event in node.events() if "down" in event] == []


@needs_dnsmasq
def test_records_of_each_type_then_node_names(tmp_path: Path) -> None:
    many = [f"127.0.1.{number}" for number in range(200)]  # too many for a datagram
    hosts = {"both.test": ["10.0.0.5", "fd00::5"], "many.test": many}
    targets = {"nodes.test": ["db1.test", "db2.test"], "shop.prod.svc.cluster.local": ["shop-0.shop.prod"]}
    with NameServer(tmp_path, hosts, targets) as server:
        resolver = resolver_at(server.port)
        topologies = {
            DNS("both.test", "shop", resolver=resolver): ["shop@10.0.0.5", "shop@[fd00::5]"],
            DNS("many.test", "shop", port=7200, resolver=resolver): [f"shop@{address}:7200" for address in many],
            DNSSRV("nodes.test", "shop", resolver=resolver): ["shop@db1.test", "shop@db2.test"],
            KubernetesDNSSRV("shop", "prod", "shop", resolver=resolver): ["shop@shop-0.shop.prod"],
        }
        for topology, names in topologies.items():
            assert sorted(asyncio.run(topology.find())) == sorted(names)
        with pytest.raises(OSError, match="SRV records of other"):
            asyncio.run(DNSSRV("other.test", "shop", resolver=resolver).find())
