"""The keys of a Table survive their encoding, which keeps their order and their prefixes."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from zmqcluster.durable.rows.stored_format import decode_table_key, encode_table_key, prefix_range
from zmqcluster.errors import DecodeError

TEXTS = st.text("\0\1a\xff\ud800\uffff\U0001f600", max_size=3)
BYTES = st.lists(st.sampled_from([0, 1, 254, 255]), max_size=3).map(bytes)
INTS = st.integers(-(2**70), 2**70) | st.integers(-257, 257)
ZONES = st.sampled_from([UTC, timezone(timedelta(hours=-11)), timezone(timedelta(minutes=330))])
TIMES = st.datetimes(datetime(2, 1, 1), datetime(9998, 1, 1), timezones=ZONES)
WITH_PREFIX = [TEXTS, BYTES, st.lists(TEXTS, max_size=3).map(tuple), st.tuples(BYTES, st.tuples(TEXTS), INTS)]
KEYS = [*WITH_PREFIX, INTS, st.uuids(), st.dates(), st.datetimes(), TIMES]


@settings(max_examples=60)
@given(st.one_of(*(st.lists(each, min_size=2, max_size=8) for each in KEYS)))
def test_keys_come_back_in_their_natural_order(keys: list[Any]) -> None:
    assert [decode_table_key(each) for each in sorted(map(encode_table_key, keys))] == sorted(keys)


@settings(max_examples=60)
@given(st.one_of(*(st.lists(each, min_size=2, max_size=8) for each in WITH_PREFIX)), st.integers(0, 3))
def test_range_of_a_prefix_has_exactly_its_keys(keys: list[Any], length: int) -> None:
    prefix = keys[0][:length]
    start, end = prefix_range(prefix)
    assert [start <= encode_table_key(key) < end for key in keys] == [key[: len(prefix)] == prefix for key in keys]


def test_encoding_is_frozen_and_damage_is_a_decode_error() -> None:
    key = ("a\0", b"b", -256, 0, (datetime(2026, 1, 2).date(),), datetime(2026, 1, 2, tzinfo=UTC))
    encoded = encode_table_key(key)
    assert encoded.hex() == "03026100ff0001620004fdfeff05000307000b4922000900e3075b6323600000"
    for at in range(len(encoded)):
        for damaged in (encoded[:at], *(encoded[:at] + bytes([byte]) + encoded[at + 1 :] for byte in (0, 3, 9, 255))):
            with suppress(DecodeError):
                assert decode_table_key(damaged) != key or damaged == encoded
