"""Values whose classes this program may lack.

The *plain form* of an object is a dict. That of a member of an enum is the int, the float or the str that it equals, if
the payload has that (see native/encoding/payloads.pxi), and otherwise its name.
"""

from collections.abc import Mapping
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from importlib import import_module
from itertools import repeat
from types import MappingProxyType
from typing import Any

from zmqcluster.errors import DecodeError
from zmqcluster.native import extension_types as types
from zmqcluster.native.codec import decode, find_decodable, split_parts, split_values
from zmqcluster.native.declarations import declare_received
from zmqcluster.native.json_number import NUMBER_TAG, Number
from zmqcluster.native.message_types import MESSAGE_TYPES_BY_TAG
from zmqcluster.native.shapes.library_shape import COLLECTIONS, ENCODED, SECRET
from zmqcluster.native.shapes.model_shape import BASE64, in_base64
from zmqcluster.native.shapes.numpy_shapes import NUMPY_PREFIX
from zmqcluster.native.shapes.shape import EXCLUDED, MISSING, STRUCT_TAG
from zmqcluster.support.constants import DEPTH_MAX, MASK

Content = bytes | memoryview  # the arrays in a memoryview are not copied: see native/encoding/arrays.pxi

CLASS = "$class"  # the key under which the commands print the tag of an object
HEADER_BYTES = {0xC7: 3, 0xC8: 4, 0xC9: 6}  # of extensions, with their type
BUILT_IN: dict[int, Any] = {types.EXT_TUPLE: tuple, types.EXT_SET: set, types.EXT_FROZENSET: frozenset}
SENT_AS_TEXT = ("pathlib", "ipaddress:", "pydantic.networks:")  # beginnings of tags
STANDARD_TAGS = ("builtins:complex", "fractions:Fraction", "zoneinfo:ZoneInfo")  # a Bus needs no declaration of them
NOT_RECORDS = (NUMPY_PREFIX, *SENT_AS_TEXT, *STANDARD_TAGS)
UNSET_TAG = "msgspec:UnsetType"
# Set by the gateway, whose values leave the cluster. A plain form then lacks the excluded and the unset fields. It has
# the tag of a Struct, the name of every member, a mask for each secret of pydantic, and the Base64 of a ``Base64Str``.
IS_EXPORTING = ContextVar("zmqcluster.exporting", default=False)


class Encoded:
    """The bytes of one value. It is opened only once, so its parts are the same objects for all that look at it.

    Args:
        enum_values: those of the members in its payload, by their tag, a dot and their name.
    """

    __slots__ = ("content", "enum_values", "outer")

    def __init__(self, content: Content, enum_values: Mapping[str, object] = MappingProxyType({})) -> None:
        self.content = content
        self.enum_values = enum_values
        self.outer: Any = MISSING


@dataclass(slots=True, eq=False)
class SentObject:
    """An object as it was sent. Its ``parts`` are Encoded, and have the names of native/shapes/shape.py."""

    tag: str
    parts: dict[str, Any]

    def fields(self) -> dict[str, Any]:
        return {name: part for name, part in self.parts.items() if not name.startswith((".", "#"))}


@dataclass(slots=True, eq=False)
class SentMember:
    """The member of an enum, as it was sent. ``value`` is None unless the payload has it."""

    tag: str
    name: str
    value: object


def bare_name(name: str) -> str:
    """Return ``Page`` for ``shop.models:Outer.Page[int]``."""
    return name.partition("[")[0].rpartition(":")[2].rpartition(".")[2]


def class_name(tag: str) -> str | None:
    """Return the bare name of the class with ``tag``; None for a chosen tag that this program does not know."""
    if tag in MESSAGE_TYPES_BY_TAG:
        return bare_name(MESSAGE_TYPES_BY_TAG[tag].cls.__name__)
    if ":" in tag:
        return bare_name(tag)
    return None


def open_extension[C: Content](content: C) -> tuple[int, C]:
    """Return type and payload of an extension."""
    if content[0] not in HEADER_BYTES:
        raise DecodeError(0, "not an extension")
    return content[HEADER_BYTES[content[0]] - 1], content[HEADER_BYTES[content[0]] :]  # type: ignore[return-value]


def opened(value: Any) -> Any:
    """Decode only the outermost level of an Encoded. An object becomes a SentObject, and a member a SentMember.

    Any other value is returned as it is. Raises DecodeError.
    """
    if type(value) is not Encoded:
        return value
    if value.outer is MISSING:
        value.outer = _opened(value)
    return value.outer


def opened_collection(value: Any) -> Any:
    """As ``opened``, also for a deque or another class of ``collections``."""
    value = opened(value)
    if type(value) is not SentObject:
        return value
    known = MESSAGE_TYPES_BY_TAG.get(value.tag)
    if known is None or known.shape is None or known.cls not in COLLECTIONS:
        return value
    try:
        return known.shape.by_name({name: opened(part) for name, part in value.parts.items()})
    except Exception as error:
        raise DecodeError(0, known.build_problem(error)) from None


def _opened(encoded: Encoded) -> Any:
    content = encoded.content
    if not content:
        raise DecodeError(0, "it is empty")
    first = content[0]
    if first >> 4 == 0x9 or first in (0xDC, 0xDD):
        return _elements(encoded, content)
    if first >> 4 == 0x8 or first in (0xDE, 0xDF):
        elements = _elements(encoded, content)
        return dict(zip(elements[::2], elements[1::2], strict=True))
    if first not in HEADER_BYTES:
        return decode(content)
    _check_length(content)
    return _opened_extension(encoded)


def _check_length(content: Content) -> None:
    header_bytes = HEADER_BYTES[content[0]]
    if int.from_bytes(content[1 : header_bytes - 1]) != len(content) - header_bytes:
        raise DecodeError(0, "the length of an extension is wrong")


def _elements(outer: Encoded, content: Content) -> list[Encoded]:
    return [Encoded(part, outer.enum_values) for part in split_parts(content)]


def _opened_extension(encoded: Encoded) -> Any:
    content = encoded.content
    code, payload = open_extension(content)
    if code in BUILT_IN:
        return BUILT_IN[code](_elements(encoded, payload))
    note: list[Content] = []
    if code == types.EXT_NOTED:
        _, inner, encoded_note = split_values(payload, 3)
        code, payload = open_extension(inner)
        note = split_parts(encoded_note)
    if code not in (types.EXT_ENUM, types.EXT_MESSAGE):
        return decode(content)
    elements = split_parts(payload)
    if code == types.EXT_ENUM and len(elements) == 2:
        tag, name = map(_text, elements)
        return SentMember(tag, name, encoded.enum_values.get(f"{tag}.{name}"))
    count = len(elements) - 1
    pairs = note[count:]
    has_names = 0 <= count <= len(note) and len(pairs) % 2 == 0
    if not has_names or _text(elements[0]).startswith(NUMPY_PREFIX):
        return decode(content)
    if _text(elements[0]) == NUMBER_TAG and count == 2:
        return Number(_text(elements[2]))
    names = map(_text, note[:count] + pairs[::2])
    parts = map(Encoded, elements[1:] + pairs[1::2], repeat(encoded.enum_values))
    return SentObject(_text(elements[0]), dict(zip(names, parts, strict=True)))


def _text(content: Content) -> str:
    text = decode(content)
    if type(text) is not str:
        raise DecodeError(0, "not a str")
    return text


def plain(value: Any, depth: int = 0) -> Any:
    """Decode an Encoded, with plain forms where this program lacks the class. Raises DecodeError."""
    if type(value) is not Encoded:
        return value
    if depth > DEPTH_MAX:
        raise DecodeError(0, f"nested deeper than {DEPTH_MAX}")
    with suppress(DecodeError):
        return decode(value.content)
    return plain_by_parts(value, depth)


def plain_copy(value: Any) -> Any:
    """As ``plain``, but with new lists and dicts, whose parts may be Encoded. A Number becomes a float."""
    if type(value) is list:
        return [plain_copy(each) for each in value]
    if type(value) is dict:
        return {plain(key): plain_copy(each) for key, each in value.items()}
    if type(value) in BUILT_IN.values():
        return plain_by_parts(value)
    return float(value) if type(value) is Number else plain(value)


def plain_by_parts(value: Any, depth: int = 0) -> Any:
    """``plain`` for an Encoded that the codec has refused. Each attempt with an unknown tag is slow."""
    value = opened(value)
    if type(value) is SentObject:
        return _plain_object(value, depth + 1)
    if type(value) is SentMember:
        return value.name if value.value is None or IS_EXPORTING.get() else value.value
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


def unknown_record(content: Content) -> dict[str, Any] | None:
    """Fast path of ``plain`` for an object that has only fields, of a class that this program lacks.

    Returns None for any other value. Raises DecodeError if the codec refuses a field: ``plain_by_parts`` then decides.
    """
    if not content or content[0] not in HEADER_BYTES:
        return None
    _check_length(content)
    code, payload = open_extension(content)
    if code != types.EXT_NOTED:
        return None
    _, inner, note = split_values(payload, 3)
    code, payload = open_extension(inner)
    if code != types.EXT_MESSAGE:
        return None
    elements = split_parts(payload)
    tag = _text(elements[0])
    if tag.startswith(NOT_RECORDS) or find_decodable(tag) is not None:
        return None
    names = decode(note)
    if type(names) is not list or len(names) != len(elements) - 1 or ENCODED in names:
        return None
    for name in names:
        if type(name) is not str or not name.isidentifier():
            return None
    if IS_EXPORTING.get() and (SECRET in names or UNSET_TAG.encode() in bytes(payload)):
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
    if SECRET in sent.parts and len(sent.parts) == 1 and IS_EXPORTING.get():
        return MASK
    parts = {name: plain(part, depth) for name, part in sent.parts.items()}
    if sent.tag in STANDARD_TAGS and not IS_EXPORTING.get():
        module, _, name = sent.tag.partition(":")
        declare_received(getattr(import_module(module), name))
    known = find_decodable(sent.tag)
    if known is not None and known.shape is not None:
        try:
            return known.shape.by_name(parts)
        except Exception as error:
            if known.cls in COLLECTIONS and type(parts.get("items")) in (dict, list):
                return parts["items"]  # this program lacks the class of its keys, or the factory of a defaultdict
            if known.tag == sent.tag:  # else this program's class only has the same name
                raise DecodeError(0, known.build_problem(error)) from None
    if ENCODED in parts:
        return parts[ENCODED]
    if sent.tag.startswith(SENT_AS_TEXT) and "text" in parts:
        return parts["text"]
    if not IS_EXPORTING.get():
        return {name: parts[name] for name in sent.fields()}
    for name, format_name in parts.get(BASE64, {}).items():
        parts[name] = in_base64(parts.get(name), format_name)
    excluded = parts.get(EXCLUDED, ())
    names = [name for name, part in sent.fields().items() if name not in excluded and not _is_unset(part)]
    return {**parts.get(STRUCT_TAG, {}), **{name: parts[name] for name in names}}


def _is_unset(part: Encoded) -> bool:
    return part.content[0] in HEADER_BYTES and getattr(opened(part), "tag", None) == UNSET_TAG
