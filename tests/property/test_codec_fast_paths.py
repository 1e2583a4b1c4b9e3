"""The fast paths of the compiled codec, for scalars, notes and models, compared with the reference."""

import decimal
import gc
import struct
import sys
from dataclasses import make_dataclass
from datetime import date, datetime, timedelta
from typing import Any

import pydantic
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests import reference
from tests.reference.encoder import encode_noted
from tests.support.native.everyday_values import EVERYDAY_VALUES, Declared, Frozen, Model, Row
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.native import codec as compiled
from zmqcluster.native.notes import Undecoded
from zmqcluster.native.shapes import model_shape

SETTINGS = settings(max_examples=150)
DAY_US = 86_400_000_000
FIRST_US, LAST_US = (
    (each - datetime(1970, 1, 1)) // timedelta(microseconds=1) for each in (datetime.min, datetime.max)
)


def outcome(codec: Any, encoded: bytes) -> object:
    """Return the error, or the text and the bytes of the value: these show folds, digits and unset fields."""
    try:
        value = codec.decode(encoded)
    except DecodeError as error:
        return error.args
    return repr(value), encode_noted(value)


def assert_read_alike(code: int, payload: bytes) -> None:
    encoded = bytes([0xC7, len(payload), code]) + payload
    assert outcome(compiled, encoded) == outcome(reference, encoded)


@SETTINGS
@given(value=EVERYDAY_VALUES, at=st.integers(0), byte=st.integers(0, 255))
def test_both_codecs_agree_on_everyday_values_also_when_damaged(value: object, at: int, byte: int) -> None:
    plain, noted = reference.encode(value), encode_noted(value)
    assert compiled.encode(value) == plain
    assert compiled.encode_noted(value)[0] == noted
    damaged = bytearray(noted)
    damaged[at % len(noted)] = byte
    for encoded in (plain, noted, noted, bytes(damaged)):  # the second time, the note of a model is cached
        assert outcome(compiled, encoded) == outcome(reference, encoded)
    assert encode_noted(compiled.decode(noted)) == noted


@pytest.mark.parametrize("value", [Row(timedelta(0), frozenset()), Row(Row(1, "a"), [2])])
def test_both_codecs_report_each_damaged_length_alike(value: object) -> None:
    noted = encode_noted(value)
    for at in range(len(noted)):
        damaged = noted[:at] + b"\x02" + noted[at + 1 :]
        assert outcome(compiled, damaged) == outcome(reference, damaged)


def test_dates_of_a_whole_cycle_of_leap_years_keep_their_ordinal() -> None:
    days = [date.min, date.max, *map(date.fromordinal, range(693_000, 693_000 + 146_097))]
    expected = b"".join([b"\xc7\x04\x0c" + day.toordinal().to_bytes(4) for day in days])
    encoded = compiled.encode(days)
    assert encoded.endswith(expected)
    assert compiled.decode(encoded) == days


def test_times_at_the_limits_of_their_ranges_are_read_alike() -> None:
    for local_us in (-(2**63), FIRST_US - 1, FIRST_US, -1, 0, LAST_US, LAST_US + 1, 2**63 - 1):
        offsets = [struct.pack(">q", each) for each in (-(2**63), -DAY_US, 1 - DAY_US, -1, 0, DAY_US - 1, DAY_US)]
        for rest in (b"", b"\0", b"\1", b"\2", b"\1\1", *offsets):
            assert_read_alike(7, struct.pack(">q", local_us) + rest)
    for ordinal in (-1, 0, 1, date.max.toordinal(), date.max.toordinal() + 1):
        assert_read_alike(12, struct.pack(">i", ordinal))
    for days in (-(10**9), 1 - 10**9, 10**9 - 1, 10**9):
        for rest in ((0, 0), (-1, 0), (0, -1), (86_399, 999_999), (86_400, 0), (0, 10**6)):
            assert_read_alike(14, struct.pack(">iii", days, *rest))


@SETTINGS
@given(text=st.text("0001.-E+ _", max_size=10))
@example("0.000001")
@example("0.0000001")
@example("-0.0000000")
@example("01")
@example("1.")
@example(".1")
def test_only_the_canonical_text_of_a_decimal_is_read(text: str) -> None:
    assert_read_alike(8, text.encode())


def test_the_bytes_of_a_decimal_do_not_depend_on_the_context() -> None:
    with decimal.localcontext(capitals=0):
        assert compiled.encode(decimal.Decimal("1E+9")) == b"\xc7\x04\x081E+9"


def test_models_with_one_note_do_not_share_their_set_fields() -> None:
    encoded = compiled.encode(Model(first=1))
    for _ in range(3):
        received: Any = compiled.decode(encoded)
        assert received.model_fields_set == {"first"}
        received.second = 2


def test_an_encode_within_an_encode_changes_the_bytes_of_neither() -> None:
    inner = []

    class Reentering(Frozen):
        def __getattribute__(self, name: str) -> Any:
            if name == "second":
                inner.append(compiled.encode_noted(Frozen(1))[0])
            return super().__getattribute__(name)

    compiled.register_message(Reentering)
    value = [Reentering(Frozen(2)), Frozen(3), Declared(Frozen(4)), Undecoded(encode_noted(5))]
    assert compiled.encode(value) == reference.encode(value)
    assert set(inner) == {encode_noted(Frozen(1))}


def test_a_renamed_slot_of_pydantic_is_refused_with_its_version(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(model_shape, "EXTRA", "__renamed__")
    with pytest.raises(ConfigError, match=f"BaseModel.__renamed__, which is different in pydantic {pydantic.VERSION}"):
        model_shape.ModelShape(Model)


@pytest.mark.parametrize("fields_count", [0, 1, 2, 40])
@pytest.mark.parametrize("slots_count", [0, 1])
@pytest.mark.parametrize("content", [7, {}])
@pytest.mark.parametrize("has_dict", [False, True])
def test_both_encoders_find_further_attributes(fields_count, slots_count, content, has_dict):
    base = make_dataclass("Base", ["slot"][:slots_count], slots=True)
    cls = make_dataclass("Counted", [f"field_{number}" for number in range(fields_count)], bases=(base,))
    compiled.register_message(cls)
    value = cls(*[content] * (fields_count + slots_count))
    if has_dict:
        vars(value)
    assert compiled.encode_noted(value)[0] == encode_noted(cls(*[content] * (fields_count + slots_count)))
    value.further = content
    assert compiled.encode_noted(value)[0] == encode_noted(value)
    assert compiled.decode(encode_noted(value)).further == content


@pytest.mark.skipif(not sys._is_gil_enabled(), reason="without the GIL, the encoder reads __dict__")
def test_the_codec_gives_a_dataclass_no_dict() -> None:
    cls = compiled.register_message(make_dataclass("Lean", ["count", "unit"]))
    value = cls(7, "kg")
    received = compiled.decode(compiled.encode_noted(value)[0])
    assert dict not in map(type, gc.get_referents(value, received))
