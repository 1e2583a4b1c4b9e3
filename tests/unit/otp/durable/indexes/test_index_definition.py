"""What is checked when a class is defined, which changes need a new backfill, and the order of keys."""

import json
from datetime import UTC
from decimal import Decimal
from typing import Any, Literal, Optional

import pytest
from hypothesis import given
from hypothesis import strategies as st

import zmqcluster as zc
from zmqcluster.otp.durable.indexes.columns import json_of
from zmqcluster.otp.durable.indexes.keys import encode_value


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


def test_only_a_version_that_may_change_the_attribute_is_another_index():
    def unrelated(self, old_version, extra):
        self.other = [each.lower() for each in self.former]

    def direct(self, old_version, extra):
        self.status = "new"

    def indirect(self, old_version, extra):
        vars(self).update(extra)

    assert define(version=2) == define(version=2, code_change=unrelated) == define()
    assert define() not in [define(version=2, code_change=each) for each in (direct, indirect)]
    assert define(status="open") != define(status="new")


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
