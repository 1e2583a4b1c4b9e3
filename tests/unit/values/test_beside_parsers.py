"""What a library's parser does not look at is still checked, and what it would misread keeps its value."""

from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated, Any, Literal

import attrs
import msgspec
import pydantic
import pytest
from pydantic import AwareDatetime, BaseModel, Field

import zmqcluster as zc
from tests.support.bus.values import exported, foreign, imported, received

NOON = datetime(2030, 1, 31, 12, tzinfo=UTC)


class Opened(BaseModel):
    kind: Literal["opened"] = "opened"
    day: date


class Closed(BaseModel):
    kind: Literal["closed"] = "closed"


@dataclass
class Delivery:
    day: date


class Route(msgspec.Struct):
    stops: list[Delivery]


Event = Annotated[Opened | Closed, Field(discriminator="kind")]


def test_object_in_a_discriminated_union_is_converted_and_checked() -> None:
    """The publisher's version of the class has a text for the day."""
    assert received(Event, Opened.model_construct(day="2030-01-31")) == Opened(day=NOON.date())
    with pytest.raises(zc.DecodeError, match=r"value\.day must be date, not list"):
        received(Event, Opened.model_construct(day=[]))


@pytest.mark.parametrize("metadata", [Field(min_length=1), msgspec.Meta(min_length=1)])
def test_objects_under_a_constraint_are_converted_and_checked(metadata: object) -> None:
    kind = Annotated[list[Delivery], metadata]
    assert received(kind, [Delivery("2030-01-31")]) == [Delivery(NOON.date())]
    with pytest.raises(zc.DecodeError, match=r"value\[0\]\.day must be date, not list"):
        received(kind, [Delivery([])])


def test_object_in_the_dict_for_a_parser_is_checked() -> None:
    with pytest.raises(zc.DecodeError, match=r"value\.stops\[0\]\.day must be date, not list"):
        received(Route, {"stops": [Delivery([])]})


class Tagged(BaseModel):
    tags: Annotated[str, pydantic.AfterValidator(str.split)]


class Post(BaseModel):
    about: Tagged


def test_model_takes_an_object_whose_validator_has_changed_a_type() -> None:
    assert received(Post, {"about": Tagged(tags="a b")}).about.tags == ["a", "b"]


@attrs.define
class Line:
    price: Decimal = attrs.field(converter=Decimal)
    rebate: Decimal | None = attrs.field(default=None, converter=attrs.converters.optional(Decimal))
    fee: Decimal = attrs.field(default=0, converter=lambda cents: Decimal(str(cents)) / 100)


def test_decimal_as_a_converter_gets_the_digits_that_were_sent() -> None:
    line = imported(Line, b'{"price": 19.99, "rebate": 0.1, "fee": 12.5}')
    assert (line.price, line.rebate, line.fee) == (Decimal("19.99"), Decimal("0.1"), Decimal("0.125"))


class Digest(BaseModel, val_json_bytes="hex"):
    value: bytes


def test_model_that_reads_hex_does_not_take_it_for_base64() -> None:
    assert received(Digest, {"value": "ff00"}).value == b"\xff\x00"
    assert imported(Digest, exported(foreign(Digest(value=b"\xff"), Digest))).value == b"\xff"


@dataclass
class Alarm:
    at: AwareDatetime | None


class StrictAlarm(BaseModel, strict=True):
    at: AwareDatetime


@pytest.mark.parametrize(
    ("kind", "value"), [(AwareDatetime, NOON), (Alarm, Alarm(NOON)), (StrictAlarm, StrictAlarm(at=NOON))]
)
def test_constrained_class_of_pydantic_comes_back_from_the_gateway(kind: Any, value: object) -> None:
    assert imported(kind, exported(foreign(value, Alarm, StrictAlarm))) == value


def test_constrained_class_of_pydantic_is_enforced_but_not_in_an_object() -> None:
    naive = NOON.replace(tzinfo=None)
    with pytest.raises(zc.DecodeError, match="timezone"):
        received(AwareDatetime, naive)
    assert received(Alarm, Alarm(naive)) == Alarm(naive)
    assert received(pydantic.EmailStr, "ada@example.com") == "ada@example.com"
