"""Descriptors of libzmq's connections: kernel information, shutdown, and TCP options."""

import ctypes
import os
import socket
import struct
import sys
from collections.abc import Iterator

import pytest

from zmqcluster.network.transport.zeromq.connection_fds import connection_info, enlarge_send_buffer, shut_down

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells how many bytes were acknowledged")

SO_ATTACH_FILTER = 26  # linux/asm-generic/socket.h


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    """A connection: the accepted end and the peer's."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        accepted, _ = server.accept()
        with accepted:
            yield accepted, client


def drop_all_packets(connection: socket.socket) -> None:
    """Let the kernel drop every packet that arrives for ``connection``, before it is acknowledged."""
    accept_no_bytes = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))  # BPF: return 0
    program = struct.pack("HP", 1, ctypes.addressof(accept_no_bytes))
    try:
        connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)
    except PermissionError:
        pytest.skip("only root can filter the packets of a TCP socket here")


def test_info_of_a_tcp_connection_has_the_address_of_the_peer(pair: tuple[socket.socket, socket.socket]) -> None:
    accepted, client = pair
    info = connection_info(accepted.fileno())
    assert info is not None
    assert info.address == f"127.0.0.1:{client.getsockname()[1]}"
    accepted.send(b"still open")
    assert client.recv(10) == b"still open"


@linux_only
def test_info_counts_the_bytes_of_both_directions(pair: tuple[socket.socket, socket.socket]) -> None:
    accepted, client = pair
    accepted.send(b"12345")
    client.recv(5)
    client.send(b"123")  # acknowledges them
    accepted.recv(3)
    info = connection_info(accepted.fileno())
    assert info is not None
    assert (info.received_bytes, info.acknowledged_bytes) == (3, 5)


@linux_only
def test_bytes_that_the_peer_does_not_acknowledge_do_not_count(pair: tuple[socket.socket, socket.socket]) -> None:
    accepted, client = pair
    drop_all_packets(client)
    accepted.send(b"12345")
    info = connection_info(accepted.fileno())
    assert info is not None
    assert info.acknowledged_bytes == 0


def test_info_of_an_ipc_connection_is_local() -> None:
    one, other = socket.socketpair()
    with one, other:
        info = connection_info(one.fileno())
        assert info is not None
        assert (info.address, info.is_local, info.acknowledged_bytes) == ("this host", True, None)


def test_descriptor_that_is_no_socket_or_closed_has_no_info() -> None:
    reading, writing = os.pipe()
    assert connection_info(reading) is None
    os.close(reading)
    os.close(writing)
    assert connection_info(reading) is None


def test_unconnected_socket_has_no_info() -> None:
    with socket.socket() as unconnected:
        assert connection_info(unconnected.fileno()) is None


def test_shut_down_ends_the_connection_and_leaves_the_descriptor_open(
    pair: tuple[socket.socket, socket.socket],
) -> None:
    accepted, client = pair
    assert shut_down(accepted.fileno(), f"127.0.0.1:{client.getsockname()[1]}")
    assert client.recv(1) == b""
    assert accepted.recv(1) == b""


def test_connection_of_another_peer_is_not_shut_down(pair: tuple[socket.socket, socket.socket]) -> None:
    accepted, client = pair
    assert not shut_down(accepted.fileno(), "127.0.0.1:1")
    accepted.send(b"still open")
    assert client.recv(10) == b"still open"


def test_send_buffer_is_enlarged_within_a_host_and_left_to_tcp(pair: tuple[socket.socket, socket.socket]) -> None:
    def growth_bytes(connection: socket.socket) -> int:
        before = connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
        enlarge_send_buffer(connection.fileno())
        return connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) - before

    one, other = socket.socketpair()
    with one, other:
        assert growth_bytes(one) > 0
    assert growth_bytes(pair[0]) == 0
