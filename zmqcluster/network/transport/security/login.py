"""Logins: what a connection shows in its ZMTP handshake before its first frame is read, and the check of that.

A connection with CURVE shows its public key. The others show a user and a password, by the mechanism PLAIN:

    credentials             user                 password
    LOCAL, over ipc         zmqcluster/local     derived from the cookie
    CHALLENGE               zmqcluster/1         an *auth token*, which is valid once; see ``make_token``

In each handshake, libzmq asks a *ZAP handler* whether to admit the peer (RFC 27):

    request  version | id | domain | address | identity | "CURVE" | public key
                                                        | "PLAIN" | user | password or auth token
    reply    version | id | "200" or "400" | text | user id | metadata

Public keys and passwords are checked by the native heartbeat thread, so that a peer is admitted while the loop is busy
(``heartbeat.pyx``, ``admit``); ``key_refusal`` is the same in Python, for the gateway. Auth tokens are checked on
the loop by ``TokenZapHandler``: without encryption, peers wait while the loop is busy.
"""

import asyncio
import hmac
import secrets
import struct
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from zmqcluster.network.transport.security.auth_mechanisms import Credentials, Mechanism
from zmqcluster.network.transport.security.keyring import ID_BYTES, CookieKey, Keyring
from zmqcluster.network.transport.zeromq.socket_protocols import ZapSocket

LOCAL_USER = b"zmqcluster/local"
NONCE_BYTES = 16
OTHER_COOKIE = "it has another cookie than ours"

TOKEN_USER = b"zmqcluster/1"
WINDOW_MS = 120_000  # of a token. Clocks of machines without NTP drift apart by seconds a day
TOKENS_MAX = 65_536  # tokens remembered per window; a node that reconnects 100 times a second uses fewer
HEAD = struct.Struct(f">{ID_BYTES}sQ16s")
MAC_BYTES = 32

ZAP_VERSION = b"1.0"
DOMAIN_FRAME = 2  # of a ZAP request
MECHANISM_BY_LENGTH = {7: b"CURVE", 8: b"PLAIN"}  # the last frame is the public key or the password


class Login(NamedTuple):
    """User and password of PLAIN."""

    user: bytes
    password: bytes


def make_login(credentials: Credentials, domain: bytes) -> Login | None:
    """Return the login for a socket of the ZAP domain ``domain``; None: the mechanism is not PLAIN."""
    if credentials.key is None or credentials.mechanism is Mechanism.CURVE:
        return None
    if credentials.mechanism is Mechanism.LOCAL:
        return Login(LOCAL_USER, credentials.key.local)
    stamp_ms = time.time_ns() // 1_000_000
    return Login(TOKEN_USER, make_token(credentials.key, domain, stamp_ms, secrets.token_bytes(NONCE_BYTES)))


def login_refusal(login: Login, domain: bytes, keyring: Keyring, tokens: TokenVerifier | None) -> str | None:
    """Return why a login over ipc is refused; None: it is admitted. Threadsafe.

    Args:
        tokens: None: the password is the one of ``LOCAL``.
    """
    if tokens is not None:
        return tokens.refusal(domain, login.password) if login.user == TOKEN_USER else "no auth token"
    is_admitted = any(hmac.compare_digest(login.password, key.local) for key in keyring.keys)
    return None if is_admitted else OTHER_COOKIE


# --- auth tokens


def make_token(key: CookieKey, domain: bytes, stamp_ms: int, nonce: bytes) -> bytes:
    """Return a token for the ZAP domain ``domain``; ``nonce`` is 16 random bytes.

        u32 key id | u64 stamp_ms | 16 random | HMAC of these and the ZAP domain      in hex, as the password of PLAIN

    A token proves that somebody had the cookie moments ago. It is valid once at each node, until the node restarts: it
    names no receiver, because nodes of the last release would then refuse it. It keeps strangers from sending and
    subscribing, but not those who record one and use it at another node within two minutes. It does not authenticate
    the peer: that is done over the open connection, in both directions, by ``mutual_auth``.
    """
    head = HEAD.pack(key.mark, stamp_ms, nonce)
    return (head + _mac(key, domain, head)).hex().encode()


def _mac(key: CookieKey, domain: bytes, head: bytes) -> bytes:
    return hmac.digest(key.token, b"ticket " + domain + b"\0" + head, "sha256")


class TokenVerifier:
    """Verifies the tokens of one node's peers, in any thread.

    Args:
        keyring: a token made with any of its keys is valid.
        clock_ms: the time of day, which all nodes share.
    """

    def __init__(self, keyring: Keyring, clock_ms: Callable[[], int]) -> None:
        self._keyring = keyring
        self._clock_ms = clock_ms
        self._replay_guard = ReplayGuard(WINDOW_MS, TOKENS_MAX)
        self._lock = threading.Lock()

    def refusal(self, domain: bytes, token: bytes) -> str | None:
        """Return why ``token`` is refused. None: it is valid, and will be refused as a replay from now on."""
        try:
            content = bytes.fromhex(token.decode("ascii"))
        except ValueError:
            return "no auth token"
        if len(content) != HEAD.size + MAC_BYTES:
            return "no auth token"
        key_id, stamp_ms, nonce = HEAD.unpack_from(content)
        key = self._keyring.find(key_id)
        if key is None or not hmac.compare_digest(_mac(key, domain, content[: HEAD.size]), content[HEAD.size :]):
            return "another cookie than ours"
        with self._lock:
            return self._replay_guard.refusal(nonce, stamp_ms, self._clock_ms())


class ReplayGuard:
    """Accepts a signed message with a timestamp and a nonce once, within ``window_ms`` before or after the present.

        stamp before or after the window ──> refused      nonce seen ──> refused      else ──> accepted and remembered

    Invariant: a nonce is remembered for as long as its stamp is within the window, so a replay is always refused.
    Rule: only messages that were signed with an accepted key get here, so strangers cost no memory.

    Args:
        window_ms: the largest difference of two clocks plus the time of a message in transit.
        count_max: nonces remembered at once; above it all messages are refused until the oldest nonce has expired.
    """

    def __init__(self, window_ms: int, count_max: int) -> None:
        self._window_ms = window_ms
        self._count_max = count_max
        self._expiry_ms: OrderedDict[bytes, int] = OrderedDict()  # by nonce

    def __len__(self) -> int:
        return len(self._expiry_ms)

    def refusal(self, nonce: bytes, stamp_ms: int, now_ms: int) -> str | None:
        """Return why a message is refused. None: it is accepted, and its nonce is remembered."""
        self._forget_expired(now_ms)
        ahead_ms = stamp_ms - now_ms
        if abs(ahead_ms) > self._window_ms:
            return f"its clock and ours differ by {ahead_ms / 1000:+.0f} s, or it is a replay"
        if nonce in self._expiry_ms:
            return "a replay"
        if len(self._expiry_ms) >= self._count_max:
            return "too many at once"
        self._expiry_ms[nonce] = now_ms + 2 * self._window_ms
        return None

    def _forget_expired(self, now_ms: int) -> None:
        """Forget the expired nonces, which are the oldest.

        After the clock was set back, the expiry of the old nonces is too far in the future. They are forgotten when the
        limit is reached; otherwise every message would be refused until that time.
        """
        while self._expiry_ms:
            expiry_ms = next(iter(self._expiry_ms.values()))
            is_from_later_clock = expiry_ms > now_ms + 2 * self._window_ms
            if expiry_ms > now_ms and not (is_from_later_clock and len(self._expiry_ms) >= self._count_max):
                return
            self._expiry_ms.popitem(last=False)


# --- ZAP


def zap_reply(request: Sequence[bytes], problem: str | None) -> list[bytes]:
    """Return the frames of the reply: 200 without a problem, 400 with one. The peer learns only the status."""
    status, text = (b"200", b"OK") if problem is None else (b"400", problem.encode())
    return [ZAP_VERSION, request[1], status, text, b"", b""]


def key_refusal(request: Sequence[bytes], keys: Collection[bytes]) -> str | None:
    """Return why a request is refused; None if it shows one of ``keys``: public keys of CURVE, passwords of PLAIN."""
    is_admitted = request[5:6] == [MECHANISM_BY_LENGTH.get(len(request))] and request[-1] in keys
    return None if is_admitted else "key not admitted"


def token_refusal(request: Sequence[bytes], tokens: TokenVerifier) -> str | None:
    """Return why a request is refused; None if it shows a valid auth token, which is used up by this."""
    if len(request) != 8 or request[5] != b"PLAIN" or request[6] != TOKEN_USER:
        return "no auth token"
    return tokens.refusal(request[DOMAIN_FRAME], request[7])


class TokenZapHandler:
    """Checks the auth tokens of connections without encryption. The caller that opened ``socket`` closes it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, socket: ZapSocket, tokens: TokenVerifier) -> None:
        self.last_problem = "it has no auth token"
        self._loop = loop
        self._socket = socket
        self._tokens = tokens
        self._is_closed = False
        loop.add_reader(socket.fd, self._on_ready)
        loop.call_soon(self._on_ready)

    def close(self) -> None:
        self._is_closed = True
        self._loop.remove_reader(self._socket.fd)

    def _on_ready(self) -> None:
        while not self._is_closed and (request := self._socket.receive()) is not None:
            problem = token_refusal(request, self._tokens)
            self.last_problem = problem or self.last_problem
            self._socket.reply(zap_reply(request, problem))
