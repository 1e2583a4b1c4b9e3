"""Names of locks: a separate namespace among the strong names.

A lock is held like a name, but no node publishes it, and no lookup finds it.
"""

from typing import Any

from zmqcluster.network.protocol.replication.keys import Key, decode_key, encode_key, key_bytes

LOCK = b"\xc1"  # no encoded value begins with it


def lock_name(key: Any) -> Key:
    """Return the name of the lock ``key``. Raises EncodeError."""
    encode_key(key)  # its error names the key
    return LOCK + key_bytes(key)


def is_lock(name: Key) -> bool:
    return isinstance(name, bytes) and name.startswith(LOCK)


def user_key(name: Key) -> Any:
    """Return the key that the user gave for a name or a lock."""
    return decode_key(name.removeprefix(LOCK) if isinstance(name, bytes) else name)
