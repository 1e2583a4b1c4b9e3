"""``RouterSocket``: the frames of one turn are limited, also when each frame is answered."""

from __future__ import annotations

import asyncio
import socket

from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.network.transport.zeromq.router_socket import DRAIN_FRAMES_MAX, RouterSocket

TURNS = 3


class EndlessRouter:
    """A ``FrameSocket`` that always has another frame."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.handle = 0
        self.received_count = 0

    def receive_from(self) -> tuple[bytes, bytes] | None:
        self.received_count += 1
        return b"source", b"frame"

    def send_to(self, source: bytes, frame: bytes) -> bool:
        return True


def test_replies_to_every_frame_do_not_make_the_turns_longer() -> None:
    async def scenario() -> int:
        silent, other = socket.socketpair()
        with silent, other:
            endless = EndlessRouter(silent.fileno())

            def answer(source: bytes, frame: bytes) -> None:
                router.reply(source, frame)

            frame_receiver = CallableFrameReceiver(answer)
            router = RouterSocket(asyncio.get_running_loop(), endless, frame_receiver, is_raw=False)  # type: ignore[arg-type]
            for _ in range(TURNS):
                await asyncio.sleep(0)
            router.close()
            return endless.received_count

    assert DRAIN_FRAMES_MAX <= asyncio.run(scenario()) <= TURNS * DRAIN_FRAMES_MAX
