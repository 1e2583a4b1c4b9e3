"""Refusal check: the kernel's answer for endpoints of this host, with and without a listener."""

import asyncio
import errno
import socket
from functools import partial
from pathlib import Path

import pytest

from tests.support.node_process import free_port
from zmqcluster.network.transport.zeromq.dial import RefusalCheck


def answers(endpoint: str, *, starts: int = 1, closes: bool = False) -> list[str]:
    """Check an endpoint so often; return what was reported."""

    async def scenario() -> list[str]:
        reported: list[str] = []
        refused, accepted = partial(reported.append, "refused"), partial(reported.append, "accepted")
        check = RefusalCheck(asyncio.get_running_loop(), endpoint, refused, accepted)
        for _ in range(starts):
            check.start()
        if closes:
            check.close()
        for _ in range(20):
            await asyncio.sleep(0)
        check.close()
        return reported

    return asyncio.run(scenario())


def test_port_without_a_listener_refuses() -> None:
    assert answers(f"tcp://127.0.0.1:{free_port()}") == ["refused"]


def test_port_with_a_listener_accepts() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert answers(f"tcp://127.0.0.1:{server.getsockname()[1]}") == ["accepted"]


def test_check_without_a_free_descriptor_reports_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    endpoint = f"tcp://127.0.0.1:{free_port()}"

    def exhausted(*_: object) -> socket.socket:
        raise OSError(errno.EMFILE, "Too many open files")

    fail = partial(pytest.fail, "reported an answer")
    check = RefusalCheck(None, endpoint, fail, fail)  # type: ignore[arg-type]
    monkeypatch.setattr("socket.socket", exhausted)
    check.start()
    check.start()


def test_closed_check_reports_nothing() -> None:
    assert answers(f"tcp://127.0.0.1:{free_port()}", closes=True) == []


def test_missing_socket_file_refuses(tmp_path: Path) -> None:
    assert answers(f"ipc://{tmp_path}/none.ipc", starts=2) == ["refused"] * 2


def test_socket_file_of_a_dead_process_refuses(tmp_path: Path) -> None:
    path = tmp_path / "stale.ipc"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    assert answers(f"ipc://{path}") == ["refused"]


def test_socket_file_with_a_listener_accepts(tmp_path: Path) -> None:
    path = tmp_path / "live.ipc"
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(path))
        server.listen()
        assert answers(f"ipc://{path}") == ["accepted"]


def test_full_backlog_is_no_refusal(tmp_path: Path) -> None:
    path = tmp_path / "full.ipc"
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as first:
        server.bind(str(path))
        server.listen(0)
        first.connect(str(path))
        assert answers(f"ipc://{path}") == []
