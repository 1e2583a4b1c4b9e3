"""Shapes of numpy's arrays and scalars. They are messages, so a node without them sees only an unknown class.

    array([[1, 2]], "<i2")     ["numpy.ndarray", "<i2", [1, 2], 01 00 02 00]      dtype, shape, the items in C order
    float32(1)                 ["numpy.float32", "<f4", 00 00 80 3f]

numpy is imported only when one of its values or tags is met. See numpy_dtypes.py for the dtypes, and
encoding/arrays.pxi for the fast path of most arrays.
"""

import math
import sys
from collections.abc import Sequence
from functools import cache
from typing import Any

from zmqcluster.errors import FrameTooLarge
from zmqcluster.native.newer_types import check_newer_type
from zmqcluster.native.shapes.library_shape import LibraryShape
from zmqcluster.native.shapes.numpy_dtypes import build_dtype, checked_shape, describe_dtype, has_padding
from zmqcluster.native.shapes.shape import FieldError, Shape
from zmqcluster.support.constants import MESSAGE_BYTES_MAX

NUMPY_PREFIX = "numpy."  # of the tags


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
    """The array is read-only if ``content`` is a memoryview: see encoding/array_views.pxi."""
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
