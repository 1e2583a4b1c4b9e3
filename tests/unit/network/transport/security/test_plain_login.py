"""PLAIN logins: made with the credentials of a dial, checked with the keyring of the acceptor."""

import time

import pytest

from zmqcluster.network.transport.security.auth_mechanisms import Credentials, Mechanism
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.network.transport.security.login import Login, TokenVerifier, login_refusal, make_login

OURS, OTHERS = Keyring("ours", "the next one"), Keyring("another")
DOMAIN = b"frames"


def tokens() -> TokenVerifier:
    return TokenVerifier(OURS, lambda: time.time_ns() // 1_000_000)


@pytest.mark.parametrize("mechanism", [Mechanism.LOCAL, Mechanism.CHALLENGE])
def test_each_key_of_the_keyring_is_admitted_and_no_other(mechanism: Mechanism) -> None:
    verifier = tokens() if mechanism is Mechanism.CHALLENGE else None
    for key in OURS.keys:
        login = make_login(Credentials(mechanism, key), DOMAIN)
        assert login is not None
        assert login_refusal(login, DOMAIN, OURS, verifier) is None
    other = make_login(Credentials(mechanism, OTHERS.primary), DOMAIN)
    assert other is not None
    assert "another cookie" in str(login_refusal(other, DOMAIN, OURS, verifier))


def test_local_password_is_no_token_and_a_token_counts_once() -> None:
    local = make_login(Credentials(Mechanism.LOCAL, OURS.primary), DOMAIN)
    token = make_login(Credentials(Mechanism.CHALLENGE, OURS.primary), DOMAIN)
    assert local is not None and token is not None
    verifier = tokens()
    assert login_refusal(local, DOMAIN, OURS, verifier) == "no auth token"
    assert login_refusal(Login(token.user, b"\xff"), DOMAIN, OURS, verifier) == "no auth token"
    assert login_refusal(token, DOMAIN, OURS, verifier) is None
    assert login_refusal(token, DOMAIN, OURS, verifier) == "a replay"


def test_other_mechanisms_have_no_login() -> None:
    assert make_login(Credentials(Mechanism.NULL), DOMAIN) is None
    assert make_login(Credentials(Mechanism.CURVE, OURS.primary), DOMAIN) is None
