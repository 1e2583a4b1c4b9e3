"""Shapes of numpy's arrays and scalars. They are messages, so a node without them sees only an unknown class.

    array([[1, 2]], "<i2")     ["numpy.ndarray", "<i2", [1, 2], 01 00 02 00]      dtype, shape, the items in C order
    float32(1)                 ["numpy.float32", "<f4", 00 00 80 3f]

numpy is imported only when one of its values or tags is met. encoding/arrays.pxi has the fast path of most arrays.
"""

import math
import re
import sys
from collections.abc import Sequence
from functools import cache, lru_cache
from typing import Any

from zmqcluster.errors import EncodeError, FrameTooLarge
from zmqcluster.native.newer_types import check_newer_type
from zmqcluster.native.shapes.library_shape import LibraryShape
from zmqcluster.native.shapes.shape import FieldError, Shape
from zmqcluster.support.constants import MESSAGE_BYTES_MAX

NUMPY_PREFIX = "numpy."  # of the tags
SIMPLE = r"([<>|](?:[biufcSUV][1-9][0-9]{0,7}|[mM]8(?:\[(?:[1-9][0-9]{0,8})?[A-Za-z]{1,2}\])?))(/[0-9]{1,3})?"
DIMENSIONS_MAX = 64  # as in numpy 2
DTYPES_MAX = 256  # that are cached


@cache
def numpy_classes() -> dict[str, type[Any]]:
    """Return the classes that can be sent, by tag. Raises ImportError."""
    import numpy

    scalars = [numpy.dtype(code).type for code in numpy.typecodes["All"] if code != "O"]
    classes: list[type[Any]] = [numpy.ndarray, *scalars]
    # numpy 2 has renamed bool_ to bool.
    return {NUMPY_PREFIX + cls.__name__.rstrip("_"): cls for cls in classes}


class NumpyShape(LibraryShape):
    """Shape of a class of numpy, which is one of the newer types."""

    def values(self, value: Any) -> Sequence[object]:
        check_newer_type(value)
        return self.take(value)


def numpy_shape(cls: type[Any]) -> Shape:
    """Return the shape of one of ``numpy_classes``."""
    if issubclass(cls, str):  # not by way of an array, which drops zeros at the end
        return NumpyShape(cls, ("text",), lambda value: (str.__str__(value),), lambda cls, text: cls("" + text))
    if issubclass(cls, bytes):
        return NumpyShape(cls, ("bytes",), lambda value: (bytes.__bytes__(value),), lambda cls, raw: cls(b"" + raw))
    if cls.__name__ != "ndarray":
        return NumpyShape(cls, ("dtype", "bytes"), _scalar_parts, _scalar)
    shape = NumpyShape(cls, ("dtype", "shape", "bytes"), _array_parts, _array)
    shape.new_array = sys.modules["numpy"].empty
    return shape


def _array_parts(array: Any) -> Sequence[object]:
    numpy = sys.modules["numpy"]
    description = describe_dtype(array.dtype)
    if array.nbytes > MESSAGE_BYTES_MAX:  # before it is copied: a view may be far larger than its memory
        raise FrameTooLarge(array.nbytes, MESSAGE_BYTES_MAX)
    if has_padding(array.dtype):
        items = numpy.zeros(array.shape, array.dtype)
        _copy_fields(array, items)
    else:
        items = numpy.ascontiguousarray(array)
    return description, list(array.shape), memoryview(items.reshape(-1).view(numpy.uint8))


def _copy_fields(source: Any, target: Any) -> None:
    """Copy the fields alone. Between them is arbitrary memory, or the fields that a view leaves out."""
    if source.dtype.names is None:
        target[...] = source
    for name in source.dtype.names or ():
        _copy_fields(source[name], target[name])


def _scalar_parts(value: Any) -> Sequence[object]:
    if value.dtype.names is None:
        return describe_dtype(value.dtype), value.tobytes()
    description, _, content = _array_parts(sys.modules["numpy"].asarray(value))
    return description, content


def _array(cls: type[Any], description: object, lengths: object, content: object) -> Any:
    """The array is read-only if ``content`` is a memoryview: see encoding/arrays.pxi."""
    dtype = build_dtype(description)
    shape = checked_shape(lengths)
    if dtype.subdtype is not None or not isinstance(content, bytes | bytearray | memoryview):
        raise FieldError("malformed array of numpy")
    if math.prod(shape) * dtype.itemsize != len(content):
        raise FieldError(f"the dtype and shape of an array of numpy do not fit its {len(content)} bytes")
    memory = bytearray(content) if isinstance(content, bytes) else content
    array = sys.modules["numpy"].frombuffer(memory, dtype).reshape(shape)
    _check_characters(array)
    if array.flags.aligned:
        return array
    aligned = array.copy()
    aligned.setflags(write=array.flags.writeable)
    return aligned


def _check_characters(array: Any) -> None:
    """Raise FieldError for a number that is no character: numpy would make a corrupt str of it."""
    for name in array.dtype.names or ():
        _check_characters(array[name])
    if array.dtype.kind == "U" and array.size:
        characters = array.reshape(-1, 1).view(f"{array.dtype.byteorder}u4")
        if characters.max() > sys.maxunicode:
            raise FieldError("an array of numpy has text that is not Unicode")


def _scalar(cls: type[Any], description: object, content: object) -> Any:
    array = _array(cls, description, [], content)
    if array.dtype.type is not cls:  # two classes may have one dtype, as int64 and longlong do
        if array.dtype.newbyteorder("=") != sys.modules["numpy"].dtype(cls):
            raise FieldError(f"a {cls.__name__} of numpy has another dtype")
        return cls(array[()])
    return array[()]


# --- the description of a dtype in plain values, and the dtype of a description
#
#     "<f8", ">U5", "<M8[ns]"                                  as ``dtype.str``
#     "<f16/63"                                                a long double, with the bits of its mantissa
#     ["<f4", [2, 3]]                                          a field that is an array
#     {"fields": [["x", "<f4", 0]], "itemsize": 4, "aligned": False}      name, dtype and offset of each field
#
# Rule: numpy evaluates some texts, and overflows on some sizes, so it gets only text that matches ``SIMPLE`` and sizes
# that were checked here. The caller has imported numpy.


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
