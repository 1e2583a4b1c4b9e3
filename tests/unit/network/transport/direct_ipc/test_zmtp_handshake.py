"""Handshake without I/O: both ends in memory, and what a foreign program sends."""

import pytest

from tests.support.transport import zmtp
from zmqcluster.network.transport.direct_ipc.zmtp_handshake import COMMAND_BYTES_MAX, Handshake, accept, dial
from zmqcluster.network.transport.security.login import Login

LOGIN = Login(b"user", b"the password")


def refusal(login: Login) -> str | None:
    return None if login == LOGIN else "another password"


def exchange(dialler: Handshake, acceptor: Handshake, piece_bytes: int = 1_000) -> None:
    """Carry the bytes of both ends, in pieces, until neither sends any more."""
    to_acceptor, to_dialler = dialler.to_send, acceptor.to_send
    while (to_acceptor and acceptor.missing_bytes) or (to_dialler and dialler.missing_bytes):
        size_bytes = min(piece_bytes, acceptor.missing_bytes)
        piece, to_acceptor = to_acceptor[:size_bytes], to_acceptor[size_bytes:]
        to_dialler += acceptor.receive(piece) if piece else b""
        size_bytes = min(piece_bytes, dialler.missing_bytes)
        piece, to_dialler = to_dialler[:size_bytes], to_dialler[size_bytes:]
        to_acceptor += dialler.receive(piece) if piece else b""
    assert (to_acceptor, to_dialler) == (b"", b"")


@pytest.mark.parametrize("piece_bytes", [1, 7, 1_000])
@pytest.mark.parametrize("login", [None, LOGIN])
def test_both_ends_finish_however_the_bytes_are_split(login: Login | None, piece_bytes: int) -> None:
    dialler, acceptor = dial(login), accept(refusal if login else None)
    exchange(dialler, acceptor, piece_bytes)
    assert (dialler.problem, acceptor.problem) == (None, None)
    assert (dialler.missing_bytes, acceptor.missing_bytes) == (0, 0)


def test_wrong_password_is_denied_and_both_ends_know() -> None:
    dialler, acceptor = dial(Login(b"user", b"a guess")), accept(refusal)
    exchange(dialler, acceptor)
    assert acceptor.problem == "another password"
    assert dialler.problem is not None
    assert (dialler.is_denied, acceptor.is_denied) == (True, True)


@pytest.mark.parametrize(("login", "has_refusal"), [(None, True), (LOGIN, False)])
def test_ends_of_other_mechanisms_fail_without_a_denial(login: Login | None, has_refusal: bool) -> None:
    dialler, acceptor = dial(login), accept(refusal if has_refusal else None)
    exchange(dialler, acceptor)
    for end in (dialler, acceptor):
        assert "mechanism" in str(end.problem)
        assert not end.is_denied


HELLO = zmtp.plain_hello(*LOGIN)


@pytest.mark.parametrize(
    ("sent", "problem"),
    [
        (b"GET / HTTP/1.1\r\nHost: a\r\n".ljust(64), "ZMTP 3"),
        (zmtp.greeting(b"PLAIN")[:10] + b"\x01" + zmtp.greeting(b"PLAIN")[11:], "ZMTP 3"),
        (zmtp.greeting(b"PL\nAIN"), r"'PL\nAIN'"),  # in the log it stays one line
        (zmtp.greeting(b"PLAIN") + zmtp.frame(b"early"), "before its handshake is over"),
        (zmtp.greeting(b"PLAIN") + zmtp.header(COMMAND_BYTES_MAX + 1, flags=4), "1025 bytes"),
        (zmtp.greeting(b"PLAIN") + zmtp.header(2**64 - 1, flags=4), f"{2**64 - 1} bytes"),
        (zmtp.greeting(b"PLAIN") + b"\x04\x00", "0 bytes"),
        (zmtp.greeting(b"PLAIN") + zmtp.command(b"INITIATE"), "instead of"),
        (zmtp.greeting(b"PLAIN") + b"\x04\x02\xffH", "instead of"),
        (zmtp.greeting(b"PLAIN") + zmtp.command(b"HELLO"), "malformed"),
        (zmtp.greeting(b"PLAIN") + zmtp.command(b"HELLO", b"\x04user\xff"), "malformed"),
        (zmtp.greeting(b"PLAIN") + zmtp.command(b"HELLO", b"\x04user\x01pp"), "malformed"),
    ],
)
def test_what_is_no_handshake_fails_with_the_reason(sent: bytes, problem: str) -> None:
    acceptor = accept(refusal)
    while acceptor.missing_bytes:
        assert len(sent) >= acceptor.missing_bytes, "it waits for more"
        piece, sent = sent[: acceptor.missing_bytes], sent[acceptor.missing_bytes :]
        acceptor.receive(piece)
    assert problem in str(acceptor.problem)


def test_long_command_is_understood() -> None:
    acceptor = accept(refusal)
    content = HELLO[2:]
    for sent in (zmtp.greeting(b"PLAIN"), b"\x06\x00", bytes(6) + bytes((len(content),)), content):
        answer = acceptor.receive(sent)
    assert acceptor.problem is None
    assert b"WELCOME" in answer
