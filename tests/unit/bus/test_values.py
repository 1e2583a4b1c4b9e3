"""The values of a Bus: what a subscriber gets, with a type and without one."""

from __future__ import annotations

import random
import re
import subprocess
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar

import attrs
import msgspec
import numpy as np
import numpy.typing as npt
import pydantic
import pytest

from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.core import decode, encode
from zmqcluster.durable.once.call_fingerprints import checksum_of
from zmqcluster.errors import ConfigError, DecodeError, EncodeError

T = TypeVar("T")


class Scale(Enum):
    CELSIUS = "c"


@dataclass(frozen=True)
class Probe:
    value: float
    scale: Scale = Scale.CELSIUS


@dataclass(frozen=True)
class Siren:
    value: float


@dataclass
class Branch(Generic[T]):  # noqa: UP046
    item: T
    children: list[Branch[T]] = field(default_factory=list)
    note: str = None  # type: ignore[assignment]


@dataclass
class Leaf[Item]:
    item: Item


@dataclass(eq=False)
class Survey:
    probes: list[Probe | None]
    pixels: npt.NDArray[np.uint8]
    folder: Path
    extra: Any


class Spot(NamedTuple):
    x: int
    y: int = 0


class Dials(TypedDict):
    probe: Probe
    rate: NotRequired[int]


class Quota(pydantic.BaseModel):
    rate_max: int = pydantic.Field(alias="rateMax", gt=0)


class Packed(msgspec.Struct, rename="camel"):
    first_probe: Probe


@attrs.define
class Defined:
    _probe: Probe


class Opaque:
    pass


OTHER_PROGRAM = """
import dataclasses, enum, pathlib, sys, numpy
from zmqcluster.bus.values import encode_value

def record(name, **fields):
    return dataclasses.make_dataclass(name, fields)(**fields)

probe = record("Probe", scale=enum.Enum("Scale", "CELSIUS").CELSIUS, value=4.5, added=1)
extra = record("OnlyThere", mood=enum.Enum("MoodThere", "GOOD").GOOD)
survey = record("Survey", probes=[probe, None], pixels=numpy.ones(2, "u1"), folder=pathlib.Path("a"), extra=extra)
sys.stdout.buffer.write(encode_value(survey))
assert not {"attr", "msgspec", "pydantic", "pandas"} & sys.modules.keys()
"""


@pytest.fixture(scope="module")
def foreign() -> bytes:
    return subprocess.check_output([sys.executable, "-c", OTHER_PROGRAM])


def test_another_programs_copy_arrives_as_the_subscribers_class(foreign: bytes) -> None:
    survey = Decoder(Survey).decode(foreign)
    assert (survey.probes, survey.folder, survey.extra) == ([Probe(4.5), None], Path("a"), {"mood": "GOOD"})
    assert survey.pixels.tolist() == [1, 1]
    assert survey.pixels.flags.writeable


def test_a_program_without_the_classes_gets_plain_forms(foreign: bytes) -> None:
    program = "import sys, zmqcluster.bus.values as v; print(v.Decoder().decode(sys.stdin.buffer.read()))"
    assert subprocess.check_output([sys.executable, "-c", program], input=foreign).decode() == (
        "{'probes': [{'scale': 'CELSIUS', 'value': 4.5, 'added': 1}, None], "
        "'pixels': array([1, 1], dtype=uint8), 'folder': 'a', 'extra': {'mood': 'GOOD'}}\n"
    )


FITTING: list[tuple[Any, Any, Any]] = [
    (Probe, {"value": 4, "scale": "c", "new": 1}, Probe(4)),
    (Probe, Probe(np.float32(1.5)), Probe(1.5)),  # type: ignore[arg-type]
    (Probe | Siren, Siren(1), Siren(1)),
    (Siren | Probe, {"value": 1, "scale": "CELSIUS"}, Probe(1)),
    (Probe | dict[str, int], {"value": 1}, {"value": 1}),
    (Leaf[Siren], Leaf({"value": 1}), Leaf(Siren(1))),
    (Branch[Siren], Branch({"value": 1}, [Branch({"value": 2})]), Branch(Siren(1), [Branch(Siren(2))])),
    (dict, Siren(1), {"value": 1}),
    (tuple[date, Decimal], ["2030-01-31", 1.1], (date(2030, 1, 31), Decimal("1.1"))),
    (Mapping[Scale, set[Spot]], {"c": [[1]]}, {Scale.CELSIUS: {Spot(1)}}),
    (Sequence[int], Spot(1), Spot(1)),
    (deque[Siren], deque([{"value": 1}], 3), deque([Siren(1)], 3)),
    (Counter[str], {"a": 2}, Counter("aa")),
    (dict[str, Spot], defaultdict(list, a=[1]), defaultdict(list, a=Spot(1))),
    (Dials, {"probe": {"value": 1}}, {"probe": Probe(1)}),
    (Literal["on", 1] | None, 1, 1),
    (Quota, {"rate_max": 1}, Quota(rateMax=1)),
    (Packed, {"firstProbe": {"value": 1.5}}, Packed(Probe(1.5))),
    (Defined, {"probe": {"value": 1}}, Defined(Probe(1))),
    (np.float32, 1.5, np.float32(1.5)),
    (np.ndarray, [1, 2], np.array([1, 2])),
]


@pytest.mark.parametrize(("kind", "sent", "expected"), FITTING)
def test_a_value_is_converted_by_the_annotations(kind: Any, sent: Any, expected: Any) -> None:
    assert repr(Decoder(kind).decode(encode_value(sent))) == repr(expected)
    assert repr(Decoder(kind).decode(encode_value(expected))) == repr(expected)


@pytest.mark.parametrize(
    ("kind", "sent", "reason"),
    [
        (Probe, Probe("4.5"), "value.value must be float, not str"),  # type: ignore[arg-type]
        (list[Probe], [{"value": None}], "value[0].value must be float, not NoneType"),
        (dict[str, int], {"a": 1, "secret token": "x"}, "value[<key at index 1>] must be int"),
        (Probe, {"scale": "c"}, "'value'"),
        (Probe, {"other": 1}, "none of the fields of Probe"),
        (Probe, Siren(1), "must be Probe, not"),
        (Probe, {"value": 1, "scale": "k"}, "value.scale takes one of CELSIUS"),
        (Scale, Enum("Physicist", "CELSIUS")["CELSIUS"], "must be Scale"),
        (Probe | Siren, {"value": 1}, "may be Probe or Siren"),
        (Quota, {"rateMax": 0}, "greater than 0"),
        (Dials, {}, "value.probe is missing"),
        (list[str], "ab", "must be list, not str"),
        (int, 1.5, "must be int, not float"),
    ],
)
def test_what_does_not_fit_is_refused_with_the_reason(kind: Any, sent: Any, reason: str) -> None:
    with pytest.raises(DecodeError, match=re.escape(reason)):
        Decoder(kind).decode(encode_value(sent))


@pytest.mark.parametrize("kind", [5, "Probe", print, Probe(1), [Probe], Opaque, Opaque | None])
def test_what_is_no_type_of_messages_is_refused(kind: Any) -> None:
    with pytest.raises(ConfigError):
        Decoder(kind)


def test_each_definition_of_a_class_gets_the_values_of_all_in_any_thread() -> None:
    classes = [make_dataclass("Rerun", [("n", int)]) for _ in range(8)]

    def receive(cls: Any) -> list[Any]:
        return [Decoder(cls).decode(encode_value(each(1))) for each in classes]

    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(receive, classes)) == [[cls(1)] * 8 for cls in classes]


def test_publishing_declares_a_class_and_changes_no_hash() -> None:
    value = make_dataclass("Undeclared", ["n"])(1)
    with pytest.raises(EncodeError):
        encode(value)
    assert decode(encode_value([value])) == [value]
    assert checksum_of((value,), {}) == 0


def test_damaged_payloads_raise_only_decode_errors(foreign: bytes) -> None:
    choices = random.Random(1)
    for decoder in (Decoder().decode, Decoder(Survey).decode):
        for index in range(0, len(foreign), 3):
            with pytest.raises(DecodeError):
                decoder(foreign[:index])
            with suppress(DecodeError):
                decoder(foreign[:index] + choices.randbytes(1) + foreign[index + 1 :])


def test_a_run_of_unknown_objects_is_read_like_single_ones() -> None:
    unknown = encode_value(Siren(1.5)).replace(b"Siren", b"Nerys")
    nested = encode_value(Branch(Siren(1))).replace(b"Siren", b"Nerys").replace(b"Branch", b"Brunch")
    read = Decoder().decode
    for payload in (unknown, nested, *map(encode_value, (Siren(2), Scale.CELSIUS, (1,), Path("a"), None))):
        assert read(unknown) == {"value": 1.5}
        assert read(payload) == Decoder().decode(payload)
    for end in range(len(unknown)):
        with pytest.raises(DecodeError):
            read(unknown[:end])
    late = make_dataclass("Nerys", ["value"])
    Decoder(late)
    assert read(unknown) == late(1.5)


def test_a_copy_gives_way_to_the_class_that_gets_its_tag() -> None:
    copy = make_dataclass("Horns", ["value"])
    copy.__module__ = "subscriber"
    payload = encode_value(Siren(1)).replace(b"Siren", b"Horns")
    assert Decoder(copy).decode(payload) == decode(payload) == copy(1)
    original = make_dataclass("Horns", ["value"])
    original.__module__ = __name__
    encode_value(original(1))
    assert type(decode(payload)) is original


def test_fields_are_sent_as_getattr_reads_them() -> None:
    @dataclass
    class Pair:
        left: int
        right: int

    class Described(Pair):
        left = property(lambda self: 7, lambda self, left: vars(self).update(left=left))  # type: ignore[assignment]

    class Intercepted(Pair):
        def __getattribute__(self, name: str) -> Any:
            if name == "left":
                return 7
            return super().__getattribute__(name)

    reordered = Pair(1, 2)
    del reordered.left
    reordered.left = 7
    for value in (reordered, Described(1, 2), Intercepted(1, 2)):
        assert vars(decode(encode_value(value))) == {"left": 7, "right": 2}
