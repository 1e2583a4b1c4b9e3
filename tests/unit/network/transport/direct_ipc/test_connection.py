"""``StreamConnection`` on a pair of sockets."""

import asyncio
import errno
import socket
from collections.abc import Callable

import pytest

from tests.support.loops import eventually, on_loop
from tests.support.transport import zmtp
from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.network.transport.direct_ipc.connection import StreamConnection
from zmqcluster.network.transport.direct_ipc.frame_stream import StreamFrameSender

TURNS = 30


def connect(receiving: socket.socket, feed: Callable[[bytes, bytes], object]) -> StreamConnection:
    return StreamConnection(
        asyncio.get_running_loop(),
        receiving,
        StreamFrameSender(),
        CallableFrameReceiver(feed),
        frame_bytes_max=100,
        on_writable=lambda: None,
        on_end=lambda problem: None,
    )


@on_loop
async def test_peer_that_never_stops_gets_two_batches_a_turn() -> None:
    receiving, sending = socket.socketpair()
    batches: list[bytes] = []

    def feed(_: bytes, frame: bytes) -> bool:
        batches.append(frame)
        sending.sendall(zmtp.frame(frame))
        return True  # the batch has taken long enough

    sending.sendall(100 * zmtp.frame(b"more"))
    connection = connect(receiving, feed)
    for _ in range(TURNS):
        await asyncio.sleep(0)
    connection.close()
    sending.close()
    assert TURNS // 2 < len(batches) <= 2 * TURNS


@on_loop
async def test_last_frames_of_a_peer_that_has_closed_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EINVAL, "Invalid argument")  # as macOS does then

    receiving, sending = socket.socketpair()
    monkeypatch.setattr(socket.socket, "setsockopt", refuse)
    frames: list[bytes] = []
    sending.sendall(zmtp.frame(b"last"))
    sending.close()
    connection = connect(receiving, lambda _, frame: frames.append(frame))
    await eventually(lambda: frames)
    connection.close()
    assert frames == [b"last"]
