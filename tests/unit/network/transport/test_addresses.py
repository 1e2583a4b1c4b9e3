"""Addresses: name resolution, endpoints for libzmq, and the ports to try."""

import asyncio
import socket
import threading
from collections.abc import Callable
from typing import Any

import pytest

from zmqcluster.errors import ConfigError, ConnectionFailed
from zmqcluster.network.transport.addresses import (
    FREE_PORT_MAX,
    FREE_PORT_MIN,
    check_endpoint,
    free_ports,
    gossip_ports,
    is_loopback,
    parse_listen_address,
    resolve,
    tcp_address,
    tcp_endpoint,
)

Resolved = Callable[[str, Any], tuple[str, list[str]]]


@pytest.fixture
def resolved(monkeypatch: pytest.MonkeyPatch) -> Resolved:
    """Resolve a host with the given answer of the name server; return the address and the names it was asked for."""

    def resolved(host: str, answer: Any) -> tuple[str, list[str]]:
        asked: list[str] = []

        def getaddrinfo(host: str, port: object, **options: object) -> Any:
            asked.append(host)
            if isinstance(answer, Exception):
                raise answer
            return answer

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        return asyncio.run(resolve(host)), asked

    return resolved


@pytest.mark.parametrize("address", ["10.0.0.7", "::1", "fe80::1"])
def test_ip_address_is_not_looked_up(address: str, resolved: Resolved) -> None:
    assert resolved(address, AssertionError("asked")) == (address, [])


def test_name_resolves_to_its_first_address(resolved: Resolved) -> None:
    found = [(2, 1, 6, "", ("10.0.0.7", 0)), (2, 1, 6, "", ("10.0.0.8", 0))]
    assert resolved("db7.local", found) == ("10.0.0.7", ["db7.local"])


def test_unknown_name_is_a_connection_failed_with_the_name(resolved: Resolved) -> None:
    with pytest.raises(ConnectionFailed, match=r"db7\.local.*Name or service not known"):
        resolved("db7.local", socket.gaierror(-2, "Name or service not known"))
    with pytest.raises(ConnectionFailed, match="too long"):
        resolved("db7.local", UnicodeError("label too long"))


def test_lookups_without_an_answer_block_neither_to_thread_nor_the_exit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    is_over = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: is_over.wait() and [])

    async def scenario() -> int:
        lookups = [asyncio.create_task(resolve(f"db{number}.local")) for number in range(100)]
        await asyncio.sleep(0)
        answer = await asyncio.to_thread(int)
        for lookup in lookups:
            lookup.cancel()
        return answer

    try:
        assert asyncio.run(asyncio.wait_for(scenario(), 10)) == 0
    finally:
        is_over.set()


@pytest.mark.parametrize(
    ("address", "expected"),
    [("127.0.0.1", True), ("127.9.9.9", True), ("::1", True), ("10.0.0.7", False), ("::", False)],
)
def test_loopback_addresses(address: str, expected: bool) -> None:
    assert is_loopback(address) is expected


@pytest.mark.parametrize(("address", "port"), [("10.0.0.7", 7101), ("::1", 7101), ("fe80::1", 65535)])
def test_tcp_endpoint_and_address_are_inverse(address: str, port: int) -> None:
    endpoint = tcp_endpoint(address, port)
    assert tcp_address(endpoint) == (address, port)
    check_endpoint(endpoint)


@pytest.mark.parametrize(
    "endpoint",
    [
        "tcp://db7.local:7101",
        "tcp://*:7101",
        "tcp://10.0.0.7",
        "tcp://10.0.0.7:x",
        "tcp://10.0.0.1:0;10.0.0.7:7101",
        "tcp://[db7]:7101",
        "tcp://999.0.0.1:7101",
        "tcp://10.0.0.7:65536",
        "ipc://relative",
        "ipc:///" + "x" * 100,
        "inproc://a",
        "",
    ],
)
def test_endpoint_without_an_ip_address_is_a_config_error(endpoint: str) -> None:
    with pytest.raises(ConfigError, match="endpoint"):
        check_endpoint(endpoint)


def test_short_absolute_ipc_path_is_accepted() -> None:
    check_endpoint("ipc:///run/user/1000/zmqcluster/4c1f.ipc")


@pytest.mark.parametrize(
    ("listen", "expected"),
    [("0.0.0.0:7101", ("0.0.0.0", 7101)), ("[::]:7101", ("::", 7101)), ("10.0.0.7", ("10.0.0.7", None))],
)
def test_listen_address_is_parsed(listen: str, expected: tuple[str, int | None]) -> None:
    assert parse_listen_address(listen) == expected


@pytest.mark.parametrize("listen", ["", ":7101", "10.0.0.7:x", "10.0.0.7:0", "10.0.0.7:70000"])
def test_malformed_listen_is_a_config_error_with_an_example(listen: str) -> None:
    with pytest.raises(ConfigError, match=r"0\.0\.0\.0:7101"):
        parse_listen_address(listen)


def test_free_ports_are_the_same_at_each_start_and_differ_by_name_and_purpose() -> None:
    ports = list(free_ports("a@127.0.0.1", "gossip"))
    assert ports == list(free_ports("a@127.0.0.1", "gossip"))
    assert ports[0] != next(free_ports("b@127.0.0.1", "gossip"))
    assert ports[0] != next(free_ports("a@127.0.0.1", "links"))


def test_gossip_port_is_the_frame_port_plus_10000_or_a_free_one() -> None:
    assert next(gossip_ports("a@10.0.0.5:7100", 7100)) == 17_100
    assert next(gossip_ports("a@10.0.0.5:40000", 40_000)) == next(free_ports("a@10.0.0.5:40000", "gossip"))


def test_free_ports_are_distinct_and_below_the_ephemeral_range() -> None:
    for name in ("a", "b", "c"):
        ports = list(free_ports(name, "gossip"))
        assert len(set(ports)) == len(ports) > 10
        assert all(FREE_PORT_MIN <= port < FREE_PORT_MAX for port in ports)
