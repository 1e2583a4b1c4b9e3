"""msgpack codec of control messages. Only this module imports msgpack; messages of processes use the compiled codec.

A control message is a dict with str keys. Its values are None, bool, int, float, str, bytes, lists and dicts; a tuple
is encoded as a list. It may come from an unauthenticated peer. The decoder therefore refuses a message that is
too large, too deep or has other types, and lengths are checked before memory is allocated.
"""

from collections.abc import Callable, Mapping
from typing import Any, cast

import msgpack  # type: ignore[import-untyped]  # it ships no types

from zmqcluster.errors import DecodeError, EncodeError, FrameTooLarge
from zmqcluster.support.constants import CONTROL_BYTES_MAX

DEPTH_MAX = 8
SCALARS = (type(None), bool, int, float, str, bytes)


def pack(fields: Mapping[str, Any], limit_bytes: int = CONTROL_BYTES_MAX) -> bytes:
    """Return the bytes of a control message.

    Raises:
        EncodeError: a key is not a str, or a value has a type that is not allowed.
        FrameTooLarge: it takes more than ``limit_bytes``.
    """
    try:
        _check(dict(fields), 0)
        packed = cast(bytes, msgpack.packb(dict(fields), use_bin_type=True))
    except (TypeError, ValueError, OverflowError) as error:  # ValueError includes lone surrogates
        raise EncodeError("control message", str(error)) from None
    if len(packed) > limit_bytes:
        raise FrameTooLarge(len(packed), limit_bytes)
    return packed


def unpack(frame: bytes, limit_bytes: int = CONTROL_BYTES_MAX) -> dict[str, Any]:
    """Return the control message in ``frame``.

    Raises:
        DecodeError: it is longer than ``limit_bytes``, or not exactly one control message. ``offset`` is the position
            where reading stopped, or 0 if a value is not allowed.
    """
    if len(frame) > limit_bytes:
        raise DecodeError(limit_bytes, f"{len(frame)} bytes, but at most {limit_bytes} are allowed")
    unpacker = _unpacker(max(1, len(frame)))
    unpacker.feed(frame)
    try:
        fields = unpacker.unpack()
    except (ValueError, msgpack.UnpackException, TypeError, RecursionError) as error:
        raise DecodeError(unpacker.tell(), f"not a control message: {type(error).__name__}") from None
    if unpacker.tell() != len(frame):
        raise DecodeError(unpacker.tell(), f"{len(frame) - unpacker.tell()} bytes after the control message")
    if type(fields) is not dict:
        raise DecodeError(0, f"a control message is a dict, not {type(fields).__name__}")
    try:
        _check(fields, 0)
    except TypeError as error:
        raise DecodeError(0, str(error)) from None
    return fields


def pack_plain(value: object, substitute: Callable[[Any], Any]) -> bytes:
    """Return a payload of the gateway or of Channels. ``substitute`` replaces the values whose types msgpack lacks."""
    return cast(bytes, msgpack.packb(value, default=substitute))


def unpack_plain(payload: bytes) -> Any:
    """Return the value in a payload of the gateway. Raises ValueError, also for any extension type."""
    unpacker = _unpacker(max(1, len(payload)))
    unpacker.feed(payload)
    try:
        unpacker.skip()  # finds false lengths before lists are allocated for them
    except msgpack.OutOfData:
        raise ValueError("it is incomplete") from None
    return msgpack.unpackb(payload, strict_map_key=False, max_ext_len=0, ext_hook=_refuse_extension)


def unpack_trusted(payload: bytes) -> Any:
    """Return the value that a program with the cookie has given to ``pack_plain``."""
    return msgpack.unpackb(payload, strict_map_key=False)


def _refuse_extension(code: int, content: bytes) -> None:
    raise ValueError(f"the extension type {code} is not allowed")


def _unpacker(size_bytes: int) -> msgpack.Unpacker:
    return msgpack.Unpacker(
        raw=False,
        strict_map_key=True,
        max_buffer_size=size_bytes,
        max_str_len=size_bytes,
        max_bin_len=size_bytes,
        max_array_len=size_bytes,
        max_map_len=size_bytes,
        max_ext_len=0,
    )


def _check(value: object, depth: int) -> None:
    if depth > DEPTH_MAX:
        raise TypeError(f"nested deeper than {DEPTH_MAX}")
    if isinstance(value, dict):
        for key, part in value.items():
            if not isinstance(key, str):
                raise TypeError(f"a key is a str, not {type(key).__name__}")
            if type(part) not in SCALARS:  # nearly all are; a call for each would double the time
                _check(part, depth + 1)
    elif isinstance(value, list | tuple) and type(value) in (list, tuple):  # ExtType is a named tuple
        for part in value:
            if type(part) not in SCALARS:
                _check(part, depth + 1)
    elif not isinstance(value, SCALARS):
        raise TypeError(f"not allowed in a control message: {type(value).__name__}")
