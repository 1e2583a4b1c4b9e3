"""Reference encoder: writes the same bytes as native/encoding/encode.pxi, by functions from value to bytes."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from typing import Any

from zmqcluster.errors import EncodeError, FrameTooLarge
from zmqcluster.native.declarations import find_by_class
from zmqcluster.native.encode_errors import describe_problem, path_to_problem
from zmqcluster.native.extension_types import (
    EXT_DATETIME,
    EXT_ENUM,
    EXT_FROZENSET,
    EXT_INT,
    EXT_MESSAGE,
    EXT_NOTED,
    EXT_PID,
    EXT_REF,
    EXT_SET,
    EXT_TIME,
    EXT_TUPLE,
    TO_PAYLOAD,
)
from zmqcluster.native.ids import Pid, Ref
from zmqcluster.native.message_types import MESSAGE_TYPES, STR_TYPES, MessageType
from zmqcluster.native.newer_types import check_newer_type
from zmqcluster.native.notes import DETAIL, ESSENTIAL, LAYOUT, Undecoded, zone_note
from zmqcluster.support.constants import DEPTH_MAX, MESSAGE_BYTES_MAX


def encode(value: object) -> bytes:
    """Return the bytes of ``value``, with only the notes that ``decode`` needs to make an equal one.

    Raises:
        EncodeError: a part of it cannot be sent; the error names the path to that part.
        FrameTooLarge: it takes more than MESSAGE_BYTES_MAX bytes.
    """
    return _checked(value, _Writer(keeps_layout=False))


def encode_noted(value: object) -> bytes:
    """Return the bytes of ``value`` with all notes, as a connection sends them."""
    return _checked(value, _NOTED)


def _checked(value: object, writer: _Writer) -> bytes:
    try:
        encoded = writer.value(value, 0)
    except EncodeError as error:
        raise EncodeError(path_to_problem(value, 0, _is_unencodable), error.problem) from None
    if len(encoded) > MESSAGE_BYTES_MAX:
        raise FrameTooLarge(len(encoded), MESSAGE_BYTES_MAX)
    return encoded


def encode_varint(value: int) -> bytes:
    """Return ``value``, of at most 64 bits, in LEB128: groups of 7 bits, lowest first."""
    if not 0 <= value < 1 << 64:
        raise OverflowError(f"{value} has more than 64 bits")
    groups = [value >> shift & 0x7F for shift in range(0, max(1, value.bit_length()), 7)]
    return bytes([group | 0x80 for group in groups[:-1]] + groups[-1:])


def _is_unencodable(value: object, depth: int) -> bool:
    try:
        _NOTED.value(value, depth)
    except EncodeError:
        return True
    return False


class _Writer:
    """Encodes values. Without ``keeps_layout`` it leaves out notes that have only names, except within other notes."""

    def __init__(self, keeps_layout: bool) -> None:
        self.keeps_layout = keeps_layout

    def value(self, value: Any, depth: int) -> bytes:
        cls = type(value)
        if cls in _BASIC_TYPES:
            return _BASIC_TYPES[cls](value)
        if cls in MESSAGE_TYPES or cls in (dict, list, tuple, set, frozenset):
            if depth >= DEPTH_MAX:
                raise EncodeError("message", f"nested deeper than {DEPTH_MAX}, or it contains itself")
            if cls in MESSAGE_TYPES:
                return self.message(value, MESSAGE_TYPES[cls], depth + 1)
            return self.container(value, depth + 1)
        if cls in TO_PAYLOAD:
            return _scalar(value, *TO_PAYLOAD[cls])
        if cls is memoryview:
            return _view(value)
        if cls in STR_TYPES:
            return _str(value)
        if find_by_class(cls) is not None or cls in TO_PAYLOAD:
            return self.value(value, depth)
        raise EncodeError("message", describe_problem(value))

    def container(self, value: Any, depth: int) -> bytes:
        if type(value) is dict:
            pairs = [self.value(key, depth) + self.value(part, depth) for key, part in value.items()]
            return _header(len(pairs), 0x80, 15, None, 0xDE) + b"".join(pairs)
        parts = [self.value(part, depth) for part in value]
        if type(value) is list:
            return _array(parts)
        if type(value) is tuple:
            return _extension(EXT_TUPLE, _array(parts))
        return _extension(EXT_SET if type(value) is set else EXT_FROZENSET, _array(sorted(parts)))

    def message(self, value: Any, message_type: MessageType, depth: int) -> bytes:
        if message_type.field_names is None:
            return _member(value, message_type)
        shape = message_type.shape
        if shape is None:
            return self.positional(message_type, (_field(value, name) for name in message_type.field_names), depth)
        values = shape.values(value)
        rank, pairs = shape.pairs(value, _NOTED.value, depth)
        if rank == LAYOUT and not self.keeps_layout:
            return self.positional(message_type, values, depth)
        content = _NOTED.positional(message_type, values, depth)
        return _noted(rank, content, _NOTED.container([*shape.names, *pairs], depth))

    def positional(self, message_type: MessageType, values: Iterable[object], depth: int) -> bytes:
        return _extension(EXT_MESSAGE, _array([_str(message_type.tag), *(self.value(part, depth) for part in values)]))


_NOTED = _Writer(keeps_layout=True)


def _field(value: object, name: str) -> object:
    if not hasattr(value, name):
        raise EncodeError("message", f"its field {name!r} is not set")
    return getattr(value, name)


def _member(value: Any, message_type: MessageType) -> bytes:
    is_single = message_type.cls._member_map_.get(value._name_) is value  # type: ignore[attr-defined]
    name = value._name_ if is_single else message_type.flags_name(value)
    if name is None:
        raise EncodeError("message", f"{value!r} is no member of its enum")
    content = _extension(EXT_ENUM, _array([_str(message_type.tag), _str(name)]))
    return content if is_single and not message_type.is_declared else _noted(ESSENTIAL, content, _array([]))


def _noted(rank: int, content: bytes, note: bytes) -> bytes:
    return _extension(EXT_NOTED, _int(rank) + content + note)


def _scalar(value: Any, code: int, write: Callable[[Any], bytes]) -> bytes:
    try:
        content = _extension(code, write(value))
    except ValueError as error:
        raise EncodeError("message", str(error)) from None
    note = zone_note(value) if code in (EXT_DATETIME, EXT_TIME) else None
    return content if note is None else _noted(DETAIL, content, _NOTED.container(note, 0))


def _header(length: int, short_tag: int, short_max: int, tag: int | None, tag16: int) -> bytes:
    """Return the shortest header: the length in the tag, or in 8 (if there is a ``tag``), 16 or 32 bits."""
    if length <= short_max:
        return bytes([short_tag | length])
    if tag is not None and length <= 0xFF:
        return bytes([tag, length])
    if length <= 0xFFFF:
        return struct.pack(">BH", tag16, length)
    return struct.pack(">BI", tag16 + 1, length)


def _str(value: str) -> bytes:
    try:
        text = value.encode()
    except UnicodeEncodeError:
        raise EncodeError("message", "a str with a lone surrogate has no UTF-8 form") from None
    return _header(len(text), 0xA0, 31, 0xD9, 0xDA) + text


def _bytes(value: bytes) -> bytes:
    return _header(len(value), 0, -1, 0xC4, 0xC5) + value


def _view(value: memoryview) -> bytes:
    check_newer_type(value)
    try:
        has_objects = any("O" in types for types in value.format.split(":")[::2])
    except ValueError:
        raise EncodeError("message", "the memoryview is released") from None
    if has_objects:
        raise EncodeError("message", "a memoryview of objects has only their addresses")
    return _bytes(bytes(value))


def _int(value: int) -> bytes:
    if -32 <= value < 0x80:
        return bytes([value & 0xFF])
    formats = [(0xCC, "B"), (0xCD, "H"), (0xCE, "I"), (0xCF, "Q")]
    if value < 0:
        formats = [(0xD0, "b"), (0xD1, "h"), (0xD2, "i"), (0xD3, "q")]
    for tag, number in formats:
        try:
            return struct.pack(f">B{number}", tag, value)
        except struct.error:
            continue
    bits = (value if value >= 0 else ~value).bit_length()
    return _extension(EXT_INT, value.to_bytes(bits // 8 + 1, "big", signed=True))


def _extension(code: int, payload: bytes) -> bytes:
    if len(payload) <= 0xFF:
        return struct.pack(">BBb", 0xC7, len(payload), code) + payload
    return struct.pack(">BIb", 0xC9, len(payload), code) + payload


def _array(parts: Iterable[bytes]) -> bytes:
    parts = list(parts)
    return _header(len(parts), 0x90, 15, None, 0xDC) + b"".join(parts)


def _identifier(value: Pid | Ref) -> bytes:
    code = EXT_PID if type(value) is Pid else EXT_REF
    return _extension(code, _str(value.node) + _int(value.incarnation) + _int(value.id))


_BASIC_TYPES: dict[type, Callable[[Any], bytes]] = {
    type(None): lambda value: b"\xc0",
    bool: lambda value: b"\xc3" if value else b"\xc2",
    int: _int,
    float: lambda value: struct.pack(">Bd", 0xCB, value),
    str: _str,
    bytes: _bytes,
    Pid: _identifier,
    Ref: _identifier,
    Undecoded: lambda value: value.content,
}
