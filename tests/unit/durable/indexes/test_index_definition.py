"""What is checked when a class is defined, which changes need a new backfill, and the order of keys."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, Literal, NamedTuple, Optional
from uuid import UUID

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

import zmqcluster as zc
from zmqcluster.durable.indexes.definition import encode_value, json_of


def define(hint=str, index=None, **members):
    body = {"__annotations__": {"status": hint}, "__module__": __name__, "by_status": index or zc.Index("status")}
    return type("Order", (zc.GenServer,), body | members, durable="defined orders")._durable.indexes[0].stored


@pytest.mark.parametrize("index", [zc.Index("staus"), zc.Index("status", columns=("staus",))])
def test_a_misspelt_attribute_is_an_error(index):
    with pytest.raises(zc.ConfigError, match="did you mean 'status'"):
        define(index=index)


@pytest.mark.parametrize("hint", [float, list[str], "dict[str, int]", tuple[str, set], Any, "Later", zc.Log[str]])
def test_a_type_that_cannot_be_ordered_is_an_error(hint):
    with pytest.raises(zc.ConfigError, match=r"Order\.by_status .*'status'"):
        define(hint)


@pytest.mark.parametrize("hint", [str | None, "Optional[str]", Optional[str], Literal["a"], "Literal['a'] | None"])  # noqa: UP045
def test_each_spelling_of_a_type_is_the_same_index(hint):
    assert define(hint) == define(str)


def test_a_frozendict_can_be_a_column():
    annotations = {"status": str, "prices": frozendict[str, int]}
    assert define(index=zc.Index("status", columns=("prices",)), __annotations__=annotations)


def test_another_version_or_default_is_another_index():
    assert define(version=2) != define()
    assert define(status="open") != define(status="new")


@pytest.mark.parametrize("defaults", [(date.min, date.max), (datetime.min, datetime.max), (UUID(int=1), UUID(int=2))])
def test_another_constant_default_is_another_index(defaults):
    one, other = (define(type(each), status=each) for each in defaults)
    assert one != other


def test_the_time_of_the_import_is_no_default():
    with pytest.raises(zc.ConfigError, match=r"default_factory=zc\.now"):
        define(datetime, status=datetime(2030, 1, 1, 12, 3, 4, 567))


def test_pydantics_types_count_as_those_of_their_values():
    assert define(pydantic.EmailStr) == define(str)
    assert define("pydantic.AwareDatetime | None") == define(datetime)
    assert define(pydantic.PastDate) == define(date)
    with pytest.raises(zc.ConfigError, match="SecretStr"):
        define(pydantic.SecretStr)


def test_a_named_tuple_may_be_part_of_a_tuple():
    class Seat(NamedTuple):
        row: str

    [[_, types]] = define(tuple[Seat, int])["attributes"]
    assert encode_value((Seat("a"), 2), types) < encode_value((Seat("b"), 1), types)


NUMBERS = st.integers() | st.decimals(-(10**30), 10**30, places=8)
TEXTS = st.text("\0\1aé\U0010ffff", max_size=6)
VALUES = {
    ("number",): NUMBERS,
    ("str",): TEXTS,
    ("bytes",): st.binary(max_size=4),
    ("datetime",): st.datetimes(timezones=st.just(UTC)),
    ("number", "str", "tuple"): st.tuples(TEXTS) | st.tuples(TEXTS, NUMBERS),
}


@pytest.mark.parametrize("types", VALUES)
@given(st.data())
def test_keys_are_ordered_as_their_values(types, drawn):
    one, other = (drawn.draw(st.tuples(VALUES[types], VALUES[types])) for _ in range(2))
    first, second = (b"".join(encode_value(value, types) for value in each) for each in (one, other))
    assert (first < second, first == second) == (one < other, one == other)
    prefix = encode_value(one[0], types)
    assert (prefix <= second < prefix + b"\xff") == (one[0] == other[0])


@given(st.recursive(st.none() | st.booleans() | NUMBERS | st.text('"\\\né'), lambda inner: st.lists(inner, max_size=3)))
def test_columns_are_json_with_all_digits(value):
    assert json.loads(json_of({1: value}), parse_float=Decimal) == {"1": value}
