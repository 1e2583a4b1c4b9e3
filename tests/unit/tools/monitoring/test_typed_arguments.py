"""What a person types gets the type of its parameter, or is refused."""

from __future__ import annotations

import re
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from types import FunctionType
from typing import TYPE_CHECKING, Annotated, Any, Generic, NewType, NotRequired, TypedDict, TypeVar, Unpack

import pydantic
import pytest

from zmqcluster.tools.monitoring.typed_arguments import typed_arguments
from zmqcluster.values.converter import Misfit

if TYPE_CHECKING:
    from uuid import UUID

T = TypeVar("T")
Cents = NewType("Cents", Decimal)
Pair = tuple[T, T]


class Size(Enum):
    SMALL = 1
    LARGE = "large"


@dataclass
class Card:
    amount: Decimal

    def __post_init__(self) -> None:
        if self.amount < 0:
            raise ValueError("it is negative")


@dataclass
class Cash:
    amount: Decimal


@dataclass
class Box(Generic[T]):  # noqa: UP046
    items: list[T]


class Prices(Box[Decimal]):
    pass


class Filter(TypedDict):
    since: date
    size: NotRequired[Size]


class Account(pydantic.BaseModel):
    limit: int = pydantic.Field(default=1, gt=0, alias="creditLimit")
    tags: Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))] = []
    site: pydantic.HttpUrl | None = None
    seen: pydantic.AwareDatetime | None = None
    token: pydantic.SecretStr | None = None


def typed(annotation: str, text: str) -> Any:
    def function(value: Any) -> None: ...

    function.__annotations__ = {"value": annotation} if annotation else {}
    return typed_arguments(function, None, [text], {})[0][0]


@pytest.mark.parametrize(
    ("annotation", "text", "expected"),
    [
        ("", "1.10", 1.1),
        ("", "five", "five"),
        ("Any", '{"a": [1.5]}', {"a": [1.5]}),
        ("the price in euros", "1.5", 1.5),
        ("float", "5", 5),
        ("int | str", "5", 5),
        ("int | str", '"5"', "5"),
        ("Decimal | float", "1.5", 1.5),
        ("date | str", "2030-01-31", "2030-01-31"),
        ("tuple[int, ...] | list[int]", "[1]", [1]),
        ("Card | dict", '{"amount": 1}', {"amount": 1}),
        ("Missing | None", "null", None),
        ("Sequence[str]", "abc", "abc"),
        ("Context", '{"user": 7}', {"user": 7}),
        ("Missing | Decimal", "1.10", Decimal("1.10")),
        ("decimal.Decimal", "1.10", Decimal("1.10")),
        ("str", "Decimal('1.5')", "Decimal('1.5')"),
        ("Any", "(1, 2)", "(1, 2)"),
        ("Decimal", "Decimal('1.50')", Decimal("1.50")),
        ("dict[int, list[date]]", "{1: [datetime.date(2030, 1, 31)]}", {1: [date(2030, 1, 31)]}),
        ("str", "1.10", "1.10"),
        ("str", "null", "null"),
        ("str", "", ""),
        ("Optional[str]", "true", "true"),
        ("int", "007", 7),
        ("Decimal | str", "1.10", Decimal("1.10")),
        ("Decimal | str", '"1.10"', "1.10"),
        ("Cents", "0.10000000000000000001", Decimal("0.10000000000000000001")),
        ("Annotated[list[Decimal], 'net']", "[1.10, 2]", [Decimal("1.10"), Decimal(2)]),
        ("Pair[Decimal]", "[1, 2.0]", (Decimal(1), Decimal("2.0"))),
        ("datetime", "2030-01-31T09:00Z", datetime(2030, 1, 31, 9, tzinfo=UTC)),
        ("bytes", "0x00ff", b"\0\xff"),
        ("Size", "1", Size.SMALL),
        ("Size", "large", Size.LARGE),
        ("Literal['1.0', 2]", "1.0", "1.0"),
        ("defaultdict[int, list[int]]", '{"1": [2]}', defaultdict(list, {1: [2]})),
        ("Box[Decimal]", '{"items": [1.10]}', Box([Decimal("1.10")])),
        ("Prices", '{"items": [1.10]}', Prices([Decimal("1.10")])),
        ("Card | Cash", '{"$class": "Cash", "amount": 1}', Cash(Decimal(1))),
        ("Filter", '{"since": "2030-01-31"}', {"since": date(2030, 1, 31)}),
        ("Account", '{"creditLimit": 5, "tags": "a,b"}', Account(creditLimit=5, tags="a,b")),
        ("Account", '{"site": "https://example.org/"}', Account(site="https://example.org/")),
        ("Account", '{"seen": "2030-01-31 09:00:00+00:00"}', Account(seen="2030-01-31T09:00Z")),
    ],
)
def test_argument_gets_the_type_of_its_parameter(annotation: str, text: str, expected: object) -> None:
    value = typed(annotation, text)
    assert type(value) is type(expected) and value == expected
    assert isinstance(value, pydantic.BaseModel) or repr(value) == repr(expected)


@pytest.mark.parametrize(
    ("annotation", "text", "problem"),
    [
        ("Decimal", "", 'value takes a number such as 12.50, not ""'),
        ("Decimal", "null", "value takes a number"),
        ("int", "1.5", "value takes a whole number"),
        ("int", "true", "value takes a whole number"),
        ("bool", "no", "value takes true or false"),
        ("date", "2030-02-30", "value takes a date"),
        ("datetime", "2030-01-31 09:00[Nowhere/Else]", "value takes a time"),
        ("Size", "true", "value takes one of SMALL, LARGE"),
        ("Sequence[str]", "[1]", "value[0] takes a text"),
        ("tuple[int, int]", "[1]", "value takes a JSON list of 2"),
        ("set[int]", "{print(1)}", "value takes a JSON list"),
        ("dict[int, int]", '{"1": 1, "01": 2}', "value takes each key once"),
        ("list[Card]", '[{"amount": "x"}]', "value[0].amount takes a number"),
        ("Card", '{"amount": -1}', "value: ValueError: it is negative"),
        ("Card", '{"amuont": 1}', "Card has no field 'amuont'"),
        ("Card | Cash", '{"amount": 1}', "value may be Card or Cash"),
        ("Filter", "{}", "value.since is missing"),
        ("Account", '{"limit": 0}', "greater than 0"),
        ("Account", '{"limti": 2}', "Account has no field 'limti'"),
        ("Account", '{"token": "**********"}', "value.token takes the secret itself"),
        ("list[int]", "[Decimal('1')]", "value takes a JSON list"),
        ("Callable[[], int]", "1", "has no form in JSON"),
    ],
)
def test_argument_that_does_not_fit_is_refused(annotation: str, text: str, problem: str) -> None:
    with pytest.raises(Misfit, match=re.escape(problem)):
        typed(annotation, text)


def test_value_of_an_undefined_type_stays_json_with_a_remark() -> None:
    bare = FunctionType((lambda user, other, day: None).__code__, {"__name__": "bare"})  # its module imports nothing
    bare.__annotations__ = {"user": "UserId", "other": "UserId | None", "day": "datetime.date"}
    remarks: list[str] = []
    values, _ = typed_arguments(bare, None, ["7", "null", "2030-01-31"], {}, remark=remarks.append)
    assert values == (7, None, date(2030, 1, 31))
    (remark,) = remarks
    assert remark.startswith("user is passed as int, and not converted or checked: its type UserId")


class Shop:
    class Mode(Enum):
        FAST = 1

    def order(self, mode: Mode, /, *prices: Decimal, buyer: UUID = None, **notes: str) -> None: ...  # noqa: RUF013

    def search(self, **wanted: Unpack[Filter]) -> None: ...


def test_each_kind_of_parameter_is_converted() -> None:
    values, keywords = typed_arguments(Shop.order, Shop, ["FAST", "1.0", "2"], {"buyer": "1" * 32, "mode": "1.10"})
    assert values == (Shop.Mode.FAST, Decimal("1.0"), Decimal(2)) and type(values[2]) is Decimal
    assert keywords["buyer"].hex == "1" * 32 and keywords["mode"] == "1.10"
    assert typed_arguments(Shop.order, Shop, ["1"], {"buyer": "null"})[1] == {"buyer": None}
    assert typed_arguments(Shop.search, Shop, [], {"since": "2030-01-31"})[1] == {"since": date(2030, 1, 31)}
