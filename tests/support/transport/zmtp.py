"""ZMTP 3 over a plain socket, to send what no ZeroMQ library sends. Source: RFC 23, RFC 24 (PLAIN)."""

from __future__ import annotations

import contextlib
import socket
import struct

Address = tuple[str, int]


def greeting(mechanism: bytes = b"NULL", *, as_server: bool = False) -> bytes:
    return b"\xff" + bytes(8) + b"\x7f\x03\x00" + mechanism.ljust(20, b"\0") + bytes((as_server,)) + bytes(31)


def frame(body: bytes, *, more: bool = False, flags: int = 0) -> bytes:
    """Return a frame of a message; ``flags`` 4 makes it a command."""
    flags |= int(more)
    if len(body) < 256:
        return bytes((flags, len(body))) + body
    return header(len(body), flags=flags) + body


def header(size_bytes: int, *, flags: int = 0) -> bytes:
    """Return the header of a long frame."""
    return bytes((flags | 2,)) + struct.pack(">Q", size_bytes)


def command(name: bytes, body: bytes = b"") -> bytes:
    return frame(bytes((len(name),)) + name + body, flags=4)


def ready(socket_type: bytes) -> bytes:
    return command(b"READY", b"\x0bSocket-Type" + struct.pack(">I", len(socket_type)) + socket_type)


def plain_hello(user: bytes, password: bytes) -> bytes:
    return command(b"HELLO", bytes((len(user),)) + user + bytes((len(password),)) + password)


class ZmtpConnection:
    """One connection to a socket of a node."""

    def __init__(self, address: Address) -> None:
        self.socket = socket.create_connection(address, timeout=5)
        self.sent_bytes = 0

    def send(self, content: bytes) -> bool:
        """Return whether the connection was still open."""
        try:
            self.socket.sendall(content)
        except OSError:
            return False
        self.sent_bytes += len(content)
        return True

    def receive_all(self, within_s: float = 5.0) -> bytes:
        """Return all that is received until the peer closes the connection, or is silent for ``within_s``."""
        self.socket.settimeout(within_s)
        parts: list[bytes] = []
        with contextlib.suppress(OSError):
            while part := self.socket.recv(65_536):
                parts.append(part)
        return b"".join(parts)

    def is_closed_by_peer(self, within_s: float = 5.0) -> bool:
        """Return whether the peer closes the connection, with no silence longer than ``within_s`` before."""
        self.socket.settimeout(within_s)
        try:
            while self.socket.recv(65_536):
                pass
        except TimeoutError:
            return False
        except OSError:
            return True
        return True

    def close(self) -> None:
        self.socket.close()

    def __enter__(self) -> ZmtpConnection:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
