"""Key derivation: equal cookies give equal keys, and other cookies give others."""

import hashlib
import hmac

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.security.keyring import derive_key


def test_key_of_a_cookie_never_changes() -> None:
    # Nodes of all releases must derive the same key: a change of this value is a change of the protocol.
    assert derive_key("monster").curve.hex() == "a0184429e4a1b6e7475aff01139b3d39aa4257a5251ca509024c15b4abecf944"


def test_strong_cookie_then_its_keys_cost_more_and_each_has_a_label() -> None:
    key = derive_key("scrypt17:monster")
    root = hashlib.scrypt(b"scrypt17:monster", salt=b"zmqcluster/curve/1", n=2**17, r=8, p=1, maxmem=2**28, dklen=32)
    keys = [key.curve, key.local, key.proof, key.token, key.seal]
    assert len(set(keys)) == 5 and root[1:31] not in {each[1:31] for each in keys}
    assert key.proof == hmac.digest(root, b"zmqcluster/1 proof", "sha256")
    assert key.curve.hex() == "d8df9f26e7713a852782952b9bc908ed8e3ce0afe84164658a4323e2acd98974"


def test_text_and_its_bytes_are_the_same_cookie() -> None:
    assert derive_key("Zakāt").curve == derive_key("Zakāt".encode()).curve


def test_another_cookie_has_another_key() -> None:
    assert derive_key("monster").curve != derive_key("Monster").curve


@pytest.mark.parametrize("cookie", ["", b""])
def test_empty_cookie_is_a_config_error(cookie: str | bytes) -> None:
    with pytest.raises(ConfigError, match="empty"):
        derive_key(cookie)


def test_cookie_of_another_type_is_a_config_error() -> None:
    with pytest.raises(ConfigError, match="a cookie is text or bytes, not int"):
        derive_key(5)  # type: ignore[arg-type]


def test_cookie_from_an_argument_that_is_not_utf_8_is_its_bytes() -> None:
    assert derive_key(b"caf\xe9".decode(errors="surrogateescape")) == derive_key(b"caf\xe9")
