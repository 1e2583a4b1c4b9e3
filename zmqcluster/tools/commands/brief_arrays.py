"""Short forms of numpy's values, for a command that may lack numpy.

    {"$class": "numpy.ndarray", "dtype": "<f8", "shape": [500, 1000], "first": [0.0, 0.0, 0.0, 0.0, 0.0, 0.0]}

A scalar becomes its number. An array of other items, such as dates or structures, has only its dtype and shape.
"""

from __future__ import annotations

import struct
from typing import Any

from zmqcluster.tools.monitoring.readable_state import CLASS

__all__ = ["with_brief_arrays"]

FIRST_COUNT = 6
DTYPES = ("b1", "f2", "f4", "f8", "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8")  # without their byte order
STRUCT_CODES: dict[str, str] = dict(zip(DTYPES, "?efdbhiqBHIQ", strict=True))


def with_brief_arrays(value: Any) -> Any:
    """Return a result of ``readable_value`` with the short form of each array and scalar of numpy."""
    match value:
        case {"$class": "numpy.ndarray", "dtype": dtype, "shape": shape, "bytes": bytes(content)}:
            brief = {CLASS: value[CLASS], "dtype": dtype, "shape": shape}
            first = _first_items(dtype, content)
            return {**brief, "first": first} if first else brief
        case {"$class": str(tag), "dtype": dtype, "bytes": bytes(content)} if tag.startswith("numpy."):
            return next(iter(_first_items(dtype, content)), value)
        case dict():
            return {name: with_brief_arrays(part) for name, part in value.items()}
        case list() | tuple():
            return [with_brief_arrays(part) for part in value]
    return value


def _first_items(dtype: object, content: bytes) -> list[Any]:
    if not isinstance(dtype, str) or (code := STRUCT_CODES.get(dtype[1:])) is None:
        return []
    item = struct.Struct(f"{'>' if dtype[0] == '>' else '<'}{code}")
    count = min(FIRST_COUNT, len(content) // item.size)
    return [number for (number,) in item.iter_unpack(content[: count * item.size])]
