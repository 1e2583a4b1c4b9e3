"""Keys of registries and groups, compared exactly: 1, 1.0 and True are three keys.

A map holds a str as itself, and any other key as its encoded bytes, which are the same on every node.
"""

from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.errors import EncodeError
from zmqcluster.native.codec import without_notes
from zmqcluster.native.notes import ESSENTIAL

Key = str | bytes


def encode_key(key: Any) -> Key:
    """Return the user's ``key`` as the maps hold it.

    Raises:
        EncodeError: it can't be sent, such as a str with half a surrogate pair.
    """
    if type(key) is str and key.isascii():
        return key
    try:
        encoded = key_bytes(key)
    except EncodeError as error:
        raise EncodeError(error.path.replace("message", "the key", 1), error.problem) from None
    return key if type(key) is str else encoded


def key_bytes(key: Any) -> bytes:
    """Return the bytes of a key, without notes: equal keys may differ in them."""
    return without_notes(encode(key), ESSENTIAL)


def decode_key(key: Key) -> Any:
    """Return the user's key."""
    return decode(key) if isinstance(key, bytes) else key
