"""An occupied port refuses nodes and connections, and does not disturb other runs of pytest."""

import socket
from contextlib import closing

import pytest

from tests.support.node_process import free_port
from tests.support.plugins.default_port import occupy
from zmqcluster.network.transport.listener import TcpPort


def test_port_is_occupied_until_the_last_of_two_runs_ends() -> None:
    port = free_port()
    with occupy(port) as first, occupy(port):
        first.close()
        with pytest.raises(OSError, match="in use"):
            TcpPort("127.0.0.1", port)
        with pytest.raises((ConnectionRefusedError, TimeoutError)):  # macOS does not answer
            socket.create_connection(("127.0.0.1", port), timeout=1)


def test_port_of_a_running_node_is_left_to_it() -> None:
    port = free_port()
    with closing(TcpPort("127.0.0.1", port)):
        assert occupy(port) is None
