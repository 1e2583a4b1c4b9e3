"""Equal calls have one fingerprint, and different calls have different ones."""

from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from fractions import Fraction
from itertools import combinations
from pathlib import PurePosixPath
from typing import NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel, SecretStr

import zmqcluster as zc
from zmqcluster.durable.once.call_fingerprints import hashes_of


class Ledger(zc.GenServer):
    @zc.call
    def put(self, value): ...

    @zc.call
    def book(self, cents, account, note="", *tags, urgent=False, **others): ...


def of_call(*arguments, **keywords):
    return hashes_of(Ledger, "book", arguments, keywords)[1]


def of_value(value):
    return hashes_of(Ledger, "put", (value,), {})[1]


@dataclass
class Deposit:
    cents: int
    tags: list = field(default_factory=list)
    trace: str = field(default="", compare=False)


@dataclass
class Withdrawal:
    cents: int


@attrs.define
class AttrsPrice:
    cents: int


class StructPrice(msgspec.Struct):
    cents: int


class Point(NamedTuple):
    x: int
    y: int = 0


class Order(BaseModel, extra="allow"):
    cents: float
    note: str = ""


class Level(IntEnum):
    TEN = 10


class Side(StrEnum):
    BUY = "buy"


class Colour(Enum):
    RED = 1
    BLUE = 2


NOON = datetime(2027, 3, 1, 12, tzinfo=UTC)
EQUAL_VALUES = [
    [10, 10.0, Decimal(10), Decimal("10.00"), Decimal("1E+1"), Fraction(10), Level.TEN, np.int32(10), 10 + 0j],
    [0, -0.0, False, Decimal("-0.00"), Decimal("0E+999999999")],
    [0.5, Decimal("0.50"), Fraction(1, 2), np.float32(0.5)],
    [Decimal("0.1"), Decimal("0.10"), Fraction(1, 10)],
    [0.1],
    [-1],
    [-2],
    [Decimal("1E+999999999"), Decimal("10E+999999998")],
    [float("nan"), Decimal("NaN"), Decimal("sNaN")],
    [float("inf"), Decimal("Infinity")],
    [None],
    ["10"],
    ["buy", Side.BUY, np.str_("buy")],
    [b"buy", bytearray(b"buy")],
    [Colour.RED],
    [Colour.BLUE],
    [{"a": 1, "b": 2}, {"b": 2.0, "a": 1}, OrderedDict(b=2, a=1), defaultdict(int, a=1, b=2), Counter(a=1, b=2)],
    [{"a": 2, "b": 1}],
    [{("a", 1), ("b", 2)}, frozenset([("b", 2.0), ("a", 1)])],
    [[1, 2], (1, 2.0), deque([1, 2])],
    [[2, 1]],
    [[[1], 2]],
    [NOON, NOON.astimezone(ZoneInfo("Asia/Tokyo"))],
    [NOON.replace(tzinfo=None)],
    [NOON + timedelta(microseconds=1)],
    [time(12, tzinfo=UTC), time(13, tzinfo=timezone(timedelta(hours=1)))],
    [time(12)],
    [timedelta(hours=12)],
    [date(2027, 3, 1)],
    [UUID(int=1)],
    [UUID(int=2)],
    [PurePosixPath("a/b"), PurePosixPath("a//b")],
    [SecretStr("a")],
    [SecretStr("b")],
    [np.arange(3), np.arange(6)[:3]],
    [np.arange(4)],
    [Deposit(10), Deposit(10.0, trace="other"), make_dataclass("Deposit", [("new", int, 7), ("cents", int, 0)])(7, 10)],
    [Deposit(10, ["gift"])],
    [Withdrawal(10)],
    [AttrsPrice(1), AttrsPrice(1.0)],
    [AttrsPrice(2)],
    [StructPrice(1), StructPrice(1.0)],
    [Point(1), Point(1.0, 0)],
    [Order(cents=1), Order(cents=1, note="")],
    [Order(cents=1, gift=True)],
]


@pytest.mark.parametrize("values", EQUAL_VALUES, ids=lambda values: type(values[0]).__name__)
def test_equal_values_have_one_fingerprint(values):
    assert {of_value(value) for value in values} == {of_value(values[0])} - {0}


def test_different_values_have_different_fingerprints():
    assert [pair for pair in combinations(EQUAL_VALUES, 2) if of_value(pair[0][0]) == of_value(pair[1][0])] == []


def test_the_way_of_passing_an_argument_does_not_count():
    assert of_call(5, "a") == of_call(5, account="a") == of_call(account="a", cents=5.0) == of_call(5, "a", "")
    assert of_call(5, "a") == of_call(5, "a", urgent=False)
    assert of_call(5, "a", "hi", x=1, y=2) == of_call(5, "a", y=2, note="hi", x=1)


def test_each_argument_counts():
    calls = [of_call(5, "a"), of_call("a", 5), of_call(5, "a", "hi"), of_call(5, "a", "", "hi")]
    assert len({*calls, of_call(5, "a", x="hi"), of_call(5, "a", urgent=True)}) == 6


def test_each_delivery_of_a_stored_message_has_one_fingerprint():
    first, second = zc.Message("orders", 10), zc.Message("orders", 10)
    second.tries = 2
    assert of_value(first) == of_value(second) != of_value(zc.Message("orders", 25))


def test_a_value_that_contains_itself_has_no_fingerprint():
    values = []
    values += [values, values]
    assert of_value(values) == 0


SCALARS = st.sampled_from([None, 0, 1, True, 1.0, 0.5, Decimal("1.0"), Decimal("0.5"), "", "a", b"a"])
VALUES = st.recursive(
    SCALARS, lambda inner: st.lists(inner, max_size=2) | st.dictionaries(SCALARS, inner, max_size=2), max_leaves=3
)


@given(VALUES, VALUES)
def test_fingerprints_are_equal_exactly_if_the_values_are(first, second):
    assert (of_value(first) == of_value(second)) == (first == second)


def test_a_long_decimal_counts_by_its_value_without_becoming_a_ratio():
    class Watched(Decimal):
        def as_integer_ratio(self):
            pytest.fail("this takes quadratic time")

    long = "0." + "7" * 100_000
    assert of_value(Watched(long)) == of_value(Watched(long + "00")) != of_value(Watched(long + "1"))
    assert of_value(Watched("-12.5" + "0" * 100_000)) == of_value(-12.5)
    assert of_value(Decimal("0." + "7" * 4_300)) == of_value(Fraction(7 * (10**4_300 // 9), 10**4_300))
