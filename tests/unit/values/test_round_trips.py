"""What a peer of the gateway sends back is equal, or is refused with its cause. Nested libraries keep their code."""

import base64
from contextvars import copy_context
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from itertools import product
from typing import Annotated, Any

import attrs
import msgspec
import pydantic
import pytest
from pydantic import BaseModel, BeforeValidator, Field, RootModel

import zmqcluster as zc
from tests.support.bus.values import exported, foreign, imported, received
from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.support.constants import MASK
from zmqcluster.tools.commands.tap_lines import TappedBroadcast, json_line, text_line
from zmqcluster.tools.gateway.counts import MessageRefused
from zmqcluster.tools.gateway.frames import Json
from zmqcluster.tools.monitoring.shown_values import ShownValues
from zmqcluster.values.plain import IS_EXPORTING

FORMATS = pytest.mark.parametrize("format_name", ["json", "msgpack"])


def sent_back(value: Any, format_name: str, *classes: type) -> Any:
    return imported(type(value), exported(foreign(value, type(value), *classes), format_name), format_name)


def from_cents(value: Any) -> Any:
    return Decimal(value) / 100 if type(value) is int else value


@attrs.define
class AttrsPrice:
    amount: Decimal = attrs.field(converter=from_cents, validator=attrs.validators.ge(1))


Cents = Annotated[Decimal, Field(ge=1), BeforeValidator(from_cents)]


class ModelPrice(BaseModel):
    amount: Cents


@pydantic.dataclasses.dataclass
class CheckedPrice:
    amount: Decimal = Field(ge=1)
    _cents = pydantic.field_validator("amount", mode="before")(from_cents)


@dataclass
class PlainPrice:
    amount: Cents


def holder(library: str, kind: Any) -> Any:
    name = f"{library}_of_{kind.__name__}"
    if library == "pydantic":
        config = pydantic.ConfigDict(arbitrary_types_allowed=True)
        return pydantic.create_model(name, __config__=config, part=(kind, ...))
    if library == "attrs":
        return attrs.make_class(name, {"part": attrs.field(type=kind)})
    return (msgspec.defstruct if library == "msgspec" else make_dataclass)(name, [("part", kind)])


@pytest.mark.parametrize("price", [AttrsPrice, ModelPrice, CheckedPrice, PlainPrice])
def test_a_class_gets_the_plain_value_within_any_other(price: Any) -> None:
    for outer, inner in product(["pydantic", "msgspec", "attrs", "dataclass"], repeat=2):
        kind = holder(outer, holder(inner, price))
        assert received(kind, {"part": {"part": {"amount": 1999}}}).part.part.amount == Decimal("19.99"), kind
        with pytest.raises(zc.DecodeError, match=r"(>=|equal to) 1"):
            received(kind, {"part": {"part": {"amount": 50}}})
    assert received(Annotated[list[price], msgspec.Meta(min_length=1)], [{"amount": 100}])[0].amount == 1


def four_long(value: Any) -> Any:
    if len(value) != 4:
        raise ValueError("it must have four bytes")
    return value


def from_hex(value: Any) -> Any:
    return bytes.fromhex(value) if isinstance(value, str) else value


class Packet(BaseModel):
    key: Annotated[bytes, BeforeValidator(four_long)]
    body: bytes
    parts: list[bytes]
    own: Annotated[bytes, BeforeValidator(base64.b64decode)] | None = None

    @pydantic.field_validator("body", "parts", mode="wrap")
    @classmethod
    def _pass(cls, value: Any, handler: Any) -> Any:
        return handler(value)


class Hashes(BaseModel):
    one: Annotated[bytes, BeforeValidator(from_hex)]
    many: list[bytes]

    @pydantic.field_validator("many", mode="before")
    @classmethod
    def _read(cls, texts: Any) -> Any:
        return list(map(from_hex, texts))


@attrs.define
class Blob:
    content: bytes = attrs.field(converter=bytes)
    digest: bytes = attrs.field(converter=from_hex, default=b"\xff")


class Attachment(BaseModel):
    content: pydantic.Base64Bytes


class Letter(BaseModel):
    body: pydantic.Base64Str
    links: dict[str, list[pydantic.Base64UrlStr]]
    reply: pydantic.Base64Str | None
    subject: str = "aGk="


@dataclass
class Postcard:
    body: "pydantic.Base64Str"  # noqa: UP037


class Telegram(msgspec.Struct, tag=True):
    body: pydantic.Base64Str


class Due(BaseModel):
    first: date | datetime
    second: datetime | date


class Shifted(BaseModel):
    old: int = Field(alias="new")
    new: int = Field(0, alias="newer")


class Start(msgspec.Struct, tag=True):
    speed: int | msgspec.UnsetType = msgspec.UNSET


class Stop(msgspec.Struct, tag=True):
    pass


class Script(msgspec.Struct):
    steps: list[Start | Stop]
    label: str | msgspec.UnsetType = msgspec.UNSET


class Login(BaseModel):
    word: pydantic.SecretStr
    key: pydantic.SecretBytes
    born: pydantic.Secret[date]


@dataclass
class Token:
    text: pydantic.SecretStr | None


class Wait(BaseModel):
    duration: timedelta


class Tables(RootModel[dict[str, dict[str, int]]]):
    pass


MIDNIGHT = datetime(2030, 1, 31)


@FORMATS
@pytest.mark.parametrize(
    "value",
    [
        Packet(key=b"\xff\x00ab", body=b"\0\0\0", parts=[b"abc", b""]),
        Hashes(one=b"\xff", many=[b"\xfe"]),
        Blob(b"\0\0\0"),
        Attachment(content=base64.b64encode(b"hello, world")),
        Letter(body=base64.b64encode(b"aGk="), links={"aGk=": [base64.urlsafe_b64encode(b"???")]}, reply=None),
        Postcard("aGk="),
        Telegram("aGk="),
        Due(first=MIDNIGHT, second=MIDNIGHT.date()),
        Shifted(new=1, newer=2),
        Script([Start(), Stop(), Start(1)]),
        Wait(duration=timedelta(days=90_000, microseconds=1)),
        Wait(duration=timedelta(days=900_000, seconds=1)),
        Tables({"root": {"a": 1}}),
    ],
    ids=lambda value: type(value).__name__,
)
def test_value_comes_back_equal(value: Any, format_name: str) -> None:
    assert sent_back(value, format_name, Start, Stop) == value


SECRETS = (pydantic.SecretStr, pydantic.SecretBytes, pydantic.Secret)
LOGIN = Login(word="sesame", key=b"\xff", born=MIDNIGHT.date())


@FORMATS
@pytest.mark.parametrize("lacked", [SECRETS, ()], ids=["without the classes", "with them"])
def test_gateway_masks_a_secret(format_name: str, lacked: tuple[type, ...]) -> None:
    def seen(value: Any) -> Any:
        return imported(None, exported(foreign(value, Login, Token, *lacked), format_name), format_name)

    assert seen(LOGIN) == {"word": MASK, "key": MASK, "born": MASK}
    assert seen([Token(LOGIN.word), {"a": LOGIN.key}]) == [{"text": MASK}, {"a": MASK}]
    assert seen(LOGIN.word) == MASK


def test_gateway_masks_a_secret_after_another_unknown_class() -> None:
    context = copy_context()
    context.run(IS_EXPORTING.set, True)
    decode = partial(context.run, Decoder().decode)
    assert decode(foreign(Token(None), Token)) == {"text": None}
    assert decode(foreign(LOGIN.word, *SECRETS)) == MASK


def test_mask_that_comes_back_is_refused() -> None:
    with pytest.raises(zc.DecodeError, match="takes the secret itself"):
        sent_back(LOGIN, "json", *SECRETS)


def test_program_gets_a_secret_whole() -> None:
    assert received(Login, LOGIN) == LOGIN
    forwarded = Decoder().decode(foreign(LOGIN, Login, *SECRETS))
    assert forwarded["word"] == {"secret_value": "sesame"}
    assert received(Login, forwarded) == LOGIN


@pytest.mark.parametrize("value", [LOGIN, [Token(LOGIN.word)], {LOGIN.word: 1}], ids=["model", "list", "key"])
def test_tap_and_dashboard_mask_a_secret(value: Any) -> None:
    tapped = TappedBroadcast(0, "t", "a@host", encode_value(value))
    on_dashboard = ShownValues(zc.GenServer, is_allowed=True).value(tapped.payload, "kept")
    for text in (text_line(tapped), json_line(tapped), on_dashboard):
        assert text is not None and MASK in text and "sesame" not in text and "xff" not in text


def test_code_that_decodes_a_text_itself_gets_that_text() -> None:
    assert received(Hashes, {"one": "00ff", "many": ["00ff", "01"]}) == Hashes(one=b"\0\xff", many=[b"\0\xff", b"\1"])
    assert received(Blob, {"content": "00ff", "digest": "00ff"}) == Blob(base64.b64decode("00ff"), b"\0\xff")
    assert received(Packet, {"key": b"abcd", "body": b"", "parts": [], "own": "YWJjZA=="}).own == b"abcd"


class Side(Enum):
    BUY = "SELL"
    SELL = "BUY"


class ModelOrder(BaseModel):
    side: Side


class StructOrder(msgspec.Struct):
    side: Side


class Swapped(BaseModel):
    bid: int = Field(alias="ask")
    ask: int = Field(alias="bid")


class SwappedStruct(msgspec.Struct, rename={"bid": "ask", "ask": "bid"}):
    bid: int
    ask: int


class Anything(RootModel[dict[str, Any]]):
    pass


@pytest.mark.parametrize(
    "value",
    [
        ModelOrder(side=Side.BUY),
        StructOrder(Side.BUY),
        Swapped(bid=1, ask=2),
        SwappedStruct(1, 2),
        Attachment(content=base64.b64encode(b"abcd")),
        Anything({"a": 1}),
    ],
    ids=lambda value: type(value).__name__,
)
def test_form_with_two_meanings_is_refused(value: Any) -> None:
    with pytest.raises(zc.DecodeError, match="is ambiguous"):
        sent_back(value, "msgpack", Side)
    assert received(type(value), value) == value


def test_dict_with_one_meaning_is_taken() -> None:
    assert received(Tables, {"root": {"a": 1}}).root == {"root": {"a": 1}}
    assert received(Shifted, {"new": 1, "newer": 2}) == Shifted(new=1, newer=2)


@FORMATS
def test_gateway_does_not_round_a_timedelta(format_name: str) -> None:
    long = timedelta(days=900_000, microseconds=1)
    with pytest.raises(MessageRefused, match="microseconds"):
        exported(foreign(long), format_name)
    assert exported(foreign(timedelta.max), format_name)
    assert imported(Wait, b'{"duration": 77760000000.000001}').duration == long


@pytest.mark.parametrize(
    "sent", [{"word": "sesame"}, {"word": {"secret_value": ["sesame"]}}, {"born": {"secret_value": "sesame"}}]
)
def test_refusal_does_not_show_a_secret(sent: Any) -> None:
    with pytest.raises(zc.DecodeError, match="key: Field required") as caught:
        received(Login, sent)
    assert "sesame" not in str(caught.value)


def test_bytearray_takes_hex_and_base64() -> None:
    assert received(bytearray, "0x00ff") == received(bytearray, "AP8=") == bytearray(b"\0\xff")
    with pytest.raises(zc.DecodeError, match="both hex and Base64"):
        received(bytearray, "0x00")


@pytest.mark.parametrize("text", ["0.30000000000000004", "1e+21", "1.2345678901234566e-7", "0.000001234567890123456"])
def test_number_of_python_or_javascript_is_a_plain_float_on_the_wire(text: str) -> None:
    assert encode_value(Json(100).decode(text.encode())) == encode_value(float(text))
