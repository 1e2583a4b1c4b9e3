"""Arrays and scalars of numpy, and buffers, in messages."""

import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pydantic
import pytest

from tests import reference
from zmqcluster import _core
from zmqcluster.errors import DecodeError, EncodeError, FrameTooLarge
from zmqcluster.native import codec
from zmqcluster.native.declarations import without_undeclared
from zmqcluster.native.newer_types import without_field_classes
from zmqcluster.support.constants import MESSAGE_BYTES_MAX
from zmqcluster.tools.monitoring.readable_state import readable_value, shown

PADDED = np.dtype([("flag", "?"), ("point", [("xy", ">f4", (2,)), ("name", "U3")], (2,)), ("at", "M8[s]")], align=True)
GRID = np.arange(24.0).reshape(2, 3, 4)
ARRAYS: dict[str, Any] = {
    "grid": GRID,
    "0-d": np.array(7),
    "empty": np.zeros((3, 0, 2)),
    "empty text": np.zeros(0, "U2"),
    "strided": GRID[::-1, 1:, ::2],
    "fortran": np.asfortranarray(GRID),
    "broadcast": np.broadcast_to(np.int8(1), (4, 5)),
    "unaligned and read-only": np.frombuffer(bytes(17), "f8", offset=1),
    "big-endian": GRID.astype(">i4"),
    "structured": np.ones((2, 2), PADDED).T,
    "packed": np.array([(1, "é", 2.5)] * 2, [("a", "u1"), ("b", ">U2"), ("c", "f8")]),
    "reordered fields": np.ones(2, PADDED)[["at", "flag"]],
    "times": np.array(["2027-01-02", "1969-03-04"], "M8[25ms]")[::-1],
    "text": np.array([["zakāt", ""], ["\U0010ffff", "b"]]),
    "large": np.arange(100_000),
    **{code: np.ones(3, code) for code in [*"?bBhHiIlLefdgFDG", "S3", "m8[ns]"]},
    "void": np.zeros(2, "V5"),
}
SCALARS = [
    *(np.dtype(code).type(1) for code in "?bBhHiIlLqQefdgFDG"),
    *(np.str_(""), np.str_("a\0"), np.bytes_(b""), np.bytes_(b"a\0"), np.void(b"ab"), np.ones(1, PADDED)[0]),
    *(np.datetime64("2027-01-02"), np.timedelta64(3, "h")),
]


def message_of(tag: str, **fields: object) -> bytes:
    """Return the bytes of a value of numpy with these fields, whatever they are."""

    def extension(code: int, payload: bytes) -> bytes:
        return b"\xc9" + len(payload).to_bytes(4) + bytes([code]) + payload

    return extension(15, b"\2" + extension(11, codec.encode([tag, *fields.values()])) + codec.encode([*fields]))


def output_of(program: str) -> str:
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize("name", ARRAYS)
def test_array_arrives_equal_writable_and_aligned(name: str) -> None:
    array = ARRAYS[name]
    encoded = codec.encode(array)
    assert reference.encode(array) == encoded
    received: Any
    for received in (codec.decode(encoded), reference.decode(encoded)):
        assert (type(received), received.dtype, received.shape) == (np.ndarray, array.dtype, array.shape)
        assert np.array_equal(received, array)
        assert received.flags.writeable and received.flags.aligned and received.flags.c_contiguous
        assert codec.encode(received) == encoded
    assert shown(readable_value(encoded))["shape"] == list(array.shape)


@pytest.mark.parametrize("value", SCALARS, ids=lambda value: type(value).__name__)
def test_scalar_keeps_its_type(value: Any) -> None:
    received: Any = codec.decode(codec.encode(value))
    assert (type(received), received.dtype) == (type(value), value.dtype)
    assert received == value


def test_fields_that_a_view_leaves_out_are_not_sent() -> None:
    users = np.array([(1, b"password", 2)], [("id", "u1"), ("secret", "S8"), ("age", "u1")])
    assert b"password" not in codec.encode(users[["id", "age"]])


REFUSED: list[tuple[Callable[[], object], str]] = [
    (lambda: np.array([1, None]), "refers to objects"),
    (lambda: np.zeros(1, [("a", [("b", "O", (2,))])]), "refers to objects"),
    (lambda: np.ma.masked_array([1, 2], [True, False]), "such as a mask"),
    (lambda: np.zeros(1, PADDED).view(np.recarray), "numpy.asarray"),
    (lambda: np.zeros(1, np.dtype("i4", metadata={"unit": "m"})), "metadata"),
    (lambda: np.zeros(1, [(("title", "a"), "i4")]), "cannot be encoded"),
    (lambda: np.zeros(1, []), "cannot be encoded"),
    (lambda: memoryview(np.array([None])), "only their addresses"),
    (lambda: memoryview(np.zeros(1, [("Odd", "i4"), ("b", "O")])), "only their addresses"),
]
if hasattr(np.dtypes, "StringDType"):  # numpy 2
    REFUSED.append((lambda: np.array(["a"], np.dtypes.StringDType()), "refers to objects"))


@pytest.mark.parametrize(("make", "problem"), REFUSED)
def test_what_would_lose_data_is_refused_with_its_path(make: Callable[[], object], problem: str) -> None:
    for encode in (codec.encode, reference.encode):
        with pytest.raises(EncodeError, match=problem) as caught:
            encode({"x": [make()]})
        assert caught.value.path == "message[<key at index 0>][0]"


def test_a_huge_view_is_refused_before_it_is_copied() -> None:
    with pytest.raises(FrameTooLarge):
        codec.encode(np.broadcast_to(1.0, (10**6, 10**6)))


def structure(*fields: object, itemsize: int = 8) -> object:
    return {"fields": [*fields], "itemsize": itemsize, "aligned": False}


@pytest.mark.parametrize(
    ("dtype", "shape"),
    [
        *((dtype, [1]) for dtype in ("|O", "|O8", "O", "T", "f8", "|f8", "<f8\n", "i4,i4", "(2,)<i4", "<M8[0s]", None)),
        *(("<f8", shape) for shape in ([2], [-1], [-1, -1], [2**40], [2**63, 0], [1.0], [True], [1] * 65, 1, "1")),
        ("<f8", [2**61 + 1]),  # 8 bytes, if the product overflows
        ("|V0", [2**60]),
        ("<f16/1", [1]),
        ("<U2", [1]),  # the bytes are no characters
        (["<f4", [2]], [1]),
        (structure(["a", "|O", 0]), [1]),
        (structure(["a", "<U1", 4]), [1]),
        (structure(["a", "<f8", 4]), [1]),
        (structure(["a", "<f8", -8]), [1]),
        (structure(["a", "<f8", 2**31 - 4]), [1]),
        (structure(["a", "<f8", 0], ["b", "<f8", 0]), [1]),
        (structure(["a", ["<f8", [2**32, 2**32]], 0]), [1]),
        (structure(itemsize=2**40), [1]),
    ],
    ids=repr,
)
def test_a_dtype_or_shape_that_does_not_fit_is_a_decode_error(dtype: object, shape: object) -> None:
    assert np.shape(codec.decode(message_of("numpy.ndarray", dtype="<f8", shape=[1], bytes=b"\xff" * 8))) == (1,)
    for decode in (codec.decode, reference.decode):
        with pytest.raises(DecodeError, match="numpy"):
            decode(message_of("numpy.ndarray", dtype=dtype, shape=shape, bytes=b"\xff" * 8))


@pytest.mark.parametrize(
    "encoded",
    [
        message_of("numpy.ndarray", dtype="|u1", shape=[2**40], bytes=2**40),
        message_of("numpy.bytes", bytes=2**40),
        message_of("numpy.float64", dtype="<i8", bytes=bytes(8)),
        message_of("numpy.object", dtype="|O", bytes=bytes(8)),
    ],
    ids=range(4),
)
def test_parts_of_another_type_are_a_decode_error(encoded: bytes) -> None:
    with pytest.raises(DecodeError):
        codec.decode(encoded)


def test_numpy_is_imported_for_the_first_value_and_its_absence_is_named() -> None:
    """Also, a program that has registered ``str_`` as a str still sends a str."""
    program = f"""
import sys, zmqcluster as zc
from zmqcluster.core import register_str
zc.decode(zc.encode([1.5, bytearray(1), memoryview(b"")]))
print("numpy" in sys.modules)
sys.modules["numpy"] = None
try:
    zc.decode({codec.encode(np.arange(3))!r})
except zc.DecodeError as error:
    print(error.problem)
del sys.modules["numpy"]
print(zc.decode({codec.encode(np.arange(3))!r}))
text = sys.modules["numpy"].str_("a")
zc.encode(text)
register_str(type(text))
print(zc.encode(text))
"""
    problem = "a numpy.ndarray needs numpy, which this node cannot import: pip install numpy"
    assert output_of(program).splitlines() == ["False", problem, "[0 1 2]", r"b'\xa1a'"]


def test_a_bytearray_has_the_bytes_of_a_declared_one_of_the_last_release() -> None:
    encoded = b"\xc7#\x0f\x02\xc7\x18\x0b\x92\xb2builtins:bytearray\xc4\x02ab\x91\xa5bytes"
    assert codec.encode(bytearray(b"ab")) == encoded
    assert repr(codec.decode(encoded)) == "bytearray(b'ab')"


@codec.message
@dataclass
class Image:
    pixels: bytes
    cache: Any = field(default=None, compare=False)

    def __post_init__(self) -> None:
        self.view = memoryview(self.pixels)


@codec.message
class Embedding(pydantic.BaseModel):
    _cache: Any = None


BUFFERS = pytest.mark.parametrize(
    "buffer", [np.ones(1), np.float64(1), memoryview(b"a"), bytearray(1)], ids=["array", "scalar", "view", "bytearray"]
)


@pytest.mark.parametrize("encode", [codec.encode, reference.encode])
@BUFFERS
def test_a_buffer_in_an_optional_attribute_is_sent(encode: Any, buffer: Any) -> None:
    model = Embedding()
    model._cache = buffer
    image, received = codec.decode(encode([Image(b"ab", {"part": buffer}), model]))
    assert image.cache == {"part": buffer} and received._cache == buffer
    assert image.view == b"ab"


def test_a_fingerprint_leaves_such_a_buffer_out_as_the_last_release_does() -> None:
    def hashed(cache: object) -> list[bytes]:
        image = Image(b"ab", cache)
        return [without_field_classes(codec.encode, image), without_undeclared(lambda: codec.encode(image))[0]]

    assert hashed(np.ones(3)) == hashed(print)


def test_an_optional_array_that_is_too_large_is_not_left_out() -> None:
    with pytest.raises(FrameTooLarge):
        codec.encode(Image(b"ab", np.broadcast_to(np.zeros(1), MESSAGE_BYTES_MAX)))


def test_a_memoryview_arrives_as_bytes() -> None:
    for view in (memoryview(b""), memoryview(b"abcdef")[::-2], ARRAYS["fortran"].data):
        assert codec.encode(view) == reference.encode(view) == codec.encode(view.tobytes())
    view.release()
    with pytest.raises(EncodeError, match="released"):
        codec.encode(view)


@pytest.mark.parametrize("dtype", ["f8", "M8[s]", ">U2", PADDED], ids=str)
def test_a_mailbox_counts_the_bytes_of_an_array(dtype: Any) -> None:
    array = np.zeros((100, 100), dtype).T
    for each in (array, codec.decode(codec.encode(array))):
        assert 1 <= _core.message_bytes({"x": each}) / array.nbytes < 1.1


def test_bytes_equal_those_of_the_reference_where_headers_grow() -> None:
    for size_bytes in (*range(190, 260), 65_535, 65_536):
        array = np.arange(size_bytes).astype("u1")
        assert codec.encode(array) == reference.encode(array)
        assert codec.encode(codec.decode(codec.encode(array))) == reference.encode(array)


def test_metadata_is_refused_after_an_equal_dtype_was_sent() -> None:
    codec.encode(np.zeros(1, "i4"))
    with pytest.raises(EncodeError, match="metadata"):
        codec.encode(np.zeros(1, np.dtype("i4", metadata={"unit": "m"})))


def outcome_of(decode: Callable[[bytes], object], encoded: bytes) -> object:
    try:
        return repr(decode(encoded))
    except DecodeError as error:
        return error.offset


def test_a_changed_byte_of_an_array_has_the_result_of_the_reference() -> None:
    encoded = codec.encode(np.arange(2, dtype="<i2").reshape(2, 1))
    for index in range(encoded.index(b"\xa3<i2"), len(encoded)):
        for byte in b"\x00\x01\x03\x05>U\x90\x91\x93\xa2\xc3\xc4\xc6\xcf\xff":
            changed = encoded[:index] + bytes([byte]) + encoded[index + 1 :]
            assert outcome_of(codec.decode, changed) == outcome_of(reference.decode, changed)
