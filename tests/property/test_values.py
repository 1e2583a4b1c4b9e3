"""Laws of the conversion of values, for generated classes of each library."""

from __future__ import annotations

import copy
import itertools
import sys
from collections.abc import Callable
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from pathlib import PurePosixPath
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import attrs
import msgspec
import numpy as np
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.bus.values import exported, foreign, imported, received
from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.errors import DecodeError

NUMBERS = itertools.count(100_000)  # of one length, so that no name begins with another
REFUSED = object()


class Shade(Enum):
    DARK = "d"
    PALE = 2


class Grade(IntEnum):
    LOW = 1


class Bolt(StrEnum):
    HEX = "hex"


class Right(Flag):
    READ = 1
    WRITE = 2


class Pair(NamedTuple):
    left: int
    right: bytes


def new_name() -> str:
    return f"Generated{next(NUMBERS)}"


def outcome(function: Callable[[], Any], errors: Any) -> Any:
    try:
        return function()
    except errors:
        return REFUSED


# --- a class's own parser decides


def from_cents(value: Any) -> Any:
    return Decimal(value) / 100 if type(value) is int else value


SMALL = st.integers(-3, 300)
DAYS = st.dates().map(date.isoformat)
Field = tuple[Any, st.SearchStrategy[Any]]  # an annotation and its input, of which the library refuses some
COMMON: list[Field] = [
    (int, SMALL | st.sampled_from(["5", "x", None])),
    (float, SMALL | st.floats(-9, 9)),
    (Decimal, SMALL | st.sampled_from(["1.10", "x"])),
    (date | None, DAYS | st.none()),
    (Grade, SMALL),
    (Literal["on", "off"], st.sampled_from(["on", "off", "ON"])),
]
OF_PYDANTIC: list[Field] = [
    (Annotated[int, pydantic.Field(gt=0)], SMALL),
    (Annotated[Decimal, pydantic.Field(ge=1), pydantic.BeforeValidator(from_cents)], SMALL),
    (Annotated[str, pydantic.StringConstraints(max_length=2, to_upper=True)], st.text("ab", max_size=3)),
]
OF_MSGSPEC: list[Field] = [
    (Annotated[int, msgspec.Meta(gt=0)], SMALL),
    (Annotated[str, msgspec.Meta(max_length=2)], st.text("ab", max_size=3)),
]


@st.composite
def records(draw: st.DrawFn, library: str, depth: int = 1) -> Field:
    """Draw a union of tagged classes with aliases, and the strategy of its dicts."""
    leaves = st.sampled_from(COMMON + (OF_PYDANTIC if library == "pydantic" else OF_MSGSPEC))
    fields = draw(st.lists(leaves | records(library, depth - 1) if depth else leaves, min_size=1, max_size=2))
    if draw(st.booleans()):
        fields[0] = (list[fields[0][0]], st.lists(fields[0][1], max_size=2))  # type: ignore[valid-type]
    tags = ["first", "second"]
    inputs = {f"field{index}X": strategy for index, (_, strategy) in enumerate(fields)}
    dicts = st.fixed_dictionaries({"kind": st.sampled_from([*tags, *tags, "third"]), **inputs})
    named = {f"field{index}_x": annotation for index, (annotation, _) in enumerate(fields)}
    if library == "msgspec":
        options: dict[str, Any] = {"tag_field": "kind", "rename": "camel"}
        first, second = (msgspec.defstruct(new_name(), list(named.items()), tag=tag, **options) for tag in tags)
        return first | second, dicts
    aliased: Any = {name: (kind, pydantic.Field(alias=name.replace("_x", "X"))) for name, kind in named.items()}
    one, other = (pydantic.create_model(new_name(), kind=(Literal[tag], ...), **aliased) for tag in tags)
    return one | other, dicts


@pytest.mark.parametrize("library", ["pydantic", "msgspec"])
@settings(max_examples=25)
@given(data=st.data())
def test_a_dict_becomes_what_its_library_makes_of_it(library: str, data: st.DataObject) -> None:
    kind, dicts = data.draw(records(library))
    decode = Decoder(kind).decode
    parse = pydantic.TypeAdapter(kind).validate_python if library == "pydantic" else None
    for sent in data.draw(st.lists(dicts, min_size=4, max_size=4)):
        try:
            expected = parse(copy.deepcopy(sent)) if parse else msgspec.convert(sent, kind)
        except (pydantic.ValidationError, msgspec.ValidationError):
            with pytest.raises(DecodeError):
                decode(encode_value(sent))
        else:
            assert repr(decode(encode_value(sent))) == repr(expected)


CONVERTERS: list[tuple[Any, Callable[[Any], Any], st.SearchStrategy[Any]]] = [
    (Decimal, from_cents, SMALL),
    (date, date.fromisoformat, DAYS),
    (int, int, SMALL.map(str)),
    (timedelta, lambda minutes: timedelta(minutes=minutes), SMALL),
    (bytes, bytes.fromhex, st.binary(max_size=4).map(bytes.hex)),
]


@settings(max_examples=25)
@given(st.lists(st.sampled_from(CONVERTERS), min_size=1, max_size=3), st.data())
def test_a_converter_of_attrs_gets_the_plain_value(chosen: list[Any], data: st.DataObject) -> None:
    fields = {}
    sent = {}
    for index, (kind, converter, strategy) in enumerate(chosen):
        validator = attrs.validators.ge(1) if kind in (Decimal, int) else None
        fields[f"field{index}"] = attrs.field(type=kind, converter=converter, validator=validator)
        sent[f"field{index}"] = data.draw(strategy)
    cls = attrs.make_class(new_name(), fields)
    assert outcome(lambda: received(cls, sent), DecodeError) == outcome(lambda: cls(**sent), ValueError)


# --- the gateway, and other programs

ENUMS = [Shade, Grade, Bolt, Right]
LIMIT = timedelta(days=20_000)  # a float holds so many seconds to the microsecond
KEYS: dict[Any, st.SearchStrategy[Any]] = {
    **{cls: st.from_type(cls) for cls in (bool, bytes, date, time, UUID, Grade, Bolt)},
    int: st.integers(-(2**63), 2**63),
    float: st.floats(allow_nan=False, allow_infinity=False),
    str: st.text(max_size=8),
    Decimal: st.decimals(allow_nan=False, allow_infinity=False),
    datetime: st.datetimes(timezones=st.sampled_from([None, UTC])),
    timedelta: st.timedeltas(-LIMIT, LIMIT),
}
SINGLES = KEYS | {
    Shade: st.from_type(Shade),
    Right: st.integers(0, 3).map(Right),
    Pair: st.builds(Pair, KEYS[int], st.binary()),
    PurePosixPath: st.text("a/.", max_size=4).map(PurePosixPath),
}


class Drawn(NamedTuple):
    kind: Any
    values: st.SearchStrategy[Any]
    classes: list[type]  # of the program


def record_of(library: str, part: Drawn) -> Drawn:
    name = new_name()
    cls: Any
    if library == "root":
        cls = type(name, (pydantic.RootModel[list[part.kind]],), {"__module__": __name__})  # type: ignore[name-defined]
        return Drawn(cls, st.lists(part.values, max_size=2).map(cls), [cls, *part.classes])
    if library == "pydantic":
        cls = pydantic.create_model(name, part=(part.kind, pydantic.Field(alias="thePart")))
        return Drawn(cls, part.values.map(lambda value: cls.model_construct(part=value)), [cls, *part.classes])
    if library == "msgspec":
        cls = msgspec.defstruct(name, [("part", part.kind)], rename="upper")
    elif library == "attrs":
        cls = attrs.make_class(name, {"part": attrs.field(type=part.kind)})
    else:
        cls = make_dataclass(name, [("part", part.kind)])
    return Drawn(cls, part.values.map(cls), [cls, *part.classes])


@st.composite
def types(draw: st.DrawFn, library: str, depth: int = 2) -> Drawn:
    """Draw one of the types in the gateway's table."""
    shape = draw(st.sampled_from(["record", "list", "tuple", "set", "dict", "optional", "single"]))
    if shape == "single" or not depth:
        cls = draw(st.sampled_from(list(SINGLES)))
        return Drawn(cls, SINGLES[cls], [Pair, *ENUMS])
    key: Any = draw(st.sampled_from(list(KEYS)))
    if shape == "set":
        return Drawn(set[key], st.sets(KEYS[key], max_size=2), [*ENUMS])
    part = draw(types(library, depth - 1))
    kind: Any = part.kind
    if shape == "record":
        return record_of(library, part)
    annotation, values = {
        "list": (list[kind], st.lists(part.values, max_size=2)),
        "tuple": (tuple[kind, key], st.tuples(part.values, KEYS[key])),
        "dict": (dict[key, kind], st.dictionaries(KEYS[key], part.values, max_size=2)),
        "optional": (kind | None, part.values | st.none()),
    }[shape]
    return Drawn(annotation, values, part.classes)


def of_any_library(library: str) -> st.SearchStrategy[Drawn]:
    return types(library).map(lambda part: record_of(library, part))


def all_classes(drawn: Drawn) -> set[type]:
    return {*drawn.classes, Pair, *ENUMS}


@pytest.mark.parametrize("library", ["dataclass", "pydantic", "root", "msgspec", "attrs"])
@settings(max_examples=25)
@given(data=st.data())
def test_what_the_gateway_sends_comes_back_equal(library: str, data: st.DataObject) -> None:
    drawn = data.draw(of_any_library(library))
    value = data.draw(drawn.values)
    payload = foreign(value, *all_classes(drawn))  # the gateway has none of the program's classes
    for format_name in ("json", "msgpack"):
        assert imported(drawn.kind, exported(payload, format_name), format_name) == value


@given(st.binary(), st.lists(st.floats(allow_nan=False, allow_infinity=False)))
@settings(max_examples=20)
def test_raw_bytes_and_arrays_come_back_equal(content: bytes, numbers: list[float]) -> None:
    assert imported(bytes, exported(encode_value(content), "raw"), "raw") == content
    for format_name in ("json", "msgpack"):
        frame = exported(encode_value(np.array(numbers)), format_name)
        assert imported(np.ndarray, frame, format_name).tolist() == numbers


@given(st.decimals(-(10**30), 10**30))
def test_a_number_of_json_reaches_a_decimal_with_its_value(number: Decimal) -> None:
    assert imported(Decimal, str(number).encode()) == number


RECEIVERS: list[Any] = [*SINGLES, str | None, int | str, Literal["HEX", "hex"], Literal[1]]


@pytest.mark.parametrize("library", ["dataclass", "pydantic", "msgspec"])
@settings(max_examples=8)
@given(data=st.data())
def test_a_value_arrives_the_same_from_another_program_or_is_refused(library: str, data: st.DataObject) -> None:
    kind = data.draw(st.sampled_from([str, int, *RECEIVERS]))
    decode = Decoder(record_of(library, Drawn(kind, st.nothing(), [])).kind).decode
    for part in (*Shade, *Grade, *Bolt, *Right, Pair(1, b""), data.draw(st.one_of(*SINGLES.values()))):
        payloads = [encode_value({"part": part}), foreign({"part": part}, *{Pair, *ENUMS} - {kind})]
        within, between = (outcome(lambda each=each: decode(each), DecodeError) for each in payloads)  # type: ignore[misc]
        assert between is REFUSED or between == within


# --- time


@dataclass
class Every:
    of: list[Every | AnyOf]
    op: Literal["every"]


@dataclass
class AnyOf:
    of: list[Every | AnyOf]
    op: Literal["any"]


@dataclass
class Sum:
    of: list[Sum | Product]
    op: int


@dataclass
class Product:
    of: list[Sum | Product]
    op: str


class EveryModel(pydantic.BaseModel):
    of: list[Condition]
    op: Literal["every"]


class AnyModel(pydantic.BaseModel):
    of: list[Condition]
    op: Literal["any"]


Condition = Annotated[EveryModel | AnyModel, pydantic.Field(discriminator="op")]


class Step(msgspec.Struct):
    of: list[Step]
    op: str


@attrs.define
class Folder:
    of: tuple[Folder, ...] = attrs.field(converter=tuple)
    op: str


RECURSIVE = {"literals": Every | AnyOf, "types": Sum | Product, "discriminator": Condition, "struct": Step}


def nested(ops: list[str], *, is_faulty: bool = False) -> bytes:
    value: Any = {"op": None if is_faulty else "any", "of": []}
    for op in ops:
        value = {"of": [value], "op": op}
    return encode_value(value)


def calls_of(function: Callable[[], Any]) -> int:
    """Return how many functions of Python are called. Unlike a time, that does not depend on the host."""
    counter = itertools.count()
    sys.setprofile(lambda frame, event, argument: event == "call" and next(counter))
    try:
        outcome(function, DecodeError)
    finally:
        sys.setprofile(None)
    return next(counter)


@pytest.mark.parametrize("kind", RECURSIVE.values(), ids=list(RECURSIVE))
@settings(max_examples=10)
@given(ops=st.lists(st.sampled_from(["every", "any"]), min_size=3, max_size=10), is_faulty=st.booleans())
def test_work_grows_linearly_with_the_depth(kind: Any, ops: list[str], is_faulty: bool) -> None:
    decode = Decoder(kind).decode
    short = nested(ops, is_faulty=is_faulty)
    long = nested(ops * 3, is_faulty=is_faulty)
    assert (outcome(lambda: decode(short), DecodeError) is REFUSED) == is_faulty
    assert calls_of(lambda: decode(long)) <= 3.3 * calls_of(lambda: decode(short))


def test_converters_of_attrs_do_not_double_the_work_with_each_level() -> None:
    """Each converter gets its own copy of all that is below it, so the work grows with the square of the depth."""
    decode = Decoder(Folder).decode
    assert decode(nested(["a"])) == Folder([Folder([], "any")], "a")
    assert calls_of(lambda: decode(nested(["a"] * 12))) <= 4 * calls_of(lambda: decode(nested(["a"] * 6)))
