"""A class's own parser goes first, gets the plain value, and has the last word."""

import re
from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum, Flag, StrEnum
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar

import attrs
import msgspec
import numpy as np
import pydantic
import pytest
from pydantic import BaseModel, Field

import zmqcluster as zc
from tests.support.bus.values import exported, foreign, imported, received
from tests.support.node_process import ROOT
from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.core import split_enum_values
from zmqcluster.native.codec import encode_noted
from zmqcluster.tools.commands.arguments import typed_value
from zmqcluster.tools.monitoring.readable_state import readable_value
from zmqcluster.tools.monitoring.typed_arguments import typed_arguments

T = TypeVar("T")
LONG = "12345678901234567.89"


def from_cents(value: Any) -> Any:
    return Decimal(value) / 100 if isinstance(value, int) else value


Cents = Annotated[Decimal, pydantic.BeforeValidator(from_cents)]


class Mode(Enum):
    FAST = "f"


class Part(StrEnum):
    BOLT = "bolt"


class Payment(BaseModel):
    amount: Decimal = Field(ge=1)
    mode: Mode = Mode.FAST
    _cents = pydantic.field_validator("amount", mode="before")(from_cents)


class Basket(BaseModel):
    payments: list[Payment] = []
    tips: list[Cents] = []
    rate_max: int = Field(0, validation_alias=pydantic.AliasChoices("rateMax", "limit"))
    label: str = ""
    owner: str = Field("", validation_alias=pydantic.AliasPath("names", 0))


class Legacy(BaseModel):
    amount: Decimal
    mode: Mode = Mode.FAST

    @pydantic.model_validator(mode="before")
    @classmethod
    def _read(cls, given: Any) -> Any:
        if isinstance(given, str):
            return {"amount": given}
        given["amount"] = from_cents(given["amount"])
        return given


class Digest(BaseModel):
    content: Annotated[bytes, pydantic.BeforeValidator(bytes.fromhex)]


class Exact(BaseModel, strict=True):
    day: date
    count: int


class Image(BaseModel, arbitrary_types_allowed=True):
    pixels: np.ndarray


class Login(BaseModel):
    user: str
    password: str = Field("", exclude=True)


@pydantic.dataclasses.dataclass
class Fee:
    amount: Cents
    margin: int = Field(0, exclude=True)


@dataclass
class Order:
    count: Annotated[int, Field(gt=0)]
    tip: Cents = Decimal(0)


class Start(msgspec.Struct, tag=True):
    speed: Annotated[int, msgspec.Meta(gt=0)] = 1
    mode: Mode = Mode.FAST


class Stop(msgspec.Struct, tag=True):
    pass


class Script(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    all_steps: list[Start | Stop] = []
    folder: Path | None = None


class Box(msgspec.Struct, Generic[T]):  # noqa: UP046
    item: T


class Row(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    count: Annotated[int, msgspec.Meta(gt=0)]


class Either(msgspec.Struct, tag=True):
    """msgspec cannot read this union."""

    value: Decimal | date


class Spot(NamedTuple):
    x: int


class Right(Flag):
    READ = 1
    WRITE = 2


class Grant(msgspec.Struct):
    """msgspec does not take these forms."""

    rights: Right = Right.READ
    spots: OrderedDict[str, Spot] | None = None


@attrs.define
class Refund:
    amount: Decimal = attrs.field(converter=from_cents, validator=attrs.validators.ge(1))
    spots: tuple[Spot, ...] = attrs.field(converter=tuple, default=())
    mode: Mode = attrs.field(converter=Mode, default=Mode.FAST)


@attrs.define
class Visit:
    at: datetime = attrs.field(converter=datetime.fromisoformat)


PRICE = Decimal("19.99")


@pytest.mark.parametrize(
    ("kind", "sent", "expected"),
    [
        (Payment, {"amount": 1999}, Payment(amount=PRICE)),
        (Payment, {"amount": 1999, "mode": "FAST"}, Payment(amount=PRICE)),
        (Basket, {"payments": [{"amount": 1999, "mode": "FAST"}]}, Basket(payments=[Payment(amount=PRICE)])),
        (Basket, {"tips": [1999], "limit": 2}, Basket(tips=[PRICE], rateMax=2)),
        (Basket, {"rate_max": 2}, Basket(rateMax=2)),
        (Basket, {"owner": "Ada"}, Basket(names=["Ada"])),
        (Basket, {"names": ["Ada"]}, Basket(names=["Ada"])),
        (Basket, {"other": 2}, Basket()),
        (Legacy, {"amount": 1999, "mode": "FAST"}, Legacy(amount=PRICE)),
        (Legacy, "19.99", Legacy(amount=PRICE)),
        (Digest, {"content": "00ff"}, Digest(content="00ff")),
        (Exact, {"day": "2030-01-31", "count": 1}, Exact(day=date(2030, 1, 31), count=1)),
        (Fee, {"amount": 1999}, Fee(PRICE)),
        (Order, {"count": 1, "tip": 1999}, Order(1, PRICE)),
        (Cents, 1999, PRICE),
        (Start | Stop, {"type": "Stop"}, Stop()),
        (Start | Stop, {"type": "Start", "mode": "FAST"}, Start()),
        (Script, {"all_steps": [{"type": "Stop"}], "folder": "a"}, Script([Stop()], Path("a"))),
        (Box[Decimal], {"item": "19.99"}, Box(PRICE)),
        (Grant, {"rights": "READ|WRITE"}, Grant(Right.READ | Right.WRITE)),
        (Grant, {"spots": {"a": [1]}}, Grant(spots=OrderedDict(a=Spot(1)))),
        (Row, [1], Row(1)),
        (Row, {"count": 1}, Row(1)),
        (Either, {"type": "Either", "value": "19.99"}, Either(PRICE)),
        (Refund, {"amount": 1999}, Refund(PRICE)),
        (Refund, {"amount": 1999, "spots": [{"x": 1}], "mode": "FAST"}, Refund(PRICE, (Spot(1),))),
        (Visit, {"at": "2030-01-31T09:00"}, Visit("2030-01-31T09:00")),
        (date | datetime, "2030-01-31T09:00Z", datetime(2030, 1, 31, 9, tzinfo=UTC)),
        (datetime | date, "2030-01-31", date(2030, 1, 31)),
        (bytes | Mode, "FAST", Mode.FAST),
        (timedelta, 90, timedelta(seconds=90)),
    ],
)
def test_plain_value_becomes_what_its_class_makes_of_it(kind: Any, sent: Any, expected: Any) -> None:
    assert repr(received(kind, sent)) == repr(expected)


@pytest.mark.parametrize(
    ("kind", "sent", "reason"),
    [
        (Payment, {"amount": 50}, "greater than or equal to 1"),
        (Payment | Basket, {"amount": 50}, "greater than or equal to 1"),
        (Exact, {"day": "2030-01-31", "count": "1"}, "valid integer"),
        (Order, {"count": 0}, "greater than 0"),
        (list[Annotated[int, msgspec.Meta(gt=0)]], [0], ">= 1"),
        (Start, {"type": "Stop"}, "Invalid value"),
        (Start, {"speed": 0, "mode": "FAST"}, ">= 1"),
        (Start | Stop, {"speed": 1}, "value.type is missing"),
        (Start | Stop, {"type": "Pause"}, "Invalid value"),
        (Script, {"allSteps": [], "other": 1}, "unknown field"),
        (Row, [0], ">= 1"),
        (Row, [1, 2], "at most length 1"),
        (Row, {"count": 0}, "refused by Row"),
        (Either, {"type": "Stop", "value": "1"}, "does not have the tag of Either"),
        (Refund, {"amount": 50}, "must be >= 1"),
        (bytes, "no Base64", "must be bytes, not str"),
    ],
)
def test_nothing_passes_that_the_library_refuses(kind: Any, sent: Any, reason: str) -> None:
    with pytest.raises(zc.DecodeError, match=re.escape(reason)):
        received(kind, sent)


def test_a_list_becomes_an_array_for_a_model() -> None:
    assert received(Image, {"pixels": [1, 2]}).pixels.tolist() == [1, 2]


def test_an_object_is_not_validated_again() -> None:
    assert received(Order, Order(0, 1999)) == Order(0, Decimal(1999))  # type: ignore[arg-type]


def test_the_shell_also_gives_a_parser_the_plain_value() -> None:
    def pay(payment: Payment, refund: Refund, command: Start | Stop) -> None: ...

    values, _ = typed_arguments(pay, None, ['{"amount": 1999}', '{"amount": 1999}', '{"type": "Stop"}'], {})
    assert values == (Payment(amount=PRICE), Refund(PRICE), Stop())


@pytest.mark.parametrize(
    ("kind", "sent"),
    [
        (str, Part.BOLT),
        (str | None, Part.BOLT),
        (Path, Part.BOLT),
        (Literal["BOLT"], Part.BOLT),
        (Iterable[str], Part.BOLT),
        (dict[str, int], {Part.BOLT: 1}),
        (Basket, {"label": Part.BOLT}),
    ],
)
def test_the_name_of_an_unknown_member_is_no_text(kind: Any, sent: Any) -> None:
    """The last release sends and stores a member without its value."""
    with pytest.raises(zc.DecodeError, match=r"is 'BOLT' of the enum .* send the member's value"):
        Decoder(kind).decode(split_enum_values(foreign(sent, Part))[1])
    assert Decoder().decode(split_enum_values(foreign(Part.BOLT, Part))[1]) == "BOLT"


def test_a_long_number_keeps_its_digits_for_a_decimal_only() -> None:
    number = LONG.encode()
    assert imported(Decimal, number) == received(Decimal, typed_value(LONG)) == Decimal(LONG)
    assert imported(Payment, b'{"amount": %b}' % number).amount == Decimal(LONG)
    assert imported(Box[Decimal], b'{"item": %b}' % number).item == Decimal(LONG)
    floats = [imported(kind, number) for kind in (None, float, Decimal | float)]
    floats += [*imported(tuple[Any, Decimal], b"[%b, 1]" % number)[:1], readable_value(encode_value(typed_value(LONG)))]
    assert [(type(each), each) for each in floats] == [(float, float(LONG))] * 5


def test_excluded_fields_stay_within_the_cluster() -> None:
    values = [Login(user="ada", password="secret"), Fee(PRICE, 5)]
    assert exported(foreign(values, Login, Fee)) == b'[{"user":"ada"},{"amount":"19.99"}]'
    assert received(list[Login | Fee], values) == values
    assert Decoder().decode(foreign(values[0], Login)) == {"user": "ada", "password": "secret"}
    assert b"#excluded" not in encode_noted(values)[0], "saved values and the hashes of arguments would change"


def test_the_recipe_for_data_frames_refuses_what_arrow_would_change() -> None:
    pandas = pytest.importorskip("pandas")
    names = {"pd": pandas, "pa": pytest.importorskip("pyarrow")}
    guide = (ROOT / "docs/bus/types.md").read_text(encoding="utf-8")
    exec(guide[guide.index("def to_arrow") : guide.index("zc.message(pd.DataFrame")], names)
    assert names["to_arrow"](pandas.DataFrame({"city": pandas.Series(["oslo"], dtype=object)}))
    with pytest.raises(TypeError, match="'tags' holds Python objects"):
        names["to_arrow"](pandas.DataFrame({"tags": [["new"]]}))


async def test_annotations_may_name_what_only_type_checkers_import(node: zc.Node) -> None:
    names: dict[str, Any] = {"zc": zc, "NamedTuple": NamedTuple, "__name__": __name__}
    exec(DEFERRED, names)
    async with zc.AsyncBus("deferred") as bus:
        await bus.serve("pair", names["pair"])
        assert await bus.request("pair", "2030-01-31", 2) == ["2030-01-31", 2]
        async with bus.subscribe("batches", names["Batch"], on_lagged=names["warn"]) as batches:
            await bus.publish("batches", {"numbers": [1]})
            assert (await batches.get()).value == names["Batch"]([1])
    assert await names["pool"]() == 1
    counter = await names["Counter"].start(name="counter")
    assert await counter.add(2) == 2
    assert await counter.double.result(await counter.double.start(2)) == 4
    await zc.stop(counter)


DEFERRED = """
def pair(first: Missing, second: int) -> Missing[int]:
    return [first, second]

def warn(gap: Missing) -> None: ...

class Batch(NamedTuple):
    numbers: Missing[int]

@zc.shared
async def pool() -> Missing:
    return 1

class Counter(zc.GenServer, durable="deferred counters"):
    @zc.job
    async def double(self, amount: Missing, factor: Missing = 2) -> Missing:
        return amount * factor

    @zc.call
    def add(self, amount: Missing) -> Missing:
        return amount
"""
