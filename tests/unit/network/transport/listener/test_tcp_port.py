"""TCP port: after ``renew`` a new listening socket gets all new connections."""

import contextlib
import socket
import sys
from collections.abc import Iterator

import pytest

from tests.support.node_process import free_port
from zmqcluster.network.transport.listener import TcpPort

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="only Linux can renew a port")


@pytest.fixture
def port() -> Iterator[TcpPort]:
    port = TcpPort("127.0.0.1", free_port())
    yield port
    port.close()


def test_port_cannot_be_opened_twice(port: TcpPort) -> None:
    with pytest.raises(OSError, match="in use"):
        TcpPort(*port.socket.getsockname())


@linux_only
def test_renewed_port_cannot_be_opened_twice(port: TcpPort) -> None:
    port.renew()
    with pytest.raises(OSError, match="in use"):
        TcpPort(*port.socket.getsockname())


@linux_only
def test_new_connections_go_to_the_new_socket_and_existing_ones_continue(port: TcpPort) -> None:
    first, address = port.socket.dup(), port.socket.getsockname()  # libzmq's duplicate
    with contextlib.ExitStack() as duplicates, first, socket.create_connection(address) as early:
        accepted, _ = first.accept()
        with accepted:
            for _ in range(3):
                port.renew()
                duplicates.enter_context(port.socket.dup())
                late = [socket.create_connection(address) for _ in range(40)]
                port.socket.settimeout(5)
                for client in late:
                    connection, _ = port.socket.accept()
                    connection.close()
                    client.close()
            accepted.sendall(b"still here")
            assert early.recv(10) == b"still here"
            first.setblocking(False)
            with pytest.raises(BlockingIOError):
                first.accept()


@linux_only
def test_ipv6_port_is_renewed() -> None:
    if not socket.has_ipv6:
        pytest.skip("no IPv6 on this host")
    try:
        port = TcpPort("::1", free_port())
    except OSError:
        pytest.skip("no IPv6 loopback")
    port.renew()
    with socket.create_connection(port.socket.getsockname()[:2]):
        port.socket.settimeout(5)
        port.socket.accept()[0].close()
    port.close()
