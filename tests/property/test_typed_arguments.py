"""A value that the commands have printed can be typed back, as an argument and as the value of an index."""

from __future__ import annotations

import json
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from fractions import Fraction
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from zmqcluster.durable.indexes.definition import TYPE_NAMES, encode_value, first_value
from zmqcluster.native.codec import encode_noted
from zmqcluster.native.declarations import declare
from zmqcluster.tools.commands.workers.find import readings_of
from zmqcluster.tools.monitoring.readable_state import readable_value, shown
from zmqcluster.tools.monitoring.typed_arguments import typed_arguments


class Size(Enum):
    SMALL = 1
    LARGE = "large"


class Rank(IntEnum):
    LOW = 1
    HIGH = 2


class Swapped(StrEnum):
    A = "B"
    B = "A"


class Access(Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    day: date
    size: Size


@dataclass(frozen=True)
class Line:
    price: Decimal
    edition: str
    point: Point | None


class Invoice(pydantic.BaseModel):
    number: UUID = pydantic.Field(alias="invoiceNumber")
    lines: list[Line]
    rank: Rank
    content: bytes


class Totals(TypedDict):
    net: Decimal


@dataclass
class Derived:
    count: int
    double: int = field(init=False)

    def __post_init__(self) -> None:
        self.double = self.count * 2


ZONES = st.sampled_from([None, UTC, ZoneInfo("Europe/Berlin")])
DECIMALS = st.decimals(allow_nan=False)
TIMES = st.datetimes(datetime(1900, 1, 1), datetime(2200, 1, 1), timezones=ZONES, allow_imaginary=False)
LINES = st.builds(Line, DECIMALS, st.text(), st.none() | st.from_type(Point))
STRATEGIES: dict[Any, st.SearchStrategy[Any]] = {
    Decimal: DECIMALS,
    float: st.floats(allow_nan=False),
    datetime: TIMES,
    time: st.times(timezones=ZONES),
    date | datetime: st.dates() | TIMES,
    int | Decimal | None: st.integers() | DECIMALS | st.none(),
    set[Decimal]: st.sets(DECIMALS),
    dict[Decimal, float]: st.dictionaries(DECIMALS, st.floats(allow_nan=False)),
    Line: LINES,
    Line | Point: LINES | st.from_type(Point),
    frozenset[Line]: st.frozensets(LINES, max_size=2),
    Invoice: st.builds(Invoice, invoiceNumber=st.uuids(), lines=st.lists(LINES, max_size=2), rank=..., content=...),
    Totals: st.fixed_dictionaries({"net": DECIMALS}),
    Derived: st.builds(Derived, st.integers()),
    Sequence[UUID]: st.lists(st.uuids()),
    Counter[date]: st.lists(st.dates()).map(Counter),
    PurePosixPath: st.text().map(PurePosixPath),
}
DERIVED_STRATEGIES = [
    *(str, int, bool, bytes, UUID, date, timedelta, Fraction, IPv4Address, Size, Rank, Swapped, Access, Point),
    *(Literal["1", 1, None, Size.SMALL], int | str, str | None, list[bytes], tuple[str, date], tuple[timedelta, ...]),
    *(set[str], set[Size], frozenset[tuple[date, UUID]], set[timedelta], deque[UUID]),
    *(dict[str, Rank], dict[int | None, bool], dict[Size, date], dict[tuple[str, date], int], dict[bytes, int]),
]


def printed(value: object) -> Any:
    return shown(readable_value(encode_noted(value)[0]))


@pytest.mark.parametrize("annotation", [*STRATEGIES, *DERIVED_STRATEGIES], ids=str)
@settings(max_examples=20)
@given(data=st.data())
def test_printed_value_is_typed_back(annotation: Any, data: st.DataObject) -> None:
    def function(value: Any) -> None: ...

    function.__annotations__["value"] = annotation
    declare(function)
    value = data.draw(STRATEGIES[annotation] if annotation in STRATEGIES else st.from_type(annotation))
    texts = [json.dumps(printed(value))]
    if isinstance(value, Decimal | UUID | date | time | timedelta | bytes | Enum) and isinstance(annotation, type):
        texts.append(printed(value))  # without its quotes
    for text in texts:
        (typed,), _ = typed_arguments(function, None, [text], {})
        assert type(typed) is type(value) and typed == value
        assert isinstance(value, set | frozenset) or printed(typed) == printed(value)


FINITE = st.decimals(allow_nan=False, allow_infinity=False)
LONG = st.binary(min_size=150, max_size=220)
INDEXED = st.one_of(st.none(), st.text(), st.integers(), FINITE, TIMES, st.dates(), st.uuids(), st.binary(), LONG)


@given(INDEXED | st.tuples(INDEXED, st.tuples(INDEXED)), INDEXED)
def test_printed_value_of_an_index_is_among_its_readings(value: Any, following: Any) -> None:
    scalars = {*TYPE_NAMES.values()} - {"tuple"}
    types = {*scalars, "tuple"} if isinstance(value, tuple) else scalars
    encoded = encode_value(value, types)
    assert encoded in [encode_value(each, types) for each in readings_of(json.dumps(printed(value)), types)]
    assert first_value(encoded + encode_value(following, scalars)) == encoded
