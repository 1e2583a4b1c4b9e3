"""Description of a dtype of numpy in plain values, and the dtype of a description.

    "<f8", ">U5", "<M8[ns]"                                  as ``dtype.str``
    "<f16/63"                                                a long double, with the bits of its mantissa
    ["<f4", [2, 3]]                                          a field that is an array
    {"fields": [["x", "<f4", 0]], "itemsize": 4, "aligned": False}      name, dtype and offset of each field

Rule: numpy evaluates some texts, and overflows on some sizes, so it gets only text that matches ``SIMPLE`` and sizes
that were checked here. The caller has imported numpy.
"""

import math
import re
import sys
from functools import lru_cache
from typing import Any

from zmqcluster.errors import EncodeError
from zmqcluster.native.shapes.shape import FieldError
from zmqcluster.support.constants import MESSAGE_BYTES_MAX

SIMPLE = r"([<>|](?:[biufcSUV][1-9][0-9]{0,7}|[mM]8(?:\[(?:[1-9][0-9]{0,8})?[A-Za-z]{1,2}\])?))(/[0-9]{1,3})?"
DIMENSIONS_MAX = 64  # as in numpy 2
DTYPES_MAX = 256  # that are cached


def describe_dtype(dtype: Any) -> object:
    """Return the description of ``dtype``. Raises EncodeError unless a receiver builds an equal dtype from it."""
    if dtype.hasobject or dtype.kind == "T":
        advice = 'take its tolist(), or a dtype of a fixed size such as "U20"'
        raise EncodeError("message", f"an array with the dtype {dtype} refers to objects outside it: {advice}")
    description = _description(dtype)
    try:
        is_faithful = build_dtype(description) == dtype
    except (ValueError, TypeError):
        is_faithful = False
    if not is_faithful:
        raise EncodeError("message", f"the dtype {dtype} cannot be encoded: convert the array with astype()")
    return description


def _description(dtype: Any) -> object:
    if dtype.metadata:
        raise EncodeError("message", f"the metadata of the dtype {dtype} would be lost: take a view() without it")
    if dtype.subdtype is not None:
        return [_description(dtype.base), list(dtype.shape)]
    if dtype.names is None:
        return _text(dtype)
    fields = [[name, _description(dtype[name]), dtype.fields[name][1]] for name in dtype.names]
    return {"fields": fields, "itemsize": dtype.itemsize, "aligned": dtype.isalignedstruct}


def _text(dtype: Any) -> str:
    is_long_double = dtype.char in "gG" and dtype.itemsize > (8 if dtype.kind == "f" else 16)
    if is_long_double:  # x86 and ARM have different formats of one size
        return f"{dtype.str}/{sys.modules['numpy'].finfo(dtype.type).nmant}"
    return str(dtype.str)


def has_padding(dtype: Any) -> bool:
    """Whether an item has bytes that belong to no field."""
    if dtype.base.names is None:
        return False
    fields = [dtype.base[name] for name in dtype.base.names]
    return sum(each.itemsize for each in fields) < dtype.base.itemsize or any(map(has_padding, fields))


def build_dtype(description: object) -> Any:
    """Return the dtype of a received description. Raises FieldError, or numpy's ValueError or TypeError."""
    match description:
        case str():
            return _simple_dtype(description)
        case [item, lengths]:
            base = build_dtype(item)
            shape = checked_shape(lengths)
            if 0 < math.prod(shape) * base.itemsize <= MESSAGE_BYTES_MAX:
                return sys.modules["numpy"].dtype((base, shape))
        case {"fields": list(fields), "itemsize": int(itemsize), "aligned": bool(is_aligned)}:
            if 0 < itemsize <= MESSAGE_BYTES_MAX:
                return _structured_dtype(fields, itemsize, is_aligned)
    raise _malformed()


@lru_cache(DTYPES_MAX)
def plain_dtype(text: str) -> Any:
    """Return the dtype of a received text. Return None if it is malformed, or if not all bytes are valid items."""
    try:
        dtype = _simple_dtype(text)
    except Exception:  # ``build_dtype`` raises it again
        return None
    if dtype.kind == "U":
        return None
    return dtype


@lru_cache(DTYPES_MAX)
def _simple_dtype(text: str) -> Any:
    found = re.fullmatch(SIMPLE, text)
    if found is None:
        raise _malformed()
    dtype = sys.modules["numpy"].dtype(found[1])
    if _text(dtype) != text:
        raise FieldError(f"numpy on this host does not have the dtype {text}")
    return dtype


def _structured_dtype(fields: list[Any], itemsize: int, is_aligned: bool) -> Any:
    names, formats, offsets = [], [], []
    for name, description, offset in fields:
        if type(name) is not str or type(offset) is not int:
            raise _malformed()
        names.append(name)
        formats.append(build_dtype(description))
        offsets.append(offset)
    end = 0
    for offset, size_bytes in sorted(zip(offsets, [each.itemsize for each in formats], strict=True)):
        if offset < end or offset + size_bytes > itemsize:  # fields overlap, or leave the item
            raise _malformed()
        end = offset + size_bytes
    layout = {"names": names, "formats": formats, "offsets": offsets, "itemsize": itemsize}
    return sys.modules["numpy"].dtype(layout, align=is_aligned)


def checked_shape(lengths: object) -> tuple[int, ...]:
    """Return a received shape. Raises FieldError."""
    if not isinstance(lengths, list) or len(lengths) > DIMENSIONS_MAX:
        raise FieldError("malformed shape of an array of numpy")
    if not all(type(each) is int and 0 <= each <= sys.maxsize for each in lengths):
        raise FieldError("malformed shape of an array of numpy")
    return tuple(lengths)


def _malformed() -> FieldError:
    return FieldError("malformed dtype of numpy")
