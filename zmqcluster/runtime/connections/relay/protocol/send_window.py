"""The sending end of a tunnel: go-back-N. The receiver takes only the frame that it expects.

A timeout sends a probe, and only its answer causes a retransmission. So a blocked receiver gets no copies.
"""

from collections import deque

WINDOW_BYTES = 1024 * 1024
FRAME_BYTES = 1024  # counted for each frame, which bounds their number


class SendWindow:
    def __init__(self) -> None:
        self.acked_count = 0
        self.unacked: deque[bytes] = deque()
        self._size_bytes = 0

    @property
    def sent_count(self) -> int:
        return self.acked_count + len(self.unacked)

    @property
    def has_room(self) -> bool:
        return self._size_bytes < WINDOW_BYTES

    def add(self, frame: bytes) -> int:
        """Keep a frame, and return its number."""
        self.unacked.append(frame)
        self._size_bytes += FRAME_BYTES + len(frame)
        return self.sent_count - 1

    def on_ack(self, count: int) -> None:
        while self.acked_count < count and self.unacked:
            self._size_bytes -= FRAME_BYTES + len(self.unacked.popleft())
            self.acked_count += 1
