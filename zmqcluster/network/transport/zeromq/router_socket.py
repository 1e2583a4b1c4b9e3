"""The ROUTER socket: it receives the frames of all peers, and sends the few replies.

ROUTER --up to 1,024 frames a turn, fewer if they take long--> frame_receiver (one batch)    the rest in the next turn
"""

import asyncio
from collections.abc import Callable

from zmqcluster.native.frame_io import FrameReceiver, drain_raw
from zmqcluster.network.transport.zeromq.socket_protocols import FrameSocket

DRAIN_FRAMES_MAX = 1024  # in one turn, unless the receiver ends the batch sooner; then the loop's other callbacks run
CATCH_UP_BATCHES_MAX = 64  # other peers may keep the socket filled


class RouterSocket:
    """Gives received frames to ``frame_receiver`` in batches. With ``source`` it reads the DEALER of a duplex dial."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        socket: FrameSocket,
        frame_receiver: FrameReceiver,
        *,
        source: bytes = b"",
        on_drained: Callable[[], None] | None = None,
    ) -> None:
        self._source, self._on_drained = source, on_drained
        self.is_draining = False
        self._loop = loop
        self.socket = socket
        self.frame_receiver = frame_receiver
        self._is_drain_scheduled = False
        self._is_closed = False
        loop.add_reader(socket.fd, self.drain)
        self.drain_soon()

    def reply(self, source: bytes, frame: bytes) -> bool:
        self.drain_soon()  # sending may have consumed the event that the descriptor was about to signal
        return self.socket.send_to(source, frame)

    def is_gone(self, source: bytes) -> bool:
        self.drain_soon()
        return self.socket.is_gone(source)

    def drain_soon(self) -> None:
        """Drain in the next turn, once: if each reply of a turn scheduled a drain, the turns would grow without end."""
        if not self._is_drain_scheduled:
            self._is_drain_scheduled = True
            self._loop.call_soon(self._scheduled_drain)

    def _scheduled_drain(self) -> None:
        self._is_drain_scheduled = False
        self.drain()

    def close(self) -> None:
        """Stop reading. The caller that opened the socket closes it."""
        self._is_closed = True
        self._loop.remove_reader(self.socket.fd)

    def catch_up(self) -> None:
        """Read the frames that have arrived, without waiting for further turns."""
        for _ in range(CATCH_UP_BATCHES_MAX):
            self.drain()
            if self._is_closed or not self.socket.events()[0]:
                return
        self.drain_soon()  # the last look may have consumed the event of the descriptor

    def drain(self) -> None:
        if self._is_closed or self.is_draining:
            return
        is_empty = False
        self.is_draining = True
        try:
            is_empty = drain_raw(self.socket.handle, self.frame_receiver, DRAIN_FRAMES_MAX, self._source)
        finally:  # also if the frame_receiver raised: the descriptor does not signal the remaining frames again
            self.is_draining = False
            if not is_empty:
                self.drain_soon()
            if self._on_drained is not None:
                self._on_drained()
