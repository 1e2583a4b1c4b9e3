"""Protocols of ZeroMQ sockets: how the parts of the transport use libzmq without importing it.

Rule of every ``fd``: libzmq signals a change once. Read until the result is None; only then does ``fd`` signal again.
"""

from enum import IntEnum
from typing import Protocol


class FrameSocket(Protocol):
    """One socket for frames. No method blocks."""

    @property
    def fd(self) -> int: ...

    @property
    def handle(self) -> int:
        """The pointer to the socket, for direct calls of libzmq's functions."""
        ...

    def connect(self, endpoint: str) -> None: ...

    def disconnect(self, endpoint: str) -> None: ...

    def receive(self) -> bytes | None:
        """Return the next frame; None: the socket is empty."""
        ...

    def send(self, frame: bytes) -> bool:
        """Return whether the frame was taken; False: the socket is full."""
        ...

    def send_to(self, source: bytes, frame: bytes) -> bool:
        """Return whether the frame was taken; False: the connection is gone or full."""
        ...

    def is_gone(self, source: bytes) -> bool:
        """Return whether a connection of a ROUTER has ended. If not, it may get an empty frame."""
        ...

    def events(self) -> tuple[bool, bool]:
        """Return whether it has a frame, and whether it has room."""
        ...

    def has_room(self) -> bool:
        """Return whether a frame would be taken. This also lets libzmq process all pending events of the socket."""
        ...

    def close(self) -> None: ...


class ZapSocket(Protocol):
    """The socket on which libzmq asks the ZAP handler to authenticate a connection. It sends one request at a time."""

    @property
    def fd(self) -> int: ...

    def receive(self) -> list[bytes] | None:
        """Return the frames of a request; None: there is none."""
        ...

    def reply(self, frames: list[bytes]) -> None: ...


class MonitorEvent(IntEnum):
    """The events of ``zmq_socket_monitor``, by libzmq's numbers. Unless said otherwise, the value is a descriptor."""

    CONNECTED = 0x0001  # the TCP connection is up; the ZMTP handshake has not begun
    CONNECT_RETRIED = 0x0004  # could not connect, retries after value ms; libzmq does not say why
    ACCEPTED = 0x0020
    ACCEPT_FAILED = 0x0040  # an errno; meaningless for a connection that the accept filter closed
    DISCONNECTED = 0x0200  # also after a failed handshake, directly after the event of the failure
    HANDSHAKE_FAILED_NO_DETAIL = 0x0800  # an errno; the peer closed the connection, and may know why
    HANDSHAKE_SUCCEEDED = 0x1000
    HANDSHAKE_FAILED_AUTH = 0x4000  # the status of the ZAP reply


class SocketMonitor(Protocol):
    """The events of one socket, in order. ``endpoint``, own or remote, belongs to the last event."""

    endpoint: str

    @property
    def fd(self) -> int: ...

    def next(self) -> tuple[MonitorEvent, int] | None:
        """Return an event and its value; None: there is none."""
        ...

    def close(self) -> None: ...
