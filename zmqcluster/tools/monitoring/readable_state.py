"""A saved state for people to read, without the classes of the program: a value of one is a dict of its fields."""

import json
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.errors import DecodeError
from zmqcluster.native import extension_types as types
from zmqcluster.native.codec import split_parts, split_values
from zmqcluster.native.declarations import find_by_tag
from zmqcluster.native.json_number import NUMBER_TAG
from zmqcluster.native.shapes.library_shape import SECRET
from zmqcluster.support.constants import DEPTH_MAX, MASK
from zmqcluster.values.plain import CLASS, HEADER_BYTES, open_extension
lazy from zmqcluster.durable.state.state_format import noted_entries


class KeyText(str):
    """The text of a key that is no string or number, such as a tuple."""

    __slots__ = ()


def readable_state(encoded: bytes) -> dict[str, Any]:
    """Return the entries of a state. Secrets of pydantic are hidden. Raises DecodeError."""
    return {name: _readable(content, 0) for name, content in noted_entries(encoded).items()}


def is_internal(name: str) -> bool:
    """Whether an entry of a state, or a collection of rows, is that of zmqcluster and not of the program."""
    return name.startswith("zc.")


def may_have_secret(encoded: bytes) -> bool:
    """Whether a secret of pydantic may be anywhere in these bytes, also in a part that has no readable form."""
    return encode(SECRET) in encoded


def readable_value(encoded: bytes) -> Any:
    """As ``readable_state``, for one value with its notes: that of a row, or the arguments of a letter."""
    if not encoded:
        raise DecodeError(0, "it is empty")
    return _readable(encoded, 0)


def shown(value: object) -> Any:
    """Return ``value`` with strings in place of what JSON does not have, such as a Decimal or NaN."""
    if type(value) in (str, int):
        return value
    return json.loads(json.dumps(value, default=str), parse_constant=str)


def has_member(encoded: bytes) -> bool:
    """Whether a readable value is the member of an enum, or a tuple with one."""
    if encoded[0] not in HEADER_BYTES:
        return False
    code, payload = open_extension(encoded)
    if code == types.EXT_NOTED:
        return has_member(split_values(payload, 3)[1])
    is_tuple = code in (types.EXT_TUPLE, types.EXT_MESSAGE)
    return any(map(has_member, split_parts(payload))) if is_tuple else code == types.EXT_ENUM


def _readable(content: bytes, depth: int) -> Any:
    if depth > DEPTH_MAX:
        raise DecodeError(0, f"nested deeper than {DEPTH_MAX}")
    tag = content[0]
    if tag >> 4 == 0x9 or tag in (0xDC, 0xDD):
        return _parts(content, depth)
    if tag >> 4 == 0x8 or tag in (0xDE, 0xDF):
        parts = _parts(content, depth)
        keys = [key if key is None or isinstance(key, str | int | float) else KeyText(key) for key in parts[::2]]
        return dict(zip(keys, parts[1::2], strict=True))
    return _extension(content, depth) if tag in HEADER_BYTES else decode(content)


def _parts(content: bytes, depth: int) -> list[Any]:
    return [_readable(part, depth + 1) for part in split_parts(content)]


def _extension(content: bytes, depth: int) -> Any:
    code, payload = open_extension(content)
    if code == types.EXT_NOTED:
        _, inner, note = split_values(payload, 3)
        return _noted(inner, _parts(note, depth), depth)
    if code in (types.EXT_ENUM, types.EXT_MESSAGE):
        tag, *values = _parts(payload, depth)
        known = find_by_tag(str(tag))
        if known is not None and known.cls.__module__.startswith("zmqcluster."):
            return decode(content)
        return values[0] if code == types.EXT_ENUM and values else {CLASS: tag, "$fields": values}
    if code == types.EXT_TUPLE:
        return tuple(_parts(payload, depth))
    if code in (types.EXT_SET, types.EXT_FROZENSET):
        elements = _parts(payload, depth)
        try:
            return set(elements) if code == types.EXT_SET else frozenset(elements)
        except TypeError:  # a value of a class has become a dict
            return elements
    return decode(content)


def _noted(content: bytes, note: list[Any], depth: int) -> Any:
    code, payload = open_extension(content)
    if code != types.EXT_MESSAGE:
        return _readable(content, depth + 1) if not note else f"{decode(content)}[{note[0]}]"
    tag, *values = _parts(payload, depth)
    if tag == NUMBER_TAG and values:
        return values[0]
    pairs = note[len(values) :]
    found = dict(zip([*note[: len(values)], *pairs[::2]], [*values, *pairs[1::2]], strict=True))
    if SECRET in found:
        return MASK
    # Private attributes and facts about the value are in ``encoded`` alone.
    return {CLASS: tag, **{name: part for name, part in found.items() if not str(name).startswith((".", "#"))}}
