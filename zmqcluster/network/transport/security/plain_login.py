"""PLAIN logins: the user and password that a connection without CURVE shows before its first frame is read.

credentials             user                 password
LOCAL, over ipc         zmqcluster/local     derived from the cookie
CHALLENGE               zmqcluster/1         an auth token, valid once; see ``auth_token``
"""

import hmac
import secrets
import time
from typing import NamedTuple

from zmqcluster.network.transport.security.auth_mechanisms import Credentials, Mechanism
from zmqcluster.network.transport.security.auth_token import TOKEN_USER, TokenVerifier, make_token
from zmqcluster.network.transport.security.keyring import Keyring

LOCAL_USER = b"zmqcluster/local"
NONCE_BYTES = 16
OTHER_COOKIE = "it has another cookie than ours"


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
