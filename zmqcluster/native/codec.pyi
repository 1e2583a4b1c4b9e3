"""Types of the compiled codec: see codec.pyx, and zmqcluster/reference for the same in plain Python."""

from collections.abc import Callable
from typing import TypeVar

from zmqcluster.native.long_payload import LongPayload, Payload
from zmqcluster.native.message_types import message as message
from zmqcluster.native.message_types import register_message as register_message
from zmqcluster.native.message_types import register_str as register_str

__all__ = [
    "ENUM_HEADER",
    "decode",
    "decode_stored",
    "decode_varint",
    "encode",
    "encode_declaring",
    "encode_noted",
    "encode_payload",
    "encode_stored",
    "encode_varint",
    "join_notes",
    "message",
    "register_message",
    "register_str",
    "split_notes",
    "split_parts",
    "split_values",
    "viewable",
    "with_enum_header",
    "without_notes",
]

_C = TypeVar("_C", bound=bytes | memoryview)

ENUM_HEADER: str

def encode(value: object) -> bytes: ...
def decode(data: Payload | bytearray | memoryview) -> object: ...
def encode_stored(value: object) -> tuple[bytes, bool]: ...
def decode_stored(data: bytes) -> object: ...
def encode_varint(value: int) -> bytes: ...
def decode_varint(data: bytes) -> int: ...
def encode_declaring(value: object) -> bytes: ...
def encode_noted(value: object) -> tuple[bytes, bool]: ...
def encode_payload(
    value: object, allocate: Callable[[int], LongPayload | None], prefix: bytes | None = None
) -> Payload: ...
def with_enum_header(prefix: bytes, enum_values: str) -> bytes: ...
def without_notes(encoded: bytes, rank_max: int) -> bytes: ...
def split_notes(encoded: bytes) -> tuple[bytes, list[bytes], bytes]: ...
def join_notes(encoded: bytes, table: list[bytes], indexes: bytes) -> bytes: ...
def split_parts(encoded: _C) -> list[_C]: ...
def split_values(encoded: _C, count: int) -> list[_C]: ...
def viewable(payload: Payload) -> memoryview: ...
