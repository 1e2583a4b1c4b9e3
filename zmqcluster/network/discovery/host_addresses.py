"""Addresses of this host, and the names of nodes on dual-stack hosts.

A lookup finds a node on a dual-stack host twice, at an IPv4 and at an IPv6 address, but the node has one name:

    shop@10.0.0.5     this node, so nodes are named after IPv4 addresses
    shop@[fd00::5]    this host too, so it is dual-stack: names with IPv6 addresses are second names
"""

import socket
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address


def is_of_this_host(address: IPv4Address | IPv6Address) -> bool:
    """Return whether an interface has the address; that of a container may be known to its host alone."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.bind((str(address), 0))
    except OSError:
        return False
    return True


def without_second_names(found: Mapping[str, str], own_name: str) -> list[str]:
    """Return the names, each of which has its address; if this host is dual-stack, only those of our name's family."""
    if own_name not in found:
        return list(found)
    addresses = {name: ip_address(address) for name, address in found.items()}
    family = [name for name, address in addresses.items() if address.version == addresses[own_name].version]
    is_dual_stack = any(is_of_this_host(addresses[name]) for name in addresses.keys() - set(family))
    return family if is_dual_stack else list(found)
