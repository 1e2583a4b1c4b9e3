"""Values whose classes this program may lack. The *plain form* of an object is a dict, and of a member its name."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from zmqcluster.constants import DEPTH_MAX
from zmqcluster.errors import DecodeError
from zmqcluster.monitoring.readable_state import HEADER_BYTES, open_extension
from zmqcluster.native import extension_types as types
from zmqcluster.native.codec import decode, split_parts
from zmqcluster.native.declarations import find_by_tag
from zmqcluster.native.notes import Undecoded
from zmqcluster.native.shapes.custom_shape import ENCODED
from zmqcluster.native.shapes.numpy_shapes import NUMPY_PREFIX

__all__ = ["SentMember", "SentObject", "opened", "plain", "plain_by_parts", "unknown_record"]

COLLECTIONS: dict[int, Any] = {types.EXT_TUPLE: tuple, types.EXT_SET: set, types.EXT_FROZENSET: frozenset}
SENT_AS_TEXT = ("pathlib", "ipaddress:", "pydantic.networks:")  # beginnings of tags


@dataclass(slots=True)
class SentObject:
    """An object as it was sent. Its ``parts`` are Undecoded, and have the names of native/shapes/shape.py."""

    tag: str
    parts: dict[str, Any]

    def fields(self) -> dict[str, Any]:
        return {name: part for name, part in self.parts.items() if not name.startswith((".", "#"))}


@dataclass(slots=True)
class SentMember:
    """The member of an enum, as it was sent."""

    tag: str
    name: str


def opened(value: Any) -> Any:
    """Decode only the outermost level of an Undecoded. An object becomes a SentObject, and a member a SentMember.

    Any other value is returned as it is. Raises DecodeError.
    """
    if type(value) is not Undecoded:
        return value
    content = value.content
    if not content:
        raise DecodeError(0, "it is empty")
    first = content[0]
    if first >> 4 == 0x9 or first in (0xDC, 0xDD):
        return _elements(content)
    if first >> 4 == 0x8 or first in (0xDE, 0xDF):
        elements = _elements(content)
        return dict(zip(elements[::2], elements[1::2], strict=True))
    if first not in HEADER_BYTES:
        return decode(content)
    _check_length(content)
    return _opened_extension(content)


def _check_length(content: bytes) -> None:
    header_bytes = HEADER_BYTES[content[0]]
    if int.from_bytes(content[1 : header_bytes - 1]) != len(content) - header_bytes:
        raise DecodeError(0, "the length of an extension is wrong")


def _elements(content: bytes) -> list[Undecoded]:
    return [Undecoded(part) for part in split_parts(content)]


def _opened_extension(content: bytes) -> Any:
    code, payload = open_extension(content)
    if code in COLLECTIONS:
        return COLLECTIONS[code](_elements(payload))
    note: list[bytes] = []
    if code == types.EXT_NOTED:
        _, inner, encoded_note = split_parts(b"\x93" + payload)
        code, payload = open_extension(inner)
        note = split_parts(encoded_note)
    if code not in (types.EXT_ENUM, types.EXT_MESSAGE):
        return decode(content)
    elements = split_parts(payload)
    if code == types.EXT_ENUM and len(elements) == 2:
        return SentMember(_text(elements[0]), _text(elements[1]))
    count = len(elements) - 1
    pairs = note[count:]
    has_names = 0 <= count <= len(note) and len(pairs) % 2 == 0
    if not has_names or _text(elements[0]).startswith(NUMPY_PREFIX):
        return decode(content)
    names = map(_text, note[:count] + pairs[::2])
    parts = map(Undecoded, elements[1:] + pairs[1::2])
    return SentObject(_text(elements[0]), dict(zip(names, parts, strict=True)))


def _text(content: bytes) -> str:
    text = decode(content)
    if type(text) is not str:
        raise DecodeError(0, "not a str")
    return text


def plain(value: Any, depth: int = 0) -> Any:
    """Decode an Undecoded, with plain forms where this program lacks the class. Raises DecodeError."""
    if type(value) is not Undecoded:
        return value
    if depth > DEPTH_MAX:
        raise DecodeError(0, f"nested deeper than {DEPTH_MAX}")
    with suppress(DecodeError):
        return decode(value.content)
    return plain_by_parts(value, depth)


def plain_by_parts(value: Any, depth: int = 0) -> Any:
    """``plain`` for an Undecoded that the codec has refused. Each attempt with an unknown tag is slow."""
    value = opened(value)
    if type(value) is SentObject:
        return _plain_object(value, depth + 1)
    if type(value) is SentMember:
        return value.name
    if type(value) is dict:
        return _plain_dict(value, depth + 1)
    if type(value) not in (list, tuple, set, frozenset):
        return value
    elements = [plain(each, depth + 1) for each in value]
    with suppress(TypeError):  # an element of a set has become a dict
        collection = type(value)(elements)
        if len(collection) == len(elements):
            return collection
    return elements


def unknown_record(content: bytes) -> dict[str, Any] | None:
    """Fast path of ``plain`` for an object that has only fields, of a class that this program lacks.

    Returns None for any other value. Raises DecodeError if the codec refuses a field: ``plain_by_parts`` then decides.
    """
    if not content or content[0] not in HEADER_BYTES:
        return None
    _check_length(content)
    code, payload = open_extension(content)
    if code != types.EXT_NOTED:
        return None
    _, inner, note = split_parts(b"\x93" + payload)
    code, payload = open_extension(inner)
    if code != types.EXT_MESSAGE:
        return None
    elements = split_parts(payload)
    tag = _text(elements[0])
    if tag.startswith((NUMPY_PREFIX, *SENT_AS_TEXT)) or find_by_tag(tag) is not None:
        return None
    names = decode(note)
    if type(names) is not list or len(names) != len(elements) - 1 or ENCODED in names:
        return None
    for name in names:
        if type(name) is not str or not name.isidentifier():
            return None
    return dict(zip(names, map(decode, elements[1:]), strict=True))


def _plain_dict(value: dict[Any, Any], depth: int) -> Any:
    """Return a dict, or a list of pairs if the plain forms of its keys cannot be keys."""
    pairs = [(plain(key, depth), plain(part, depth)) for key, part in value.items()]
    with suppress(TypeError):
        found = dict(pairs)
        if len(found) == len(pairs):
            return found
    return pairs


def _plain_object(sent: SentObject, depth: int) -> Any:
    parts = {name: plain(part, depth) for name, part in sent.parts.items()}
    known = find_by_tag(sent.tag)
    if known is not None and known.shape is not None:
        try:
            return known.shape.by_name(parts)
        except Exception as error:
            if known.tag == sent.tag:  # else this program's class only has the same name
                raise DecodeError(0, known.build_problem(error)) from None
    if ENCODED in parts:
        return parts[ENCODED]
    if sent.tag.startswith(SENT_AS_TEXT) and "text" in parts:
        return parts["text"]
    return {name: parts[name] for name in sent.fields()}
