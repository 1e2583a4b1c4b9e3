"""``DirectDial``: the ``DialEvent`` for what happens at the other end, a plain socket."""

import asyncio
import contextlib
import socket
from pathlib import Path

import pytest

from tests.support.loops import eventually, on_loop
from tests.support.transport import zmtp
from zmqcluster.network.transport.direct_ipc import connection as dial_module
from zmqcluster.network.transport.direct_ipc.connection import DirectDial
from zmqcluster.network.transport.direct_ipc.zmtp_handshake import dial
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.security.login import Login

GREETING = zmtp.greeting(b"PLAIN", as_server=True)
ADMITTED = GREETING + zmtp.command(b"WELCOME") + zmtp.ready(b"ROUTER")


class Peer:
    """A listener at which a dial arrives."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "b.ipc"
        self.events: list[DialEvent] = []
        self.replies: list[bytes] = []
        self._resources = contextlib.ExitStack()

    def __repr__(self) -> str:
        return f"<{self.events}>"

    def dial(self) -> DirectDial:
        opened = DirectDial(
            asyncio.get_running_loop(),
            f"ipc://{self.path}",
            lambda: dial(Login(b"user", b"password")),
            on_event=self.events.append,
            on_reply=self.replies.append,
            on_closed=lambda closed: None,
        )
        self._resources.callback(opened.close)
        return opened

    def listen(self) -> None:
        self._listener = self._resources.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        self._listener.bind(str(self.path))
        self._listener.listen()

    async def accept(self, sent: bytes) -> socket.socket:
        connection, _ = await asyncio.to_thread(self._listener.accept)
        connection.sendall(sent)
        return self._resources.enter_context(connection)

    async def close(self) -> None:
        self._resources.close()


@pytest.fixture
def peer(tmp_path: Path) -> Peer:
    return Peer(tmp_path)


@on_loop
async def test_dial_is_refused_until_a_process_listens(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dial_module, "RETRY_S_MIN", 0.001)
    opened = peer.dial()
    assert peer.events == []  # none before ``dial`` has returned
    await eventually(lambda: len(peer.events) >= 2)
    assert set(peer.events) == {DialEvent.REFUSED}
    peer.listen()
    await peer.accept(ADMITTED)
    await eventually(lambda: DialEvent.CONNECTED in peer.events)
    assert opened.frame_sender.push_bytes(b"hello")


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        (b"", DialEvent.HANDSHAKE_FAILED),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n".ljust(64), DialEvent.HANDSHAKE_FAILED),
        (GREETING + zmtp.command(b"ERROR", b"\x03400"), DialEvent.AUTH_FAILED),
        (zmtp.greeting(), DialEvent.HANDSHAKE_FAILED),
    ],
    ids=["closed", "http", "denied", "mechanism"],
)
@on_loop
async def test_failed_handshake_ends_the_dial_with_one_event(peer: Peer, sent: bytes, expected: DialEvent) -> None:
    peer.listen()
    peer.dial()
    (await peer.accept(sent)).close()
    await eventually(lambda: peer.events)
    assert peer.events == [expected]


@on_loop
async def test_silent_peer_is_a_failed_handshake(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dial_module, "SETUP_MS_MAX", 30)
    peer.listen()
    peer.dial()
    await eventually(lambda: peer.events)
    assert peer.events == [DialEvent.HANDSHAKE_FAILED]


@on_loop
async def test_replies_then_the_end_are_reported(peer: Peer) -> None:
    peer.listen()
    peer.dial()
    (await peer.accept(ADMITTED + zmtp.frame(b"refused"))).close()
    await eventually(lambda: DialEvent.DISCONNECTED in peer.events)
    assert peer.events == [DialEvent.CONNECTED, DialEvent.DISCONNECTED]
    assert peer.replies == [b"refused"]


@on_loop
async def test_held_dial_takes_nothing_until_released(peer: Peer) -> None:
    peer.listen()
    opened = peer.dial()
    await peer.accept(ADMITTED)
    await eventually(lambda: peer.events)
    opened.hold()
    assert not opened.frame_sender.push_bytes(b"lost")
    opened.release()
    opened.release()
    assert opened.frame_sender.push_bytes(b"hello")
    assert peer.events == [DialEvent.CONNECTED, DialEvent.WRITABLE]
