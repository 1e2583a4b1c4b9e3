"""Authenticated dial: it tries several credentials, and is connected when both ends are authenticated.

    credentials 1 ──a dial──failed──> credentials 2 ──a dial──CONNECTED──> ASK ... PROVED ──> CONNECTED
                                                                   CURVE: at once ─────────────> CONNECTED

There are several credentials while a cluster changes its cookie or its encryption; see ``auth_mechanisms``.
Invariant: one CONNECTED is reported at most, and only the last failure.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from zmqcluster.native.frame_io import FrameSender
from zmqcluster.network.transport.interface import Dial, DialEvent
from zmqcluster.network.transport.security.auth_mechanisms import Credentials, Mechanism
from zmqcluster.network.transport.security.mutual_auth import Identity, Prover

FINAL_EVENTS = (DialEvent.DISCONNECTED, DialEvent.AUTH_FAILED, DialEvent.HANDSHAKE_FAILED)


class DialOpener(Protocol):
    """Opens a ``SocketDial`` or ``DirectDial`` with the given credentials."""

    def __call__(
        self, credentials: Credentials, on_event: Callable[[DialEvent], None], on_reply: Callable[[bytes], None]
    ) -> Dial: ...


class AuthenticatedDial:
    """See ``transport.interface.Dial``.

    Args:
        credentials: to try one after the other; at least one.
        own: the identity of this node, for mutual authentication.
        on_accepted: takes the credentials that the peer accepted.
    """

    def __init__(
        self,
        open_dial: DialOpener,
        credentials: Sequence[Credentials],
        own: Identity,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
        on_accepted: Callable[[Credentials], None],
    ) -> None:
        self._open_dial = open_dial
        self._untried = list(credentials)
        self._own = own
        self._on_event = on_event
        self._on_reply = on_reply
        self._on_accepted = on_accepted
        self._is_authenticated = False
        self._is_closed = False
        self._try_next()

    @property
    def endpoint(self) -> str:
        return self._dial.endpoint

    @property
    def frame_sender(self) -> FrameSender:
        return self._dial.frame_sender

    @property
    def identity(self) -> Identity | None:
        """The authenticated peer; None if the mechanism proves only the cookie, as CURVE does."""
        return self._prover.acceptor if self._prover and self._is_authenticated else None

    def established(self, source: bytes = b"") -> None:
        self._dial.established(source)

    def close(self) -> None:
        self._is_closed = True
        self._dial.close()

    def _try_next(self) -> None:
        self._credentials = self._untried.pop(0)
        self._prover = self._new_prover() if self._credentials.mechanism is Mechanism.CHALLENGE else None
        self._dial = self._open_dial(self._credentials, self._on_dial_event, self._on_dial_reply)

    def _new_prover(self) -> Prover:
        assert self._credentials.key is not None
        return Prover(self._credentials.key, self._own)

    def _on_dial_event(self, event: DialEvent) -> None:
        if self._is_authenticated or event is DialEvent.REFUSED:
            self._on_event(event)
        elif event is DialEvent.CONNECTED and self._prover:
            self._dial.frame_sender.push_bytes(self._prover.ask())
        elif event is DialEvent.CONNECTED:
            self._on_authenticated()
        elif event in FINAL_EVENTS and self._untried:
            self._try_next()
        elif event in FINAL_EVENTS:  # DISCONNECTED: during mutual authentication
            self._on_event(DialEvent.AUTH_FAILED if event is DialEvent.DISCONNECTED else event)

    def _on_dial_reply(self, frame: bytes) -> None:
        if self._is_authenticated or self._prover is None:
            self._on_reply(frame)
            return
        answer = self._prover.on_reply(frame)
        if answer is not None:
            self._dial.frame_sender.push_bytes(answer)
        elif self._prover.is_done:
            self._on_authenticated()

    def _on_authenticated(self) -> None:
        self._is_authenticated = True
        self._on_accepted(self._credentials)
        if not self._is_closed:
            self._on_event(DialEvent.CONNECTED)
