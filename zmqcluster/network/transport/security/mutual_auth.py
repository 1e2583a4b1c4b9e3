"""Mutual authentication: both ends of a connection without encryption prove that they have the cookie.

    dialler                                                        acceptor
    ASK(version, key id, nonce a, own identity)   ------------->
                            <------- CHALLENGE(nonce b, own identity)
    PROOF(ASK, nonce b, mac "dialler")            ------------->     authenticated: its control frames count
    CONNECTED               <--------------- PROVED(mac "acceptor")

Both MACs are HMAC-SHA256 over the role, both nonces, both names and both incarnations. Neither is valid for another
connection, another incarnation of a node, or the other direction. The dialler proves first, so a stranger who connects
gets no MAC to guess the cookie from. Nonce b is a MAC of the connection and the ASK under a secret of this process, so
the acceptor remembers nothing until a valid proof arrives: open handshakes cost no memory, and a recorded PROOF does
not match the nonce of another connection. Source: erl_dist_protocol, which has the same order of proofs, with MD5 over
one nonce each.

Frames: u8 kind | ..., big endian. Rule: a malformed or unexpected frame is dropped; then the dialler's setup times out.
"""

import hmac
import secrets
import struct
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from zmqcluster.native.frame_io import FrameSender
from zmqcluster.network.transport.interface import Dial, DialEvent
from zmqcluster.network.transport.security.auth_mechanisms import Credentials, Mechanism
from zmqcluster.network.transport.security.keyring import ID_BYTES, CookieKey, Keyring

ASK, CHALLENGE, PROOF, PROVED = 0xA1, 0xA2, 0xA3, 0xA4
AUTH_KINDS = frozenset((ASK, CHALLENGE, PROOF, PROVED))
VERSION = 1
NONCE_BYTES, MAC_BYTES = 16, 32
AUTHENTICATED_MAX = 16_384  # connections remembered; the least recently used one is forgotten first

ASK_HEAD = struct.Struct(f">BB{ID_BYTES}s{NONCE_BYTES}s")  # kind, version, key id, nonce a
IDENTITY = struct.Struct(">QB")  # incarnation, length of the name

FINAL_EVENTS = (DialEvent.DISCONNECTED, DialEvent.AUTH_FAILED, DialEvent.HANDSHAKE_FAILED)


class Identity(NamedTuple):
    """One incarnation of a node."""

    name: str
    incarnation: int

    def pack(self) -> bytes:
        name = self.name.encode()
        return IDENTITY.pack(self.incarnation, len(name)) + name


def unpack_identity(content: bytes) -> Identity | None:
    """Return the identity in ``content``; None: it is malformed, or more follows."""
    if len(content) < IDENTITY.size:
        return None
    incarnation, size = IDENTITY.unpack_from(content)
    name = content[IDENTITY.size :]
    if len(name) != size:
        return None
    try:
        return Identity(name.decode(), incarnation)
    except UnicodeDecodeError:
        return None


def mac(key: CookieKey, role: bytes, ask: bytes, nonce_b: bytes, acceptor: bytes) -> bytes:
    """Return the MAC of one role; ``ask`` is the ASK frame, ``acceptor`` the packed identity of the acceptor."""
    parts = (b"zmqcluster/proof/1", role, ask, nonce_b, acceptor)
    return hmac.digest(key.proof, b"".join(struct.pack(">I", len(part)) + part for part in parts), "sha256")


class Prover:
    """The dialler's side of one connection.

    Args:
        key: of the cookie to prove.
        own: the identity of this node.
    """

    def __init__(self, key: CookieKey, own: Identity) -> None:
        self._key = key
        self._ask = ASK_HEAD.pack(ASK, VERSION, key.mark, secrets.token_bytes(NONCE_BYTES)) + own.pack()
        self._expected: bytes | None = None  # the acceptor's MAC
        self.acceptor: Identity | None = None  # authenticated once ``is_done``
        self.is_done = False

    def ask(self) -> bytes:
        """Return the first frame to send."""
        return self._ask

    def on_reply(self, frame: bytes) -> bytes | None:
        """Take a frame of the acceptor; return the frame to send next. ``is_done``: the acceptor has the cookie."""
        if frame[:1] == bytes((CHALLENGE,)) and self._expected is None:
            return self._prove(frame[1 : 1 + NONCE_BYTES], frame[1 + NONCE_BYTES :])
        if frame[:1] == bytes((PROVED,)) and self._expected is not None:
            self.is_done = hmac.compare_digest(frame[1:], self._expected)
        return None

    def _prove(self, nonce_b: bytes, acceptor: bytes) -> bytes | None:
        self.acceptor = unpack_identity(acceptor)
        if len(nonce_b) != NONCE_BYTES or self.acceptor is None:
            return None
        self._expected = mac(self._key, b"acceptor", self._ask, nonce_b, acceptor)
        return bytes((PROOF,)) + nonce_b + mac(self._key, b"dialler", self._ask, nonce_b, acceptor) + self._ask


class Verifier:
    """The acceptor's side of all connections: it knows which are authenticated, and as which node.

    Args:
        keyring: any of its keys is accepted.
        own: the identity of this node.
    """

    def __init__(self, keyring: Keyring, own: Identity) -> None:
        self._keyring = keyring
        self._own = own.pack()
        self._secret = secrets.token_bytes(32)
        self._authenticated: OrderedDict[bytes, Identity] = OrderedDict()  # by connection

    def identity(self, source: bytes) -> Identity | None:
        """Return the authenticated peer behind the connection ``source``."""
        found = self._authenticated.get(source)
        if found is not None:
            self._authenticated.move_to_end(source)
        return found

    def on_frame(self, source: bytes, frame: bytes) -> bytes | None:
        """Take an ASK or a PROOF; return the reply, if there is one."""
        if frame[:1] == bytes((ASK,)) and self._find_key(frame) is not None:
            return bytes((CHALLENGE,)) + self._nonce(source, frame) + self._own
        if frame[:1] == bytes((PROOF,)):
            return self._verify(source, frame[1 : 1 + NONCE_BYTES], frame[1 + NONCE_BYTES :])
        return None

    def _find_key(self, ask: bytes) -> CookieKey | None:
        if len(ask) < ASK_HEAD.size or unpack_identity(ask[ASK_HEAD.size :]) is None:
            return None
        _, version, key_id, _ = ASK_HEAD.unpack_from(ask)
        return self._keyring.find(key_id) if version == VERSION else None

    def _nonce(self, source: bytes, ask: bytes) -> bytes:
        return hmac.digest(self._secret, struct.pack(">I", len(source)) + source + ask, "sha256")[:NONCE_BYTES]

    def _verify(self, source: bytes, nonce_b: bytes, content: bytes) -> bytes | None:
        received_mac, ask = content[:MAC_BYTES], content[MAC_BYTES:]
        key = self._find_key(ask)
        if key is None or not hmac.compare_digest(nonce_b, self._nonce(source, ask)):
            return None
        if not hmac.compare_digest(received_mac, mac(key, b"dialler", ask, nonce_b, self._own)):
            return None
        self._remember(source, ask)
        return bytes((PROVED,)) + mac(key, b"acceptor", ask, nonce_b, self._own)

    def _remember(self, source: bytes, ask: bytes) -> None:
        dialler = unpack_identity(ask[ASK_HEAD.size :])
        assert dialler is not None
        self._authenticated[source] = dialler
        self._authenticated.move_to_end(source)
        if len(self._authenticated) > AUTHENTICATED_MAX:
            self._authenticated.popitem(last=False)


# --- the dial that authenticates


class DialOpener(Protocol):
    """Opens a ``SocketDial`` or ``DirectDial`` with the given credentials."""

    def __call__(
        self, credentials: Credentials, on_event: Callable[[DialEvent], None], on_reply: Callable[[bytes], None]
    ) -> Dial: ...


class AuthenticatedDial:
    """A ``Dial`` that tries several credentials, and is connected when both ends are authenticated.

        credentials 1 ──a dial──failed──> credentials 2 ──a dial──CONNECTED──> ASK ... PROVED ──> CONNECTED
                                                                       CURVE: at once ─────────────> CONNECTED

    There are several credentials while a cluster changes its cookie or its encryption; see ``auth_mechanisms``.
    Invariant: one CONNECTED is reported at most, and only the last failure.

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
