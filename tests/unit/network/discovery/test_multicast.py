"""The options and heartbeats of ``Multicast``. Nodes that meet are in tests/cluster/nodes/test_discovery.py."""

import asyncio
import time
from dataclasses import dataclass

import pytest

from tests.support.node_process import free_port
from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.multicast import Multicast
from zmqcluster.network.transport.security.datagram_crypto import DatagramCrypto
from zmqcluster.network.transport.security.keyring import Keyring


@dataclass
class Host:
    name: str = "a@127.0.0.1"
    incarnation: int = 5
    endpoints: tuple[str, ...] = ("tcp://127.0.0.1:7100",)
    keyring: Keyring | None = None


def test_datagram_without_a_signature_is_refused_even_from_this_host() -> None:
    async def main() -> None:
        topology = Multicast(port=free_port())
        await topology.announce(Host(keyring=Keyring("a cookie")))
        topology.on_datagram(topology._heartbeat, "127.0.0.1")
        assert (topology._heard, topology.refused_count) == ({}, 1)

    asyncio.run(main())


@pytest.mark.parametrize("topology", [Multicast(), Multicast(broadcast=True), Multicast(secret="a secret")])
def test_node_without_a_cookie_is_told_how_to_make_one(topology: Multicast) -> None:
    with pytest.raises(ConfigError, match="needs a cookie: run `zmqcluster cookie gen`"):
        asyncio.run(topology.announce(Host()))


def test_interface_of_an_ipv6_group_given_by_an_address_then_config_error() -> None:
    with pytest.raises(ConfigError, match="a name such as eth0, not '10"):
        Multicast(multicast_addr="ff15::7a6d", interface="10.0.0.5")


def test_reason_to_be_alone_names_the_host_whose_clock_differs(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> str:
        keyring = Keyring("a cookie")
        topology = Multicast()
        await topology.announce(Host(keyring=keyring))
        ahead = DatagramCrypto(keyring, lambda: 1_600_000)
        topology.on_datagram(ahead.seal(topology._heartbeat), "10.0.0.9")
        return topology.nobody()

    monkeypatch.setattr(time, "time", lambda: 1_000.0)
    monkeypatch.setattr(Multicast, "_interfaces", lambda _: {})
    assert "from 10.0.0.9: its clock and ours differ by +600 s" in asyncio.run(main())


def test_node_whose_host_name_is_loopback_there_is_dialled_where_it_was_heard() -> None:
    async def main() -> None:
        topology = Multicast()
        await topology.announce(Host("a@robot", endpoints=("tcp://127.0.1.1:7100",), keyring=Keyring("a cookie")))
        assert topology._crypto is not None
        topology.on_datagram(topology._crypto.seal(topology._heartbeat), "203.0.113.9")
        assert topology._heard["a@robot"].address.endpoints == ("tcp://203.0.113.9:7100",)

    asyncio.run(main())


def test_wildcard_interface_does_not_become_the_address_of_a_client() -> None:
    assert Multicast(interface="0.0.0.0").own_address("10.0.0.5") == "10.0.0.5"
