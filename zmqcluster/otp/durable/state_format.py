"""State format: the bytes that a store has of one durable server."""

from __future__ import annotations

from typing import Any

from zmqcluster.core import decode, encode

__all__ = ["decode_state", "encode_state"]


def encode_state(state: dict[str, Any]) -> bytes:
    """Return the bytes to save for the attributes of a server and the entries beside them."""
    return encode(state)


def decode_state(encoded: bytes) -> dict[str, Any]:
    """Return what ``encode_state`` was given."""
    return decode(encoded)  # type: ignore[return-value]
