"""Fuzz targets for the arrays and scalars of numpy, and for buffers. They also run where numpy cannot be imported."""

from __future__ import annotations

import math
import sys
import tracemalloc
from dataclasses import dataclass
from typing import Any, NamedTuple

import pydantic

from tests.fuzz.choices import Choices, message_of
from tests.reference import decoder as reference
from zmqcluster.core import decode, encode, message
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import viewable

MEMORY_BYTES = 512 * 1024  # that any input may need: an unknown tag is looked for among all declared classes
MEMORY_FACTOR = 300  # for each byte of it: an empty list takes one byte, and a dtype a few
CONTENT_BYTES_MAX = 4_096
REFUSED: Any = object()

SIZES = {
    "<f8": 8,
    "|u1": 1,
    ">i2": 2,
    "<i8": 8,
    ">u8": 8,
    "|b1": 1,
    "<f2": 2,
    ">f4": 4,
    "<c8": 8,
    ">c16": 16,
    "<U1": 4,
    ">U3": 12,
    "|S3": 3,
    "|V5": 5,
    "<M8[ns]": 8,
    ">m8[25ms]": 8,
    "<M8": 8,
    "<m8": 8,
    "<M8[999999999Y]": 8,
    "<m8[999999999as]": 8,
    "<f16/63": 16,
    ">c32/63": 32,
    "<f16/112": 16,
    "|V99999999": 99_999_999,
    "<U99999999": 399_999_996,
    "|S99999999": 99_999_999,
}
ODD_DTYPES = (
    *("|O", "|O8", "O", "T", "|T16", "f8", "=f8", "|f8", "<u1", "<f3", "<i16", "<U0", "|V0", "|S-1", "|a8", "<f8\0"),
    *("i4,i4", "(2,)<i4", "(9999999999,)f8", "<M8[0s]", "<M8[s/2]", "<M8[B]", "<M8[μs]", "<M4", "<f٨", "<f8/52", ""),
)
EDGES = (0, -1, -8, 1, 7, 2**27, 2**31 - 1, 2**31, 2**32, 2**62, 2**63 - 1, 2**63, 2**64, 10**400)
ODD_VALUES: tuple[Any, ...] = (*EDGES, None, True, 1.0, "", "1", b"", b"\1", bytearray(8), [], [[]], (1,), {}, {1})
ODD_SHAPES = (*([1] * count for count in (31, 32, 33, 63, 64, 65, 500)), [2**62, 0], [0, 2**31, 2**31], [2**62] * 64)
SCALARS = {
    "<f8": "float64",
    "|u1": "uint8",
    ">i2": "int16",
    "<i8": "longlong",
    "|b1": "bool",
    ">c16": "complex128",
    "<M8[ns]": "datetime64",
    "<M8": "datetime64",
    ">m8[25ms]": "timedelta64",
    "<f16/63": "longdouble",
}
ODD_TAGS = ("str", "bytes", "void", "object", "int64", "timedelta64", "datetime64", "ndarray", "matrix", "")


@message(tag="fuzz.frame")
@dataclass
class Frame:
    pixels: bytearray
    extra: Any = None


@message(tag="fuzz.pair")
class Pair(NamedTuple):
    pixels: bytes
    extra: float


@message(tag="fuzz.model")
class Model(pydantic.BaseModel):
    pixels: Any
    extra: list[int] | None = None


def array_bytes(content: bytes) -> None:
    _checked_value(content)


def array_structure(content: bytes) -> None:
    choices = Choices(content)
    dtype, item_bytes = _dtype(choices, 0)
    is_array = choices.of((True, True, True, False))
    shape, count = _shape(choices) if is_array else ([], 1)
    items = _items(choices, count * item_bytes)
    fields = {"dtype": dtype, "shape": shape, "bytes": items} if is_array else {"dtype": dtype, "bytes": items}
    fields = choices.mostly(fields, [{"bytes": items}, {"text": dtype}, dict(reversed(fields.items())), {}])
    name = choices.mostly("ndarray" if is_array else SCALARS.get(str(dtype), "void"), ODD_TAGS)
    tag = choices.mostly(f"numpy.{name}", ["builtins:bytearray"])
    encoded = message_of(tag, [encode(each) for each in fields.values()], choices.mostly([*fields], [None]))

    value = _checked_value(encoded)
    if value is not REFUSED and tag == "numpy.ndarray":
        assert list(value.shape) == shape and value.nbytes == len(items), "another shape has arrived"
        assert value.flags.writeable and value.flags.aligned and not value.dtype.hasobject
        if isinstance(dtype, str):
            assert (value.dtype.str, value.tobytes()) == (dtype.partition("/")[0], items), "other items have arrived"
    if sys.modules.get("numpy") is None:
        assert value is REFUSED or type(value) is bytearray
    _checked_value(_enclosed(choices, encoded))


def _dtype(choices: Choices, depth: int) -> tuple[Any, int]:
    """Return the description of a dtype, and the size that an item would have."""
    form = choices.of(("simple", "simple", "structure", "array" if depth else "structure")) if depth < 4 else "simple"
    if form == "simple":
        text = choices.of([*SIZES])
        return choices.mostly(text, (*ODD_DTYPES, *ODD_VALUES)), SIZES[text]
    if form == "array":
        (base, item_bytes), (shape, count) = _dtype(choices, depth + 1), _shape(choices)
        return [base, shape], item_bytes * count
    fields, size_bytes = [], 0
    for usual_name in "abc"[: choices.of((1, 2, 3, 2, 0))]:
        dtype, item_bytes = _dtype(choices, depth + 1)
        size_bytes += choices.of((0, 0, 1, -size_bytes % 8))
        name = choices.mostly(usual_name, ("", "a", "f0", "\0", "é", ("title", "a"), 1))
        fields.append([name, dtype, choices.mostly(size_bytes, ODD_VALUES)])
        size_bytes += item_bytes
    size_bytes = choices.mostly(size_bytes + choices.of((0, 1, -size_bytes % 16)), EDGES)
    structure = {"fields": fields, "itemsize": size_bytes, "aligned": choices.of((False, False, True))}
    for _ in range(choices.mostly(0, (1, 8, 30, 37)) if depth == 0 else 0):
        structure = {"fields": [["a", structure, 0]], "itemsize": size_bytes, "aligned": False}
    return structure, size_bytes


def _shape(choices: Choices) -> tuple[Any, int]:
    """Return a shape, and the number of items that it would have."""
    lengths = [choices.mostly(choices.of((1, 2, 3, 0)), ODD_VALUES) for _ in range(choices.of((1, 0, 2, 3)))]
    lengths = choices.mostly(lengths, ODD_SHAPES)
    count = math.prod(each for each in lengths if isinstance(each, int))
    return choices.mostly(lengths, ODD_VALUES), count


def _items(choices: Choices, size_bytes: int) -> Any:
    size_bytes = max(0, min(size_bytes, CONTENT_BYTES_MAX) + choices.mostly(0, (-1, 1, 8)))
    filling = choices.of((b"\0", b"a\0\0\0", b"\xff", b"\0\xd8\0\0", b"\0\0\x11\0", bytes(range(251))))
    return choices.mostly((filling * size_bytes)[:size_bytes], ODD_VALUES)


def _enclosed(choices: Choices, encoded: bytes) -> bytes:
    """Return ``encoded`` as a field of a class with annotations, or as the key of a dict."""
    tag = choices.of(("fuzz.frame", "fuzz.pair", "fuzz.model", None))
    if tag is None:
        return b"\x81" + encoded + encode(1)
    names = choices.of((["pixels", "extra"], ["extra", "pixels"], None))
    return message_of(tag, [encoded, choices.of((encoded, encode(None)))], names)


def _checked_value(content: bytes) -> Any:
    """Return the decoded value, or REFUSED. Both decoders agree, need little memory, and a value can be sent on."""
    try:
        expected = reference.decode(content)  # before the measurement, because it may import modules
    except DecodeError:
        expected = REFUSED
    tracemalloc.start()
    try:
        value = decode(content)
    except DecodeError:
        value = REFUSED
    finally:
        peak_bytes = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    assert peak_bytes < MEMORY_BYTES + MEMORY_FACTOR * len(content), f"{len(content)} bytes needed {peak_bytes}"
    assert (value is REFUSED) == (expected is REFUSED), "only one of the decoders refuses it"
    try:
        viewed = decode(viewable(content))
    except DecodeError:
        assert value is REFUSED, "only copy=False refuses it"
    else:
        assert value is not REFUSED and encode(viewed) == encode(value), "copy=False returns another value"
    if value is not REFUSED:
        encoded = encode(value)  # not its repr, which leaves out items
        assert encode(expected) == encoded, "the reference returns another value"
        assert encode(decode(encoded)) == encoded, "a round trip changes it"
    return value
