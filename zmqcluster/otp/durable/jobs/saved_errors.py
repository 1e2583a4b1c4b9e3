"""The stored form of a step's exception, so that each attempt takes the same ``except`` branch as the first.

A copy has the class of the exception, or the nearest base that this program has and can build, and those arguments and
attributes that can be encoded. Nothing is imported for it, and no ``__init__`` is called.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.errors import DecodeError, EncodeError
from zmqcluster.native.wire_names import wire_name
from zmqcluster.otp.durable.rows.stored_format import encode_value

__all__ = ["decode_error", "encode_error", "text_of"]

TEXT_LENGTH_MAX = 1_000
ATTRIBUTES_BYTES_MAX = 64 * 1024
MEMBERS_MAX = 100  # of an ExceptionGroup


def text_of(error: BaseException) -> str:
    """Return the text of an error, even if its ``__str__`` raises or has lone surrogates."""
    try:
        text = f"{error}, first {error.exceptions[0]!r}" if isinstance(error, ExceptionGroup) else str(error)
        return text[:TEXT_LENGTH_MAX].encode(errors="replace").decode()
    except Exception:
        return f"<a {type(error).__name__} whose __str__ raises>"


def encode_error(error: Exception) -> bytes:
    attributes: dict[str, bytes] = {}
    left_bytes = ATTRIBUTES_BYTES_MAX
    for name, value in (("args", error.args), *vars(error).items()):
        with suppress(EncodeError):
            if len(encoded := encode_value(value)) <= left_bytes:
                attributes[name] = encoded
                left_bytes -= len(encoded)
    members: list[bytes] = []
    if isinstance(error, ExceptionGroup):
        attributes["args"] = encode((error.message[:TEXT_LENGTH_MAX].encode(errors="replace").decode(),))
        members = [encode_error(each) for each in error.exceptions[:MEMBERS_MAX]]
    return encode(([wire_name(each) for each in type(error).__mro__], text_of(error), attributes, members))


def decode_error(encoded: bytes) -> Exception:
    """Return a copy of what ``encode_error`` was given."""
    saved: Any = decode(encoded)
    names, text, stored, members = saved
    attributes: dict[str, Any] = {"args": (text,)}
    for name, value in stored.items():
        with suppress(DecodeError):  # this release lacks its class
            attributes[name] = decode(value)
    arguments = attributes.pop("args")
    if members:
        arguments = (*arguments, [decode_error(each) for each in members])
    classes = _classes(set(names), [Exception])
    for name in names:
        with suppress(Exception):  # the program lacks this class, or it needs what was not stored: try its base
            error = classes[name].__new__(classes[name], *arguments)
            error.args = arguments
            vars(error).update(attributes)
            str(error)
            return error
    return Exception(text)


def _classes(names: set[str], roots: Iterable[type[Exception]]) -> dict[str, type[Exception]]:
    """Return the classes with these names. With each of its classes ``names`` has the bases."""
    found: dict[str, type[Exception]] = {}
    for cls in roots:
        if (name := wire_name(cls)) in names:
            found |= {name: cls, **_classes(names, cls.__subclasses__())}
    return found
