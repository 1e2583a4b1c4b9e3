"""Which values under a used id count as equal to the stored one."""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from itertools import count
from math import inf, nan
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field

from zmqcluster.bus.stored_queues.message_ids import has_equal_value
from zmqcluster.bus.values import encode_value

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
REPEATED_HOUR = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass
class Parcel:
    contents: object
    packed_s: float = field(default=0, compare=False)


@dataclass
class Stamped:
    contents: object

    def __post_init__(self):
        self.stamp = uuid4()


@dataclass(eq=False)
class Crate:
    contents: object


@dataclass(eq=False)
class Chest:
    contents: object
    count: int = 1


class Size(Enum):
    SMALL = 1
    LARGE = 2


def are_equal(one, other):
    answers = {has_equal_value(encode_value(a), encode_value(b)) for a, b in [(one, other), (other, one)]}
    [answer] = answers
    return answer


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (10, 10.0),
        (Decimal(10), Decimal("10.00")),
        ({"a": 1, "b": nan}, {"b": nan, "a": 1.0}),
        ([nan, complex(nan, 1)], [-nan, complex(-nan, 1)]),
        (nan, inf - inf),
        (REPEATED_HOUR, REPEATED_HOUR.astimezone(UTC)),
        (Stamped(nan), Stamped(nan)),
        (NOON, NOON.astimezone(timezone(timedelta(hours=2)))),
        (Parcel(1, packed_s=1), Parcel(1, packed_s=2)),
        ([Crate({"a": Size.SMALL, "b": 2})], [Crate({"b": 2, "a": Size.SMALL})]),
    ],
)
def test_equal_values(one, other):
    assert are_equal(one, other)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (1, "1"),
        (None, []),
        ([], {}),
        ([1, 2], [2, 1]),
        ([1], {0: 1}),
        ([1, nan], [1, nan, 2]),
        (2**53 + 1, float(2**53)),
        (Decimal("sNaN"), Decimal(1)),
        (nan, None),
        (complex(nan, 1), complex(nan, 2)),
        (Parcel([nan, 1]), Parcel([nan, 2])),
        (NOON, NOON.replace(tzinfo=None)),
        (Size.SMALL, Size.LARGE),
        (Parcel(1), Parcel(2)),
        (Crate(1), Crate(2)),
        (Parcel(1), Crate(1)),
    ],
)
def test_different_values(one, other):
    assert not are_equal(one, other)


def test_arrays_are_compared_by_shape_and_elements():
    np = pytest.importorskip("numpy")
    grid = np.array([[1, 2], [3, nan]])
    assert are_equal({"a": grid, "b": 1}, {"b": 1, "a": np.asfortranarray(grid).astype("f4")})
    assert are_equal(Parcel(np.arange(3), packed_s=1), Parcel(np.arange(3.0), packed_s=2))
    assert not are_equal(Parcel(grid), Parcel(grid + 1))
    assert not are_equal(np.ones((2, 2)), np.ones(2))
    assert not are_equal(np.ones(2), 1)
    assert not are_equal(np.ones(0), 1)
    assert not are_equal(np.int64(1), [1])


def test_what_equality_ignores_is_also_ignored_beside_an_array():
    np, attrs, pydantic = map(pytest.importorskip, ["numpy", "attrs", "pydantic"])

    @attrs.define
    class Sample:
        values: object
        taken_s: float = attrs.field(eq=False)

    class Batch(pydantic.BaseModel):
        values: object
        count: int = 1

    values = np.arange(3)
    assert are_equal(Sample(values, 1), Sample(values, 2))
    assert are_equal(Batch(values=values), Batch(values=values, count=1))
    assert not are_equal(Batch(values=values), Batch(values=values, count=2))
    assert are_equal(np.float32("nan"), nan)


def test_classes_may_have_moved():
    module = __name__.encode()
    stored = encode_value(Crate(Size.SMALL)).replace(module, b"x" * len(module))
    assert has_equal_value(stored, encode_value(Crate(Size.SMALL)))
    assert not has_equal_value(stored, encode_value(Crate(Size.LARGE)))


def test_class_may_have_gained_a_field():
    stored = encode_value(Crate("tea")).replace(b"Crate", b"Chest")
    assert has_equal_value(encode_value(Chest("tea", 1.0)), encode_value(Chest("tea")))
    assert has_equal_value(stored, encode_value(Chest("tea")))
    assert not has_equal_value(stored, encode_value(Chest("tea", 2)))


def test_damaged_value_is_different():
    assert not has_equal_value(b"\xc1", encode_value(1))


def test_fields_that_a_factory_has_filled_do_not_count():
    class Ticket(BaseModel):
        seat: int
        number: int = Field(default_factory=count().__next__)
        notes: list[str] = Field(default_factory=list)

    noted = Ticket(seat=1)
    noted.notes.append("aisle")
    assert are_equal([Ticket(seat=1)], [Ticket(seat=1)])
    assert not any(are_equal(Ticket(seat=1), other) for other in (Ticket(seat=2), Ticket(seat=1, number=-1), noted))
