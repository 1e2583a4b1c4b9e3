"""Auth tokens: each is valid once, for a short time, for one ZAP domain, and only with the cookie."""

import pytest

from zmqcluster.network.transport.security.keyring import Keyring, derive_key
from zmqcluster.network.transport.security.login import WINDOW_MS, TokenVerifier, make_token

NOW_MS = 1_700_000_000_000
DOMAIN = b"links"
NONCE = bytes(range(16))


class Clock:
    def __init__(self) -> None:
        self.now_ms = NOW_MS

    def __call__(self) -> int:
        return self.now_ms


def verifier(*cookies: str) -> tuple[TokenVerifier, Clock]:
    clock = Clock()
    return TokenVerifier(Keyring(*(cookies or ("monster",))), clock), clock


def token(cookie: str = "monster", stamp_ms: int = NOW_MS, domain: bytes = DOMAIN, nonce: bytes = NONCE) -> bytes:
    return make_token(derive_key(cookie), domain, stamp_ms, nonce)


def test_token_is_valid_once() -> None:
    tokens, _ = verifier()
    assert tokens.refusal(DOMAIN, token()) is None
    assert tokens.refusal(DOMAIN, token()) == "a replay"
    assert tokens.refusal(DOMAIN, token(nonce=bytes(16))) is None


def test_token_of_every_accepted_cookie_is_valid() -> None:
    tokens, _ = verifier("new", "old")
    assert tokens.refusal(DOMAIN, token("old")) is None
    assert tokens.refusal(DOMAIN, token("new", nonce=bytes(16))) is None
    assert tokens.refusal(DOMAIN, token("older")) == "another cookie than ours"


def test_recorded_token_is_refused_after_the_window() -> None:
    tokens, clock = verifier()
    clock.now_ms += WINDOW_MS + 1
    assert "clock" in str(tokens.refusal(DOMAIN, token()))


def test_token_of_another_domain_is_refused() -> None:
    tokens, _ = verifier()
    assert tokens.refusal(b"gossip", token()) == "another cookie than ours"


def test_token_with_a_changed_bit_is_refused() -> None:
    tokens, _ = verifier()
    content = bytes.fromhex(token().decode())
    for place in range(len(content)):
        changed = bytearray(content)
        changed[place] ^= 1
        assert tokens.refusal(DOMAIN, bytes(changed).hex().encode()) is not None
    assert tokens.refusal(DOMAIN, token()) is None  # not used up by the changed ones


@pytest.mark.parametrize("malformed", [b"", b"zz", b"\xff", token()[:-2], token() + b"00", b"0" * 120])
def test_malformed_token_is_refused(malformed: bytes) -> None:
    tokens, _ = verifier()
    assert tokens.refusal(DOMAIN, malformed) is not None


def test_token_fits_into_a_password_of_zmtp() -> None:
    assert len(token()) <= 255
