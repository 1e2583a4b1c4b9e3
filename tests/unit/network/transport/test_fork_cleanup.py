"""Fork cleanup: a forked child closes the sockets of a node, and no other descriptor."""

import os
import socket
import stat
from functools import partial
from pathlib import Path

import pytest

from tests.support.runtime.forked_child import fork_after_next_call
from zmqcluster.network.transport.addresses import tcp_endpoint
from zmqcluster.network.transport.name_lock import NameLock
from zmqcluster.network.transport.zeromq.connection_fds import InheritedSockets
from zmqcluster.support.forks import on_fork
from zmqcluster.support.system.descriptors import open_fds


def is_socket(fd: int) -> bool:
    return stat.S_ISSOCK(os.fstat(fd).st_mode)


def test_sockets_of_a_node_are_found_by_their_addresses_and_closed(tmp_path: Path) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as own,
        socket.create_server(("127.0.0.1", 0)) as peer,
        socket.create_server(("127.0.0.1", 0)) as other,
        socket.create_connection(own.getsockname()),
        own.accept()[0] as accepted,
        socket.create_connection(peer.getsockname()) as dialled,
        socket.create_connection(other.getsockname()) as foreign,
        socket.socket(socket.AF_UNIX) as ipc,
    ):
        ipc.bind(str(tmp_path / "a.ipc"))
        own_endpoints, peer_endpoints = ([tcp_endpoint(*each.getsockname())] for each in (own, peer))
        InheritedSockets([tmp_path], own_endpoints, peer_endpoints).close()
        assert [is_socket(each.fileno()) for each in (own, accepted, dialled, ipc)] == [False] * 4
        assert [is_socket(each.fileno()) for each in (peer, other, foreign)] == [True] * 3


def test_open_descriptors_are_found_without_proc(monkeypatch: pytest.MonkeyPatch) -> None:
    def list_nothing(path: str) -> list[str]:
        raise FileNotFoundError(path)

    reading, writing = os.pipe()
    os.close(writing)
    monkeypatch.setattr(os, "listdir", list_nothing)
    found = open_fds()
    assert reading in found
    assert writing not in found
    os.close(reading)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_callback_runs_in_the_child_unless_it_was_removed() -> None:
    reading, writing = os.pipe()
    fails = on_fork(partial(os.close, -1))  # the others run all the same
    removals = [on_fork(partial(os.write, writing, text)) for text in (b"kept ", b"removed ")]
    removals[1]()
    child = os.fork()
    if child == 0:
        os._exit(0)
    os.waitpid(child, 0)
    removals[0]()
    fails()
    os.close(writing)
    assert os.read(reading, 100) == b"kept "
    os.close(reading)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_child_that_is_forked_while_a_name_is_acquired_does_not_hold_it(tmp_path: Path) -> None:
    killed, successor = NameLock(tmp_path, "a@host"), NameLock(tmp_path, "a@host")
    with fork_after_next_call(os, "open") as await_child:
        killed.acquire()
        await_child()
        killed._close_in_child()  # closes the file and leaves it, as a kill does
        successor.acquire()
    assert successor.is_current
    successor.release()
