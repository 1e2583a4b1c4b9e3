"""A decoder checks values in compiled code, and learns records that fit. That changes none of its results."""

import gc
from collections.abc import Sequence
from dataclasses import dataclass, make_dataclass, replace
from typing import Any, Literal, NamedTuple, NotRequired, TypedDict

import pytest

from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import TypeCheck

LEARNING_COUNT = 16


@dataclass
class Reading:
    sensor: str
    count: int
    celsius: float
    remark: str | None = None


@dataclass(frozen=True, slots=True)
class Frozen:
    count: int


@dataclass
class Checked:
    count: int

    def __post_init__(self) -> None:
        if self.count == 13:
            raise ValueError("unlucky")


class Point(NamedTuple):
    count: int


@dataclass
class Detailed(Reading):
    unit: str = "C"


READING = Reading("boiler", 7, 21.5)
FITTING = encode_value(READING)
Reordered = make_dataclass("Reordered", ["count", "sensor", "celsius", "remark"])
PAYLOADS = {
    "the same": FITTING,
    "other values": encode_value(Reading("é" * 300, -(2**70), float("nan"), "hot")),
    "an int for a float": encode_value(replace(READING, celsius=21)),
    "a bool for an int": encode_value(replace(READING, count=True)),
    "a text for an int": encode_value(replace(READING, count="7")),
    "None for a text": encode_value(replace(READING, sensor=None)),
    "a record for a text": encode_value(replace(READING, remark=READING)),
    "a subclass": encode_value(Detailed("boiler", 7, 21.5)),
    "another order of fields": encode_value(Reordered(7, "boiler", 21.5, None)),
    "another name of a field": FITTING.replace(b"remark", b"remarx"),
    "another tag": FITTING.replace(b"Reading", b"Readinx"),
    "invalid UTF-8": FITTING.replace(b"boiler", b"boile\xff"),
    "a dict": encode_value(vars(READING)),
    "a number": encode_value(7),
    "a trailing byte": FITTING + b"\0",
    "no bytes": b"",
}


def knows_record(decoder: Decoder) -> bool:
    """The core does not expose it, but the garbage collector sees the list that holds it."""
    checks = [each for each in gc.get_referents(decoder) if isinstance(each, TypeCheck)]
    lists = [each for each in gc.get_referents(*checks) if type(each) is list]
    return any(type(item).__name__ == "KnownRecord" for each in lists for item in each)


def after(value: object, count: int = LEARNING_COUNT) -> Decoder:
    decoder = Decoder(type(value))
    for _ in range(count):
        assert decoder.decode(encode_value(value)) == value
    return decoder


def outcome(decoder: Decoder, payload: bytes) -> str:
    try:
        return repr(decoder.decode(payload))
    except DecodeError as error:
        return f"error: {error}"


def test_a_record_is_learned_from_its_sixteenth_payload() -> None:
    assert not knows_record(after(READING, LEARNING_COUNT - 1))
    assert knows_record(after(READING))


@pytest.mark.parametrize("name", PAYLOADS)
def test_a_payload_gives_what_it_gives_a_new_decoder(name: str) -> None:
    decoder = after(READING)
    assert outcome(decoder, PAYLOADS[name]) == outcome(Decoder(Reading), PAYLOADS[name])
    assert decoder.decode(FITTING) == READING


def test_a_truncated_payload_gives_the_error_of_a_new_decoder() -> None:
    for size_bytes in range(len(FITTING)):
        truncated = FITTING[:size_bytes]
        error = outcome(after(READING), truncated)
        assert error.startswith("error: ")
        assert error == outcome(Decoder(Reading), truncated)


@pytest.mark.parametrize("cls", [Frozen, Checked, Point])
def test_other_kinds_of_records_are_built_as_by_a_new_decoder(cls: Any) -> None:
    for count in (b"\x08", b"\x0d", b"\xc0"):  # 8, 13 and None
        payload = encode_value(cls(127)).replace(b"\x7f", count)
        assert outcome(after(cls(7)), payload) == outcome(Decoder(cls), payload)


class Row(TypedDict):
    count: int
    remark: NotRequired[str]


@dataclass
class Tree:
    kind: Literal["leaf", 1]
    children: list[Tree]


class WithoutConversions(Decoder):
    def convert(self, value: object, payload: object) -> Any:
        return "not accepted"


@pytest.mark.parametrize(
    ("kind", "fitting", "misfits"),
    [
        (dict, {"a": [READING]}, [[]]),
        (dict[str, list[int]], {"a": [1]}, [{1: [1]}, {"a": ["1"]}, {"a": (1,)}]),
        (Sequence[float], (1, 2.5), [[None], {1.5}]),
        (set[str], {"a"}, [{1}, frozenset("a")]),
        (tuple[int, bytes], (1, b""), [(1,), (1, b"", 2), (b"", 1), [1, b""]]),
        (Row, {"count": 1}, [{}, {"count": "1"}, {"count": 1, "remark": None}, {"count": 1, 2: 3}]),
        (Tree, Tree("leaf", [Tree(1, [])]), [Tree(True, []), Tree(1, [Tree("root", [])]), Tree(1, [READING])]),
        (Frozen | Reading | None, READING, [replace(READING, count="7"), Frozen("7"), Point(7)]),
        (list[Frozen] | None, [Frozen(7)], [[Frozen(None)], [None]]),
    ],
)
def test_only_values_that_fit_skip_the_converters(kind: Any, fitting: object, misfits: list[object]) -> None:
    decoder = WithoutConversions(kind)
    for _ in range(LEARNING_COUNT + 1):
        assert decoder.decode(encode_value(fitting)) == fitting
        assert {decoder.decode(encode_value(each)) for each in misfits} == {"not accepted"}


def test_a_record_with_a_finalizer_is_made_only_of_complete_fields() -> None:
    finalized = []

    @dataclass
    class Finalized:
        text: str

        def __del__(self) -> None:
            finalized.append(vars(self))

    decoder = after(Finalized("boiler"))
    assert outcome(decoder, encode_value(Finalized("boiler")).replace(b"boiler", b"boile\xff")).startswith("error")
    assert {} not in finalized


def test_a_learned_record_may_get_a_property_that_drops_its_value() -> None:
    cls = make_dataclass("Shelf", [("labels", list[str])])
    labels = ["bolt" * 10, "nut" * 20]
    decoder, payload = after(cls(labels)), encode_value(cls(labels))
    cls.labels = property(lambda shelf: shelf.kept, lambda shelf, given: vars(shelf).update(kept=tuple(given)))
    assert decoder.decode(payload).labels == tuple(labels)
