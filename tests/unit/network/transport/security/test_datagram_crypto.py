"""Datagram authentication: signing and verifying; replays are tested in conformance/test_transport_security.py."""

import pytest

from zmqcluster.errors import DatagramRefused
from zmqcluster.network.transport.security.datagram_crypto import OVERHEAD_BYTES, TAG_BYTES, DatagramCrypto
from zmqcluster.network.transport.security.keyring import Keyring

NOW_MS = 1_700_000_000_000


def crypto(*cookies: str) -> DatagramCrypto:
    return DatagramCrypto(Keyring(*(cookies or ("monster",))), lambda: NOW_MS)


@pytest.mark.parametrize("content", [b"", b"\0", b"beat", bytes(range(256)) * 2, b"\xff" * 600])
def test_opened_content_equals_the_sealed_one(content: bytes) -> None:
    assert crypto().open(crypto().seal(content)) == content


def test_equal_contents_give_different_datagrams() -> None:
    content = b"orders@10.0.0.7:7101" * 5
    first, second = crypto().seal(content), crypto().seal(content)
    assert len(first) == len(content) + OVERHEAD_BYTES
    assert content in first
    assert first[-TAG_BYTES:] != second[-TAG_BYTES:]


def test_encrypted_datagram_of_a_node_that_is_too_old_then_refused() -> None:
    """Its tag is valid, so only the form keeps the ciphertext from being taken for content."""
    recorded = (
        "017933cacf0000018bcfe56800444b22c127bc503eae47734ffa36695285d3731b492cb15f221f00"
        "420e8f047e6e31c96a7f97e8f5cd22c5f72cfc19"
    )
    with pytest.raises(DatagramRefused):
        crypto().open(bytes.fromhex(recorded))


def test_primary_cookie_seals_and_every_accepted_one_opens() -> None:
    both, old, new = crypto("new", "old"), crypto("old"), crypto("new")
    assert both.open(old.seal(b"x")) == b"x"
    assert new.open(both.seal(b"x")) == b"x"
    with pytest.raises(DatagramRefused, match="cookie"):
        old.open(both.seal(b"x"))
