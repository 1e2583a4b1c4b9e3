"""ZAP handler: it answers libzmq, which asks in each handshake whether to admit the peer (RFC 27).

    request  version | id | domain | address | identity | "CURVE" | public key
                                                        | "PLAIN" | user | password or auth token
    reply    version | id | "200" or "400" | text | user id | metadata

Public keys and passwords are checked by the native heartbeat thread, so that a peer is admitted while the loop is busy
(``heartbeat.pyx``, ``admit``); ``key_refusal`` is the same in Python, for the gateway. Auth tokens are checked on
the loop by ``TokenZapHandler``: without encryption, peers wait while the loop is busy.
"""

import asyncio
from collections.abc import Collection, Sequence

from zmqcluster.network.transport.security.auth_token import TOKEN_USER, TokenVerifier
from zmqcluster.network.transport.zeromq.socket_protocols import ZapSocket

VERSION = b"1.0"
DOMAIN = 2
MECHANISM_BY_LENGTH = {7: b"CURVE", 8: b"PLAIN"}  # the last frame is the public key or the password


def zap_reply(request: Sequence[bytes], problem: str | None) -> list[bytes]:
    """Return the frames of the reply: 200 without a problem, 400 with one. The peer learns only the status."""
    status, text = (b"200", b"OK") if problem is None else (b"400", problem.encode())
    return [VERSION, request[1], status, text, b"", b""]


def key_refusal(request: Sequence[bytes], keys: Collection[bytes]) -> str | None:
    """Return why a request is refused; None if it shows one of ``keys``: public keys of CURVE, passwords of PLAIN."""
    is_admitted = request[5:6] == [MECHANISM_BY_LENGTH.get(len(request))] and request[-1] in keys
    return None if is_admitted else "key not admitted"


def token_refusal(request: Sequence[bytes], tokens: TokenVerifier) -> str | None:
    """Return why a request is refused; None if it shows a valid auth token, which is used up by this."""
    if len(request) != 8 or request[5] != b"PLAIN" or request[6] != TOKEN_USER:
        return "no auth token"
    return tokens.refusal(request[DOMAIN], request[7])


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
