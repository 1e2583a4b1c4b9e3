"""A ZeroMQ socket on the event loop, for one reading task. ``zmq.asyncio`` is several times slower."""

import asyncio

from zmqcluster.network.transport.zeromq.sockets import MultipartSocket

BATCH_COUNT_MAX = 128
BATCH_BYTES_MAX = 256 * 1024
RETRY_S = 0.001  # libzmq does not signal room for one connection of an XPUB or a ROUTER


class AsyncSocket:
    def __init__(self, socket: MultipartSocket) -> None:
        self.added_frames_count = socket.added_frames_count
        self._socket = socket
        self._loop = asyncio.get_running_loop()
        self._readable = asyncio.Event()
        self._is_check_due = False
        self._is_closed = False
        self._loop.add_reader(socket.fd, self._check)

    async def receive(self) -> list[list[bytes]]:
        batch = await self.receive_by_descriptor()
        return [frames for messages in batch.values() for frames in messages]

    async def receive_by_descriptor(self) -> dict[int, list[list[bytes]]]:
        """Wait for messages, and return some. Other tasks run first, also during a flood."""
        await asyncio.sleep(0)
        while not self._socket.is_readable():
            self._readable.clear()
            await self._readable.wait()
        return self._socket.receive(BATCH_COUNT_MAX, BATCH_BYTES_MAX)

    def is_readable(self) -> bool:
        """Asking may consume the descriptor's signal, so this also wakes the reading task."""
        if self._is_closed or not self._socket.is_readable():
            return False
        self._readable.set()
        return True

    async def send(self, *messages: list[bytes]) -> None:
        """This waits only for the relay, never for a peer. Raises ConnectionError if a ROUTER's peer has gone."""
        self._check_soon()
        for frames in messages:
            while not self._socket.send(frames):
                await asyncio.sleep(RETRY_S)
                self._check_soon()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._loop.remove_reader(self._socket.fd)
            self._socket.close()

    def _check_soon(self) -> None:
        """A send may consume the descriptor's signal of an arrival."""
        if not self._is_check_due:
            self._is_check_due = True
            self._loop.call_soon(self._check)

    def _check(self) -> None:
        self._is_check_due = False
        self.is_readable()
