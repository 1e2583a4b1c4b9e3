"""Reference decoder: reads the same bytes and raises the same errors as native/encoding/decode.pxi."""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import partial
from typing import Any

from tests.reference.encoder import encode
from zmqcluster.errors import DecodeError
from zmqcluster.native.declarations import find_by_tag, unknown_tag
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
    FROM_PAYLOAD,
)
from zmqcluster.native.ids import Pid, Ref
from zmqcluster.native.message_types import MessageType
from zmqcluster.native.notes import ESSENTIAL, Undecoded, with_zone
from zmqcluster.support.constants import DEPTH_MAX

# The struct format of the number or length that follows the tags 0xc0 to 0xdf.
_FIXED = [None, None, None, None, ">B", ">H", ">I", ">B", ">H", ">I", ">f", ">d", ">B", ">H", ">I", ">Q"]
_FIXED += [">b", ">h", ">i", ">q", None, None, None, None, None, ">B", ">H", ">I", ">H", ">I", ">H", ">I"]


def decode(data: bytes | bytearray | memoryview) -> object:
    """Return the value whose bytes ``data`` is.

    Raises:
        DecodeError: it is not exactly one well-formed value; ``offset`` is where the innermost malformed one begins.
    """
    reader = _Reader(bytes(memoryview(data)))
    value = reader.value(0)
    if reader.left:
        raise DecodeError(reader.at, f"{reader.left} bytes after the value")
    return value


def decode_varint(data: bytes) -> int:
    """Return the number whose bytes ``data`` is.

    Raises:
        DecodeError: it is not exactly one number of at most 64 bits.
    """
    value = 0
    for at, byte in enumerate(data[:10]):
        value |= (byte & 0x7F) << 7 * at
        if byte >= 0x80:
            continue
        if value >= 1 << 64:
            break
        if data[at + 1 :]:
            raise DecodeError(at + 1, f"{len(data) - at - 1} bytes after the value")
        return value
    raise DecodeError(0, "a number is cut off" if len(data) < 10 else "a number exceeds 64 bits")


class _Reader:
    """Reads values one after the other from ``data[at:end]``."""

    def __init__(self, data: bytes, at: int = 0, end: int | None = None) -> None:
        self.data = data
        self.at = at
        self.end = len(data) if end is None else end

    @property
    def left(self) -> int:
        return self.end - self.at

    def value(self, depth: int) -> object:
        start, tag = self.tag()
        if tag < 0x80:
            return tag
        if tag >= 0xE0:
            return tag - 0x100
        if tag < 0xC0:
            return self.short(start, tag, depth)
        if tag in _CONSTANTS:
            return _CONSTANTS[tag]
        if tag == 0xC1:
            raise DecodeError(start, "0xc1 is the tag of nothing")
        number = self.fixed(start, tag)
        if tag in _LENGTHS:
            return _LENGTHS[tag](self, start, number, depth)
        if 0xD4 <= tag <= 0xD8:
            return self.get_extension(start, 1 << (tag - 0xD4), depth)
        return number

    def short(self, start: int, tag: int, depth: int) -> object:
        if tag < 0x90:
            return self.get_dict(start, tag & 15, depth)
        return self.get_list(start, tag & 15, depth) if tag < 0xA0 else self.get_str(start, tag & 31, depth)

    def tag(self) -> tuple[int, int]:
        if not self.left:
            raise DecodeError(self.at, "a value is missing")
        self.at += 1
        return self.at - 1, self.data[self.at - 1]

    def need(self, start: int, size_bytes: int) -> None:
        if self.left < size_bytes:
            raise DecodeError(start, f"cut off: {size_bytes} bytes needed, {self.left} left")

    def nesting(self, start: int, depth: int) -> None:
        if depth >= DEPTH_MAX:
            raise DecodeError(start, f"nested deeper than {DEPTH_MAX}")

    def take(self, start: int, size_bytes: int) -> bytes:
        self.need(start, size_bytes)
        self.at += size_bytes
        return self.data[self.at - size_bytes : self.at]

    def fixed(self, start: int, tag: int) -> Any:
        layout = _FIXED[tag - 0xC0]
        return 0 if layout is None else struct.unpack(layout, self.take(start, struct.calcsize(layout)))[0]

    def get_str(self, start: int, size_bytes: int, depth: int = 0) -> str:
        content = self.take(start, size_bytes)
        try:
            return content.decode()
        except UnicodeDecodeError:
            raise DecodeError(start, "not UTF-8") from None

    def get_bytes(self, start: int, size_bytes: int, depth: int) -> bytes:
        return self.take(start, size_bytes)

    def get_list(self, start: int, count: int, depth: int) -> list[object]:
        self.nesting(start, depth)
        self.need(start, count)
        return [self.value(depth + 1) for _ in range(count)]

    def get_dict(self, start: int, count: int, depth: int) -> dict[object, object]:
        self.nesting(start, depth)
        self.need(start, 2 * count)
        value: dict[object, object] = {}
        for _ in range(count):
            key_start = self.at
            key = self.value(depth + 1)
            _check(hash, key, key_start, "be a key")
            part = self.value(depth + 1)
            _check(partial(_set_item, value, part), key, key_start, "be a key")
        return value

    def get_extension(self, start: int, size_bytes: int, depth: int) -> object:
        payload = self.payload(start, size_bytes)
        return payload.last(payload.value(depth))

    def payload(self, start: int, size_bytes: int) -> _Payload:
        self.need(start, size_bytes + 1)
        (code,) = struct.unpack(">b", self.take(start, 1))
        self.at += size_bytes
        return _Payload(_Reader(self.data, self.at - size_bytes, self.at), start, code)

    def extension(self) -> _Payload:
        """Pass over a value that must be an extension."""
        if not self.left or self.data[self.at] not in _EXTENSIONS:
            raise DecodeError(self.at, "not an extension")
        start, tag = self.tag()
        return self.payload(start, self.fixed(start, tag) if tag <= 0xC9 else 1 << (tag - 0xD4))

    def value_or_bytes(self, depth: int) -> object:
        start = self.at
        try:
            return self.value(depth)
        except DecodeError as error:
            self.at = start
            self.skip(depth)
            return Undecoded(self.data[start : self.at], error)

    def skip(self, depth: int) -> None:
        start, tag = self.tag()
        number = self.fixed(start, tag) if 0xC0 <= tag < 0xE0 else tag & (31 if tag >= 0xA0 else 15)
        size_bytes = count = 0
        if tag in _EXTENSIONS:
            size_bytes = 1 + (number if tag <= 0xC9 else 1 << (tag - 0xD4))
        elif 0xA0 <= tag < 0xC0 or tag in (0xC4, 0xC5, 0xC6, 0xD9, 0xDA, 0xDB):
            size_bytes = number
        elif 0x80 <= tag < 0xA0 or 0xDC <= tag <= 0xDF:
            count = 2 * number if tag < 0x90 or tag >= 0xDE else number
        self.need(start, size_bytes + count)
        self.at += size_bytes
        if count:
            self.nesting(start, depth)
        for _ in range(count):
            self.skip(depth + 1)


_EXTENSIONS = (0xC7, 0xC8, 0xC9, 0xD4, 0xD5, 0xD6, 0xD7, 0xD8)
_CONSTANTS = {0xC0: None, 0xC2: False, 0xC3: True}
_LENGTHS: dict[int, Callable[[_Reader, int, int, int], object]] = {
    **dict.fromkeys((0xC4, 0xC5, 0xC6), _Reader.get_bytes),
    **dict.fromkeys((0xC7, 0xC8, 0xC9), _Reader.get_extension),
    **dict.fromkeys((0xD9, 0xDA, 0xDB), _Reader.get_str),
    **dict.fromkeys((0xDC, 0xDD), _Reader.get_list),
    **dict.fromkeys((0xDE, 0xDF), _Reader.get_dict),
}


def _set_item(value: dict[object, object], part: object, key: object) -> None:
    value[key] = part


def _check(accept: Callable[[Any], object], value: object, start: int, role: str) -> None:
    """Call ``accept``, which hashes and compares ``value``: this may run the user's code."""
    try:
        accept(value)
    except Exception:
        raise DecodeError(start, f"{type(value).__name__} cannot {role}") from None


class _Payload:
    """Reads the content of one extension, whose tag is at ``start``."""

    def __init__(self, reader: _Reader, start: int, code: int) -> None:
        self.reader, self.start, self.code = reader, start, code

    def last(self, value: object) -> object:
        """Return ``value``, after which the payload must end."""
        if self.reader.left:
            raise DecodeError(self.start, f"{self.reader.left} bytes too many in extension {self.code}")
        return value

    def value(self, depth: int) -> object:
        if self.code == EXT_NOTED:
            return self.noted(depth)
        if self.code in (EXT_PID, EXT_REF):
            kind = Pid if self.code == EXT_PID else Ref
            return kind(self.text(), self.unsigned(), self.unsigned())
        if self.code == EXT_INT or self.code in FROM_PAYLOAD:
            return self.scalar(self.reader.take(self.start, self.reader.left))
        if self.code not in (EXT_TUPLE, EXT_SET, EXT_FROZENSET, EXT_ENUM, EXT_MESSAGE):
            raise DecodeError(self.start, f"unknown extension {self.code}")
        self.reader.nesting(self.start, depth)
        count = self.count()
        if self.code in (EXT_ENUM, EXT_MESSAGE):
            return self.message(count, depth + 1)
        if self.code == EXT_TUPLE:
            return tuple([self.reader.value(depth + 1) for _ in range(count)])
        elements = self.elements(count, depth + 1)
        return elements if self.code == EXT_SET else frozenset(elements)

    def text(self) -> str:
        start, tag = self.reader.tag()
        if not 0xA0 <= tag < 0xC0 and tag not in (0xD9, 0xDA, 0xDB):
            raise DecodeError(start, "not a str")
        return self.reader.get_str(start, tag & 31 if tag < 0xC0 else self.reader.fixed(start, tag))

    def unsigned(self) -> int:
        start, tag = self.reader.tag()
        if tag >= 0x80 and tag not in (0xCC, 0xCD, 0xCE, 0xCF):
            raise DecodeError(start, "not an unsigned number")
        return tag if tag < 0x80 else int(self.reader.fixed(start, tag))

    def count(self) -> int:
        start, tag = self.reader.tag()
        if not 0x90 <= tag < 0xA0 and tag not in (0xDC, 0xDD):
            raise DecodeError(start, "not an array")
        count = tag & 15 if tag < 0xA0 else int(self.reader.fixed(start, tag))
        self.reader.need(start, count)
        return count

    def scalar(self, content: bytes) -> object:
        if self.code == EXT_INT:
            if not content:
                raise DecodeError(self.start, "a number without digits")
            return int.from_bytes(content, "big", signed=True)
        try:
            return FROM_PAYLOAD[self.code](content)
        except ValueError as error:
            raise DecodeError(self.start, str(error)) from None

    def elements(self, count: int, depth: int) -> set[object]:
        elements: set[object] = set()
        for _ in range(count):
            start = self.reader.at
            _check(elements.add, self.reader.value(depth), start, "be in a set")
        return elements

    def message_type(self) -> MessageType:
        start = self.reader.at
        tag = self.text()
        message_type = find_by_tag(tag)
        if message_type is None:
            raise DecodeError(start, unknown_tag(tag))
        if (message_type.field_names is None) != (self.code == EXT_ENUM):
            raise DecodeError(start, f"{tag!r} is another kind of tag")
        return message_type

    def message(self, count: int, depth: int) -> object:
        message_type = self.message_type()
        if count == 0 or not message_type.takes_count(count - 1):
            raise DecodeError(self.start, f"wrong number of fields for {message_type.tag!r}: {count - 1}")
        if message_type.field_names is None:
            return self.member(message_type)
        return self.built(message_type, message_type.build, self.fields(message_type, count - 1, depth))

    def fields(self, message_type: MessageType, count: int, depth: int) -> list[object]:
        values = []
        for name in (message_type.field_names or ())[:count]:
            try:
                is_entries = message_type.has_entries and len(values) == count - 1
                values.append(self.entries(depth) if is_entries else self.reader.value(depth))
            except DecodeError as error:
                place = "" if message_type.shape is None else f", in {message_type.cls.__qualname__}.{name}"
                raise DecodeError(error.offset, error.problem + place) from None
        return values

    def entries(self, depth: int) -> list[object]:
        self.reader.nesting(self.reader.at, depth)
        return [self.reader.extension().entry(depth + 1) for _ in range(self.count())]

    def entry(self, depth: int) -> object:
        if self.code != EXT_TUPLE:
            raise DecodeError(self.start, "not a tuple")
        self.reader.nesting(self.start, depth)
        return self.last(tuple(self.reader.value_or_bytes(depth + 1) for _ in range(self.count())))

    def built(self, message_type: MessageType, build: Callable[[Any], object], parts: object) -> object:
        try:
            return build(parts)
        except Exception as error:
            if isinstance(error, DecodeError) and isinstance(parts, dict):  # of a field
                raise
            raise DecodeError(self.start, message_type.build_problem(error)) from None

    def member(self, message_type: MessageType) -> object:
        start = self.reader.at
        name = self.text()
        members: dict[str, object] = message_type.cls._member_map_  # type: ignore[attr-defined]
        member = members[name] if name in members else message_type.flags_of(name)
        if member is None:
            raise DecodeError(start, message_type.member_problem(name))
        return member

    def check_note(self, is_right: bool) -> None:
        if not is_right:
            raise DecodeError(self.start, "malformed note")

    def noted(self, depth: int) -> object:
        self.check_note(self.unsigned() <= ESSENTIAL)
        inner = self.reader.extension()
        if inner.code == EXT_MESSAGE:
            return inner.last(inner.named(self, depth))
        if inner.code not in (EXT_ENUM, EXT_DATETIME, EXT_TIME):
            raise DecodeError(self.start, f"extension {inner.code} has no notes")
        value: Any = inner.value(depth)
        self.check_note(self.count() == (0 if inner.code == EXT_ENUM else 2))
        if inner.code == EXT_ENUM:
            return inner.last(value)
        key, fold = self.text(), self.unsigned()
        self.check_note(fold <= 1)
        return with_zone(value, key, fold)

    def named(self, note: _Payload, depth: int) -> object:
        self.reader.nesting(self.start, depth)
        count = self.count() - 1
        message_type = self.message_type()
        shape = message_type.shape
        self.check_note(count >= 0 and shape is not None)
        assert shape is not None
        has_only_names = note.reader.data[note.reader.at : note.reader.end] == encode(list(shape.names))
        if shape.plain_size is not None and count == len(shape.names) and has_only_names:
            # No field can be left out, so the first error counts, and names its field.
            note.reader.at = note.reader.end
            values = self.fields(message_type, count, depth + 1)
            return self.built(message_type, shape.by_name, dict(zip(shape.names, values, strict=True)))
        note_count = note.count()
        self.check_note(note_count >= count and (note_count - count) % 2 == 0)
        found = {}
        for index in range(count + (note_count - count) // 2):
            name = note.text()
            found[name] = (self if index < count else note).reader.value_or_bytes(depth + 1)
        return self.built(message_type, shape.by_name, found)
