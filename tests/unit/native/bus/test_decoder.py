"""A decoder learns a RecordReader from records that fit. That changes its speed, and none of its results."""

import gc
from dataclasses import dataclass, make_dataclass, replace
from typing import Any, NamedTuple

import pytest

from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.errors import DecodeError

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


def has_reader(decoder: Decoder) -> bool:
    """The core does not expose it, but the garbage collector sees the list that holds it."""
    lists = [each for each in gc.get_referents(decoder) if type(each) is list]
    return any(type(item).__name__ == "RecordReader" for each in lists for item in each)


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


def test_the_reader_is_learned_from_the_sixteenth_record() -> None:
    assert not has_reader(after(READING, LEARNING_COUNT - 1))
    assert has_reader(after(READING))


def test_the_reader_stays_until_a_payload_of_another_kind_and_is_learned_again() -> None:
    decoder = after(READING)
    decoder.decode(PAYLOADS["other values"])
    assert has_reader(decoder)
    decoder.decode(PAYLOADS["a dict"])
    assert not has_reader(decoder)
    for _ in range(LEARNING_COUNT):
        decoder.decode(FITTING)
    assert has_reader(decoder)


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
