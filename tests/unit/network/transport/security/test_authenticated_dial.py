"""Authenticated dial: it tries several credentials, and authenticates both ends if the connection does not."""

from collections.abc import Callable
from typing import Any

import pytest

from zmqcluster.native.frame_io import CallableFrameSender
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.security.auth_mechanisms import Credentials, Mechanism
from zmqcluster.network.transport.security.keyring import Keyring, derive_key
from zmqcluster.network.transport.security.mutual_auth import AuthenticatedDial, Identity, Verifier

A, B = Identity("a@10.0.0.5", 17), Identity("b@10.0.0.6", 18)
SOURCE = b"\x00\x00\x00\x00\x01"
OLD, NEW = (Credentials(Mechanism.CURVE, derive_key(cookie)) for cookie in ("old", "new"))
CHALLENGE = Credentials(Mechanism.CHALLENGE, derive_key("new"))


class FakeDial:
    """A ``SocketDial`` whose events and replies come from the test."""

    endpoint = "tcp://10.0.0.6:7101"

    def __init__(self, on_event: Callable[[DialEvent], None], on_reply: Callable[[bytes], None]) -> None:
        self.on_event = on_event
        self.on_reply = on_reply
        self.sent: list[bytes] = []
        self.frame_sender = CallableFrameSender(self._send)
        self.calls: list[str] = []

    def _send(self, frame: bytes) -> bool:
        self.sent.append(frame)
        return True

    def established(self, source: bytes = b"") -> None:
        self.calls.append("established")

    def close(self) -> None:
        self.calls.append("close")


class Bench:
    """An authenticated dial, the dials it opened, and what it reported."""

    def __init__(self, *credentials: Credentials) -> None:
        self.dials: list[FakeDial] = []
        self.reported: list[Any] = []
        self.accepted: list[Credentials] = []
        open_dial: Any = self._open_dial
        report = self.reported.append
        self.dial = AuthenticatedDial(open_dial, credentials, A, report, report, self.accepted.append)

    def _open_dial(
        self, credentials: Credentials, on_event: Callable[[DialEvent], None], on_reply: Callable[[bytes], None]
    ) -> FakeDial:
        self.dials.append(FakeDial(on_event, on_reply))
        return self.dials[-1]

    def finish_mutual_auth(self, acceptor: Verifier) -> None:
        for number in range(2):
            answer = acceptor.on_frame(SOURCE, self.dials[-1].sent[number])
            assert answer is not None
            self.dials[-1].on_reply(answer)


def test_first_accepted_credentials_make_the_connection() -> None:
    bench = Bench(NEW, OLD)
    bench.dials[0].on_event(DialEvent.CONNECTED)
    assert bench.reported == [DialEvent.CONNECTED]
    assert (bench.accepted, len(bench.dials)) == ([NEW], 1)


@pytest.mark.parametrize("failure", [DialEvent.AUTH_FAILED, DialEvent.HANDSHAKE_FAILED])
def test_next_credentials_are_tried_after_a_failure_that_is_not_reported(failure: DialEvent) -> None:
    bench = Bench(NEW, OLD)
    bench.dials[0].on_event(failure)
    bench.dials[1].on_event(DialEvent.CONNECTED)
    assert bench.reported == [DialEvent.CONNECTED]
    assert bench.accepted == [OLD]
    bench.dial.frame_sender.push_bytes(b"hello")
    assert (bench.dials[0].sent, bench.dials[1].sent) == ([], [b"hello"])


def test_failure_of_the_last_credentials_is_reported() -> None:
    bench = Bench(NEW, OLD)
    for number in range(2):
        bench.dials[number].on_event(DialEvent.AUTH_FAILED)
    assert bench.reported == [DialEvent.AUTH_FAILED]
    assert bench.accepted == []


def test_refused_port_is_reported_and_no_other_credentials_are_tried() -> None:
    bench = Bench(NEW, OLD)
    bench.dials[0].on_event(DialEvent.REFUSED)
    assert (bench.reported, len(bench.dials)) == ([DialEvent.REFUSED], 1)


def test_connection_without_encryption_is_connected_after_mutual_authentication() -> None:
    bench = Bench(CHALLENGE)
    acceptor = Verifier(Keyring("new"), B)
    bench.dials[0].on_event(DialEvent.CONNECTED)
    assert bench.reported == []
    bench.finish_mutual_auth(acceptor)
    assert bench.reported == [DialEvent.CONNECTED]
    assert acceptor.identity(SOURCE) == A
    bench.dials[0].on_reply(b"refused")
    bench.dials[0].on_event(DialEvent.WRITABLE)
    bench.dials[0].on_event(DialEvent.DISCONNECTED)
    assert bench.reported[1:] == [b"refused", DialEvent.WRITABLE, DialEvent.DISCONNECTED]


def test_frames_before_the_end_of_mutual_authentication_are_not_reported() -> None:
    bench = Bench(CHALLENGE)
    bench.dials[0].on_event(DialEvent.CONNECTED)
    for frame in (b"", b"\x04anything", b"\xa4" + bytes(32)):
        bench.dials[0].on_reply(frame)
    assert bench.reported == []


def test_connection_that_breaks_during_mutual_authentication_is_auth_failed() -> None:
    bench = Bench(CHALLENGE)
    bench.dials[0].on_event(DialEvent.CONNECTED)
    bench.dials[0].on_event(DialEvent.DISCONNECTED)
    assert bench.reported == [DialEvent.AUTH_FAILED]


def test_calls_go_to_the_current_connection() -> None:
    bench = Bench(NEW, OLD)
    bench.dials[0].on_event(DialEvent.AUTH_FAILED)
    bench.dial.established()
    bench.dial.close()
    assert (bench.dials[0].calls, bench.dials[1].calls) == ([], ["established", "close"])
    assert bench.dial.endpoint == FakeDial.endpoint
