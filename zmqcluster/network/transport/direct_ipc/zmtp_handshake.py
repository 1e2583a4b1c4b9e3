"""ZMTP 3 handshake of an ipc connection, without I/O. libzmq may be at the other end.

    dialler, a DEALER    greeting ──────────────────────────────> acceptor, a ROUTER
                         greeting <──────────────────────────────
    NULL                 READY    ──────────────────────────────>
                         READY    <──────────────────────────────
    PLAIN                HELLO(user, password) ─────────────────>
                         WELCOME  <────────────────────────────── or ERROR("400"): the password is refused
                         INITIATE ──────────────────────────────>
                         READY    <──────────────────────────────

Invariant: no byte after the handshake is asked for, because a frame may follow at once. Nothing that the peer sends is
parsed beyond the expected command, and no command is longer than ``COMMAND_BYTES_MAX``.
Source: RFC 23 (ZMTP 3.0), RFC 24 (PLAIN).
"""

import struct
from collections.abc import Callable, Generator

from zmqcluster.network.transport.security.login import Login

SIGNATURE = b"\xff" + bytes(8) + b"\x7f"
VERSION = b"\x03\x00"
GREETING_BYTES = 64
MECHANISM = slice(12, 32)
COMMAND, LONG_COMMAND = 4, 6  # flags of a frame
COMMAND_BYTES_MAX = 1_024
PROPERTY_LENGTH = struct.Struct(">I")
DENIED = b"\x03400"  # the status of a refusal. Source: RFC 27, ZAP

Steps = Generator[tuple[bytes, int], bytes]  # yields what to send, and how many bytes to receive


class HandshakeError(Exception):
    """The handshake has failed. ``answer`` is still to be sent."""

    def __init__(self, problem: str, answer: bytes = b"", *, is_denied: bool = False) -> None:
        super().__init__(problem)
        self.answer = answer
        self.is_denied = is_denied


class Handshake:
    """One end of a handshake.

    Attributes:
        to_send: the first bytes to send.
        missing_bytes: how many bytes to receive next; 0: the handshake is over.
        problem: why it has failed; None: it has not.
        is_denied: it has failed because of the password.
    """

    def __init__(self, steps: Steps) -> None:
        self.problem: str | None = None
        self.is_denied = False
        self._steps = steps
        self._received = b""
        self.to_send, self.missing_bytes = next(steps)

    def receive(self, received: bytes) -> bytes:
        """Take at most ``missing_bytes``; return what to send."""
        self._received += received
        self.missing_bytes -= len(received)
        if self.missing_bytes:
            return b""
        received, self._received = self._received, b""
        try:
            answer, self.missing_bytes = self._steps.send(received)
        except HandshakeError as error:
            self.problem, self.is_denied = str(error), error.is_denied
            return error.answer
        return answer


def dial(login: Login | None) -> Handshake:
    """Return the dialler's end; ``login`` None: the mechanism is NULL."""
    return Handshake(_dial(login))


def accept(refusal: Callable[[Login], str | None] | None) -> Handshake:
    """Return the acceptor's end.

    Args:
        refusal: returns why a login is refused, None to admit it. Without it the mechanism is NULL, which admits all.
    """
    return Handshake(_accept(refusal))


def _dial(login: Login | None) -> Steps:
    yield from _greet(b"NULL" if login is None else b"PLAIN", as_server=False)
    if login is None:
        yield from _command(b"READY", _encode(b"READY", _metadata(b"DEALER")))
    else:
        secret = b"".join(bytes((len(part),)) + part for part in login)
        yield from _command(b"WELCOME", _encode(b"HELLO", secret))
        yield from _command(b"READY", _encode(b"INITIATE", _metadata(b"DEALER")))
    yield b"", 0


def _accept(refusal: Callable[[Login], str | None] | None) -> Steps:
    yield from _greet(b"PLAIN" if refusal else b"NULL", as_server=refusal is not None)
    if refusal is None:
        yield from _command(b"READY")
    else:
        login = _parse_login((yield from _command(b"HELLO")))
        if problem := refusal(login):
            raise HandshakeError(problem, _encode(b"ERROR", DENIED), is_denied=True)
        yield from _command(b"INITIATE", _encode(b"WELCOME"))
    yield _encode(b"READY", _metadata(b"ROUTER")), 0


def _greet(mechanism: bytes, *, as_server: bool) -> Steps:
    own = SIGNATURE + VERSION + mechanism.ljust(20, b"\0") + bytes((as_server,)) + bytes(31)
    theirs = yield own, GREETING_BYTES
    if theirs[0] != SIGNATURE[0] or theirs[9] != SIGNATURE[9] or theirs[10] < VERSION[0]:
        raise HandshakeError("it does not speak ZMTP 3")
    if theirs[MECHANISM] != own[MECHANISM]:
        name = theirs[MECHANISM].rstrip(b"\0").decode("ascii", "replace")
        raise HandshakeError(f"its mechanism is {name!r}, not {mechanism.decode()!r}; do both nodes have a cookie?")


def _command(name: bytes, to_send: bytes = b"") -> Generator[tuple[bytes, int], bytes, bytes]:
    """Send ``to_send``; return the body of the command ``name``, which has to be the next frame."""
    flags, size_bytes = yield to_send, 2
    if flags == LONG_COMMAND:
        size_bytes = int.from_bytes(bytes((size_bytes,)) + (yield b"", 7), "big")
    elif flags != COMMAND:
        raise HandshakeError("it sends a frame before its handshake is over")
    if not 0 < size_bytes <= COMMAND_BYTES_MAX:
        raise HandshakeError(f"it sends a command of {size_bytes} bytes")
    content = yield b"", size_bytes
    found, body = content[1 : 1 + content[0]], content[1 + content[0] :]
    if found != name:
        raise HandshakeError(f"it sends {found!r} instead of {name!r}", is_denied=found == b"ERROR")
    return body


def _parse_login(body: bytes) -> Login:
    user, rest = _parse_text(body)
    password, rest = _parse_text(rest)
    if rest:
        raise HandshakeError("it sends a malformed HELLO")
    return Login(user, password)


def _parse_text(body: bytes) -> tuple[bytes, bytes]:
    """Return a text that begins with its length, and what follows it."""
    if not body or len(body) <= body[0]:
        raise HandshakeError("it sends a malformed HELLO")
    return body[1 : 1 + body[0]], body[1 + body[0] :]


def _encode(name: bytes, body: bytes = b"") -> bytes:
    """Return a command; those of this file are short."""
    content = bytes((len(name),)) + name + body
    return bytes((COMMAND, len(content))) + content


def _metadata(socket_type: bytes) -> bytes:
    properties = ((b"Socket-Type", socket_type), (b"Identity", b""))
    return b"".join(bytes((len(name),)) + name + PROPERTY_LENGTH.pack(len(value)) + value for name, value in properties)
