"""The codec: its bytes, limits and errors."""

import tracemalloc
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from decimal import Context, Decimal, localcontext
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgpack
import pytest

from tests.support.native.values import (
    BIG_NUMBERS,
    EXAMPLES,
    NATIVE_NUMBERS,
    Colour,
    Deposit,
    Label,
    same,
)
from zmqcluster import exits
from zmqcluster.errors import DecodeError, EncodeError, FrameTooLarge
from zmqcluster.native import codec as compiled
from zmqcluster.native.ids import Pid, Ref
from zmqcluster.support.constants import DEPTH_MAX, MESSAGE_BYTES_MAX

# --- bytes: nodes of different versions exchange them, so they must not change

FROZEN = [
    (None, "c0"),
    (True, "c3"),
    (-1, "ff"),
    (1.5, "cb3ff8000000000000"),
    ("é", "a2c3a9"),
    (b"\x07", "c40107"),
    ([1, 2], "920102"),
    ({"n": 7}, "81a16e07"),
    (("a", []), "c7040192a16190"),
    ((), "c7010190"),
    ({2, 1}, "c70302920102"),
    (frozenset({"b", "a"}), "c7050392a161a162"),
    (2**64, "c70904010000000000000000"),
    (-(2**63) - 1, "c70904ff7fffffffffffffff"),
    (Pid("a@h", 300, 5), "c70805a3614068cd012c05"),
    (Ref("a@h", 1, 2), "c70606a36140680102"),
    (datetime(1970, 1, 1, 0, 0, 1), "c7080700000000000f4240"),
    (datetime(1970, 1, 1, fold=1), "c70907000000000000000001"),
    (datetime(1970, 1, 1, tzinfo=timezone(timedelta(seconds=1))), "c7100700000000000000000000" + "0000000f4240"),
    (Decimal("1.50"), "c70408312e3530"),
    (UUID(int=1), "c71009" + "00" * 15 + "01"),
    (Colour.VERT, "c7130a92ab" + b"test.Colour".hex() + "a5" + b"GREEN".hex()),
    (Deposit("x", 1), "c7110b93ac" + b"test.Deposit".hex() + "a17801"),
    (date(1, 1, 2), "c7040c00000002"),
    (time(0, 0, 1), "c7080d00000000000f4240"),
    (timedelta(days=-1, seconds=2, microseconds=3), "c70c0effffffff0000000200000003"),
    (exits.Normal(), "c70d0b91ab" + b"exit.Normal".hex()),
]


@pytest.mark.parametrize(("value", "encoded"), FROZEN, ids=[encoded for _, encoded in FROZEN])
def test_encode_gives_the_frozen_bytes(codec: Any, value: object, encoded: str) -> None:
    assert codec.encode(value).hex() == encoded
    assert same(codec.decode(bytes.fromhex(encoded)), value if value is not Colour.VERT else Colour.GREEN)


@pytest.mark.parametrize("value", EXAMPLES, ids=lambda value: type(value).__name__)
def test_decode_returns_an_equal_value(codec: Any, value: object) -> None:
    assert same(codec.decode(codec.encode(value)), value)


@pytest.mark.parametrize("number", NATIVE_NUMBERS)
def test_encode_of_64_bit_numbers_is_the_same_as_in_msgpack(codec: Any, number: int) -> None:
    assert codec.encode(number) == msgpack.packb(number)
    assert codec.decode(msgpack.packb(number)) == number


@pytest.mark.parametrize("number", BIG_NUMBERS, ids=lambda number: f"{number.bit_length()}bits")
def test_decode_of_numbers_beyond_64_bits_returns_an_equal_number(codec: Any, number: int) -> None:
    assert codec.decode(codec.encode(number)) == number


@pytest.mark.parametrize("length", [0, 15, 16, 31, 32, 255, 256, 65535, 65536])
@pytest.mark.parametrize("one", ["x", b"x", [None]], ids=["str", "bytes", "list"])
def test_encode_at_each_length_of_the_header_is_the_same_as_in_msgpack(codec: Any, one: Any, length: int) -> None:
    value = one * length
    assert codec.encode(value) == msgpack.packb(value)
    assert codec.decode(codec.encode(value)) == value


@pytest.mark.parametrize("length", [0, 15, 16, 65536])
def test_encode_of_dicts_of_each_length_is_the_same_as_in_msgpack(codec: Any, length: int) -> None:
    value = dict.fromkeys(range(length))
    assert codec.encode(value) == msgpack.packb(value)
    assert codec.decode(codec.encode(value)) == value


@pytest.mark.parametrize("length", [252, 253, 254, 300, 70000, 1])
def test_extension_of_up_to_255_bytes_has_the_short_header(codec: Any, length: int) -> None:
    value = (b"x" * length,)  # this order corrects a wrongly guessed header in both directions
    encoded = codec.encode(value)
    assert encoded[0] == (0xC7 if length <= 252 else 0xC9)
    assert codec.decode(encoded) == value


@pytest.mark.parametrize("form", ["d60c00000002", "c8000" + "40c00000002", "c9000000040c00000002"])
def test_decode_accepts_every_header_of_an_extension(codec: Any, form: str) -> None:
    assert codec.decode(bytes.fromhex(form)) == date(1, 1, 2)


def test_decode_accepts_bytes_bytearray_and_memoryview(codec: Any) -> None:
    assert codec.decode(bytearray(b"\x93\x01\x02\x03")) == [1, 2, 3]
    assert codec.decode(memoryview(b"--\x93\x01\x02\x03")[2:]) == [1, 2, 3]
    with pytest.raises(TypeError):
        codec.decode("text")


def test_decode_of_a_32_bit_float(codec: Any) -> None:
    assert codec.decode(b"\xca\x3f\xc0\x00\x00") == 1.5


def test_decode_of_a_duplicate_key_keeps_the_last_value(codec: Any) -> None:
    assert codec.decode(b"\x82\xa1a\x01\xa1a\x02") == {"a": 2}


def test_decode_of_keys_that_share_a_cache_slot(codec: Any) -> None:
    alike = [f"customer{middle:04}_address" for middle in range(20)]  # same length, beginning and end
    many = [f"k{number}" for number in range(5000)]  # more than there are slots; some are prefixes of others
    for key in ["", *alike, *many, *reversed(many), *alike]:
        assert codec.decode(codec.encode({key: 0})) == {key: 0}


def test_decode_of_similar_dicts_gives_each_its_own_values(codec: Any) -> None:
    """Also when a value changes that was constant before, and for kinds of messages with the same first key."""
    for number in range(3000):
        message = {"kind": "donation", "number": number, "currency": "USD" if number < 1500 else "EUR"}
        if number % 3 == 0:
            message = {"kind": "refund", "why": [number], "currency": None}
        assert codec.decode(codec.encode(message)) == message


def test_decode_does_not_share_mutable_values_between_dicts(codec: Any) -> None:
    encoded = codec.encode({"currency": "USD", "parts": [1], "owner": {"name": "Ada"}})
    for _ in range(1001):  # more than DIFFERENCES_MAX: this dict is the template then
        received = codec.decode(encoded)
        assert received == {"currency": "USD", "parts": [1], "owner": {"name": "Ada"}}
        received["parts"].append(2)
        received["owner"]["name"] = "Bob"


def test_aware_datetime_arrives_with_the_same_time_and_zone(codec: Any) -> None:
    summer = datetime(2024, 7, 1, 12, tzinfo=ZoneInfo("Europe/Berlin"))
    arrived = codec.decode(codec.encode(summer))
    assert arrived == summer
    assert arrived.tzinfo is summer.tzinfo


def test_encode_of_a_decimal_ignores_the_context_of_the_caller(codec: Any) -> None:
    with localcontext(Context(prec=2, capitals=0, traps=[])):
        assert same(codec.decode(codec.encode(Decimal("123.45E+9"))), Decimal("123.45E+9"))
        with pytest.raises(DecodeError):
            codec.decode(b"\xc7\x03\x08abc")


def test_value_of_a_registered_str_class_arrives_as_str(codec: Any) -> None:
    assert type(codec.decode(codec.encode(Label("x")))) is str


def message_bytes(codec: Any, code: int, *parts: object) -> bytes:
    payload = codec.encode(list(parts))
    return bytes([0xC7, len(payload), code]) + payload


@pytest.mark.parametrize(
    ("code", "parts", "offset", "problem"),
    [
        (11, ["test.Nobody", 1], 4, "unknown tag 'test.Nobody'"),
        (10, ["test.Nobody", 1], 4, "unknown tag 'test.Nobody'"),
        (11, ["test.Deposit"], 0, "Deposit.account is missing, and has no default: give the field one"),
        (11, ["test.Deposit", "a", 1, 2], 0, "wrong number of fields for 'test.Deposit': 3"),
        (11, ["exit.Crashed", "a"], 0, "wrong number of fields for 'exit.Crashed': 1"),
        (10, ["test.Right", "READ|RUN"], 15, "'test.Right' has no member 'READ|RUN'"),
        (11, ["test.Colour", "RED"], 4, "'test.Colour' is another kind of tag"),
        (10, ["test.Limit", 1], 4, "'test.Limit' is another kind of tag"),
        (10, ["test.Colour"], 0, "wrong number of fields for 'test.Colour': 0"),
        (10, ["test.Colour", "BLUE"], 16, "'test.Colour' has no member 'BLUE'"),
        (10, ["test.Colour", 1], 16, "not a str"),
        (11, [7], 4, "not a str"),
        (11, [], 4, "a value is missing"),
    ],
)
def test_decode_of_a_malformed_message_raises(
    codec: Any, code: int, parts: list[object], offset: int, problem: str
) -> None:
    with pytest.raises(DecodeError) as caught:
        codec.decode(message_bytes(codec, code, *parts))
    assert caught.value.args == (offset, problem)


def test_decode_of_an_unknown_tag_says_what_to_do(codec: Any) -> None:
    """Such as the tag of a class that two programs define in their main modules."""
    other = codec.encode(Deposit("a")).replace(b"test.Deposit", b"main:Unknown")
    with pytest.raises(DecodeError, match=r"unknown tag 'main:Unknown'\. Both programs must import its class"):
        codec.decode(other)


def nested(depth: int) -> list[Any]:
    value: list[Any] = []
    for _ in range(depth - 1):
        value = [value]
    return value


def test_encode_and_decode_have_the_same_depth_limit(codec: Any) -> None:
    assert codec.decode(codec.encode(nested(DEPTH_MAX))) == nested(DEPTH_MAX)
    with pytest.raises(EncodeError, match="nested deeper than 128") as caught:
        codec.encode(nested(DEPTH_MAX + 1))
    assert caught.value.path == "message" + "[0]" * 16 + "…"


def test_encode_of_a_value_that_contains_itself_raises(codec: Any) -> None:
    values: list[Any] = []
    values.append({"again": (values,)})
    with pytest.raises(EncodeError, match=r"message\[0\]\[<key at index 0>\]\[0\]\[0\].*…: nested deeper than 128"):
        codec.encode(values)


def test_encode_beyond_the_size_limit_raises(codec: Any) -> None:
    with pytest.raises(FrameTooLarge):
        codec.encode(bytes(MESSAGE_BYTES_MAX - 4))
    assert codec.decode(codec.encode([1])) == [1]


class MutatingZone(tzinfo):
    """Changes the message while it is encoded."""

    def __init__(self, change: Any) -> None:
        self.change = change

    def utcoffset(self, _: object) -> timedelta:
        self.change()
        return timedelta(0)


@pytest.mark.parametrize("kind", [list, dict])
def test_encode_of_a_value_that_changes_meanwhile_raises(kind: type) -> None:
    value: Any = kind()
    late = datetime(2024, 1, 1, tzinfo=MutatingZone(value.clear))
    value.update(a=late, b=1) if kind is dict else value.extend([late, 1])
    with pytest.raises(EncodeError, match="it changed while it was being encoded"):
        compiled.encode(value)


def test_encode_within_encode() -> None:
    inner: list[bytes] = []
    late = datetime(1970, 1, 1, tzinfo=MutatingZone(lambda: inner.append(compiled.encode("inner" * 100))))
    outer = compiled.encode(["a" * 100, late, "b" * 100])
    assert compiled.decode(outer) == ["a" * 100, late, "b" * 100]
    assert compiled.decode(inner[0]) == "inner" * 100


# --- malformed input

MALFORMED = [
    ("", 0, "a value is missing"),
    ("0101", 1, "1 bytes after the value"),
    ("c1", 0, "0xc1 is the tag of nothing"),
    ("92a161", 3, "a value is missing"),
    ("9301", 0, "cut off: 3 bytes needed, 1 left"),
    ("92a261", 1, "cut off: 2 bytes needed, 1 left"),
    ("8101", 0, "cut off: 2 bytes needed, 1 left"),
    ("82a16101a1", 4, "cut off: 1 bytes needed, 0 left"),
    ("cd01", 0, "cut off: 2 bytes needed, 1 left"),
    ("ddffffffff", 0, "cut off: 4294967295 bytes needed, 0 left"),
    ("dfffffffffc0", 0, "cut off: 8589934590 bytes needed, 1 left"),
    ("dbffffffff", 0, "cut off: 4294967295 bytes needed, 0 left"),
    ("c6ffffffff", 0, "cut off: 4294967295 bytes needed, 0 left"),
    ("c9ffffffff01", 0, "cut off: 4294967296 bytes needed, 1 left"),
    ("c70001", 3, "a value is missing"),
    ("c7010101", 3, "not an array"),
    ("c702019101c0", 5, "1 bytes after the value"),
    ("c703019001c0", 0, "2 bytes too many in extension 1"),
    ("c702019301c0", 3, "cut off: 3 bytes needed, 1 left"),
    ("c7040193a16101", 7, "a value is missing"),
    ("91a1ff", 1, "not UTF-8"),
    ("91a3eda080", 1, "not UTF-8"),
    ("819001", 1, "list cannot be a key"),
    ("8190c1", 1, "list cannot be a key"),
    ("81c7020191" + "9001", 1, "tuple cannot be a key"),
    ("c703029190", 0, "cut off: 4 bytes needed, 3 left"),
    ("c702029190", 4, "list cannot be in a set"),
    ("d46301", 0, "unknown extension 99"),
    ("d6ff00000000", 0, "unknown extension -1"),
    ("c70004", 0, "a number without digits"),
    ("c70205c001", 3, "not a str"),
    ("c70405a161ff01", 5, "not an unsigned number"),
    ("c70405a161cd01", 5, "cut off: 2 bytes needed, 1 left"),
    ("c7070700000000000000", 0, "malformed datetime"),
    ("c709070000000000000000" + "02", 0, "malformed datetime"),
    ("c70807" + "7f" * 8, 0, "malformed datetime"),
    ("c71007" + "00" * 8 + "7f" * 8, 0, "malformed datetime"),
    ("c7010831", None, ""),
    ("c7020820" + "31", 0, "malformed Decimal"),
    ("c70108ff", 0, "malformed Decimal"),
    ("c70f09" + "00" * 15, 0, "malformed UUID"),
    ("c7040cffffffff", 0, "malformed date"),
    ("c7080d" + "ff" * 8, 0, "malformed time"),
    ("c70c0e" + "00" * 8 + "7fffffff", 0, "malformed timedelta"),
    ("c7010f03", 0, "malformed note"),
    ("c7020f01c0", 4, "not an extension"),
    ("c7060f01c701019090", 0, "extension 1 has no notes"),
    ("c70d0f01c70807" + "00" * 8 + "90", 0, "malformed note"),
    ("c7120f00c70d0b91ab" + b"exit.Normal".hex() + "90", 4, "malformed note"),
    ("91" * DEPTH_MAX + "c0", None, ""),
    ("91" * (DEPTH_MAX + 1) + "c0", DEPTH_MAX, "nested deeper than 128"),
]


@pytest.mark.parametrize(("encoded", "offset", "problem"), MALFORMED, ids=[hexed[:24] for hexed, _, _ in MALFORMED])
def test_decode_of_malformed_bytes_raises(codec: Any, encoded: str, offset: int | None, problem: str) -> None:
    if offset is None:  # the well-formed neighbour of a malformed one
        assert codec.encode(codec.decode(bytes.fromhex(encoded))).hex() == encoded
        return
    with pytest.raises(DecodeError) as caught:
        codec.decode(bytes.fromhex(encoded))
    assert caught.value.args == (offset, problem)


@compiled.message(tag="test.Unhashable")
@dataclass(frozen=True)
class Unhashable:
    part: Any = None

    def __hash__(self) -> int:
        raise RuntimeError("no hash")


def test_decode_of_a_key_whose_hash_raises(codec: Any) -> None:
    encoded = codec.encode(Unhashable())
    with pytest.raises(DecodeError, match="at byte 2: Unhashable cannot be a key"):
        codec.decode(b"\x91\x81" + encoded + b"\x01")
    with pytest.raises(DecodeError, match="at byte 4: Unhashable cannot be in a set"):
        codec.decode(bytes([0xC7, len(encoded) + 1, 2, 0x91]) + encoded)


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda value: type(value).__name__)
def test_decode_of_truncated_bytes_raises(codec: Any, example: object) -> None:
    encoded = codec.encode(example)
    for length in range(len(encoded)):
        with pytest.raises(DecodeError) as caught:
            codec.decode(encoded[:length])
        assert 0 <= caught.value.offset <= length


@pytest.mark.parametrize(
    "encoded",
    [
        b"\xdd\x7f\xff\xff\xff" + b"\xc0" * 1000,
        b"\x91" * 120 + b"\xdd\x00\x00\x20\x00" * 1700,
        b"\xdc\x20\x00" + b"\x90" * 0x2000,
        b"\xdc\x20\x00" + b"\x80" * 0x2000,
        b"\xdc\x20\x00" + b"\xc0" * 0x2000,
    ],
    ids=["announced", "announced-within", "lists", "dicts", "nothings"],
)
def test_decode_needs_memory_in_proportion_to_the_input(codec: Any, encoded: bytes) -> None:
    tracemalloc.start()
    try:
        codec.decode(encoded)
    except DecodeError:
        pass
    finally:
        _, peak_bytes = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert peak_bytes <= 100 * len(encoded) + 65536


def test_varint_of_the_largest_number_has_ten_bytes(codec: Any) -> None:
    assert codec.encode_varint(2**64 - 1).hex() == "ff" * 9 + "01"
    with pytest.raises(OverflowError):
        codec.encode_varint(2**64)


@pytest.mark.parametrize(
    ("encoded", "offset", "problem"),
    [
        ("", 0, "a number is cut off"),
        ("80", 0, "a number is cut off"),
        ("ff" * 9 + "02", 0, "a number exceeds 64 bits"),
        ("ff" * 10 + "01", 0, "a number exceeds 64 bits"),
        ("0501", 1, "1 bytes after the value"),
    ],
)
def test_decode_varint_of_malformed_bytes_raises(codec: Any, encoded: str, offset: int, problem: str) -> None:
    with pytest.raises(DecodeError) as caught:
        codec.decode_varint(bytes.fromhex(encoded))
    assert caught.value.args == (offset, problem)
