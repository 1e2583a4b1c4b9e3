"""``DirectAcceptor`` and peers that break the protocol: refused with the reason, in a bounded number of reports."""

import asyncio
import contextlib
import socket
from pathlib import Path

import pytest

from tests.support.loops import eventually, on_loop
from tests.support.transport import zmtp
from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.network.transport.connection_guard import REPORTS_MAX
from zmqcluster.network.transport.direct_ipc import acceptor as acceptor_module
from zmqcluster.network.transport.direct_ipc import acceptor as handshake_thread
from zmqcluster.network.transport.direct_ipc.acceptor import DirectAcceptor
from zmqcluster.network.transport.direct_ipc.zmtp_handshake import accept
from zmqcluster.network.transport.security.login import Login

LOGIN = Login(b"user", b"the password")
GREETING = zmtp.greeting(b"PLAIN")
ADMITTED = GREETING + zmtp.plain_hello(*LOGIN) + zmtp.command(b"INITIATE")
FRAME_BYTES_MAX = 100_000


class Host:
    """An acceptor in a folder, and sockets that connect to it."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "a.ipc"
        self.frames: list[bytes] = []
        self.refused: list[tuple[str, str]] = []
        self._resources = contextlib.ExitStack()

    def __repr__(self) -> str:
        return f"<{self.frames} {self.refused}>"

    def open(self) -> DirectAcceptor:
        acceptor = DirectAcceptor(
            asyncio.get_running_loop(),
            CallableFrameReceiver(lambda source, frame: self.frames.append(frame)),
            lambda: accept(lambda login: None if login == LOGIN else "another cookie"),
            FRAME_BYTES_MAX,
            lambda address, problem: self.refused.append((address, problem)),
        )
        self._resources.callback(acceptor.close)
        acceptor.bind(f"ipc://{self.path}", -1)
        return acceptor

    def connect(self, sent: bytes = b"") -> socket.socket:
        connected = self._resources.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        connected.connect(str(self.path))
        connected.settimeout(5)
        with contextlib.suppress(OSError):  # closed already
            connected.sendall(sent)
        return connected

    async def close(self) -> None:
        self._resources.close()


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


def wait_for_end(connected: socket.socket) -> None:
    """Read until the peer closes the connection. Raises TimeoutError."""
    with contextlib.suppress(ConnectionError):
        while connected.recv(1_000):
            pass


@pytest.mark.parametrize(
    ("sent", "problem"),
    [
        (b"GET / HTTP/1.1\r\n".ljust(64), "its handshake failed: it does not speak ZMTP 3"),
        (GREETING + zmtp.plain_hello(b"user", b"a guess"), "its handshake failed: another cookie"),
        (GREETING + zmtp.header(10**9, flags=4), "its handshake failed: it sends a command of 1000000000 bytes"),
        (ADMITTED + zmtp.header(FRAME_BYTES_MAX + 1), "a frame of 100001 bytes, and 100000 are allowed"),
        (ADMITTED + b"\x80\x01", "a frame with the flags 0x80"),
    ],
    ids=["http", "password", "long command", "long frame", "flags"],
)
@on_loop
async def test_peer_that_breaks_the_protocol_is_closed_and_reported(host: Host, sent: bytes, problem: str) -> None:
    host.open()
    connected = host.connect(sent)
    await asyncio.to_thread(wait_for_end, connected)
    await eventually(lambda: host.refused)
    assert host.refused == [("this host", problem)]
    host.connect(ADMITTED + zmtp.frame(b"a good one"))
    await eventually(lambda: host.frames)
    assert host.frames == [b"a good one"]


@on_loop
async def test_half_frame_is_never_fed_and_its_end_is_no_report(host: Host) -> None:
    host.open()
    host.connect(ADMITTED + zmtp.frame(b"whole") + zmtp.frame(b"half of it")[:5]).close()
    host.connect(GREETING[:20]).close()
    host.connect(ADMITTED + zmtp.frame(b"next"))
    await eventually(lambda: len(host.frames) == 2)
    assert sorted(host.frames) == [b"next", b"whole"]
    assert host.refused == []


@on_loop
async def test_many_refusals_are_few_reports(host: Host) -> None:
    host.open()
    ends = [host.connect(bytes(64)) for _ in range(3 * REPORTS_MAX)]
    for connected in ends:
        await asyncio.to_thread(wait_for_end, connected)
    await eventually(lambda: len(host.refused) == REPORTS_MAX)


@on_loop
async def test_silent_connection_is_closed_in_time(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handshake_thread, "SETUP_MS_MAX", 30)
    host.open()
    await asyncio.to_thread(wait_for_end, host.connect(GREETING[:30]))


@on_loop
async def test_more_handshakes_than_allowed_cost_the_oldest(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptor_module, "handshakes_max", lambda: 2)
    host.open()
    oldest, *_ = (host.connect() for _ in range(3))
    await asyncio.to_thread(wait_for_end, oldest)
    await eventually(lambda: host.refused)
    assert host.refused == [("this host", "too many handshakes at once")]


@on_loop
async def test_reply_goes_back_and_path_is_bound_again_only_if_it_is_gone(host: Host) -> None:
    acceptor = host.open()
    assert not acceptor.reply(b"\x01nobody", b"hello")
    inode = host.path.stat().st_ino
    acceptor.bind(f"ipc://{host.path}", -1)
    assert host.path.stat().st_ino == inode
    host.path.unlink()
    acceptor.bind(f"ipc://{host.path}", -1)
    host.connect(ADMITTED + zmtp.frame(b"hello"))
    await eventually(lambda: host.frames)
