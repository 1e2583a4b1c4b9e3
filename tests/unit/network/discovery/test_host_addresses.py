"""Addresses of this host, and the second names of nodes on dual-stack hosts."""

from ipaddress import ip_address

import pytest

from zmqcluster.network.transport.addresses import is_of_this_host, without_second_names

FOUR = {"a@127.0.0.1": "127.0.0.1", "a@10.0.0.6": "10.0.0.6"}
SIX = {"a@[::1]": "::1", "a@[fd00::6]": "fd00::6"}
OTHERS = {"a@[fd00::8]": "fd00::8"}  # of another host

needs_ipv6 = pytest.mark.skipif(not is_of_this_host(ip_address("::1")), reason="this host has no IPv6")


@needs_ipv6
@pytest.mark.parametrize(("own", "names"), [("a@127.0.0.1", FOUR), ("a@[::1]", SIX), ("a@10.9.9.9", FOUR | SIX)])
def test_dual_stack_hosts_then_the_names_of_our_family_once_we_are_found(own: str, names: dict[str, str]) -> None:
    assert without_second_names(FOUR | SIX, own) == list(names)


def test_hosts_of_either_family_then_all_names() -> None:
    assert without_second_names(FOUR | OTHERS, "a@127.0.0.1") == list(FOUR | OTHERS)


def test_address_of_another_host_then_not_of_this_one() -> None:
    assert is_of_this_host(ip_address("127.0.0.1")) and not is_of_this_host(ip_address("192.0.2.1"))
