"""``RouterSocket``: the frames of one turn are limited, also when each frame is answered."""

import asyncio

from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.network.transport.zeromq.router_socket import DRAIN_FRAMES_MAX, RouterSocket
from zmqcluster.network.transport.zeromq.sockets import ZmqFrameSocket

TURNS = 3


def test_replies_to_every_frame_do_not_make_the_turns_longer(connection) -> None:
    socket, peer = connection
    for _ in range(4 * TURNS * DRAIN_FRAMES_MAX):
        peer.send(b"frame")
    received: list[bytes] = []

    async def scenario() -> None:
        def answer(source: bytes, frame: bytes) -> None:
            received.append(frame)
            router.reply(source, frame)

        router = RouterSocket(asyncio.get_running_loop(), ZmqFrameSocket(socket), CallableFrameReceiver(answer))
        for _ in range(TURNS):
            await asyncio.sleep(0)
        router.close()

    asyncio.run(scenario())
    assert DRAIN_FRAMES_MAX <= len(received) <= (TURNS + 1) * DRAIN_FRAMES_MAX  # the descriptor signals once too
