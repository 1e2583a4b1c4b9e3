"""Measures the input of one connection that libzmq holds: the frames that went in, minus those that came out.

libzmq keeps any number of frames of an unfinished message. CURVE hides where a message ends, but not its frames.
A frame counts as one *unit*, and as one more for each full KiB. Source of the framing: RFC 37 and RFC 26.
"""

from zmqcluster.tools.gateway.counts import MessageRefused

UNIT_BYTES = 1024
GREETING_BYTES = 64
VERSION_INDEX = 10
LONG = 2  # flags of a frame
COMMAND = 4
LONG_HEADER_BYTES = 9
READY = b"\x05READY"
PING = b"\x04PING"
CURVE_OVERHEAD_BYTES = 33
PING_BYTES = 7
CURVE_PONG = b"\x00\x26\x07MESSAGE"  # the beginning of an encrypted frame of that size


class Meter:
    def __init__(self, has_curve: bool) -> None:
        self.held_units = 0
        self.is_admitted = False
        self._overhead_bytes = 0
        if has_curve:
            self._overhead_bytes = CURVE_OVERHEAD_BYTES
        self._greeting = b""
        self._skip_bytes = GREETING_BYTES  # until the next frame
        self._incomplete = b""  # the beginning of a frame that is not counted yet
        self._pings_count = 0  # of encrypted frames with the size of a heartbeat

    def on_input(self, chunk: bytes) -> None:
        """Raises MessageRefused for protocols before ZMTP 3, which have other frames."""
        if len(self._greeting) <= VERSION_INDEX:
            self._greeting += chunk[:GREETING_BYTES]
            _check_greeting(self._greeting)
        content = self._incomplete + chunk
        length = len(content)
        start = self._skip_bytes
        while start + 2 <= length:
            flags = content[start]
            if flags & LONG:
                body = start + LONG_HEADER_BYTES
                if body > length:
                    break
                size_bytes = int.from_bytes(content[start + 1 : body])
                self.held_units += max(0, size_bytes - self._overhead_bytes) // UNIT_BYTES
            else:
                body = start + 2
                size_bytes = content[start + 1]
                if body + size_bytes > length:
                    break
            start = body + size_bytes
            if flags & COMMAND and content.startswith(PING, body, start):
                continue  # libzmq does not keep a heartbeat
            if size_bytes == CURVE_OVERHEAD_BYTES + PING_BYTES and self._overhead_bytes:
                self._pings_count += 1
            self.held_units += 1
        self._incomplete = content[start:]
        self._skip_bytes = max(0, start - length)

    def on_output(self, chunk: bytes) -> None:
        """Notice the end of the handshake, and the answers that identify encrypted heartbeats."""
        if not self.is_admitted:
            self.is_admitted = READY in chunk
        if self._pings_count:
            answered_count = min(self._pings_count, chunk.count(CURVE_PONG))
            self._pings_count -= answered_count
            self.held_units = max(0, self.held_units - answered_count)

    def on_received(self, messages: list[list[bytes]], added_frames_count: int) -> None:
        """``added_frames_count`` frames of each message are libzmq's own."""
        sizes = [len(frame) // UNIT_BYTES for frames in messages for frame in frames]
        units = len(sizes) + sum(sizes) - added_frames_count * len(messages)
        self.held_units = max(0, self.held_units - units)


def _check_greeting(greeting: bytes) -> None:
    is_valid = greeting.startswith(b"\xff")
    if is_valid and len(greeting) > VERSION_INDEX:
        is_valid = greeting[VERSION_INDEX - 1] & 1 == 1 and greeting[VERSION_INDEX] >= 3
    if not is_valid:
        raise MessageRefused("handshake", "it does not use the protocol of ZeroMQ 4")
