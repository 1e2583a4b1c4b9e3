"""Allowed networks: the accept filters that libzmq gets for ``allow=``."""

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.security.policy import accept_filters, parse_networks


def filters(allow: list[str], bound: str) -> list[str]:
    return accept_filters(parse_networks(allow), bound)


def test_networks_of_the_bound_ip_version_are_passed_unchanged() -> None:
    assert filters(["10.0.0.0/8", "192.168.1.7"], "0.0.0.0") == ["10.0.0.0/8", "192.168.1.7/32"]
    assert filters(["fd00::/8"], "::") == ["fd00::/8"]


def test_ipv4_networks_are_mapped_at_an_ipv6_address() -> None:
    assert filters(["10.0.0.0/8", "0.0.0.0/0"], "::") == ["::ffff:10.0.0.0/104", "::ffff:0.0.0.0/96"]


def test_only_ipv6_networks_at_an_ipv4_address_admit_no_peer() -> None:
    assert filters(["fd00::/8"], "10.0.0.5") == ["0.0.0.0/32"]


def test_without_networks_there_is_no_filter() -> None:
    assert filters([], "0.0.0.0") == []


@pytest.mark.parametrize("allow", [["10.0.0.1/8"], ["10.0.0.0/33"], ["db7.local"], [""]])
def test_malformed_network_is_a_config_error(allow: list[str]) -> None:
    with pytest.raises(ConfigError, match="allow"):
        parse_networks(allow)


def test_text_instead_of_a_list_is_a_config_error_that_says_so() -> None:
    with pytest.raises(ConfigError, match="a list of networks"):
        parse_networks("10.0.0.0/8")
