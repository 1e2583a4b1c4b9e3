"""ZAP handler: it admits only requests with an accepted key or a valid auth token."""

import pytest

from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.network.transport.security.login import (
    TOKEN_USER,
    TokenVerifier,
    key_refusal,
    make_token,
    token_refusal,
    zap_reply,
)

KEY, OTHER = bytes(range(32)), bytes(range(32, 64))
KEYS = frozenset((KEY, OTHER))
REQUEST = [b"1.0", b"7", b"zmqcluster", b"10.0.0.7", b"", b"CURVE", KEY]


@pytest.mark.parametrize("key", [KEY, OTHER])
@pytest.mark.parametrize("admitted_keys", [[b"CURVE"], [b"PLAIN", b"anybody"]])
def test_each_accepted_key_is_admitted(admitted_keys: list[bytes], key: bytes) -> None:
    request = [*REQUEST[:5], *admitted_keys, key]
    assert zap_reply(request, key_refusal(request, KEYS)) == [b"1.0", b"7", b"200", b"OK", b"", b""]


@pytest.mark.parametrize(
    "request_frames",
    [
        [*REQUEST[:6], bytes(32)],
        [*REQUEST[:6], KEY[:31]],
        [*REQUEST[:6], KEY + b"\x00"],
        [*REQUEST[:6], b""],
        [*REQUEST, b""],
        [*REQUEST, KEY],
        [*REQUEST, KEY, KEY],
        REQUEST[:6],
        REQUEST[:3],
        [*REQUEST[:5], b"NULL"],
        [*REQUEST[:5], b"PLAIN", KEY],
        [*REQUEST[:5], b"PLAIN", b"user", b"password"],
    ],
)
def test_every_other_request_is_refused(request_frames: list[bytes]) -> None:
    refusal = key_refusal(request_frames, KEYS)
    assert zap_reply(request_frames, refusal) == [b"1.0", b"7", b"400", b"key not admitted", b"", b""]


def test_valid_token_is_admitted_once() -> None:
    keyring = Keyring("monster")
    tokens = TokenVerifier(keyring, lambda: 1_000_000)
    token = make_token(keyring.primary, b"links", 1_000_000, bytes(16))
    request = [b"1.0", b"7", b"links", b"10.0.0.7", b"", b"PLAIN", TOKEN_USER, token]
    assert token_refusal(request, tokens) is None
    assert token_refusal(request, tokens) == "a replay"


@pytest.mark.parametrize(
    "admitted_keys", [[b"PLAIN", b"user", b"password"], [b"PLAIN", TOKEN_USER], [b"NULL"], [b"CURVE", KEY]]
)
def test_request_without_a_token_is_refused(admitted_keys: list[bytes]) -> None:
    tokens = TokenVerifier(Keyring("monster"), lambda: 0)
    assert token_refusal([*REQUEST[:5], *admitted_keys], tokens) == "no auth token"
