"""Where a node listens whose host name is a loopback address."""

import logging
import socket

import pytest

from tests.support.node_process import free_port
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.listener import listen_address


@pytest.fixture(autouse=True)
def host_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "Box1.example.org")


def listening(host: str, address: str, *, port: int | None = None, has_cookie: bool = True) -> str:
    return listen_address(NodeName(f"a@{host}:7100"), address, port, has_cookie=has_cookie)


@pytest.mark.parametrize(
    ("host", "address", "expected"),
    [
        ("box1", "10.0.0.5", "10.0.0.5"),
        ("box1", "127.0.0.1", "0.0.0.0"),
        ("box1.example.org", "127.0.1.1", "0.0.0.0"),
        ("BOX1", "::1", "::"),
        ("alias", "127.0.1.1", "0.0.0.0"),
        ("127.0.1.1", "127.0.1.1", "127.0.1.1"),
        ("localhost", "127.0.0.1", "127.0.0.1"),
        ("a.localhost", "127.0.0.1", "127.0.0.1"),
    ],
)
def test_own_name_of_the_host_then_all_addresses(
    host: str, address: str, expected: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert listening(host, address) == expected
    assert caplog.records == []


def test_other_name_then_its_loopback_address_and_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    """Somebody wrote it into /etc/hosts, for tests."""
    assert listening("orders.local", "127.0.0.1") == "127.0.0.1"
    assert "orders.local is the loopback address 127.0.0.1 here, see /etc/hosts; name it by an address" in caplog.text


def test_without_a_cookie_then_the_loopback_address_and_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    assert listening("box1", "127.0.1.1", has_cookie=False) == "127.0.1.1"
    assert "other hosts cannot reach this node" in caplog.text and "without a cookie" in caplog.text


def test_port_taken_at_another_address_then_only_loopback(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """As a@127.0.0.1 and b@box1 have, which both take the default port."""
    with socket.create_server(("127.0.0.1", free_port())) as other:
        port = other.getsockname()[1]
        assert listening("box1", "127.0.1.1", port=port) == "127.0.1.1"
    assert f"port {port} of the other addresses is taken" in caplog.text
    caplog.clear()
    with caplog.at_level(logging.INFO, "zmqcluster"):
        assert listening("box1", "127.0.1.1", port=port) == "0.0.0.0"
    assert "listens at all addresses" in caplog.text
