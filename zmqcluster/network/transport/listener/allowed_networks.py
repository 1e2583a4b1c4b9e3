"""Allowed networks: libzmq closes connections from all other networks before it reads a byte.

    allow=["10.0.0.0/8"]    bound to an IPv4 address    10.0.0.0/8
                            bound to an IPv6 address    ::ffff:10.0.0.0/104, as IPv4 peers have such addresses there

Without a filter libzmq accepts every peer. If no allowed network fits the bound address, it therefore gets a filter
that matches none. The list is for tcp: nodes of one host and user connect over ipc, which only they can open.
Source: ZMQ_TCP_ACCEPT_FILTER; memberlist's CIDRsAllowed.
"""

import ipaddress
from collections.abc import Sequence

from zmqcluster.errors import ConfigError

IpNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network
NO_PEER = {4: "0.0.0.0/32", 6: "::/128"}  # the address of no peer, by IP version
MAPPED_BITS = 96  # length of the prefix of an IPv4-mapped IPv6 address


def parse_networks(allow: Sequence[str]) -> tuple[IpNetwork, ...]:
    """Return the networks that ``allow`` names.

    Raises:
        ConfigError: one of them is not a network, or has bits set beyond its mask.
    """
    if isinstance(allow, str):
        raise ConfigError(f"allow={allow!r}: a list of networks, such as [{allow!r}]")
    try:
        return tuple(ipaddress.ip_network(network) for network in allow)
    except ValueError as error:
        raise ConfigError(f"allow: {error}") from None


def accept_filters(networks: Sequence[IpNetwork], bound: str) -> list[str]:
    """Return libzmq's filters for a socket that is bound to the address ``bound``; without networks there is none."""
    if not networks:
        return []
    version = ipaddress.ip_address(bound).version
    filters = [_filter(network, version) for network in networks]
    return [each for each in filters if each] or [NO_PEER[version]]


def _filter(network: IpNetwork, version: int) -> str:
    if network.version == version:
        return str(network)
    if version == 6:
        return f"::ffff:{network.network_address}/{MAPPED_BITS + network.prefixlen}"
    return ""  # no IPv6 peer reaches an IPv4 address
