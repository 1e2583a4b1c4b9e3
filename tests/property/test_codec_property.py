"""The compiled codec compared with the reference and with the msgpack package."""

from typing import Any

import msgpack
from hypothesis import given, settings
from hypothesis import strategies as st

from tests import reference
from tests.support.native.values import MSGPACK_VALUES, RANDOM_BYTES, VALUES, same
from zmqcluster.errors import DecodeError
from zmqcluster.native import codec as compiled

SETTINGS = settings(max_examples=150)


def outcome(codec: Any, encoded: bytes) -> tuple[str, Any]:
    try:
        return "value", codec.decode(encoded)
    except DecodeError as error:
        return "error", error.args


@SETTINGS
@given(value=VALUES)
def test_both_codecs_write_the_same_bytes_and_decode_an_equal_value(value: object) -> None:
    encoded = compiled.encode(value)
    assert reference.encode(value) == encoded
    assert same(compiled.decode(encoded), value)
    assert same(reference.decode(encoded), value)


@SETTINGS
@given(value=MSGPACK_VALUES)
def test_values_without_extensions_have_the_bytes_of_msgpack(value: object) -> None:
    packed = msgpack.packb(value, use_bin_type=True)
    for codec in (compiled, reference):
        assert codec.encode(value) == packed
        assert same(codec.decode(packed), msgpack.unpackb(packed, strict_map_key=False))


KEYS = st.sampled_from(["op", "id", "amount", "currency", "a longer name than the others", 1, ("x",)])
FIELDS = st.sampled_from([None, True, 0, 1, 1.0, -0.0, 70_000, "USD", "x" * 40, b"USD", (), [1], {"op": 1}])


@SETTINGS
@given(messages=st.lists(st.dictionaries(KEYS, FIELDS, max_size=5), min_size=2, max_size=20), kept=st.floats(0, 1))
def test_similar_dicts_are_decoded_independently(messages: list[dict[object, object]], kept: float) -> None:
    """A dict is copied from the template of its kind, which does not change with the copies."""
    for message in messages * 2:
        encoded = reference.encode(message)
        cut = encoded[: int(len(encoded) * kept)]
        assert same(outcome(compiled, cut), outcome(reference, cut))
        received = compiled.decode(encoded)
        assert same(received, message)
        assert list(received) == list(message)
        received.clear()


@SETTINGS
@given(content=RANDOM_BYTES)
def test_both_codecs_decode_random_bytes_alike(content: bytes) -> None:
    assert same(outcome(compiled, content), outcome(reference, content))


@SETTINGS
@given(
    value=VALUES,
    changes=st.lists(st.tuples(st.integers(0), st.integers(0, 255)), min_size=1, max_size=3),
    kept=st.floats(0, 1, exclude_max=True),
)
def test_both_codecs_decode_changed_and_truncated_bytes_alike(
    value: object, changes: list[tuple[int, int]], kept: float
) -> None:
    encoded = compiled.encode(value)
    cut = encoded[: int(len(encoded) * kept)]
    result, fields = outcome(compiled, cut)
    assert result == "error"
    assert 0 <= fields[0] <= len(cut)
    assert outcome(reference, cut) == (result, fields)
    changed = bytearray(encoded)
    for at, byte in changes:
        changed[at % len(changed)] = byte
    assert same(outcome(compiled, bytes(changed)), outcome(reference, bytes(changed)))


@SETTINGS
@given(elements=st.sets(st.text(max_size=3) | st.integers(), max_size=8))
def test_equal_sets_have_equal_bytes(elements: set[object]) -> None:
    grown: set[object] = set(range(100))
    grown |= elements
    grown -= set(range(100)) - elements
    for codec in (compiled, reference):
        assert codec.encode(frozenset(grown)) == codec.encode(frozenset(sorted(elements, key=repr)))


@SETTINGS
@given(number=st.integers(0, 2**64 - 1))
def test_varint_has_the_minimal_length_and_decodes_to_the_same_number(number: int) -> None:
    for codec in (compiled, reference):
        encoded = codec.encode_varint(number)
        assert codec.decode_varint(encoded) == number
        assert len(encoded) == max(1, -(-number.bit_length() // 7))


@SETTINGS
@given(content=st.binary(max_size=12))
def test_both_codecs_decode_random_varints_alike(content: bytes) -> None:
    def read(codec: Any) -> object:
        try:
            return codec.decode_varint(content)
        except DecodeError as error:
            return error.args

    assert read(compiled) == read(reference)
