"""A refused connection to a Unix socket proves that nobody listens only if no socket is bound to the file."""

import asyncio
import errno
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.loops import eventually, on_loop
from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.direct_ipc import connection
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.zeromq.dial import RefusalCheck
from zmqcluster.support.system.sockets import has_no_listener
from zmqcluster.tools.gateway.endpoints import GatewayListener


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "busy.ipc")


@pytest.fixture
def busy(path: str) -> Iterator[socket.socket]:
    """A living socket that refuses, as one with a full backlog does on macOS. This one does so on every system."""
    with socket.socket(socket.AF_UNIX) as bound, socket.socket(socket.AF_UNIX) as client:
        bound.bind(path)
        assert client.connect_ex(path) == errno.ECONNREFUSED
        yield bound


def test_full_backlog_is_a_listener_until_it_is_closed(path: str, busy: socket.socket) -> None:
    busy.listen(0)
    with socket.socket(socket.AF_UNIX) as first:
        first.connect(path)
        assert not has_no_listener(path, errno.ECONNREFUSED)
    busy.close()
    assert has_no_listener(path, errno.ECONNREFUSED)


def test_nothing_is_proved_without_a_free_descriptor(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def exhausted(*_: object) -> socket.socket:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket, "socket", exhausted)
    assert not has_no_listener(path, errno.ECONNREFUSED)


@on_loop
async def test_refusal_check_does_not_take_a_busy_node_for_dead(path: str, busy: socket.socket) -> None:
    refusals: list[str] = []
    check = RefusalCheck(asyncio.get_running_loop(), f"ipc://{path}", lambda: refusals.append(path), pytest.fail)
    check.start()
    assert refusals == []
    busy.close()
    check.start()
    assert refusals == [path]


@on_loop
async def test_direct_dial_does_not_take_a_busy_node_for_dead(path: str, busy: socket.socket) -> None:
    events: list[DialEvent] = []
    opened = connection.DirectDial(
        asyncio.get_running_loop(), f"ipc://{path}", pytest.fail, on_event=events.append, on_reply=print, on_closed=id
    )
    await asyncio.sleep(0)  # its first attempt
    assert events == []
    busy.close()
    await eventually(lambda: DialEvent.REFUSED in events)
    opened.close()


def test_gateway_does_not_take_the_file_of_a_busy_socket(path: str, busy: socket.socket) -> None:
    with ExitStack() as stack:
        with pytest.raises(ConfigError, match="in use"):
            GatewayListener(f"ipc://{path}", False, stack)
        busy.close()
        assert GatewayListener(f"ipc://{path}", False, stack).endpoint == f"ipc://{path}"
